//! Random numbers: one stream for each purpose, all from the seed. So leaving out a fault changes
//! no other draw.

use test_support::random as generator;

/// A stream of random numbers.
#[derive(Clone, Debug)]
pub struct Random(generator::Random);

impl Random {
    /// Returns the stream of one purpose.
    pub fn of(seed: u64, purpose: &str, number: u64) -> Random {
        let seed = seed ^ number.wrapping_mul(0xd6e8_feb8_6659_fd93);
        let mut random = Random(generator::Random(seed));
        for byte in purpose.bytes() {
            random.0.0 = random.next() ^ u64::from(byte);
        }
        random.next();
        random
    }

    /// Returns 64 random bits.
    pub fn next(&mut self) -> u64 {
        self.0.next()
    }

    /// Returns one of `0..bound`.
    pub fn below(&mut self, bound: u64) -> u64 {
        (self.next() >> 11) % bound.max(1)
    }

    /// Returns one of `from..=to`.
    pub fn between(&mut self, from: u64, to: u64) -> u64 {
        from + self.below(to - from + 1)
    }

    /// Returns true in so many of a thousand cases.
    pub fn per_mille(&mut self, chance: u64) -> bool {
        self.below(1000) < chance
    }

    /// Returns one of these.
    pub fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.below(from.len() as u64) as usize]
    }
}
