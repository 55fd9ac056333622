//! Holds offsets back until a mirror has the records that were written before them.
//!
//! An application commits an offset with or after its results, in topics that the link cannot know. So offsets count
//! only when every partition has reached a high watermark that was read after them. Until then they are in memory only:
//! a restart or a new coordinator delays them, and a promotion finds nothing to correct.
//!
//! One late partition therefore delays all groups. A new group has the log start as its offset meanwhile, so that
//! `auto.offset.reset=latest` skips nothing. Lower offsets do not wait. Offsets in closing topics wait only for closing
//! topics, because writers wait for a switch. In a link to Kafka no offset waits, because `cutover` and `back` wait for
//! all records.

use super::Position;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use strandline_metadata::Image;
use strandline_metadata::links::LinkState;
use strandline_record::{Offset, TopicPartition};

/// Most snapshots that wait. A further one replaces the newest, so the oldest is always reached in the end.
const WAITING_MAX: usize = 8;
/// Time without progress after which the cause is named.
const LONG_WAIT_MS: u64 = 5_000;

/// High watermarks by topic name and partition number. `None`: it is not known.
pub type TopicHighWatermarks = BTreeMap<String, Vec<Option<Offset>>>;

/// Remote offsets of groups, and the remote high watermarks that were read after them.
#[derive(Clone, Debug)]
pub struct Snapshot<P = Position> {
    /// By group.
    pub offsets: BTreeMap<Arc<str>, BTreeMap<TopicPartition, P>>,
    /// Of all topics that the mirror is to copy, also those that it has not created yet.
    pub ends: TopicHighWatermarks,
}

/// The snapshots that wait for their records, and the released offsets. `P` is a committed offset, or the progress of a
/// share group.
#[derive(Debug)]
pub struct Snapshots<P = Position> {
    waiting: VecDeque<Snapshot<P>>,
    released: BTreeMap<Arc<str>, BTreeMap<TopicPartition, P>>,
    /// Time since which the copy has reached no snapshot.
    stalled_since_ms: Option<u64>,
}

impl<P> Default for Snapshots<P> {
    fn default() -> Self {
        Snapshots { waiting: VecDeque::new(), released: BTreeMap::new(), stalled_since_ms: None }
    }
}

impl<P: Clone> Snapshots<P> {
    /// Adds the newest snapshot.
    pub fn push(&mut self, snapshot: Snapshot<P>) {
        self.waiting.retain(|older| older.ends.values().flatten().all(Option::is_some));
        self.waiting.truncate(WAITING_MAX - 1);
        self.waiting.push_back(snapshot);
    }

    /// Releases the newest snapshot that the copy has reached. After a long wait, returns a partition that lacks records.
    pub fn release(
        &mut self,
        image: &Image,
        local: &TopicHighWatermarks,
        now_ms: u64,
    ) -> Option<(String, usize)> {
        let reached = self.waiting.iter().rposition(|snapshot| snapshot.lacking(local).next().is_none());
        if let Some(snapshot) = reached.and_then(|last| self.waiting.drain(..=last).next_back()) {
            (self.released, self.stalled_since_ms) = (snapshot.offsets, None);
        }
        // In a switch of some topics, the others stay with a primary that is alive. Writers must not wait for them.
        let is_closing = |id| image.links.state(id) == Some(LinkState::Closing);
        let newest = self.waiting.back()?;
        if !newest.lacking(local).any(|(name, _)| image.topic_by_name(name).is_some_and(|t| is_closing(t.id)))
        {
            for (group, offsets) in &newest.offsets {
                for (tp, position) in offsets.iter().filter(|(tp, _)| is_closing(tp.topic)) {
                    self.released.entry(group.clone()).or_default().insert(*tp, position.clone());
                }
            }
        }
        let is_long = now_ms >= *self.stalled_since_ms.get_or_insert(now_ms) + LONG_WAIT_MS;
        self.waiting
            .front()
            .filter(|_| is_long)?
            .lacking(local)
            .next()
            .map(|(name, number)| (name.to_owned(), number))
    }

    /// The position up to which the mirror has the group's results.
    pub fn released(&self, group: &str, tp: TopicPartition) -> Option<&P> {
        self.released.get(group)?.get(&tp)
    }
}

impl<P> Snapshot<P> {
    fn lacking<'a>(&'a self, local: &'a TopicHighWatermarks) -> impl Iterator<Item = (&'a str, usize)> {
        self.ends.iter().flat_map(move |(name, ends)| {
            let reached = move |number: usize| *local.get(name)?.get(number)?;
            let lacks = move |number: &usize| {
                ends[*number].is_none_or(|end| end > reached(*number).unwrap_or(Offset::ZERO))
            };
            (0..ends.len()).filter(lacks).map(move |number| (name.as_str(), number))
        })
    }
}
