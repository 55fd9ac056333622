//! Test support for the oracle: runs one [`Invariant`] with its own ledger on artificial histories and
//! cluster states.

use super::ledger::{Ledger, LedgerKeeper, SharedLedger};
use super::{Check, Invariant, Observation};
use crate::history::transactions::{COPIERS, Transaction, TransactionStep};
use crate::history::{Acks, Attempt, Event, EventKind, Outcome, Session, TopicSettings, Tp};
use crate::observe::{
    BrokerView, GroupView, ImageView, LogReadError, Logs, NodeView, PartitionView, RaftView, ReplicaView,
    Role,
};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

pub const READER: Session = Session(100);
pub const WRITER: Session = Session(200);

pub fn tp() -> Tp {
    Tp::new("t", 0)
}

pub fn settings() -> TopicSettings {
    TopicSettings::durable(1, 3)
}

/// Simulates steps of one millisecond: change `nodes`, then call [`TestBench::step`]; or record client
/// events.
pub struct TestBench {
    keeper: LedgerKeeper,
    under_test: Box<dyn Invariant>,
    pub ledger: SharedLedger,
    pub now_us: u64,
    pub nodes: BTreeMap<u64, NodeView>,
    pub image: ImageView,
    logs: BTreeMap<u64, BTreeMap<Tp, Result<Vec<u8>, LogReadError>>>,
}

impl TestBench {
    /// Creates three nodes. Node 1 leads `t-0` in epoch 1, and all three are in the ISR.
    pub fn new(make: impl FnOnce(SharedLedger) -> Box<dyn Invariant>) -> TestBench {
        TestBench::of(settings(), make)
    }

    pub fn of(settings: TopicSettings, make: impl FnOnce(SharedLedger) -> Box<dyn Invariant>) -> TestBench {
        let ledger: SharedLedger = std::rc::Rc::new(std::cell::RefCell::new(Ledger::default()));
        let broker = |id| (id, BrokerView { epoch: 1, fenced: false });
        let agreed = PartitionView {
            replicas: vec![1, 2, 3],
            leader: Some(1),
            leader_epoch: 1,
            partition_epoch: 1,
            isr: [1, 2, 3].into(),
            elr: [].into(),
            unclean_epoch: 0,
            moving_to: None,
            counted: 3,
        };
        let image = ImageView {
            index: 10,
            brokers: (1..=3).map(broker).collect(),
            partitions: [(tp(), Arc::new(agreed))].into(),
            ..ImageView::default()
        };
        let mut bench = TestBench {
            keeper: LedgerKeeper(ledger.clone()),
            under_test: make(ledger.clone()),
            ledger,
            now_us: 0,
            nodes: BTreeMap::new(),
            image,
            logs: BTreeMap::new(),
        };
        for node in 1..=3 {
            bench.start(node, 1);
        }
        bench.lead(1, 1);
        bench.record(EventKind::Topic { topic: "t".into(), settings }).unwrap();
        bench.step().unwrap();
        bench
    }

    pub fn start(&mut self, node: u64, life: u64) {
        let replica = ReplicaView {
            role: Role::Follower { leader: 1, epoch: 1 },
            log_start: 0,
            first_offset: 0,
            log_end: 0,
            flushed_end: 0,
            high_watermark: 0,
            maximal_isr: Vec::new(),
            damaged: false,
            damaged_ranges: Vec::new(),
        };
        let view = NodeView {
            node,
            life,
            broker_epoch: Some(self.image.brokers[&node].epoch),
            // Nodes 1 to 3.
            raft: RaftView { voters: 0b1110, ..RaftView::default() },
            image: Arc::new(self.image.clone()),
            replicas: Arc::new([(tp(), replica)].into()),
            rotten: false,
            wipes: 0,
            release: u32::MAX,
            dying: false,
            open_files: 0,
            setup: Default::default(),
            logs: Logs::None,
        };
        self.nodes.insert(node, view);
    }

    pub fn replica(&mut self, node: u64) -> &mut ReplicaView {
        Arc::make_mut(&mut self.nodes.get_mut(&node).unwrap().replicas).get_mut(&tp()).unwrap()
    }

    /// Marks the node's disk as having flipped bits.
    pub fn rot(&mut self, node: u64) {
        self.nodes.get_mut(&node).unwrap().rotten = true;
    }

    /// Tells the ledger that these offsets have no good copy.
    pub fn lose(&mut self, offsets: Range<i64>) {
        self.keeper.excuse(&[(tp(), offsets.collect())].into());
    }

    pub fn lead(&mut self, node: u64, epoch: i32) {
        let replica = self.replica(node);
        replica.role = Role::Leader { epoch };
        replica.maximal_isr = vec![1, 2, 3];
    }

    /// Elects a leader: all nodes take their new roles, and the agreed state changes.
    pub fn elect(&mut self, leader: u64, epoch: i32) {
        for node in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.replica(node).role = Role::Follower { leader, epoch };
        }
        self.lead(leader, epoch);
        self.agree(|agreed| (agreed.leader, agreed.leader_epoch) = (Some(leader), epoch));
    }

    /// Lets a reader learn that all is stable up to `kept`. Then node 2 wins an unclean election with these records, while
    /// the others have more, up to `old_end`.
    pub fn elect_uncleanly(&mut self, kept: i64, old_end: i64) {
        self.commit_to(kept);
        self.take(READER, TransactionStep::StableEnd { tp: tp(), offset: kept, is_listed: false }).unwrap();
        self.ends(&[(1, old_end), (3, old_end)]);
        self.elect(2, 2);
        self.agree(|agreed| (agreed.isr, agreed.unclean_epoch) = ([2].into(), 2));
        self.step().unwrap();
    }

    /// Changes the agreed state of the partition, and shows it to all nodes.
    pub fn agree(&mut self, change: impl FnOnce(&mut PartitionView)) {
        let mut agreed = PartitionView::clone(&self.image.partitions[&tp()]);
        change(&mut agreed);
        agreed.partition_epoch += 1;
        self.image.partitions.insert(tp(), Arc::new(agreed));
        self.publish();
    }

    /// Gives all nodes the current image at the next index.
    pub fn publish(&mut self) {
        self.image.index += 1;
        let image = Arc::new(self.image.clone());
        self.nodes.values_mut().for_each(|view| view.image = image.clone());
    }

    pub fn put_group(&mut self, group: &str, generation: i32, members: &[(&str, &[u8])]) {
        let members =
            members.iter().map(|(id, assignment)| (Arc::from(*id), Arc::from(*assignment))).collect();
        self.image.groups.insert(group.into(), GroupView { generation, assigned: true, members });
        self.publish();
    }

    /// Sets log end and flushed end of these nodes.
    pub fn ends(&mut self, ends: &[(u64, i64)]) {
        for (node, end) in ends {
            let replica = self.replica(*node);
            (replica.log_end, replica.flushed_end) = (*end, *end);
        }
    }

    /// Flushes records up to `end` on all nodes, makes them visible, and steps.
    pub fn commit_to(&mut self, end: i64) {
        self.ends(&[(1, end), (2, end), (3, end)]);
        (1..=3).for_each(|node| self.replica(node).high_watermark = end);
        self.step().unwrap();
    }

    pub fn step(&mut self) -> Check {
        self.now_us += 1000;
        let seen = Observation { now_us: self.now_us, nodes: &self.nodes };
        self.keeper.observe(&seen)?;
        self.under_test.observe(&seen)
    }

    pub fn record(&mut self, kind: EventKind) -> Check {
        let event = Event { at_us: self.now_us, kind };
        self.keeper.event(&event)?;
        self.under_test.event(&event)
    }

    pub fn log(&mut self, node: u64, bytes: Vec<u8>) {
        self.logs.entry(node).or_default().insert(tp(), Ok(bytes));
    }

    pub fn unread(&mut self, node: u64, why: LogReadError) {
        self.logs.entry(node).or_default().insert(tp(), Err(why));
    }

    pub fn finish(&mut self) -> Check {
        for (node, view) in &mut self.nodes {
            view.logs = Logs::Kept(Arc::new(self.logs.get(node).cloned().unwrap_or_default()));
        }
        let seen = Observation { now_us: self.now_us, nodes: &self.nodes };
        self.keeper.finish(&seen)?;
        self.under_test.finish(&seen)
    }

    // ---- client events ----

    pub fn send(&mut self, attempt: u64) -> Check {
        self.send_as(WRITER, attempt, Acks::All, true)
    }

    pub fn send_as(&mut self, session: Session, attempt: u64, acks: Acks, idempotent: bool) -> Check {
        self.record(EventKind::Send {
            session,
            attempt: Attempt(attempt),
            tp: tp(),
            acks,
            idempotent,
            once: idempotent,
            key: None,
        })
    }

    /// Sends a record with this key to a compacted topic.
    pub fn send_of(&mut self, attempt: u64, key: u32) -> Check {
        self.record(EventKind::Send {
            session: WRITER,
            attempt: Attempt(attempt),
            tp: tp(),
            acks: Acks::All,
            idempotent: true,
            once: true,
            key: Some(key),
        })
    }

    pub fn sent(&mut self, attempt: u64, outcome: Outcome<Option<i64>>) -> Check {
        let session = self.ledger.borrow().attempts[&Attempt(attempt)].session;
        self.record(EventKind::Sent { session, attempt: Attempt(attempt), outcome })
    }

    pub fn acked(&mut self, attempt: u64, offset: i64) -> Check {
        self.sent(attempt, Outcome::Acknowledged(Some(offset)))
    }

    pub fn failed(&mut self, attempt: u64) -> Check {
        self.sent(attempt, Outcome::Failed("refused".to_owned()))
    }

    pub fn read(&mut self, offset: i64, attempt: u64) -> Check {
        self.read_as(READER, offset, 1, Some(attempt), attempt as u32)
    }

    pub fn read_as(
        &mut self,
        session: Session,
        offset: i64,
        leader_epoch: i32,
        attempt: Option<u64>,
        checksum: u32,
    ) -> Check {
        let attempt = attempt.map(Attempt);
        self.record(EventKind::Read { session, tp: tp(), offset, leader_epoch, attempt, checksum })
    }

    pub fn position(&mut self, session: Session, offset: i64) -> Check {
        self.record(EventKind::Position { session, tp: tp(), offset })
    }

    pub fn end_read(&mut self, session: Session, latest: bool, offset: i64) -> Check {
        let asked_us = self.now_us;
        self.record(EventKind::EndRead { session, tp: tp(), latest, offset, asked_us })
    }

    // ---- transactions ----

    pub fn take(&mut self, session: Session, step: TransactionStep) -> Check {
        self.record(EventKind::Transactional { session, step })
    }

    /// Writes a record in a transaction, acknowledged at this offset. All have the same key.
    pub fn write_in(&mut self, transaction: u64, attempt: u64, offset: i64) -> Check {
        let transaction = Transaction(transaction);
        let attempt = Attempt(attempt);
        self.take(WRITER, TransactionStep::Write { transaction, attempt, tp: tp(), key: 0, copy_of: None })?;
        self.take(WRITER, TransactionStep::Written { attempt, offset })
    }

    /// Asks for a commit or an abort, with this outcome.
    pub fn end(&mut self, transaction: u64, commit: bool, outcome: Outcome<()>) -> Check {
        let transaction = Transaction(transaction);
        self.take(WRITER, TransactionStep::Ends { transaction, commit })?;
        self.take(WRITER, TransactionStep::Ended { transaction, commit, outcome })
    }

    /// Passes a range and gets these offsets and attempts.
    pub fn read_committed(&mut self, range: Range<i64>, records: &[(i64, u64)]) -> Check {
        let records = records.iter().map(|(offset, attempt)| (*offset, Some(Attempt(*attempt)))).collect();
        self.take(READER, TransactionStep::Read { tp: tp(), range, records })
    }

    /// Sets the agreed offset of the copier, and steps.
    pub fn copied_to(&mut self, offset: i64) -> Check {
        self.image.offsets.insert((COPIERS.into(), tp()), offset);
        self.publish();
        self.step()
    }
}

/// Asserts that the check failed with a message that contains `says`.
#[track_caller]
pub fn assert_violation(check: Check, says: &str) {
    let violation = check.expect_err("this is not allowed");
    assert!(violation.what.contains(says), "{violation} does not say {says:?}");
}
