//! Fuzzes the validation of incoming Raft messages: no message that passes it may make the `raft`
//! crate panic. The input determines the forged messages and the events between them, so that the
//! fuzzer can steer toward a failure.

mod choices;
pub mod forge;
pub mod member;

pub use self::choices::Choices;
use self::member::Member;
use super::Input;

/// Reads decisions from the input. Once it is exhausted, every decision takes the first choice.
impl Choices for Input<'_> {
    fn below(&mut self, end: u64) -> u64 {
        let first = u64::from(self.byte());
        let number = if end > 256 { first << 8 | u64::from(self.byte()) } else { first };
        number % end
    }
}

const ROUNDS_MAX: u64 = 400;

pub fn run(data: &[u8]) {
    let mut random = Input(data);
    let (voters, learners) = match random.below(6) {
        0..3 => (vec![1, 2, 3], vec![]),
        3 => (vec![1, 2], vec![3]),
        4 => (vec![1], vec![2]),
        _ => (vec![], vec![]),
    };
    let len = if voters.is_empty() { 0 } else { random.below(8) };
    let log: Vec<u64> = (0..len).map(|at| 1 + at / 3).collect();
    let commit = random.below(len + 1);
    let mut member = Member::new(1, voters, learners, &log, commit);
    let calm = random.percent(50);
    for round in 0..ROUNDS_MAX {
        if random.0.is_empty() {
            break;
        }
        if random.percent(50) {
            member.step(&mut random, round);
        } else {
            let message = forge::message(&member.node.raft, calm, &mut random);
            member.receive(message);
        }
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let mut state = 1u64;
    let mut byte = || {
        state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as u8
    };
    (0..4).map(|_| (0..600).map(|_| byte()).collect()).collect()
}
