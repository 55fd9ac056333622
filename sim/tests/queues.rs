//! The oracle of work queues, on short histories: each violation beside its nearest correct neighbour.

use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_sim::clock::EPOCH_MS;
use strandline_sim::history::queues::{Decision, Delivery, GroupSettings, Job, Protocol, QueueStep};
use strandline_sim::history::{Attempt, Event, EventKind, Outcome, Session, Tp};
use strandline_sim::invariants::i28_backup::{Log, StoredRecord};
use strandline_sim::invariants::queue_oracle::QueueOracle;
use strandline_sim::invariants::{Check, Invariant, Observation};
use strandline_sim::observe::{ImageView, NodeView, ProgressView};

const GROUP: GroupSettings = GroupSettings {
    name: "senders",
    lock_ms: 1_000,
    locks_max: 2,
    delivery_limit: 2,
    backoff_ms: 400,
    is_ordered: true,
    read_committed: true,
    has_letters: true,
};

/// One step of a history. Job `n` is at offset `n`.
#[derive(Clone, Copy)]
enum Action {
    /// A delivery of an offset, with its count.
    Get(i64, u32),
    /// A decision about the last delivery, which succeeds.
    Decide(Decision),
    WaitMs(u64),
    /// The metadata has this `next`, and so many open records directly below it.
    Saved(i64, i64),
    NewLeader,
    Commit,
    /// The final check of job 0.
    End {
        has_letter: bool,
    },
}
use Action::{Commit, Decide, End, Get, NewLeader, Saved, WaitMs};

/// Jobs 0 and 1 have the same key, and the others none.
const DELAYED: i64 = 2;
const TRANSACTIONAL: i64 = 3;

fn tp() -> Tp {
    Tp::new("tasks", 0)
}

fn node_with(index: u64, progress: ProgressView) -> BTreeMap<u64, NodeView> {
    let queues = [((GROUP.name.into(), tp()), progress)].into();
    let image = Arc::new(ImageView { index, queues, ..ImageView::default() });
    let (node, life, broker_epoch, raft, replicas, rotten, wipes, release, dying, open_files, logs) =
        Default::default();
    let view = NodeView {
        node,
        life,
        broker_epoch,
        raft,
        image,
        replicas,
        rotten,
        wipes,
        release,
        dying,
        open_files,
        setup: Default::default(),
        logs,
    };
    [(node, view)].into()
}

fn log_with_first_job(has_it: bool) -> Log {
    let record = StoredRecord { attempt: Some(Attempt(0)), checksum: 0, timestamp_ms: 0 };
    Log { bounds: 0..1, records: has_it.then_some((0, record)).into_iter().collect() }
}

fn judge(history: &[Action]) -> Check {
    let oracle = QueueOracle::new(vec![GROUP], Vec::new());
    let step = |at_us, step| {
        oracle.clone().event(&Event { at_us, kind: EventKind::Queue { session: Session(1), step } })
    };
    for offset in 0..6 {
        let attempt = Attempt(offset as u64);
        let key = (offset < 2).then_some(7);
        let deliver_at_ms = (offset == DELAYED).then_some(EPOCH_MS + 500);
        let transaction = (offset == TRANSACTIONAL).then_some(1);
        step(0, QueueStep::Send(Job { attempt, tp: tp(), key, deliver_at_ms, transaction }))?;
        step(0, QueueStep::Written { attempt, offset })?;
    }
    let mut now_us = 0;
    let mut call = 0;
    let mut epoch = 0;
    for act in history {
        now_us += 1_000;
        match *act {
            Get(offset, count) => {
                let attempt = Some(Attempt(offset as u64));
                let group = GROUP.name;
                let protocol = Protocol::Http;
                let delivery = Delivery { tp: tp(), offset, attempt, count, leader_epoch: Some(epoch) };
                call += 1;
                step(now_us, QueueStep::Received { call, group, protocol, asked_us: now_us, delivery })?;
            }
            Decide(decision) => {
                step(now_us, QueueStep::Acknowledge { call, decision })?;
                step(now_us, QueueStep::Acknowledged { call, decision, outcome: Outcome::Acknowledged(()) })?;
            }
            WaitMs(ms) => now_us += ms * 1_000,
            Saved(next, open) => {
                let progress = ProgressView { next, open: vec![(next - open..next, 0)], has_delayed: false };
                oracle.clone().observe(&Observation { now_us, nodes: &node_with(now_us, progress) })?;
            }
            NewLeader => epoch += 1,
            Commit => step(now_us, QueueStep::Commit { transaction: 1 })?,
            End { has_letter } => {
                let letters = (GROUP.letters().unwrap(), log_with_first_job(has_letter));
                oracle.check_logs(&[(tp(), log_with_first_job(true)), letters].into())?;
            }
        }
    }
    Ok(())
}

#[track_caller]
fn tells_apart(invariant: &str, correct: &[Action], wrong: &[Action]) {
    assert_eq!(judge(correct), Ok(()));
    let violation = judge(wrong).expect_err("the second history is wrong");
    assert!(violation.invariant.starts_with(invariant), "{violation}");
}

#[test]
fn an_acknowledged_accept_is_saved_and_final() {
    let get = Get(0, 1);
    let accept = Decide(Decision::Accept);
    tells_apart("I43", &[get, Saved(1, 0), accept], &[get, Saved(1, 1), accept]);
    tells_apart("I43", &[get, NewLeader, get], &[get, Saved(1, 0), accept, NewLeader, get]);
}

#[test]
fn a_record_and_a_key_have_one_lock() {
    let first = Get(0, 1);
    let second = Get(0, 2);
    let wait = WaitMs(600);
    tells_apart("I44", &[first, wait, wait, second], &[first, wait, second]);
    tells_apart("I44", &[first, NewLeader, second], &[first, wait, Decide(Decision::Renew), wait, second]);
    tells_apart("I44", &[first, Get(4, 1)], &[first, Get(1, 1)]);
}

#[test]
fn a_job_ends_accepted_or_with_its_letter() {
    let with = End { has_letter: true };
    let without = End { has_letter: false };
    let get = Get(0, 1);
    let reject = Decide(Decision::Reject);
    tells_apart("I45", &[get, Saved(1, 0), Decide(Decision::Accept), without], &[get, without]);
    tells_apart("I45", &[get, reject, with], &[get, reject, without]);
    tells_apart("I45", &[get, reject, with], &[get, with]);
}

#[test]
fn deliveries_are_limited_and_have_only_committed_jobs() {
    let get = Get(0, 1);
    let wait = WaitMs(1_000);
    tells_apart("I46", &[get, wait, get, NewLeader, get], &[get, wait, get, wait, get]);
    tells_apart("I46", &[Get(0, 2)], &[Get(0, 3)]);
    tells_apart("I46", &[Commit, Get(TRANSACTIONAL, 1)], &[Get(TRANSACTIONAL, 1)]);
    tells_apart("I46", &[Get(5, 1)], &[Get(6, 1)]);
}

#[test]
fn a_job_waits_for_the_earlier_ones_of_its_key() {
    tells_apart("I47", &[Saved(2, 1), Get(1, 1)], &[Saved(2, 2), Get(1, 1)]);
    tells_apart("I47", &[Saved(0, 0), Get(4, 1)], &[Saved(0, 0), Get(1, 1)]);
}

#[test]
fn nothing_comes_early_and_lists_are_bounded() {
    tells_apart("I48", &[WaitMs(500), Get(DELAYED, 1)], &[WaitMs(400), Get(DELAYED, 1)]);
    let retry_after = |ms| [Get(0, 1), Decide(Decision::Release { delay_ms: None }), WaitMs(ms), Get(0, 2)];
    tells_apart("I48", &retry_after(400), &retry_after(300));
    tells_apart("I48", &[Get(0, 1), Get(4, 1)], &[Get(0, 1), Get(4, 1), Get(5, 1)]);
    tells_apart("I48", &[Saved(20_000, 10_000)], &[Saved(20_000, 10_001)]);
}
