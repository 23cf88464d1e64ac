//! Says what a recovery will lose and do, and rejects a source that loses more than it must.

use callboard_client::error::CommandError;
use callboard_common::sizes::format_size;

use super::{
    participants::Participants,
    request::{RestoreRequest, RestoreSource},
};
use crate::{
    setup::{
        console::{listed, time},
        recovery_protocol::{SourceSummary, Survey},
    },
    types::ClusterId,
};

/// What the checks have found.
pub(super) struct Findings<'a> {
    pub request: &'a RestoreRequest,
    pub participants: &'a Participants,
    /// The cluster whose data the hosts were asked for.
    pub cluster: ClusterId,
    /// The cluster that the recovery replaces.
    pub replaced: ClusterId,
    /// The revision of the old cluster, if that has a quorum.
    pub running_revision: Option<i64>,
    /// The survey of each host, by member.
    pub surveys: Vec<(&'a str, Survey)>,
    pub source: SourceSummary,
    /// Whether the members have a continuous backup.
    pub has_backup: bool,
}

impl Findings<'_> {
    /// Returns the members that have changes which the source lacks, the most recent first.
    fn later_members(&self) -> Vec<(&str, &Survey)> {
        let is_source =
            |name: &str| matches!(&self.request.source, RestoreSource::Member(it) if it == name);
        let end = |survey: &Survey| survey.last_request.map(|(end, _)| end);
        let mut later: Vec<_> = self.surveys.iter().map(|(name, survey)| (*name, survey)).collect();
        later.retain(|(name, survey)| {
            self.source.cluster == self.cluster
                && end(survey) > Some(self.source.end)
                && !is_source(name)
        });
        later.sort_by_key(|(_, survey)| std::cmp::Reverse(end(survey)));
        later
    }

    /// Fails if the source would lose changes that the user means to keep, would open the cluster, or
    /// does not fit on a disk.
    pub fn check(&self) -> Result<(), CommandError> {
        if let RestoreSource::Member(name) = &self.request.source
            && let Some((later, _)) = self.later_members().first()
            && !self.request.accepts_earlier
        {
            let message = format!("{later} has later changes than {name}");
            return Err(CommandError::failure(message).with_hint(format!(
                "pass --from-member {later}, or --accept-earlier to discard those changes"
            )));
        }
        if self.source.cluster != self.cluster && !self.source.is_auth_enabled {
            let message = "the snapshot is of another cluster, and has no authentication, so every \
                           client with a certificate would have full access";
            return Err(CommandError::failure(message)
                .with_hint("to restore it nevertheless, follow restore.md#restoring-by-hand"));
        }
        let needed = self.source.live_bytes;
        let full = self.surveys.iter().filter(|(_, survey)| survey.free_bytes < Some(needed));
        let full = listed(full.map(|(name, _)| name));
        if !full.is_empty() {
            let message = format!(
                "there is too little disk space on {full} for a new log and {} of data",
                format_size(needed)
            );
            return Err(CommandError::failure(message).with_hint(
                "the old data stays on the disk, so free other space, or enlarge the disk",
            ));
        }
        Ok(())
    }

    /// Returns the report that the user confirms.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = self.source_lines();
        lines.push("These changes will be lost:".to_owned());
        lines.extend(self.losses().iter().map(|line| format!("  {line}")));

        let Participants { hosts, awaited, left_out, replicas, .. } = self.participants;
        let names = listed(hosts.iter().map(|host| &host.member.name));
        lines.push(format!("These members will stop, and their data will be moved aside: {names}"));
        lines.push(format!(
            "  afterward, --cluster {:x} selects that data, and its backup",
            self.replaced
        ));
        let voters = self.participants.voters();
        lines.push(format!("The new cluster will have the voters: {}", listed(voters)));
        for (text, names) in [
            ("replicas", listed(replicas)),
            (
                "unreachable, and serving old data until they rejoin",
                listed(awaited.iter().map(|it| &it.name)),
            ),
            ("lost or unreachable, and left out", listed(left_out)),
        ] {
            lines.extend((!names.is_empty()).then(|| format!("  {text}: {names}")));
        }
        if !self.source.is_auth_enabled {
            lines.push(
                "Warning: authentication is disabled in this data, so every client with a \
                 certificate has full access."
                    .to_owned(),
            );
        }
        lines
    }

    fn source_lines(&self) -> Vec<String> {
        let SourceSummary { cluster, revision, keys, notices, .. } = &self.source;
        let name = match &self.request.source {
            RestoreSource::Backup(_) => "The backup".to_owned(),
            RestoreSource::Snapshot(file) => format!("The snapshot {}", file.path.display()),
            RestoreSource::Member(name) => format!("The member {name}"),
        };
        let time = self.source.time.map_or_default(|it| format!(" of {}", time(it)));
        let mut lines = vec![format!("{name} has revision {revision}{time}, with {keys} keys.")];
        if *cluster != self.cluster {
            lines.push(format!("  it is of the cluster {cluster:x}, not of {:x}", self.cluster));
        }
        lines.extend(notices.iter().map(|notice| format!("  {notice}")));
        lines
    }

    fn losses(&self) -> Vec<String> {
        let mut lines = vec![match &self.request.source {
            RestoreSource::Member(name) if self.has_backup => format!(
                "all that have not reached {name}; `callboard backup list` shows whether the backup \
                 has any"
            ),
            RestoreSource::Member(name) => format!("all that have not reached {name}"),
            _ => "all later ones, including those to users and passwords".to_owned(),
        }];
        lines.extend(
            self.running_revision
                .map(|revision| format!("the cluster is running, and is at revision {revision}")),
        );
        if let Some((name, survey)) = self.later_members().first() {
            let time = survey.last_request.and_then(|(_, it)| it).map(time);
            let time = time.map_or_default(|time| format!(", up to {time}"));
            lines.push(format!(
                "{name} has later ones{time}, which --from-member {name} would keep"
            ));
        }
        lines
    }
}
