//! Records what happened: as a hash, and on request as text.

use std::collections::VecDeque;

/// The record of a run.
#[derive(Debug, Default)]
pub struct Trace {
    /// Changes with every event.
    pub hash: u64,
    pub events: u64,
    lines: VecDeque<String>,
    lines_max: usize,
}

impl Trace {
    pub fn new(lines_max: usize) -> Trace {
        Trace { lines_max, ..Trace::default() }
    }

    /// Adds the numbers of an event to the hash.
    pub fn note(&mut self, numbers: &[u64]) {
        for &number in numbers {
            self.hash = (self.hash ^ number).wrapping_mul(0x0100_0000_01b3).rotate_left(23);
        }
        self.events += 1;
    }

    pub fn line(&mut self, now: u64, text: impl FnOnce() -> String) {
        if self.lines_max > 0 {
            if self.lines.len() == self.lines_max {
                self.lines.pop_front();
            }
            self.lines.push_back(format!("{:>10.4} s  {}", now as f64 / 1e6, text()));
        }
    }

    pub fn lines(&self) -> Vec<String> {
        self.lines.iter().cloned().collect()
    }
}
