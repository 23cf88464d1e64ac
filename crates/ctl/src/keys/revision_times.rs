//! Resolves times to revisions: `--to "10m ago"` instead of `--to 1234`. Only Callboard records
//! revision timestamps.

use std::{collections::HashMap, env};

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    rpc::{
        RpcError,
        api::callboardpb::{KeyChange, RevisionTimesRequest, RevisionTimesResponse},
    },
};
use callboard_common::go_values;
use jiff::{
    Span, Timestamp, ZonedDateTime,
    civil::{DateTime, Time},
    tz::TimeZone,
};
use tonic::Code;

use crate::keys::kept::{TRACK_HINT, revision_of};

/// The maximum number of revisions per request.
const REVISIONS_MAX: usize = 1000;

/// A point in the history of the store, given as a revision or as a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RevisionOrTime {
    Revision(i64),
    Time(Timestamp),
}

/// Why a text is not a valid [`RevisionOrTime`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RevisionOrTimeError {
    /// The revision is zero or negative.
    #[error("the first revision is 1")]
    RevisionNotPositive,
    /// The text is neither a revision, a time nor a duration.
    #[error("expected a revision (1234) or a time (10m, 14:30, 2026-01-31T14:30:00Z)")]
    Syntax,
    /// The text is a local time, and `TZ` cannot be resolved.
    #[error(
        "the time zone in TZ is unknown; give the time with an offset (2026-01-31T14:30+01:00)"
    )]
    UnknownZone,
    /// The text is a local time in the hour that the end of daylight saving time repeats.
    #[error(
        "this local time occurs twice; specify a revision, or an offset (2026-10-25T02:30+01:00)"
    )]
    Repeated,
}

impl RevisionOrTime {
    /// Parses a revision, a time, or a duration before now.
    pub fn parse(text: &str) -> Result<RevisionOrTime, RevisionOrTimeError> {
        RevisionOrTime::parse_at(text, &Timestamp::now().to_zoned_datetime(local_zone()))
    }

    pub(super) fn parse_at(
        text: &str,
        now: &ZonedDateTime,
    ) -> Result<RevisionOrTime, RevisionOrTimeError> {
        let text = text.trim();
        if let Ok(revision) = text.parse::<i64>() {
            let is_valid = revision > 0;
            return is_valid
                .then_some(RevisionOrTime::Revision(revision))
                .ok_or(RevisionOrTimeError::RevisionNotPositive);
        }
        let ago = text.strip_suffix("ago").unwrap_or(text).trim();
        let span = match go_values::parse_duration(ago) {
            Some(duration) => Span::try_from(duration).ok(),
            // 14:30:00 is also a valid duration.
            None if ago == text && text.parse::<Time>().is_ok() => None,
            None => ago.parse::<Span>().ok(),
        };
        let local = |time: DateTime| {
            if now.time_zone().is_unknown() {
                return Err(RevisionOrTimeError::UnknownZone);
            }
            Ok(time.to_zoned_datetime(now.time_zone().clone()).ok())
        };
        let time = if let Some(span) = span {
            now.checked_sub(span.abs()).ok()
        } else if let Ok(time) = text.parse::<Timestamp>() {
            Some(time.to_zoned_datetime(TimeZone::UTC))
        } else if let Ok(time) = text.parse::<DateTime>() {
            local(time)?
        } else if let Ok(time) = text.parse::<Time>() {
            local(now.date().to_datetime(time))?
        } else {
            None
        };
        let time = time.ok_or(RevisionOrTimeError::Syntax)?;
        Ok(RevisionOrTime::Time(time.timestamp()))
    }

    /// Whether this is a time that has not come yet.
    pub fn is_future(self) -> bool {
        matches!(self, RevisionOrTime::Time(time) if time > Timestamp::now())
    }

    /// Returns the latest revision at or before this point, and reports which one a time selects.
    pub async fn revision(self, context: &Context) -> Result<i64, CommandError> {
        let revision = match self {
            RevisionOrTime::Revision(revision) => revision,
            RevisionOrTime::Time(time) => last_until(context, time, None).await?,
        };
        self.report(context, revision);
        Ok(revision)
    }

    /// Says which revision a time has selected.
    pub(super) fn report(self, context: &Context, revision: i64) {
        let RevisionOrTime::Time(time) = self else { return };
        let shown = format_time(time);
        if self.is_future() {
            context
                .note(format_args!("warning: {shown} is in the future; using revision {revision}"));
        } else if context.output.is_human_readable {
            context.note(format_args!("{shown} is revision {revision}"));
        }
    }
}

/// Returns the latest revision at or before a time. With a key or prefix (if `true`), that revision
/// is right only for those keys, and may have been compacted.
pub(super) async fn last_until(
    context: &Context,
    time: Timestamp,
    keys: Option<(Bytes, bool)>,
) -> Result<i64, CommandError> {
    let last_until = i64::try_from(time.as_nanosecond()).unwrap_or(i64::MAX);
    let (uses_versions, (key, prefix)) = (keys.is_some(), keys.unwrap_or_default());
    let request =
        RevisionTimesRequest { revisions: Vec::new(), last_until, uses_versions, key, prefix };
    let found = match send(context, request).await {
        Err(error) if error.code() == Some(Code::Unimplemented) => {
            let error = CommandError::input("this server does not record when changes are made");
            return Err(error.with_hint("specify a revision; `callboard history` lists them"));
        }
        Err(error) if error.code() == Some(Code::OutOfRange) => {
            return Err(explain_early_time(context, time, uses_versions).await?);
        }
        found => found?,
    };
    // A snapshot has no timestamps, so its changes may have been made after `time`.
    let found = found.revisions.first().filter(|found| found.time != 0);
    found.map(|found| found.revision).ok_or_else(|| {
        CommandError::failure(format!("no change is recorded at or before {}", format_time(time)))
            .with_hint("specify a revision; `callboard history` lists them")
    })
}

/// Returns the system's time zone. Without a zone database, as in many containers, that is UTC
/// unless `TZ` asks for another one.
pub(super) fn local_zone() -> TimeZone {
    TimeZone::try_system().unwrap_or_else(|_| {
        match env::var("TZ").unwrap_or_default().trim_start_matches(':') {
            "" | "UTC" | "Etc/UTC" | "GMT" | "Etc/GMT" | "/etc/localtime" => TimeZone::UTC,
            _ => TimeZone::unknown(),
        }
    })
}

/// Formats a time in whole seconds in UTC, followed by the local time if that differs.
pub fn format_time(time: Timestamp) -> String {
    format_time_in(time, TimeZone::system())
}

fn format_time_in(time: Timestamp, zone: TimeZone) -> String {
    let (utc, local) = (time.strftime("%Y-%m-%dT%H:%M:%SZ"), time.to_zoned_datetime(zone));
    if local.offset().seconds() == 0 {
        return utc.to_string();
    }
    format!("{utc} ({} local time)", local.strftime("%Y-%m-%d %H:%M:%S"))
}

/// Returns the error for a time that precedes the oldest change in the history.
async fn explain_early_time(
    context: &Context,
    time: Timestamp,
    uses_versions: bool,
) -> Result<CommandError, RpcError> {
    const FIRST_CHANGE: i64 = 2;
    let time = format_time(time);
    let request = RevisionTimesRequest { revisions: vec![FIRST_CHANGE], ..Default::default() };
    let response = send(context, request).await?;
    let current = response.header.map_or(0, |header| header.revision);
    Ok(if current < FIRST_CHANGE || !response.revisions.is_empty() {
        CommandError::failure(format!("nothing had been written by {time}")).with_hint(
            "revision 1 is the empty keyspace; `callboard history` lists later revisions",
        )
    } else {
        let error = CommandError::failure(format!("the history begins after {time}"))
            .with_hint("older changes have been compacted, or predate a restore");
        if uses_versions { error.with_hint(TRACK_HINT) } else { error }
    })
}

async fn send(
    context: &Context,
    request: RevisionTimesRequest,
) -> Result<RevisionTimesResponse, RpcError> {
    let client = match context.client().await {
        Ok(client) => client,
        Err(error) => return Err(RpcError::InvalidConfig(error.message)),
    };
    client.call(request, context.global.command_timeout()).await
}

/// Returns the timestamps of those revisions for which the server has one.
pub async fn times(context: &Context, revisions: &[i64]) -> HashMap<i64, Timestamp> {
    let mut times = HashMap::new();
    for revisions in revisions.chunks(REVISIONS_MAX) {
        let request = RevisionTimesRequest { revisions: revisions.to_vec(), ..Default::default() };
        let Ok(response) = send(context, request).await else { break };
        times.extend(response.revisions.into_iter().filter_map(|found| {
            let time = Timestamp::from_nanosecond(found.time.into()).ok()?;
            Some((found.revision, time))
        }));
    }
    times
}

/// Adds the times that the server has to changes from etcd's API.
pub(crate) async fn add_times(context: &Context, changes: &mut [KeyChange]) {
    let mut revisions: Vec<i64> = changes.iter().map(revision_of).collect();
    revisions.dedup();
    let times = times(context, &revisions).await;
    for change in changes {
        change.time = times.get(&revision_of(change)).map_or(0, |time| time.as_nanosecond() as i64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_shown_in_utc_and_local_time() {
        let time = "2026-12-22T23:30:00.9Z".parse().unwrap();
        assert_eq!(format_time_in(time, TimeZone::UTC), "2026-12-22T23:30:00Z");
        let shown = format_time_in(time, TimeZone::fixed(jiff::tz::offset(1)));
        assert_eq!(shown, "2026-12-22T23:30:00Z (2026-12-23 00:30:00 local time)");
    }

    #[test]
    fn moments_are_parsed_as_people_write_them() {
        let now: ZonedDateTime = "2026-12-23T10:00:00+01:00[+01:00]".parse().unwrap();
        for (text, expected) in [
            ("10m", "2026-12-23T08:50:00Z"),
            ("1h30m ago", "2026-12-23T07:30:00Z"),
            ("2 days ago", "2026-12-21T09:00:00Z"),
            ("09:15", "2026-12-23T08:15:00Z"),
            ("09:15:30", "2026-12-23T08:15:30Z"),
            ("01:00:00 ago", "2026-12-23T08:00:00Z"),
            ("2026-12-22", "2026-12-21T23:00:00Z"),
            ("2026-12-22 14:30", "2026-12-22T13:30:00Z"),
            ("2026-12-22T14:30:00Z", "2026-12-22T14:30:00Z"),
        ] {
            let time = expected.parse().unwrap();
            assert_eq!(
                RevisionOrTime::parse_at(text, &now),
                Ok(RevisionOrTime::Time(time)),
                "{text}"
            );
        }
        assert_eq!(RevisionOrTime::parse_at(" 12 ", &now), Ok(RevisionOrTime::Revision(12)));
        for text in ["", "0", "-3", "yesterday", "12:61"] {
            assert!(RevisionOrTime::parse_at(text, &now).is_err(), "{text}");
        }
    }
}
