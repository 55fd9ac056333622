//! Transactions: short functions for their commands, shared by the tests in this directory.

mod elections;
mod ends;
mod limits;
mod offsets;
mod properties;

use crate::common::{TOPIC, World, create_topic};
use strandline_metadata::command::tp;
use strandline_metadata::transactions::{
    EndReason, ProducerIdentity, TransactionFlow, TransactionRejection, TransactionReply,
};
use strandline_metadata::{Command, CommitMember, CommittedOffset, Rejection, Response};
use strandline_record::{Offset, TransactionNumber, TransactionOutcome};

/// One broker, and a topic with three partitions.
fn world() -> World {
    let mut world = World::with_brokers(1);
    world.apply(create_topic("events", &[&[1], &[1], &[1]], &[]));
    world
}

/// A producer, with the identity that it knows.
#[derive(Clone, Copy, Debug)]
struct Client<'a> {
    id: &'a str,
    identity: ProducerIdentity,
    flow: TransactionFlow,
    seen: u64,
}

fn begin(id: &str, current: Option<ProducerIdentity>, seen: u64) -> Command {
    Command::BeginProducer { id: id.into(), timeout_ms: 60_000, current, seen, owner: 0 }
}

fn offset(offset: i64) -> CommittedOffset {
    let origin = Default::default();
    CommittedOffset { offset: Offset(offset), leader_epoch: None, metadata: None, commit_time_ms: 3, origin }
}

fn plain_commit(at: i64) -> Command {
    Command::CommitOffsets { group: "g".into(), member: None, offsets: vec![(tp(TOPIC, 0), offset(at))] }
}

impl<'a> Client<'a> {
    fn start(world: &mut World, id: &'a str, flow: TransactionFlow) -> Self {
        let identity = world.accepted(begin(id, None, world.image.index)).identity;
        Client { id, identity, flow, seen: u64::MAX }
    }

    fn add(&self, partitions: &[i32]) -> Command {
        let Client { id, identity, flow, seen } = *self;
        let partitions = partitions.iter().map(|number| tp(TOPIC, *number)).collect();
        Command::AddToTransaction { id: id.into(), identity, flow, partitions, seen, now_ms: 7 }
    }

    /// An offset of group `g` for partition 0.
    fn offset(&self, at: i64) -> Command {
        self.offset_of(None, offset(at))
    }

    fn offset_of(&self, member: Option<CommitMember>, offset: CommittedOffset) -> Command {
        let Client { id, identity, flow, .. } = *self;
        let group = "g".into();
        let offsets = vec![(tp(TOPIC, 0), offset)];
        Command::AddTransactionOffsets { id: id.into(), identity, flow, group, member, offsets, now_ms: 7 }
    }

    fn end(&self, outcome: TransactionOutcome) -> Command {
        let Client { id, identity, flow, seen } = *self;
        Command::EndTransaction { id: id.into(), identity, flow, outcome, seen }
    }

    /// Ends the transaction, and continues with the identity of the response.
    fn finish(&mut self, world: &mut World, outcome: TransactionOutcome) {
        self.identity = world.accepted(self.end(outcome)).identity;
    }

    fn time_out(&self, number: u32) -> Command {
        let producer = self.identity.id;
        let number = TransactionNumber(number);
        Command::AbortTransaction { id: self.id.into(), producer, number, reason: EndReason::Timeout }
    }
}

impl World {
    fn accepted(&mut self, command: Command) -> TransactionReply {
        match self.apply(command) {
            Response::Transaction(reply) => reply,
            other => panic!("not accepted: {other:?}"),
        }
    }

    fn refused(&mut self, command: Command) -> TransactionRejection {
        match self.rejected(command) {
            Rejection::Transaction(rejection) => rejection,
            other => panic!("{other:?}"),
        }
    }

    /// Number, epoch and outcome of each marker that a partition waits for.
    fn markers(&self, partition: i32) -> Vec<(u32, i16, TransactionOutcome)> {
        let closing = self.image.transactions.closing(tp(TOPIC, partition));
        closing.map(|closing| (closing.number.0, closing.marker_epoch.0, closing.outcome)).collect()
    }

    /// The confirmation of all markers.
    fn confirmation(&self) -> Command {
        let markers = self.image.transactions.all_closing().map(|(tp, closing)| closing.written(tp));
        Command::MarkersWritten { markers: markers.collect() }
    }

    /// The committed offset of group `g` for partition 0, and whether one is pending.
    fn position(&self) -> (Option<i64>, bool) {
        let group = &"g".into();
        let tp = tp(TOPIC, 0);
        let committed = self.image.committed_offset(group, tp).map(|committed| committed.offset.0);
        (committed, self.image.transactions.has_pending_offset(group, tp))
    }
}
