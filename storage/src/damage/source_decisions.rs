//! Finds out how the source of an accepted loss has treated the transactions that are open before it. Replicas have
//! different indexes and damaged bytes, so each would decide differently by itself.
//!
//! The source's new markers are copied. For a transaction without one, its last batch before the loss is fetched:
//!
//! | The source has | The transaction |
//! |---|---|
//! | its records | continues after the loss |
//! | the filler of a loss | loses its batches here too |
//! | neither, after compaction or retention | may be unknown there, so this log decides |
//!
//! In the last case, and if the source has damaged that batch, the two replicas may disagree about the outcome.

use super::loss::replaces_lost_records;
use crate::producers::Producers;
use std::collections::{BTreeMap, BTreeSet};
use strandline_record::{BatchHeader, Offset, ProducerId};

/// The source's treatment of the batches of one transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SourceDecision {
    Kept,
    Removed,
}

/// The decisions that are known or still to be fetched. Transactions are identified by their last offset before the
/// loss.
#[derive(Debug, Default)]
pub(super) struct SourceDecisions {
    wanted: BTreeSet<Offset>,
    known: BTreeMap<Offset, SourceDecision>,
}

impl SourceDecisions {
    /// Adds the open transactions that have records from `start` on.
    pub fn ask_about(&mut self, before: &Producers, start: Offset) {
        for (_, producer) in before.transactions.open() {
            if let Some(offset) = last_offset(before, producer)
                && offset >= start
            {
                self.wanted.insert(offset);
            }
        }
    }

    pub fn wanted(&self) -> Option<Offset> {
        self.wanted.first().copied()
    }

    /// Notes that the source lacks the wanted offsets below `end`.
    pub fn skip_to(&mut self, end: Offset) {
        self.wanted = self.wanted.split_off(&end);
    }

    /// Records the decisions that an intact batch of the source shows.
    pub fn add_batch(&mut self, header: &BatchHeader) {
        let offsets = header.base_offset()..header.next_offset();
        while let Some(offset) = self.wanted()
            && offsets.contains(&offset)
        {
            self.wanted.remove(&offset);
            if replaces_lost_records(header) {
                self.known.insert(offset, SourceDecision::Removed);
            } else if header.count() > 0 {
                self.known.insert(offset, SourceDecision::Kept);
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    pub fn of(&self, before: &Producers, producer: ProducerId) -> Option<SourceDecision> {
        self.known.get(&last_offset(before, producer)?).copied()
    }
}

fn last_offset(producers: &Producers, producer: ProducerId) -> Option<Offset> {
    producers.end_of(producer).map(|end| end.plus(-1))
}
