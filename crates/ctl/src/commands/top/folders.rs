//! Finds the most frequently changed folders by watching all keys, since servers do not track this.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use callboard_client::rpc::api::etcdserverpb::WatchResponse;

/// The minimum share of all changes for a folder to be shown. Folders below it count toward their
/// parent.
const SHARE_MIN: f64 = 0.05;

/// The changes in a folder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    /// The number of puts and deletes. A key that changes twice counts twice.
    pub changes: u64,
    /// The total size of those keys and their new values, in bytes.
    pub bytes: u64,
}

impl Activity {
    fn add(&mut self, other: Activity) {
        self.changes += other.changes;
        self.bytes += other.bytes;
    }
}

/// The changes since the last call to [`take`](FolderActivity::take).
#[derive(Debug, Default)]
pub struct FolderActivity(HashMap<Bytes, Activity>);

impl FolderActivity {
    /// Counts the events of a watch.
    pub fn add(&mut self, response: &WatchResponse) {
        for key_value in response.events.iter().filter_map(|event| event.kv.as_ref()) {
            let end =
                key_value.key.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1);
            let bytes = (key_value.key.len() + key_value.value.len()) as u64;
            let activity = Activity { changes: 1, bytes };
            match self.0.get_mut(&key_value.key[..end]) {
                Some(folder) => folder.add(activity),
                None => _ = self.0.insert(key_value.key.slice(..end), activity),
            }
        }
    }

    /// Returns the busiest folders and resets the counts. A folder's count excludes subfolders that
    /// are also returned. The empty folder holds the remainder.
    pub fn take(&mut self) -> Vec<(Bytes, Activity)> {
        let all: u64 = self.0.values().map(|folder| folder.changes).sum();
        let changes_min = (all as f64 * SHARE_MIN).ceil() as u64;
        let depth = |folder: &[u8]| folder.split(|byte| *byte == b'/').count();
        // The deepest folders come first.
        let mut waiting: BTreeMap<(usize, Bytes), Activity> = BTreeMap::new();
        for (folder, activity) in std::mem::take(&mut self.0) {
            waiting.insert((depth(&folder), folder), activity);
        }
        let mut busy = Vec::new();
        while let Some(((level, folder), activity)) = waiting.pop_last() {
            if folder.is_empty() || activity.changes >= changes_min {
                busy.push((folder, activity));
                continue;
            }
            let parent = folder[..folder.len() - 1].iter().rposition(|byte| *byte == b'/');
            let parent = folder.slice(..parent.map_or(0, |slash| slash + 1));
            waiting.entry((level - 1, parent)).or_default().add(activity);
        }
        busy
    }
}

#[cfg(test)]
mod tests {
    use callboard_client::rpc::api::mvccpb::{Event, KeyValue};

    use super::*;

    #[test]
    fn folders_with_few_changes_count_for_the_one_above() {
        let mut activity = FolderActivity::default();
        let event = |key: String| {
            let kv = KeyValue {
                key: key.into(),
                value: Bytes::from_static(b"123"),
                ..KeyValue::default()
            };
            Event { kv: Some(kv), ..Event::default() }
        };
        let many = (0..100).map(|number| event(format!("/pods/{number}/a")));
        let some = (0..10).map(|number| event(format!("/pods/web/{number}")));
        let events = many.chain(some).chain([event("x".to_owned()), event("a/b/c".to_owned())]);
        activity.add(&WatchResponse { events: events.collect(), ..WatchResponse::default() });
        let mut busy = activity.take();
        busy.sort_by_key(|(_, activity)| std::cmp::Reverse(activity.changes));
        let busy: Vec<(&[u8], u64, u64)> = busy
            .iter()
            .map(|(folder, activity)| (&folder[..], activity.changes, activity.bytes))
            .collect();
        assert_eq!(busy, [(&b"/pods/"[..], 100, 1290), (b"/pods/web/", 10, 140), (b"", 2, 12)]);
        assert_eq!(activity.take(), []);
    }
}
