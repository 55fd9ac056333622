//! The requests of workers and their results, for both fronts.

use crate::error::ServeError;
use bytes::Bytes;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use strandline_core::share::{Outcome, Receipt};
use strandline_limits::{Recipient, Reservation};
use strandline_record::{Offset, TopicPartition};

/// A request for records.
#[derive(Clone, Debug)]
pub struct Receive {
    pub group: Arc<str>,
    /// A member of Kafka's protocol. `None` acknowledges by receipt, and creates a missing group.
    pub member: Option<Arc<str>>,
    /// Whether the member opens a share session with this request.
    pub is_new_session: bool,
    /// Whether the member's client may ask one node at a time.
    pub takes_turns: bool,
    pub partitions: Vec<TopicPartition>,
    /// Most records of all partitions. 0 takes none, and waits until some are available.
    pub max_records: usize,
    /// Most bytes of all partitions. The first batch may be larger.
    pub max_bytes: usize,
    /// Longest wait for the first record.
    pub wait: Duration,
    /// Replaces the group's `share.record.lock.duration.ms`.
    pub lock: Option<Duration>,
    /// The connection, for the budget of responses.
    pub recipient: Recipient,
}

/// The result of a [`Receive`].
#[derive(Debug)]
pub struct ReceiveResult {
    /// The partitions with records or an error. With a maximum of 0, an empty delivery says that some are
    /// available.
    pub partitions: Vec<(TopicPartition, Result<Delivery, ServeError>)>,
    /// Duration of the locks.
    pub lock: Duration,
    /// The memory of the batches, to be kept until they are written.
    pub memory: Reservation,
}

/// The locked records of one partition.
#[derive(Clone, Debug, Default)]
pub struct Delivery {
    /// Whole batches in ascending order. They have every acquired offset, and perhaps others.
    pub batches: Bytes,
    pub acquired: Vec<AcquiredRange>,
}

/// Consecutive records whose receipts differ only in the offset.
#[derive(Clone, Copy, Debug)]
pub struct AcquiredRange {
    pub first: Offset,
    /// Inclusive.
    pub last: Offset,
    /// The receipt of `first`, with the delivery count.
    pub receipt: Receipt,
}

/// A worker's decisions about records of one partition.
#[derive(Clone, Debug)]
pub enum Acknowledgements {
    /// Ascending ranges. Nothing changes unless the member holds all of them.
    ByMember(Arc<str>, Vec<(RangeInclusive<Offset>, Outcome)>),
    /// Each is judged alone.
    ByReceipt(Vec<(Receipt, Outcome)>),
}
