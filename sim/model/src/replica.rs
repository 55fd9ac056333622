//! Replica of the partition on one broker: disk, memory and role.

use crate::log::Log;
use crate::metadata::BROKERS;

/// State of a follower as its leader knows it in this epoch: acknowledged ends and the registration they
/// belong to.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Ack {
    pub broker_epoch: u8,
    /// Flushed end that the follower reported.
    pub flushed: u8,
    /// Log end of the follower at its last request.
    pub next: u8,
    /// Number of the first request whose log matched.
    pub matched: u8,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Leader {
    pub epoch: u8,
    /// Log end when this epoch began.
    pub start: u8,
    /// Committed ISR and its partition epoch, from the image or a response.
    pub isr: u8,
    pub partition_epoch: u8,
    /// The ELR has members, or former ones, under that partition epoch.
    pub has_elr: bool,
    /// An AlterPartition with `partition_epoch` is pending; the members that it may add.
    pub unanswered: bool,
    pub adds: u8,
    /// Members that it would remove. Only a mutant uses it.
    pub removes: u8,
}

impl Leader {
    /// Takes over a committed ISR. A higher partition epoch ends pending proposals.
    pub fn adopt(&mut self, partition_epoch: u8, isr: u8, has_elr: bool) {
        self.partition_epoch = partition_epoch;
        self.isr = isr;
        self.has_elr = has_elr;
        self.forget_proposals();
    }

    pub fn forget_proposals(&mut self) {
        self.unanswered = false;
        self.adds = 0;
        self.removes = 0;
    }
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Role {
    Idle,
    Follower {
        epoch: u8,
        /// Whether it was in the ISR or the ELR of the image that gave it this role. Set only if unclean
        /// elections happen.
        member: bool,
    },
    Leader(Leader),
}

/// A flush in progress: the log as it will be on disk.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Flush {
    pub log: Log,
    /// No record was truncated since the flush began.
    pub current: bool,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Replica {
    pub up: bool,
    pub log: Log,
    /// Log that survives any power loss. A truncation or deletion reaches it with the next flush.
    pub disk: Log,
    /// End of the log on disk as the replica knows it. It may be below the log start.
    pub flushed: u8,
    pub flush: Option<Flush>,
    pub high_watermark: u8,
    /// Epoch in which it learned its high watermark. Set only if unclean elections happen.
    pub high_watermark_epoch: u8,
    /// High watermark and its epoch from before the restart, until it learns another. Only a leader uses them.
    pub saved: Option<(u8, u8)>,
    /// Its registration; 0 until a restarted broker has registered again.
    pub broker_epoch: u8,
    /// Its image: an index into the agreed history.
    pub image: u8,
    pub role: Role,
    pub acks: [Option<Ack>; BROKERS],
    /// Number of its requests, which rises with each truncation in this role. Requests between two
    /// truncations describe the same log, so they share a number.
    pub number: u8,
    /// Epoch of a leadership that a request with a higher epoch has ended.
    pub led_until: u8,
    /// It has lost flushed records, and its image does not show its damage report yet.
    pub damaged: bool,
}

impl Replica {
    pub fn start() -> Self {
        Replica {
            up: true,
            log: Log::EMPTY,
            disk: Log::EMPTY,
            flushed: 0,
            flush: None,
            high_watermark: 0,
            high_watermark_epoch: 0,
            saved: None,
            broker_epoch: 1,
            image: 0,
            role: Role::Idle,
            acks: [None; BROKERS],
            number: 0,
            led_until: 0,
            damaged: false,
        }
    }

    /// Replaces the log by one that is equal below `end`.
    pub fn cut(&mut self, log: Log, end: u8) {
        self.log = log;
        self.flushed = self.flushed.min(end);
        self.high_watermark = self.high_watermark.min(end).max(log.start());
        if let Some(flush) = &mut self.flush {
            flush.current = false;
        }
    }

    pub fn truncate(&mut self, end: u8) {
        let mut log = self.log;
        log.truncate(end.max(log.start()));
        self.cut(log, end);
    }

    pub fn leave_role(&mut self) {
        self.role = Role::Idle;
        self.acks = [None; BROKERS];
        self.number = 0;
    }

    pub fn epoch(&self) -> u8 {
        match &self.role {
            Role::Idle => 0,
            Role::Follower { epoch, .. } => *epoch,
            Role::Leader(leader) => leader.epoch,
        }
    }

    pub fn leader(&self) -> Option<&Leader> {
        match &self.role {
            Role::Leader(leader) => Some(leader),
            _ => None,
        }
    }

    pub fn leader_mut(&mut self) -> Option<&mut Leader> {
        match &mut self.role {
            Role::Leader(leader) => Some(leader),
            _ => None,
        }
    }
}
