//! A table with a column for each server, and the ratio of this release to each of the others.

use std::collections::BTreeMap;

use super::results::number;
use crate::support::{
    server::{Kind, Program},
    stats::median,
};

/// The rounds of each figure on each server.
pub struct ColumnTable {
    pub title: &'static str,
    servers: BTreeMap<Kind, String>,
    rows: Vec<(String, BTreeMap<Kind, Vec<f64>>)>,
}

impl ColumnTable {
    pub fn new(title: &'static str) -> ColumnTable {
        ColumnTable { title, servers: BTreeMap::new(), rows: Vec::new() }
    }

    /// Adds a round to a cell.
    pub fn add(&mut self, name: &str, program: &Program, value: f64) {
        self.servers.insert(program.kind, program.name.clone());
        let at = self.rows.iter().position(|row| row.0 == name).unwrap_or_else(|| {
            self.rows.push((name.to_owned(), BTreeMap::new()));
            self.rows.len() - 1
        });
        self.rows[at].1.entry(program.kind).or_default().push(value);
    }

    /// Prints the medians. With several rounds, the last columns have the median of their ratios, and
    /// the quartiles.
    pub fn print(&self) {
        let has_rounds = self.rows.iter().any(|(_, cells)| cells.values().any(|it| it.len() > 1));
        let others = || self.servers.iter().filter(|it| has_rounds && *it.0 != Kind::Current);
        let ratio_headings = others().map(|(_, name)| format!("Ratio to {name}"));
        let heading: Vec<_> = self.servers.values().cloned().chain(ratio_headings).collect();
        let alignment = "--:|".repeat(heading.len());
        println!("\n| {} | {} |\n|---|{alignment}", self.title, heading.join(" | "));
        for (name, cells) in &self.rows {
            let rounds = |kind| cells.get(kind).map_or(&[][..], Vec::as_slice);
            let medians = self.servers.keys().map(|kind| number(median(rounds(kind))));
            let ratios = others().map(|(kind, _)| ratio(rounds(&Kind::Current), rounds(kind)));
            println!("| {name} | {} |", medians.chain(ratios).collect::<Vec<_>>().join(" | "));
        }
    }
}

fn ratio(current: &[f64], previous: &[f64]) -> String {
    let mut ratios: Vec<f64> = current.iter().zip(previous).map(|(new, old)| new / old).collect();
    ratios.retain(|ratio| ratio.is_finite());
    ratios.sort_by(f64::total_cmp);
    let Some(last) = ratios.len().checked_sub(1) else { return number(f64::NAN) };
    format!("{:.2} ({:.2}–{:.2})", median(&ratios), ratios[last / 4], ratios[last - last / 4])
}
