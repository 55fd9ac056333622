//! Checks that every reader reaches newly written records in every partition (I19).
//!
//! A reader that gets records of one partition but never again those of another looks served. A broker's
//! mistake in a fetch session shows only this way.

use crate::history::{Acks, Attempt, Event, EventKind, Outcome, Tp};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Built from the events since the cluster converged.
#[derive(Debug, Default)]
pub struct ReadProgress {
    sent: BTreeMap<Attempt, Tp>,
    /// First offset acknowledged with acks=all since then.
    marks: BTreeMap<Tp, i64>,
    /// Highest offset read, by role: all members of a group count as one.
    read: BTreeMap<(Arc<str>, Tp), i64>,
}

/// Role of a client by its host name: `kafka-reader` for `kafka-reader-1`.
pub fn role_of(client: &str) -> &str {
    client.trim_end_matches(|c: char| c.is_ascii_digit() || c == '-')
}

impl ReadProgress {
    pub fn follow(&mut self, event: &Event, client: &str) {
        match &event.kind {
            EventKind::Send { attempt, tp, acks: Acks::All, .. } => {
                self.sent.insert(*attempt, tp.clone());
            }
            EventKind::Sent { attempt, outcome, .. } => {
                if let (Some(tp), Outcome::Acknowledged(Some(offset))) = (self.sent.remove(attempt), outcome)
                {
                    self.marks.entry(tp).or_insert(*offset);
                }
            }
            EventKind::Read { tp, offset, .. } => {
                let read = self.read.entry((role_of(client).into(), tp.clone())).or_insert(*offset);
                *read = (*read).max(*offset);
            }
            _ => {}
        }
    }

    /// Checks that each role has read up to the first acknowledged offset of every partition.
    ///
    /// # Errors
    /// Names the first role and partition where that is not so.
    pub fn reached(&self, roles: &BTreeSet<&str>) -> Result<(), String> {
        for role in roles {
            for (tp, mark) in &self.marks {
                let read = self.read.get(&(Arc::from(*role), tp.clone()));
                if read.is_none_or(|read| read < mark) {
                    return Err(format!("{role} has read {tp} up to {read:?} instead of {mark}"));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Session;

    #[test]
    fn every_role_must_reach_the_end_of_every_partition() {
        let mut progress = ReadProgress::default();
        let session = Session(1);
        let event = |kind| Event { at_us: 0, kind };
        for (number, partition) in [(1, 0), (2, 1)] {
            let attempt = Attempt(number);
            let tp = Tp::new("t", partition);
            let acks = Acks::All;
            let idempotent = true;
            progress.follow(
                &event(EventKind::Send { session, attempt, tp, acks, idempotent, once: true, key: None }),
                "kafka-producer-0",
            );
            let outcome = Outcome::Acknowledged(Some(10));
            progress.follow(&event(EventKind::Sent { session, attempt, outcome }), "kafka-producer-0");
        }
        let read = |partition, offset| {
            let tp = Tp::new("t", partition);
            event(EventKind::Read { session, tp, offset, leader_epoch: 0, attempt: None, checksum: 0 })
        };
        let roles = BTreeSet::from(["kafka-classic"]);
        progress.follow(&read(0, 12), "kafka-classic-0");
        progress.follow(&read(1, 9), "kafka-classic-1");
        progress.follow(&read(1, 12), "kafka-reader-0");
        assert!(progress.reached(&roles).unwrap_err().contains("t-1 up to Some(9)"));
        progress.follow(&read(1, 10), "kafka-classic-0");
        progress.reached(&roles).unwrap();
    }
}
