//! Runs every fuzz target briefly on its seeds and on random mutations of them. This verifies that
//! the targets build and that their seeds are valid, and it catches shallow bugs. See
//! `fuzz/README.md` for longer runs.
//!
//! `CALLBOARD_FUZZ_RUNS` sets the number of mutations per target, `CALLBOARD_FUZZ_SEED` the random
//! seed, and `CALLBOARD_FUZZ_TARGETS` the targets (default: all). A failure prints its input. If
//! `CALLBOARD_FUZZ_CORPUS` is set, the seeds are written to that directory for cargo-fuzz.

use std::{env, fs, path::Path};

use test_support::{matrix::few_or_all, random::Random};

use crate::fuzz::{self, Target};

const SPECIAL_BYTES: [&[u8]; 12] = [
    &[0],
    &[0xff],
    &[0x7f],
    &[0x80],
    &[0xff; 4],
    &[0xff; 8],
    &[0x7f, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
    &[0xdd, 0xff, 0xff, 0xff, 0xff], // a MessagePack array of maximum length
    b"%00",
    b"\"",
    b"[[[[[[[[",
    b"{\"a\":{\"a\":",
];

/// Applies a few random mutations, some of which splice in a part of `other`.
fn mutate(input: &[u8], other: &[u8], random: &mut Random) -> Vec<u8> {
    let mut bytes = input.to_vec();
    for _ in 0..=random.below(4) {
        let at = random.index(bytes.len() + 1);
        match random.below(8) {
            0..2 if at < bytes.len() => bytes[at] ^= 1 << random.below(8),
            2 if at < bytes.len() => bytes[at] = random.next() as u8,
            3 => bytes.truncate(at),
            4 => {
                let end = (at + 1 + random.index(16)).min(bytes.len());
                bytes.drain(at.min(end)..end);
            }
            5 => {
                let end = (at + 1 + random.index(64)).min(bytes.len());
                let copied = bytes[at..end].to_vec();
                bytes.splice(at..at, copied);
            }
            6 => {
                let from = random.index(other.len());
                let to = (from + 1 + random.index(64)).min(other.len());
                bytes.splice(at..at, other[from..to].iter().copied());
            }
            _ => {
                let special = SPECIAL_BYTES[random.index(SPECIAL_BYTES.len())];
                let end = (at + random.index(2) * special.len()).min(bytes.len());
                bytes.splice(at..end, special.iter().copied());
            }
        }
    }
    bytes
}

/// Prints the current input if the target panics.
struct PanicReporter<'a>(&'a Target, &'a [u8]);

impl Drop for PanicReporter<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("target {}, input {}", self.0.name, self.1.escape_ascii());
        }
    }
}

fn env_number(name: &str, default: u64) -> u64 {
    env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

fn run_target(target: &Target, runs: u64, seed: u64) {
    let seeds = (target.seeds)();
    assert!(!seeds.is_empty(), "{}: no seeds", target.name);
    let run_input = |input: &[u8]| {
        let _reporter = PanicReporter(target, input);
        fuzz::run(target.name, input);
    };
    if let Ok(corpus) = env::var("CALLBOARD_FUZZ_CORPUS") {
        let dir = Path::new(&corpus).join(target.name);
        fs::create_dir_all(&dir).unwrap();
        for (at, seed) in seeds.iter().enumerate() {
            fs::write(dir.join(format!("seed-{at}")), seed).unwrap();
        }
    }
    run_input(&[]);
    for input in &seeds {
        run_input(input);
    }
    let mut random = Random(seed);
    for _ in 0..runs {
        let input = &seeds[random.index(seeds.len())];
        let other = &seeds[random.index(seeds.len())];
        run_input(&mutate(input, other, &mut random));
    }
}

#[test]
fn fuzz_targets_accept_their_seeds_and_mutations() {
    let only = env::var("CALLBOARD_FUZZ_TARGETS").unwrap_or_default();
    for name in only.split_terminator(',') {
        assert!(fuzz::TARGETS.iter().any(|target| target.name == name), "no target {name:?}");
    }
    let (runs, seed) = (
        env_number("CALLBOARD_FUZZ_RUNS", few_or_all(500, 2000)),
        env_number("CALLBOARD_FUZZ_SEED", 1),
    );
    std::thread::scope(|scope| {
        for target in fuzz::TARGETS {
            if only.is_empty() || only.split(',').any(|name| name == target.name) {
                scope.spawn(move || run_target(target, runs, seed));
            }
        }
    });
}

#[test]
fn every_fuzz_target_has_a_file_and_a_manifest_entry() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz");
    let files = fs::read_dir(root.join("fuzz_targets")).unwrap();
    let mut files: Vec<String> = files
        .map(|file| file.unwrap().path().file_stem().unwrap().to_string_lossy().into_owned())
        .collect();
    files.sort();
    let mut names: Vec<&str> = fuzz::TARGETS.iter().map(|target| target.name).collect();
    names.sort_unstable();
    assert_eq!(files, names);
    let manifest = fs::read_to_string(root.join("Cargo.toml")).unwrap();
    for name in names {
        let text = fs::read_to_string(root.join(format!("fuzz_targets/{name}.rs"))).unwrap();
        assert!(text.contains(&format!("run(\"{name}\", data)")), "{name}");
        assert!(manifest.contains(&format!("\nname = \"{name}\"\n")), "{name}");
    }
}
