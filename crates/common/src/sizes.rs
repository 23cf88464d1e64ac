//! Human-readable sizes.

/// The suffixes of sizes, in lower case. `k`, `m` and `g` are missing, because systemd reads them as
/// powers of 1024 and Kubernetes as powers of 1000.
const BYTES_OF_SUFFIX: [(&[&str], u64); 9] = [
    (&["b"], 1),
    (&["kb"], 1_000),
    (&["mb"], 1_000_000),
    (&["gb"], 1_000_000_000),
    (&["tb"], 1_000_000_000_000),
    (&["kib", "ki"], 1 << 10),
    (&["mib", "mi"], 1 << 20),
    (&["gib", "gi"], 1 << 30),
    (&["tib", "ti"], 1 << 40),
];

/// Parses a size such as `8GB` or `1.5 MiB`, and rounds it up to whole bytes.
pub fn parse_size(text: &str) -> Option<u64> {
    let (number, suffix) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.')?);
    let suffix = suffix.trim_start().to_ascii_lowercase();
    let (_, scale) = BYTES_OF_SUFFIX.iter().find(|(names, _)| names.contains(&suffix.as_str()))?;
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let divisor = 10_u128.checked_pow(fraction.len() as u32)?;
    digits.checked_mul(u128::from(*scale))?.div_ceil(divisor).try_into().ok()
}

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
