//! How much data fits in a member's memory. Every check and report of that uses [`capacity`].

const MIB: u64 = 1 << 20;
/// The memory for the program and its smallest queues, besides a share that grows with the limit.
const RESERVE_BYTES: u64 = 52 * MIB;
const RESERVE_DIVISOR: u64 = 20;

/// Returns the bytes that the data may take in a member that is limited to `memory`. The data
/// includes the history, the indexes and the allocator's rounding.
pub fn capacity(memory: u64) -> u64 {
    memory - (RESERVE_BYTES + memory / RESERVE_DIVISOR).min(memory / 8 * 3)
}

/// Returns how much of `memory` the process may take. The rest is for the kernel and the code.
pub fn usable(memory: u64) -> u64 {
    memory - (memory - capacity(memory)) / 6
}

/// Returns the lowest limit, in whole MiB, whose [`capacity`] is at least `data_bytes`.
pub fn memory_for(data_bytes: u64) -> u64 {
    let (mut low, mut high) = (0, u64::MAX / MIB);
    while low < high {
        let middle = u64::midpoint(low, high);
        if capacity(middle * MIB) < data_bytes {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low * MIB
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capacities_are_those_of_the_manual() {
        for (memory, expected) in [(64, 40), (256, 191), (512, 434), (2048, 1893), (8192, 7730)] {
            let bytes = capacity(memory * MIB);
            assert_eq!(bytes / MIB, expected);
            assert_eq!([bytes, bytes + 1].map(memory_for), [memory * MIB, (memory + 1) * MIB]);
        }
    }
}
