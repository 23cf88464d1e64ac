//! Remembers the spans of history in which a topic did not change.
//!
//! A woken herd polls again from one revision, and each poll would scan the unrelated revisions
//! since then. A slow wake-up would thus make the next one slower.

use std::{collections::VecDeque, ops::Range};

use crate::{storage::mvcc::watch::Topic, types::Revision};

/// Herds arrive one after another, so a few recent spans suffice.
const SPANS_MAX: usize = 16;
/// A shorter span is scanned faster than it is looked up.
const REVISIONS_MIN: u64 = 8;

/// The latest spans, newest first. The topic did not change after `start`, up to and including `end`.
#[derive(Debug, Default)]
pub(super) struct QuietSpans(VecDeque<(Topic, Range<Revision>)>);

impl QuietSpans {
    /// Returns the latest revision up to which `topic` is known not to have changed after `after`.
    pub(super) fn skip(&self, topic: &Topic, after: Revision) -> Revision {
        let found = self.0.iter().find(|(other, span)| span.contains(&after) && other == topic);
        found.map_or(after, |(_, span)| span.end)
    }

    pub(super) fn record(&mut self, topic: &Topic, span: Range<Revision>) {
        if span.end.0.saturating_sub(self.skip(topic, span.start).0) >= REVISIONS_MIN {
            self.0.retain(|(other, known)| known.start != span.start || other != topic);
            self.0.truncate(SPANS_MAX - 1);
            self.0.push_front((topic.clone(), span));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::KeyRange;

    #[test]
    fn only_a_poll_of_the_topic_that_starts_within_a_span_skips_it() {
        let [a, b] = ["/a", "/b"].map(|key| Topic::Keys(KeyRange::one(key.to_owned())));
        let mut spans = QuietSpans::default();
        for span in [10..50, 10..90, 10..20, 91..200] {
            spans.record(&a, Revision(span.start)..Revision(span.end));
        }
        let skipped = [9, 10, 89, 90, 91, 201].map(|after| spans.skip(&a, Revision(after)).0);
        assert_eq!(skipped, [9, 90, 90, 90, 200, 201]);
        assert_eq!(spans.skip(&b, Revision(10)), Revision(10));
    }
}
