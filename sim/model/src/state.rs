//! Parts of a state: three replicas, the agreed history and the messages in flight.

use crate::log::Log;
use crate::metadata::{AlterPartition, BROKERS, EVERYBODY, Metadata, Verdict};
use crate::replica::Replica;

/// Bounds of a search. Counts are totals over a run.
#[derive(Clone, Debug)]
pub struct Bounds {
    pub records: u8,
    pub leader_epochs: u8,
    pub crashes: u8,
    pub fences: u8,
    pub unfences: u8,
    pub preferred: u8,
    pub alters: u8,
    pub damages: u8,
    pub uncleans: u8,
    /// Number of RewindPartition commands.
    pub rewinds: u8,
    pub min_isr_changes: u8,
    pub flush_changes: u8,
    /// Number of SetReplicas and SetReassignment commands.
    pub reassignments: u8,
    pub targets: u8,
    /// Number of deletions by retention or DeleteRecords, on any replica.
    pub deletions: u8,
    /// Requests and responses in flight per follower. A new one may replace any other, which is then lost.
    pub in_flight: usize,
    /// Number of commands that the image of a broker may lack.
    pub lag: usize,
    pub start_min_isr: u8,
    pub start_isr: u8,
    pub start_replicas: u8,
    /// The topic starts with a flush mode other than `ack`.
    pub flush_later: bool,
    /// The rules of metadata versions 14 and 15: only the leader empties the ELR.
    pub keeps_candidates: bool,
    /// Power losses may keep any part of the unflushed records, instead of none or all of them.
    pub partial_loss: bool,
    /// One broker may lose flushed records while it is down, without a sign.
    pub silent_loss: bool,
    /// Flushes are separate steps even if no power loss follows.
    pub lazy_flush: bool,
    /// Start and end of a flush are separate steps, and the log may change in between.
    pub slow_flush: bool,
    /// Followers send acknowledgements between requests.
    pub acks: bool,
}

impl Bounds {
    pub const NOTHING: Bounds = Bounds {
        records: 1,
        leader_epochs: 1,
        crashes: 0,
        fences: 0,
        unfences: 0,
        preferred: 0,
        alters: 0,
        damages: 0,
        uncleans: 0,
        rewinds: 0,
        min_isr_changes: 0,
        flush_changes: 0,
        reassignments: 0,
        targets: 0,
        deletions: 0,
        in_flight: 1,
        lag: 3,
        start_min_isr: 2,
        start_isr: EVERYBODY,
        start_replicas: EVERYBODY,
        flush_later: false,
        keeps_candidates: false,
        partial_loss: false,
        silent_loss: false,
        lazy_flush: false,
        slow_flush: false,
        acks: false,
    };

    /// Whether a new history may begin, without some acknowledged records.
    pub fn may_lose_records(&self) -> bool {
        self.uncleans > 0 || self.rewinds > 0
    }

    /// Whether flushes are separate steps. If no unflushed record can be lost, a slow flush has the same
    /// effect as a slow fetch.
    pub fn flushes(&self) -> bool {
        self.crashes > 0 || self.lazy_flush || self.slow_flush
    }
}

/// Used part of the bounds.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Used {
    pub records: u8,
    pub crashes: u8,
    pub fences: u8,
    pub unfences: u8,
    pub preferred: u8,
    pub alters: u8,
    pub uncleans: u8,
    pub rewinds: u8,
    pub min_isr_changes: u8,
    pub flush_changes: u8,
    pub reassignments: u8,
    pub targets: u8,
    pub deletions: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub enum Body {
    Fetch {
        broker_epoch: u8,
        flushed: u8,
    },
    /// The flushed end has moved since the last request.
    Ack {
        broker_epoch: u8,
        flushed: u8,
    },
    Diverging {
        epoch: u8,
        end: u8,
    },
    /// The follower must begin again at this offset with an empty log, because its records do not match or
    /// are deleted.
    StartAt {
        offset: u8,
        deleted: bool,
    },
    Records {
        records: Log,
        high_watermark: u8,
        log_start: u8,
    },
}

/// A request of a follower, or the response to it. Both contain the position of the request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct Message {
    pub follower: u8,
    /// The broker that the follower considers the leader.
    pub leader: u8,
    pub leader_epoch: u8,
    pub number: u8,
    pub next: u8,
    pub last_epoch: u8,
    pub body: Body,
}

impl Message {
    pub fn is_response(&self) -> bool {
        !matches!(self.body, Body::Fetch { .. } | Body::Ack { .. })
    }
}

/// Result of an AlterPartition.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct Answer {
    pub to: u8,
    pub leader_epoch: u8,
    pub named: u8,
    pub verdict: Verdict,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct State {
    pub replicas: [Replica; BROKERS],
    /// Agreed history, from the oldest image that a broker has.
    pub history: Vec<Metadata>,
    pub net: Vec<Message>,
    pub alters: Vec<AlterPartition>,
    pub answer: Option<Answer>,
    /// Records that were ever below the high watermark of a leader, that is visible and acknowledged, since
    /// the unclean election of epoch `lineage` if there was one. Records lost in an unclean election are
    /// excused, later ones are not.
    pub committed: Log,
    pub lineage: u8,
    /// Records that retention or DeleteRecords has deleted on some replica, as a bit set. Other replicas need
    /// not have them.
    pub deleted: u8,
    /// The broker that has lost flushed records without a sign.
    pub short: Option<u8>,
    /// The log of the last damaged replica before its damage. Set only where candidates are kept.
    pub before_damage: Log,
    /// The high watermark of some leader passed an offset that already had another value.
    pub two_values: bool,
    /// A follower truncated below its own high watermark.
    pub assertion: bool,
    /// A response that ends in a truncation truncated nothing, so the follower would repeat its request
    /// forever.
    pub no_progress: bool,
    pub used: Used,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// The leader appends a record. The model acknowledges all records below the high watermark, whatever the
    /// `acks`.
    Produce(usize),
    /// fdatasync of the whole log in one step.
    Flush(usize),
    /// The same in two steps.
    FlushBegins(usize),
    FlushEnds(usize),
    /// A follower fetches. The second number is the message that it replaces if the channel is full.
    Fetch(usize, usize),
    /// A follower reports its flushed end between requests.
    Acknowledge(usize, usize),
    /// The leader handles this request, or the follower this response.
    Deliver(usize),
    /// A leader proposes this ISR.
    Propose(usize, u8),
    /// Only in a mutant: a leader forgets a pending AlterPartition.
    GiveUp(usize),
    /// Raft applies this proposal; its response is sent or lost.
    Apply(usize, bool),
    DeliverAnswer,
    /// A broker gets this image of the history.
    Image(usize, u8),
    FenceBroker(usize),
    UnfenceBroker(usize),
    ElectPreferred(usize),
    ElectUnclean(usize),
    ElectCompared(usize),
    /// The leader must cut its log at this offset.
    RewindPartition(u8),
    EndRewind,
    SetMinIsr(u8),
    SetFlush(bool),
    SetReplicas(u8),
    SetReassignment(u8),
    /// Retention or DeleteRecords deletes records below this offset.
    Delete(usize, u8),
    /// Power loss.
    Crash(usize, SurvivingLog),
    /// The disk of a broker that is down loses the records from this offset.
    LoseTail(usize, u8),
    Restart(usize),
    RegisterBroker(usize),
    /// Flushed records from this offset are found damaged and truncated.
    Damage(usize, u8),
    ReplicaDamaged(usize),
}

/// State of the log after a power loss.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SurvivingLog {
    /// The disk as it was before the last truncations and deletions.
    Disk,
    /// The log that the current flush was writing.
    Flushing,
    /// The current log up to this offset.
    UpTo(u8),
}

impl State {
    pub fn agreed(&self) -> &Metadata {
        self.history.last().expect("the history is never empty")
    }

    pub fn image(&self, b: usize) -> &Metadata {
        &self.history[self.replicas[b].image as usize]
    }

    /// Adds `next` to the agreed history if it differs from the last state.
    pub fn commit(&mut self, next: Metadata) {
        if next != *self.agreed() {
            self.history.push(next);
        }
    }

    /// Drops states that are older than every image.
    pub fn trim(&mut self) {
        let oldest = self.replicas.iter().map(|r| r.image).min().expect("there are brokers");
        if oldest > 0 {
            self.history.drain(..oldest as usize);
            self.replicas.iter_mut().for_each(|replica| replica.image -= oldest);
        }
    }

    /// Whether records shown by a leader of this epoch count. They do not after a later unclean election.
    pub fn counts(&self, leader_epoch: u8) -> bool {
        leader_epoch >= self.agreed().unclean_epoch
    }

    /// An unclean election was agreed, and no broker has led since.
    pub fn between_lineages(&self) -> bool {
        self.lineage != self.agreed().unclean_epoch
    }

    /// After an unclean election, no record of the new history is visible yet. A power loss may restore the
    /// old log of a replica that began again without a flush, and that replica may even become leader.
    pub fn may_begin_anywhere(&self) -> bool {
        self.lineage > 0 && self.committed.is_empty()
    }

    /// Whether every acknowledged record below `end` may be missing.
    pub fn has_deleted(&self, end: u8) -> bool {
        let kept = |o: u8| self.committed.get(o).is_some_and(|record| self.deleted & Log::bit(record) == 0);
        !(self.committed.start()..end).any(kept)
    }

    /// A leader of this epoch makes the records of `log` below `end` visible.
    pub fn see(&mut self, leader_epoch: u8, log: &Log, end: u8) {
        if !self.counts(leader_epoch) {
            return;
        }
        if self.between_lineages() {
            self.committed = Log::starting_at(log.start());
            self.lineage = self.agreed().unclean_epoch;
        }
        let elsewhere = log.start() > self.committed.end() || log.end() < self.committed.end();
        if elsewhere && self.may_begin_anywhere() {
            self.committed = Log::starting_at(log.start());
        }
        for offset in log.start().max(self.committed.start())..end {
            match (log.get(offset), self.committed.get(offset)) {
                (Some(record), None) if offset == self.committed.end() => self.committed.push(record),
                (record, committed) => self.two_values |= record != committed,
            }
        }
    }
}
