//! Commit notices: the requests without entries that openraft sends to each follower whenever the commit index moves.
//! With their responses they would be half of the messages of a lone entry.
//!
//! * A notice needs no response, because it proves nothing new about the follower's log.
//! * A notice about offsets only is left out, unless the follower has proposed them. The next entry or heartbeat
//!   carries the commit index, and so does the round of a linearizable read. The proposer needs the entry at once,
//!   because it orders its next commit by its image.
//!
//! To Raft both look like lost messages. openraft matches responses to requests by their log ids, not by counting.

use crate::change_kind::ChangeKind;
use crate::types::{Entry, LogId, TypeConfig};
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_metadata::Command;

/// Largest entry that is decoded to find out whether its notice may be left out.
const DECODED_BYTES_MAX: usize = 64 << 10;
/// Number of recent entries whose kind is remembered. It exceeds the entries that are held for a learner.
const KNOWN_KINDS: u64 = 1024;

/// How a request travels to the follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// The leader needs the response.
    Request,
    /// Only the follower needs it.
    Notice,
    Skipped,
}

/// The requests that one follower has been sent on one stream of entries.
#[derive(Debug, Default)]
pub struct CommitNotices {
    has_begun: bool,
    /// Index of the last entry whose commit the follower must learn at once.
    awaited: Option<u64>,
    /// The last commit index that was sent.
    sent: Option<u64>,
}

impl CommitNotices {
    /// Decides about the stream's next request. `is_proposing`: the follower waits for a forwarded proposal.
    pub fn next(
        &mut self,
        request: &AppendEntriesRequest<TypeConfig>,
        is_proposing: bool,
        kinds: &EntryKinds,
    ) -> Delivery {
        let is_first = !std::mem::replace(&mut self.has_begun, true);
        if is_first {
            // The earlier entries are not known here.
            self.awaited = request.prev_log_id.map(|id| id.index);
        }
        if let Some(entry) =
            request.entries.iter().rfind(|entry| is_proposing || !kinds.has_only_offsets(entry))
        {
            self.awaited = Some(entry.log_id.index);
        }
        let delivery = if is_first || !request.entries.is_empty() {
            Delivery::Request
        } else if self.sent < self.awaited {
            Delivery::Notice
        } else {
            return Delivery::Skipped;
        };
        self.sent = request.leader_commit.map(|id| id.index);
        delivery
    }
}

/// Tells the streams to all members which entries have only offsets, so that an entry is decoded once.
#[derive(Debug, Default)]
pub struct EntryKinds(Mutex<BTreeMap<u64, (LogId, bool)>>);

impl EntryKinds {
    /// Whether the entry is of the kind [`ChangeKind::Offsets`]. False for a large one.
    pub fn has_only_offsets(&self, entry: &Entry) -> bool {
        let mut known = self.0.lock();
        let slot = entry.log_id.index % KNOWN_KINDS;
        if let Some((id, only_offsets)) = known.get(&slot)
            && *id == entry.log_id
        {
            return *only_offsets;
        }
        let only_offsets = has_only_offsets(entry);
        known.insert(slot, (entry.log_id, only_offsets));
        only_offsets
    }
}

fn has_only_offsets(entry: &Entry) -> bool {
    let EntryPayload::Normal(proposal) = &entry.payload else { return false };
    proposal.0.len() <= DECODED_BYTES_MAX
        && Command::decode(&proposal.0)
            .is_ok_and(|command| ChangeKind::of_command(&command) == ChangeKind::Offsets)
}

/// The members that wait for a proposal which they have forwarded to this node.
#[derive(Debug, Default)]
pub struct Proposers(Mutex<BTreeMap<u64, Arc<()>>>);

impl Proposers {
    /// Counts `member` among them until the result is dropped.
    pub fn enter(&self, member: u64) -> Arc<()> {
        self.0.lock().entry(member).or_default().clone()
    }

    pub fn contains(&self, member: u64) -> bool {
        self.0.lock().get(&member).is_some_and(|entered| Arc::strong_count(entered) > 1)
    }
}

#[cfg(test)]
pub mod tests {
    use super::Delivery::{Notice, Request, Skipped};
    use super::*;
    use crate::types::{Proposal, Vote};

    /// A request with the commands after entry `previous`.
    pub fn request(previous: u64, commands: &[&Command], committed: u64) -> AppendEntriesRequest<TypeConfig> {
        let id = |index: u64| LogId::new(1_u64.into(), index);
        let entries = commands.iter().zip(previous + 1..).map(|(command, index)| Entry {
            log_id: id(index),
            payload: EntryPayload::Normal(Proposal::new(command)),
        });
        AppendEntriesRequest {
            vote: Vote::new(1, 1),
            prev_log_id: Some(id(previous)),
            entries: entries.collect(),
            leader_commit: Some(id(committed)),
        }
    }

    #[test]
    fn the_entries_of_a_full_request_are_decoded_once() {
        let commit = Command::CommitOffsets { group: "g".into(), member: None, offsets: Vec::new() };
        let other = Command::AllocateProducerIds { count: 1 };
        let kinds = EntryKinds::default();
        // The log ids are the same, so only a second decoding would notice the other command.
        for command in [&commit, &other] {
            let entries = request(5, &[command; 256], 5).entries;
            assert!(entries.iter().all(|entry| kinds.has_only_offsets(entry)));
        }
    }

    #[test]
    fn a_notice_is_left_out_only_for_offsets_of_other_proposers() {
        let commit = Command::CommitOffsets { group: "g".into(), member: None, offsets: Vec::new() };
        let mixed = Command::Batch(vec![commit.clone(), Command::AllocateProducerIds { count: 1 }]);
        let mut notices = CommitNotices::default();
        let kinds = EntryKinds::default();
        for (request, is_proposing, expected) in [
            (request(5, &[], 4), false, Request),
            (request(5, &[], 5), false, Notice),
            (request(5, &[&commit], 5), false, Request),
            (request(6, &[], 6), false, Skipped),
            (request(6, &[&commit], 6), true, Request),
            (request(7, &[], 7), false, Notice),
            (request(7, &[&commit, &mixed, &commit], 7), false, Request),
            (request(10, &[], 8), false, Notice),
            (request(10, &[], 9), false, Notice),
            (request(10, &[], 10), false, Skipped),
        ] {
            assert_eq!(notices.next(&request, is_proposing, &kinds), expected, "{request:?}");
        }
    }
}
