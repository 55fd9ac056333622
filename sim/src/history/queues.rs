//! The history of a work queue: its jobs, their deliveries, and the decisions of workers.

use super::{Attempt, Outcome, Tp};

/// The API through which a worker reaches the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// The SDK's `Queue`, whose jobs renew their own locks.
    SdkJobs,
    /// The SDK's `receive` and `acknowledge`.
    SdkReceipts,
    Kafka,
    Http,
}

/// The settings of a share group. They come from the run's plan, not from the broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupSettings {
    pub name: &'static str,
    pub lock_ms: u64,
    pub locks_max: usize,
    pub delivery_limit: u32,
    pub backoff_ms: u64,
    pub is_ordered: bool,
    pub read_committed: bool,
    pub has_letters: bool,
}

impl GroupSettings {
    /// The only partition of the group's dead-letter topic.
    pub fn letters(&self) -> Option<Tp> {
        self.has_letters.then(|| Tp::new(format!("dlq.{}", self.name), 0))
    }
}

/// A record for a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Job {
    pub attempt: Attempt,
    pub tp: Tp,
    pub key: Option<u32>,
    /// The header `deliver-at`, in milliseconds since 1970.
    pub deliver_at_ms: Option<i64>,
    /// The call number of its transaction.
    pub transaction: Option<u64>,
}

/// A record as a worker gets it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    pub tp: Tp,
    pub offset: i64,
    /// `None` if no client sent this value.
    pub attempt: Option<Attempt>,
    /// The leader's count of the record's deliveries, from 1.
    pub count: u32,
    /// The epoch in the receipt. Kafka's protocol has none.
    pub leader_epoch: Option<i32>,
}

/// A worker's decision about a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    Accept,
    Release { delay_ms: Option<u64> },
    Reject,
    Renew,
}

/// An action of a producer or a worker, or a response to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueueStep {
    Send(Job),
    /// All in-sync replicas have a job.
    Written {
        attempt: Attempt,
        offset: i64,
    },
    /// The producer asks for a commit.
    Commit {
        transaction: u64,
    },
    /// A worker got a record that was locked at `asked_us` or later. `call` names this delivery.
    Received {
        call: u64,
        group: &'static str,
        protocol: Protocol,
        asked_us: u64,
        delivery: Delivery,
    },
    /// A worker sends a decision. Each delivery has at most one under way.
    Acknowledge {
        call: u64,
        decision: Decision,
    },
    Acknowledged {
        call: u64,
        decision: Decision,
        outcome: Outcome<()>,
    },
}
