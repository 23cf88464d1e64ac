//! Collects the results of all rounds and prints them as Markdown tables.
//!
//! A cell is the median of the rounds. A ratio is the quotient of two medians, followed by the range
//! of the ratios in the individual rounds.

use super::{columns::ColumnTable, load::Measurement, probe::Samples};
use crate::support::{
    server::Program,
    stats::{median, percentile},
};

/// The name of the bare socket server in the table of long polls.
pub const FLOOR: &str = "Bare socket server (the floor)";

/// One round of the `herd` workload.
pub struct HerdRound {
    pub wake_ups: usize,
    pub polls_per_second: f64,
    /// The puts through another member, and those through the member that holds the polls.
    pub samples: Vec<Samples>,
    /// The increase of the Raft term, or `None` if the cluster ended without a leader.
    pub elections: Option<u64>,
}

/// The results of one workload: one entry per round for each of the two sides.
pub struct Row<T> {
    pub name: String,
    /// etcd, or Callboard without the feature.
    pub baseline: Vec<T>,
    pub subject: Vec<T>,
}

/// The results of a run.
#[derive(Default)]
pub struct Results {
    /// The name and version of the etcd that was measured.
    pub etcd: Option<String>,
    columns: Vec<ColumnTable>,
    pub loads: Vec<Row<Measurement>>,
    figures: Vec<Row<f64>>,
    overheads: Vec<Row<f64>>,
    /// One row for each server and API, without baselines.
    polls: Vec<Row<Measurement>>,
    /// One row for each server and protocol, without baselines.
    herds: Vec<Row<HerdRound>>,
    /// The `follow` workloads: one row for each kind of poll, without baselines.
    bursts: Vec<Row<[f64; 2]>>,
    steady: Vec<Row<[f64; 5]>>,
    changes: Vec<Row<[f64; 2]>>,
    /// One row for each mailbox and size, without baselines.
    mailboxes: Vec<Row<[f64; 6]>>,
    notes: Vec<String>,
}

impl Results {
    /// Adds a round to a table with a column for each server.
    pub fn add_cell(&mut self, table: &'static str, name: &str, program: &Program, value: f64) {
        let at = self.columns.iter().position(|it| it.title == table).unwrap_or_else(|| {
            self.columns.push(ColumnTable::new(table));
            self.columns.len() - 1
        });
        self.columns[at].add(name, program, value);
    }

    /// Adds a round of a throughput workload.
    pub fn add_load(&mut self, name: &str, program: &Program, load: Measurement) {
        let (rate, cpu) = (load.per_second, load.cpu_micros);
        eprintln!("{name}, {}: {rate:.0}/s, {cpu:.1} µs of CPU each", program.name);
        self.note_program(program);
        add(&mut self.loads, name, program.is_etcd(), load);
    }

    /// Adds a round of a single figure. `name` includes the unit.
    pub fn add_figure(&mut self, name: &str, program: &Program, value: f64) {
        eprintln!("{name}, {}: {}", program.name, number(value));
        self.note_program(program);
        add(&mut self.figures, name, program.is_etcd(), value);
    }

    /// Adds the CPU time per operation without and with a feature.
    pub fn add_overhead(&mut self, name: &str, without: f64, with: f64) {
        eprintln!("{name}: {without:.1} µs without, {with:.1} µs with");
        add(&mut self.overheads, name, true, without);
        add(&mut self.overheads, name, false, with);
    }

    /// Adds a round to the comparison of long polls.
    pub fn add_polls(&mut self, name: &str, polls: Measurement) {
        add(&mut self.polls, name, false, polls);
    }

    /// Adds a round of the `herd` workload.
    pub fn add_herd(&mut self, name: &str, round: HerdRound) {
        eprintln!("{}", herd_cells(name, std::slice::from_ref(&round)).join(" | "));
        add(&mut self.herds, name, false, round);
    }

    /// Adds a round of `follow-burst`, with a figure for each column of its table.
    pub fn add_burst(&mut self, name: &str, figures: [f64; 2]) {
        eprintln!("follow-burst, {name}: {}", figures.map(number).join(" | "));
        add(&mut self.bursts, name, false, figures);
    }

    /// Adds a round of `follow-steady`, with a figure for each column of its table.
    pub fn add_steady(&mut self, name: &str, figures: [f64; 5]) {
        eprintln!("follow-steady, {name}: {}", figures.map(number).join(" | "));
        add(&mut self.steady, name, false, figures);
    }

    /// Adds a round of `follow-change`, with a figure for each column of its table.
    pub fn add_change(&mut self, name: &str, figures: [f64; 2]) {
        eprintln!("follow-change, {name}: {}", figures.map(number).join(" | "));
        add(&mut self.changes, name, false, figures);
    }

    /// Adds a round of `mailboxes`, with a figure for each column of its table.
    pub fn add_mailbox(&mut self, name: &str, figures: [f64; 6]) {
        eprintln!("mailboxes, {name}: {}", figures.map(number).join(" | "));
        add(&mut self.mailboxes, name, false, figures);
    }

    /// Adds a sentence to print below the tables.
    pub fn add_note(&mut self, note: String) {
        self.notes.push(note);
    }

    fn note_program(&mut self, program: &Program) {
        if program.is_etcd() {
            self.etcd = Some(program.name.clone());
        }
    }

    /// Prints the tables that have rows.
    pub fn print(&self) {
        self.columns.iter().for_each(ColumnTable::print);
        let etcd = self.etcd.as_deref().unwrap_or("etcd");
        let heading = [
            "Workload",
            &format!("{etcd}, per second"),
            "Callboard, per second",
            "p99 (ms), etcd / Callboard",
            "CPU (µs), etcd / Callboard",
            "CPU ratio",
        ];
        print_table(heading, &self.loads, |row| {
            let [rates, p99, cpu]: [_; 3] = [
                row.select(|load| load.per_second),
                row.select(|load| load.p99_millis),
                row.select(|load| load.cpu_micros),
            ];
            let both = |row: &Row<f64>| row.medians().map(number).join(" / ");
            let [theirs, ours] = rates.medians().map(number);
            [row.name.clone(), theirs, ours, both(&p99), both(&cpu), cpu.ratio()]
        });
        print_table(["Measure", etcd, "Callboard"], &self.figures, |row| {
            [row.name.clone(), with_range(&row.baseline), with_range(&row.subject)]
        });
        let heading = ["Workload", "CPU without (µs)", "CPU with (µs)", "Ratio"];
        print_table(heading, &self.overheads, |row| {
            let [without, with] = row.medians().map(number);
            [row.name.clone(), without, with, row.ratio()]
        });
        self.print_polls(etcd);
        self.print_follow();
        let heading = [
            "Pollers on the leader",
            "Put through another member, p50 / p99 / max (ms)",
            "Put through the same member, p50 / p99 / max (ms)",
            "Failed puts",
            "Elections",
            "Wake-ups",
            "Polls per second",
        ];
        print_table(heading, &self.herds, |row| herd_cells(&row.name, &row.subject));
        let heading =
            ["Mailbox", "Rejected (%)", "p50 (ms)", "p99 (ms)", "Peak", "Overflows", "Memory (MB)"];
        print_table(heading, &self.mailboxes, figure_cells);
        for note in &self.notes {
            println!("\n{note}");
        }
    }

    fn print_follow(&self) {
        let heading =
            ["2,000 writes behind, at round trips of 50 ms", "Time to catch up (ms)", "Polls"];
        print_table(heading, &self.bursts, figure_cells);
        let heading = [
            "1,000 pollers follow 1,000 writes a second",
            "Writes per second",
            "p50 delay (ms)",
            "p99 delay (ms)",
            "Server CPU (%)",
            "Client CPU (%)",
        ];
        print_table(heading, &self.steady, figure_cells);
        let heading =
            ["A single change with 1,000 pollers", "Server CPU (ms)", "Time to notify all (ms)"];
        print_table(heading, &self.changes, figure_cells);
    }

    fn print_polls(&self, etcd: &str) {
        let cpu = |row: &Row<Measurement>| row.select(|polls| polls.cpu_micros);
        let heading = [
            "1,000 long polls on one key",
            "Polls per second",
            "CPU per poll (µs)",
            "Ratio to etcd",
            "Ratio to the floor",
        ];
        print_table(heading, &self.polls, |row| {
            let [to_etcd, to_floor] = [etcd, FLOOR].map(|name| {
                let other = self.polls.iter().find(|other| other.name.starts_with(name));
                let baseline = other.map_or_default(|other| cpu(other).subject);
                Row { baseline, ..cpu(row) }.ratio()
            });
            let rate = number(median(&row.select(|polls| polls.per_second).subject));
            [row.name.clone(), rate, with_range(&cpu(row).subject), to_etcd, to_floor]
        });
    }
}

/// Returns the name of a row, followed by the median and the range of each of its figures.
fn figure_cells<const FIGURES: usize, const CELLS: usize>(
    row: &Row<[f64; FIGURES]>,
) -> [String; CELLS] {
    std::array::from_fn(|cell| match cell {
        0 => row.name.clone(),
        _ => with_range(&row.select(|figures| figures[cell - 1]).subject),
    })
}

/// Returns a row of the `herd` table. Its percentiles and counts cover all rounds together, because
/// a median would hide a rare stall or election.
fn herd_cells(name: &str, rounds: &[HerdRound]) -> [String; 7] {
    let [other, same] = [0, 1].map(|member| {
        let micros = rounds.iter().flat_map(|round| &round.samples[member].latencies_micros);
        let mut micros: Vec<u32> = micros.copied().collect();
        micros.sort_unstable();
        let millis = |permille| number(f64::from(percentile(&micros, permille)) / 1e3);
        [500, 990, 1000].map(millis).join(" / ")
    });
    let samples = || rounds.iter().flat_map(|round| &round.samples);
    let puts: usize = samples().map(|samples| samples.latencies_micros.len()).sum();
    let failures: usize = samples().map(|samples| samples.failures).sum();
    let elections: Option<u64> = rounds.iter().map(|round| round.elections).sum();
    let rates: Vec<_> = rounds.iter().map(|round| round.polls_per_second).collect();
    [
        name.to_owned(),
        other,
        same,
        format!("{failures} of {puts}"),
        elections.map_or_else(|| "no leader at the end".to_owned(), |count| count.to_string()),
        rounds.iter().map(|round| round.wake_ups).sum::<usize>().to_string(),
        number(median(&rates)),
    ]
}

impl<T> Row<T> {
    /// Returns the row of one part of the results.
    pub fn select(&self, part: impl Fn(&T) -> f64) -> Row<f64> {
        Row {
            name: self.name.clone(),
            baseline: self.baseline.iter().map(&part).collect(),
            subject: self.subject.iter().map(&part).collect(),
        }
    }
}

impl Row<f64> {
    /// Returns the medians of the baseline and the subject. A side without results is NaN.
    pub fn medians(&self) -> [f64; 2] {
        [median(&self.baseline), median(&self.subject)]
    }

    fn ratio(&self) -> String {
        let rounds = self.subject.iter().zip(&self.baseline).map(|(ours, theirs)| ours / theirs);
        let Some((min, max)) = range(rounds) else { return number(f64::NAN) };
        let [baseline, subject] = self.medians();
        format!("{:.2} ({min:.2}–{max:.2})", subject / baseline)
    }
}

fn add<T>(rows: &mut Vec<Row<T>>, name: &str, is_baseline: bool, value: T) {
    let at = rows.iter().position(|row| row.name == name).unwrap_or_else(|| {
        rows.push(Row { name: name.to_owned(), baseline: Vec::new(), subject: Vec::new() });
        rows.len() - 1
    });
    let row = &mut rows[at];
    if is_baseline { &mut row.baseline } else { &mut row.subject }.push(value);
}

fn print_table<T, const N: usize>(
    heading: [&str; N],
    rows: &[Row<T>],
    cells: impl Fn(&Row<T>) -> [String; N],
) {
    if !rows.is_empty() {
        println!("\n| {} |\n|---|{}", heading.join(" | "), "--:|".repeat(N - 1));
    }
    for row in rows {
        println!("| {} |", cells(row).join(" | "));
    }
}

fn range(values: impl Iterator<Item = f64>) -> Option<(f64, f64)> {
    values.map(|value| (value, value)).reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))
}

fn with_range(values: &[f64]) -> String {
    let median = number(median(values));
    match range(values.iter().copied()).map(|(min, max)| (number(min), number(max))) {
        Some((min, max)) if min != max => format!("{median} ({min}–{max})"),
        _ => median,
    }
}

/// Formats a number with about three significant digits and thousands separators, and NaN as a
/// dash.
pub fn number(value: f64) -> String {
    if value.is_nan() {
        return "–".to_owned();
    }
    if value < 99.95 {
        return format!("{value:.*}", if value < 9.995 { 2 } else { 1 });
    }
    let unit = 10_u64.pow((value.round() as u64).ilog10() - 2);
    let mut text = ((value / unit as f64).round() as u64 * unit).to_string();
    for at in (1..text.len()).rev().skip(2).step_by(3) {
        text.insert(at, ',');
    }
    text
}
