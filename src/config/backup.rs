//! Reads the options for continuous backup.

use std::time::Duration;

use callboard_common::go_values::parse_duration;

use super::{Config, error::ConfigError, raw::RawSettings};

/// Reads `backup-keep`. If `backup-to` is set, also checks the other `backup-*` options.
pub(super) fn read(config: &mut Config, raw: &RawSettings) -> Result<(), ConfigError> {
    let expected = "a duration, then optional comma-separated tiers such as `24h for 720h`";
    (config.backup_recovery_window, config.backup_tiers) = parse_keep(&raw.text("backup-keep"))
        .ok_or_else(|| raw.expected("backup-keep", expected))?;
    let Some(to) = &config.backup_to else { return Ok(()) };
    if to.contains('@') && to.contains("://") {
        let expected =
            "s3://BUCKET/PREFIX; put credentials in AWS_* variables or ~/.aws/credentials";
        return Err(raw.expected("backup-to", expected));
    }
    for name in ["backup-interval", "backup-full-interval"] {
        if raw.value::<Duration>(name).is_zero() {
            return Err(raw.expected(name, "a positive duration"));
        }
    }
    Ok(())
}

/// Parses a retention policy such as `24h, 24h for 720h`.
fn parse_keep(text: &str) -> Option<(Duration, Vec<(Duration, Duration)>)> {
    let mut parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
    let recovery_window = parse_duration(parts.next()?)?;
    let tiers = parts.map(|part| {
        let (interval, age) = part.split_once(" for ")?;
        let interval = parse_duration(interval.trim()).filter(|interval| !interval.is_zero())?;
        Some((interval, parse_duration(age.trim())?))
    });
    let mut tiers: Vec<_> = tiers.collect::<Option<_>>()?;
    tiers.sort_unstable();
    Some((recovery_window, tiers))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_policies_are_parsed() {
        let hour = Duration::from_hours;
        for (text, expected) in [
            ("24h", Some((24, vec![]))),
            ("24h,24h for 720h", Some((24, vec![(24, 720)]))),
            (" 1h , 24h for 720h,, 6h for 72h ", Some((1, vec![(6, 72), (24, 720)]))),
            ("", None),
            ("24h, 24h", None),
            ("24h, 0h for 24h", None),
            ("soon", None),
        ] {
            let expected = expected.map(|(recovery_window, tiers)| {
                let tiers = tiers.into_iter().map(|(interval, age)| (hour(interval), hour(age)));
                (hour(recovery_window), tiers.collect::<Vec<_>>())
            });
            assert_eq!(parse_keep(text), expected, "{text}");
        }
    }
}
