//! The leader's responses to producers and consumers: whether a batch may be appended, whether it is
//! acknowledged, and what is visible.

use super::{Leader, LeaderEpoch, Offset};

pub use strandline_record::Acks;

/// Reason why a batch may not be appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProduceRefusal {
    /// Nothing was appended; retriable.
    #[error("{isr} replicas are in sync, min.insync.replicas is {min_insync}")]
    NotEnoughReplicas { isr: usize, min_insync: usize },
    /// Nothing was appended; ask the new leader.
    #[error("leader epoch {0} is over")]
    Deposed(LeaderEpoch),
}

/// Whether a consumer can read at an offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadCheck {
    /// Records from the offset up to `end` are visible. `end` is above the offset and never beyond the high
    /// watermark.
    Ready { end: Offset },
    /// Nothing is visible there yet: wait until the high watermark passes the offset.
    AtEnd,
    /// A new leader cannot tell until its high watermark has reached the start of its epoch (KIP-207);
    /// retriable.
    NotAvailable,
    /// Below the log start or above the log end.
    OutOfRange { log_start: Offset, log_end: Offset },
}

impl Leader {
    /// Decides whether a batch may be appended.
    pub fn check_produce(&self, acks: Acks) -> Result<(), ProduceRefusal> {
        if self.deposed.is_some() {
            return Err(ProduceRefusal::Deposed(self.epoch));
        }
        let isr = self.isr.committed().len();
        let min_insync = self.min_insync();
        if acks == Acks::All && isr < min_insync {
            return Err(ProduceRefusal::NotEnoughReplicas { isr, min_insync });
        }
        Ok(())
    }

    /// Whether a batch that ends at `end` (its last offset + 1) is acknowledged. If the leader is deposed
    /// first, the outcome of the batch is unknown.
    pub fn is_acknowledged(&self, acks: Acks, end: Offset) -> bool {
        match acks {
            Acks::All => self.high_watermark >= end,
            Acks::Leader => self.own_end() >= end,
            Acks::None => true,
        }
    }

    /// Whether this leader knows where the visible log ends (KIP-207). Until then `ListOffsets(latest)` gets
    /// a retriable error.
    pub fn offsets_available(&self) -> bool {
        self.high_watermark >= self.epoch_start
    }

    /// Decides what a consumer that fetches at `offset` can read.
    pub fn read_check(&self, offset: Offset) -> ReadCheck {
        if offset >= self.log_start && offset < self.high_watermark {
            return ReadCheck::Ready { end: self.high_watermark };
        }
        if offset < self.log_start {
            return ReadCheck::OutOfRange { log_start: self.log_start, log_end: self.log_end };
        }
        if !self.offsets_available() {
            return ReadCheck::NotAvailable;
        }
        match offset <= self.log_end {
            true => ReadCheck::AtEnd,
            false => ReadCheck::OutOfRange { log_start: self.log_start, log_end: self.log_end },
        }
    }
}
