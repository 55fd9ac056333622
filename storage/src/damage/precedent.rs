//! Finds out how the source of an accepted loss has treated the transactions that are open before it. Replicas have
//! different indexes and remains, so each would decide differently by itself.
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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Treatment {
    Kept,
    Removed,
}

/// Transactions are identified by their last offset before the loss.
#[derive(Debug, Default)]
pub(super) struct Precedents {
    wanted: BTreeSet<Offset>,
    known: BTreeMap<Offset, Treatment>,
}

impl Precedents {
    /// Adds the open transactions that have records from `start` on.
    pub fn ask_about(&mut self, before: &Producers, start: Offset) {
        let offsets = before.transactions.open().filter_map(|(_, producer)| last_offset(before, producer));
        self.wanted.extend(offsets.filter(|offset| *offset >= start));
    }

    pub fn wanted(&self) -> Option<Offset> {
        self.wanted.first().copied()
    }

    /// Notes that the source lacks the wanted offsets below `end`.
    pub fn skip_to(&mut self, end: Offset) {
        self.wanted = self.wanted.split_off(&end);
    }

    /// Takes an intact batch of the source.
    pub fn take(&mut self, header: &BatchHeader) {
        while let Some(offset) =
            self.wanted().filter(|offset| (header.base_offset()..header.next_offset()).contains(offset))
        {
            self.wanted.remove(&offset);
            if replaces_lost_records(header) {
                self.known.insert(offset, Treatment::Removed);
            } else if header.count() > 0 {
                self.known.insert(offset, Treatment::Kept);
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    pub fn of(&self, before: &Producers, producer: ProducerId) -> Option<Treatment> {
        self.known.get(&last_offset(before, producer)?).copied()
    }
}

fn last_offset(producers: &Producers, producer: ProducerId) -> Option<Offset> {
    producers.end_of(producer).map(|end| end.plus(-1))
}
