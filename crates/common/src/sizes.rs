//! Human-readable sizes.

/// Formats a number of bytes as etcdctl does: `20 kB`, `1.5 GB`.
pub fn format_size(bytes: u64) -> String {
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let mut size = bytes as f64;
    let mut units = ["B", "kB", "MB", "GB", "TB", "PB", "EB"].into_iter();
    let mut unit = units.next().unwrap_or_default();
    while size >= 1000.0
        && let Some(larger) = units.next()
    {
        size /= 1000.0;
        unit = larger;
    }
    let rounded = (size * 10.0 + 0.5).floor() / 10.0;
    let decimals = usize::from(rounded < 10.0);
    format!("{rounded:.decimals$} {unit}")
}

/// The memory that a member needs besides its data, in bytes.
const BASE_MEMORY_BYTES: u64 = 256 << 20;
/// The memory that the process which verifies a backup needs besides its copy of the data, in bytes.
const VERIFIER_MEMORY_BYTES: u64 = 64 << 20;

/// Returns the part of the bound that does not depend on the quota, for a member with `memory`.
pub fn base_memory(memory: u64) -> u64 {
    (memory / 2).clamp(BASE_MEMORY_BYTES / 2, BASE_MEMORY_BYTES)
}

/// Returns the memory that a member with this quota can need, without connections.
pub fn memory_for_quota(quota: u64, has_backup: bool) -> u64 {
    let copy = quota.saturating_add(quota / 2);
    let verifier = if has_backup { copy.saturating_add(VERIFIER_MEMORY_BYTES) } else { 0 };
    copy.saturating_add(BASE_MEMORY_BYTES).saturating_add(verifier)
}

/// Returns the largest quota that fits in `memory`, in whole MiB and at least 16 MiB.
pub fn quota_for_memory(memory: u64, has_backup: bool) -> u64 {
    let data = memory.saturating_sub(base_memory(memory));
    let copy = if has_backup { data.saturating_sub(VERIFIER_MEMORY_BYTES) / 2 } else { data };
    ((copy / 3 * 2) >> 20).max(16) << 20
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_the_rounding_of_etcdctl() {
        for (bytes, text) in [
            (0, "0 B"),
            (9, "9 B"),
            (999, "999 B"),
            (1000, "1.0 kB"),
            (20_480, "20 kB"),
            (9_940, "9.9 kB"),
            (9_960, "10 kB"),
            (999_999, "1000 kB"),
            (2_147_483_648, "2.1 GB"),
        ] {
            assert_eq!(format_size(bytes), text);
        }
    }
}
