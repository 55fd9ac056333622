//! The released bytes of everything that contains a type of openraft, between nodes and on disk. They are
//! those of openraft 0.10.0-alpha.37. If another version fails here, convert its types: never change the bytes.

use super::*;
use crate::log::LogRecord;
use crate::network::encode;
use crate::state_store::AppliedPosition;
use crate::types::{Entry, Proposal, SnapshotMeta, StoredMembership, StreamAppendResult};
use openraft::raft::{
    SnapshotResponse, StreamAppendError, TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse,
    VoteResponse,
};
use openraft::{BasicNode, EntryPayload, Membership};
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

const LEADER: &[u8] = &[7, 1, 2, 1];
const CANDIDATE: &[u8] = &[8, 1, 3, 0];
const MEMBERS: &[u8] = &[2, 1, 1, 2, 1, 2, 3, 1, 1, b'a', 2, 1, b'b', 3, 1, b'c'];

fn leader() -> Vote {
    Vote::new_committed(7, 2)
}

fn candidate() -> Vote {
    Vote::new(8, 3)
}

/// A joint configuration with a learner.
fn members() -> Membership<u64, BasicNode> {
    let nodes = [(1, "a"), (2, "b"), (3, "c")].map(|(id, address)| (id, BasicNode::new(address)));
    Membership::new(vec![BTreeSet::from([1]), BTreeSet::from([1, 2])], BTreeMap::from(nodes)).unwrap()
}

fn id(index: u64) -> LogId {
    LogId::new(6_u64.into(), index)
}

fn append(prev_log_id: Option<LogId>) -> AppendEntriesRequest<TypeConfig> {
    let entries = vec![Entry { log_id: id(21), payload: EntryPayload::Blank }];
    AppendEntriesRequest { vote: leader(), prev_log_id, entries, leader_commit: Some(id(19)) }
}

/// Asserts that `value` is written as the concatenation of `parts`, and read from it.
#[track_caller]
fn pin<T: Serialize + DeserializeOwned + Debug>(value: T, parts: &[&[u8]]) -> T {
    let bytes = parts.concat();
    assert_eq!(encode(&value).to_vec(), bytes, "{value:?}");
    let read: T = postcard::from_bytes(&bytes).unwrap();
    assert_eq!(encode(&read).to_vec(), bytes, "{read:?}");
    read
}

#[test]
fn log_records_have_the_released_bytes() {
    let purged = Some(id(10));
    let committed = Some(id(20));
    let checkpoint = LogRecord::Checkpoint { vote: Some(leader()), purged, committed };
    pin(checkpoint, &[&[0, 1], LEADER, &[1, 6, 10, 1, 6, 20]]);
    pin(LogRecord::Vote(candidate()), &[&[1], CANDIDATE]);
    let entry = |payload| LogRecord::Entry(Entry { log_id: id(20), payload });
    pin(entry(EntryPayload::Blank), &[&[2, 6, 20, 0]]);
    pin(entry(EntryPayload::Normal(Proposal("xy".into()))), &[&[2, 6, 20, 1, 2], b"xy"]);
    pin(entry(EntryPayload::Membership(members())), &[&[2, 6, 20, 2], MEMBERS]);
    pin(LogRecord::TruncateAfter(Some(id(20))), &[&[3, 1, 6, 20]]);
    pin(LogRecord::Purge(id(300)), &[&[4, 6, 172, 2]]);
    pin(LogRecord::Committed(None), &[&[5, 0]]);
}

#[test]
fn snapshots_and_the_applied_state_have_the_released_bytes() {
    let membership = StoredMembership::new(Some(id(10)), members());
    let meta = SnapshotMeta { last_log_id: Some(id(20)), last_membership: membership.clone() };
    pin(meta, &[&[1, 6, 20, 1, 6, 10], MEMBERS, &[0]]);
    pin(SnapshotResponse::<TypeConfig> { vote: leader() }, &[LEADER]);
    pin(AppliedPosition { log_id: Some(id(20)), membership }, &[&[1, 6, 20, 1, 6, 10], MEMBERS]);
    pin(AppliedPosition::default(), &[&[0, 0, 0, 0]]);
}

#[test]
fn streams_of_entries_have_the_released_bytes() {
    pin(append(Some(id(20))), &[LEADER, &[1, 6, 20, 1, 6, 21, 0, 1, 6, 19]]);
    let _ = pin::<StreamAppendResult>(Ok(Some(id(21))), &[&[0, 1, 6, 21]]);
    let _ = pin::<StreamAppendResult>(Err(StreamAppendError::Conflict(id(20))), &[&[1, 0, 6, 20]]);
    let _ = pin::<StreamAppendResult>(Err(StreamAppendError::HigherVote(candidate())), &[&[1, 1], CANDIDATE]);
}

#[test]
fn leadership_transfers_have_the_released_bytes() {
    type Response = TransferLeaderResponse<TypeConfig>;
    let _ =
        pin(TransferLeaderRequest::<TypeConfig>::new(leader(), 3, Some(id(20))), &[LEADER, &[3, 1, 6, 20]]);
    let _ = pin::<Response>(Ok(()), &[&[0]]);
    let changed = TransferLeaderError::VoteChanged { expected: leader(), actual: candidate() };
    let _ = pin::<Response>(Err(changed), &[&[1, 0], LEADER, CANDIDATE]);
    let behind = TransferLeaderError::LogNotFlushed { expected: Some(id(20)), actual: None };
    let _ = pin::<Response>(Err(behind), &[&[1, 1, 1, 6, 20, 0]]);
}

#[test]
fn votes_have_the_released_bytes() {
    for (from, flag) in [(None, 0), (Some(leader()), 1)] {
        let request: VoteRequest<TypeConfig> =
            VoteRequest { vote: candidate(), last_log_id: Some(id(20)), leadership_transfer_from: from };
        let call = pin(VoteCall::from(request.clone()), &[CANDIDATE, &[1, 6, 20, flag]]);
        assert_eq!(call.into_request(Some(leader())), request);
    }
    pin(VoteResponse::<TypeConfig>::new(candidate(), Some(id(20)), false), &[CANDIDATE, &[0, 1, 6, 20]]);
}

#[test]
fn responses_to_single_appends_have_the_released_bytes() {
    let check = |result: AppendResult, parts: &[&[u8]]| {
        let reply = pin(AppendReply::from(result.clone()), parts);
        assert_eq!(reply.into_result(&append(Some(id(20)))).unwrap(), result);
    };
    check(Ok(Some(id(21))), &[&[0]]);
    check(Err(AppendError::Conflict { log_id: id(20), hint: None }), &[&[2]]);
    check(Err(AppendError::HigherVote(candidate())), &[&[3], CANDIDATE]);
}

#[test]
fn a_transfer_does_not_end_the_lease_of_another_leader() {
    for term in [0, 7, 9] {
        let call = VoteCall { vote: Vote::new(term, 3), last_log_id: None, is_transfer: true };
        assert_eq!(call.into_request(Some(leader())).leadership_transfer_from, None);
    }
}

#[test]
fn a_conflict_before_the_first_entry_is_an_error() {
    assert!(AppendReply::Conflict.into_result(&append(None)).is_err());
}
