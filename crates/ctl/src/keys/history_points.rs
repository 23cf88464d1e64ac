//! Resolves the revisions and times of `diff` and `revert` as `history` lists them: a time includes
//! the changes that are listed with it, and only the changes to the named keys decide.

use bytes::Bytes;
use callboard_client::{context::Context, error::CommandError};
use jiff::{SignedDuration, Timestamp, ZonedDateTime, civil::DateTime, tz::AmbiguousOffset};

use crate::keys::{
    history::{self, HistoryTarget},
    revision_times::{self, RevisionOrTime, RevisionOrTimeError, local_zone},
};

/// A revision, or a time with its precision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryPoint {
    point: RevisionOrTime,
    /// How much later a change can be, and still be listed with this time.
    rest: SignedDuration,
}

impl HistoryPoint {
    /// Parses a revision, a time, or a duration before now.
    pub fn parse(text: &str) -> Result<HistoryPoint, RevisionOrTimeError> {
        HistoryPoint::parse_at(text, &Timestamp::now().to_zoned_datetime(local_zone()))
    }

    fn parse_at(text: &str, now: &ZonedDateTime) -> Result<HistoryPoint, RevisionOrTimeError> {
        let (text, point) = (text.trim(), RevisionOrTime::parse_at(text, now)?);
        let has_offset = text.parse::<Timestamp>().is_ok();
        let of_today = || text.parse().map(|time| now.date().to_datetime(time));
        let local = text.parse::<DateTime>().or_else(|_| of_today()).ok();
        let local = local.filter(|_| !has_offset && text.contains(':'));
        let offset = local.map(|time| now.time_zone().to_ambiguous_timestamp(time).offset());
        if let Some(AmbiguousOffset::Fold { .. }) = offset {
            return Err(RevisionOrTimeError::Repeated);
        }
        let fraction = text.split_once(['.', ',']).filter(|_| has_offset || local.is_some());
        // `history` prints at least milliseconds. Scripts take a coarser time just before a change,
        // which it must not include.
        let digits = fraction.map(|(_, it)| it.bytes().take_while(u8::is_ascii_digit).count());
        let digits = digits.filter(|digits| *digits >= 3).unwrap_or(9);
        let rest = SignedDuration::from_nanos(10_i64.pow(9_u32.saturating_sub(digits as u32)) - 1);
        Ok(HistoryPoint { point, rest })
    }

    /// Whether this is a time that has not come yet.
    pub fn is_future(self) -> bool {
        self.point.is_future()
    }

    /// Returns the revision that has the keys as they were at this point, and reports which one a
    /// time selects.
    pub async fn revision(
        self,
        context: &Context,
        target: &HistoryTarget,
    ) -> Result<i64, CommandError> {
        let revision = self.find(context, target).await?;
        self.point.report(context, revision);
        Ok(revision)
    }

    async fn find(self, context: &Context, target: &HistoryTarget) -> Result<i64, CommandError> {
        match self.point {
            RevisionOrTime::Revision(revision) => Ok(revision),
            RevisionOrTime::Time(time) => {
                let end = time.checked_add(self.rest).unwrap_or(time);
                let keys = Some((target.name.clone(), target.is_folder));
                revision_times::last_until(context, end, keys).await
            }
        }
    }
}

/// Looks up a key or folder at two points, and returns it with their revisions. A missing point is the
/// current revision, which is returned as 0.
pub async fn locate(
    context: &Context,
    name: &Bytes,
    points: [Option<HistoryPoint>; 2],
) -> Result<(HistoryTarget, [i64; 2]), CommandError> {
    let find = async |target: &HistoryTarget| {
        let mut revisions = [0; 2];
        for (revision, point) in revisions.iter_mut().zip(points) {
            if let Some(point) = point {
                *revision = point.find(context, target).await?;
            }
        }
        Ok::<_, CommandError>(revisions)
    };
    // The revisions decide whether the name is a key or a folder, and the reverse is true of a time.
    let has_time = points.iter().flatten().any(|it| matches!(it.point, RevisionOrTime::Time(_)));
    let assumed = if !has_time {
        HistoryTarget { name: name.clone(), is_folder: false }
    } else if let Ok(Some(current)) = HistoryTarget::find(context, name, &[0]).await {
        current
    } else {
        history::find_with_changes(context, name, 1).await?.0
    };
    let mut revisions = find(&assumed).await?;
    let target = HistoryTarget::require(context, name, &revisions).await?;
    if target != assumed {
        revisions = find(&target).await?;
    }
    for (point, revision) in points.into_iter().zip(revisions) {
        if let Some(point) = point {
            point.point.report(context, revision);
        }
    }
    Ok((target, revisions))
}

#[cfg(test)]
mod tests {
    use jiff::tz::TimeZone;

    use super::*;

    #[test]
    fn a_time_includes_the_changes_that_are_listed_with_it() {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let now = "2026-12-23T10:00:00Z".parse::<Timestamp>().unwrap().to_zoned_datetime(zone);
        let rest = |text| HistoryPoint::parse_at(text, &now).map(|it| it.rest.as_nanos());
        for (text, nanos) in [
            ("2026-12-22 14:30:05", 0),
            ("2026-12-22 14:30:05.1", 0),
            (" 09:15:30.120 ", 999_999),
            ("2026-12-22 14:30:05.120", 999_999),
            ("2026-12-22T14:30:05.000120Z", 999),
            ("2026-12-22T14:30:05,123456789+01:00", 0),
            ("2026-12-22T14:30:05Z", 0),
            ("2026-12-22T14:30+01:00", 0),
            ("2026-12-22 14:30", 0),
            ("01:00:00 ago", 0),
            ("1.5h", 0),
            ("2026-10-25T02:30:00+02:00", 0),
            ("12", 0),
        ] {
            assert_eq!(rest(text), Ok(nanos), "{text}");
        }
        assert_eq!(rest("2026-10-25 02:30:00"), Err(RevisionOrTimeError::Repeated));
    }
}
