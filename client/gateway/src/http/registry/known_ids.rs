//! Repeats the responses of the node in this process to requests for a schema by its id. Consumers that start together
//! all send the same ones, and a call to the node costs several times as much as the rest of a request.
//!
//! Schemas, users and access rules are all in the node's metadata, so a response holds while that stays at one index.
//! Only answers that the node gives without asking a majority may be kept.
//!
//! For an alias with its own versions, a lagging node can repeat an outdated answer.

use super::documents::Audience;
use crate::http::access::Fingerprint;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// Longest time for which a response is repeated: a login can expire, and another node may have answered.
const KEPT_FOR: Duration = Duration::from_secs(1);
/// Memory for responses. Beyond it, new ones are not kept.
const BYTES_MAX: usize = 4 << 20;

/// Everything that a response depends on, except the metadata.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Question {
    /// Of the caller, the path and the query.
    pub request: Fingerprint,
    pub audience: Audience,
}

/// Bodies of recent answers.
#[derive(Debug, Default)]
pub(crate) struct KnownIds(Mutex<Option<Answers>>);

#[derive(Debug)]
struct Answers {
    /// Index of the node's metadata before it was asked.
    index: u64,
    since: Instant,
    bytes: usize,
    bodies: BTreeMap<Question, String>,
}

impl Answers {
    fn hold_at(&self, index: u64) -> bool {
        self.index == index && self.since.elapsed() < KEPT_FOR
    }
}

impl KnownIds {
    /// Returns the body that answers a question while the node's metadata is at `index`.
    pub(super) fn get(&self, index: u64, question: &Question) -> Option<String> {
        self.0.lock().as_ref().filter(|responses| responses.hold_at(index))?.bodies.get(question).cloned()
    }

    /// Keeps a body. `index` must have been read before the node was asked.
    pub(super) fn insert(&self, index: u64, question: Question, body: &str) {
        let mut slot = self.0.lock();
        slot.take_if(|responses| responses.index <= index && !responses.hold_at(index));
        let new = || Answers { index, since: Instant::now(), bytes: 0, bodies: BTreeMap::new() };
        let responses = slot.get_or_insert_with(new);
        let bytes = responses.bytes + body.len() + size_of::<(Question, String)>();
        if responses.index == index && bytes <= BYTES_MAX {
            responses.bytes = bytes;
            responses.bodies.insert(question, body.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn question(request: u8) -> Question {
        Question { request: [request; 32], audience: Audience::Tolerant }
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_is_repeated_until_the_metadata_changes_or_a_second_has_passed() {
        let known = KnownIds::default();
        known.insert(7, question(1), "first");
        assert_eq!(known.get(7, &question(1)).as_deref(), Some("first"));
        assert_eq!((known.get(7, &question(2)), known.get(8, &question(1))), (None, None));

        known.insert(8, question(2), "second");
        known.insert(7, question(1), "late");
        assert_eq!(known.get(8, &question(1)), None);
        assert_eq!(known.get(8, &question(2)).as_deref(), Some("second"));

        tokio::time::advance(KEPT_FOR).await;
        assert_eq!(known.get(8, &question(2)), None);
        known.insert(8, question(1), "again");
        assert_eq!(
            (known.get(8, &question(1)).as_deref(), known.get(8, &question(2))),
            (Some("again"), None)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_memory_of_answers_is_bounded() {
        let known = KnownIds::default();
        let body = "x".repeat(BYTES_MAX / 4);
        (0..10).for_each(|request| known.insert(1, question(request), &body));
        assert_eq!((0..10).filter_map(|request| known.get(1, &question(request))).count(), 3);
    }
}
