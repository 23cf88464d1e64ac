//! The source of random decisions: a fuzzer's input, or a seed.

pub trait Choices {
    /// Returns a number below `end`.
    fn below(&mut self, end: u64) -> u64;

    fn percent(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len() as u64) as usize]
    }

    /// Returns a number that differs from `number` by at most two.
    fn near(&mut self, number: u64) -> u64 {
        number.saturating_add(self.below(5)).saturating_sub(2)
    }
}
