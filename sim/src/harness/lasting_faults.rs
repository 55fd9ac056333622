//! Checks that acknowledgements continue during a lasting fault of one node (a full or slow disk) that the other nodes
//! can compensate for. Nobody repairs such a fault within seconds, so the cluster must not depend on it.

use super::Harness;
use crate::history::{Acks, Attempt, Event, EventKind, Outcome, Tp};
use crate::invariants::Violation;
use crate::invariants::i19_liveness::NAME;
use crate::world::Failure;
use std::collections::BTreeMap;
use std::time::Duration;

/// Longest time without an acknowledgement for a partition that is written to, from the start of a lasting
/// fault on.
pub const SERVED_WITHIN: Duration = Duration::from_secs(10);

/// Records sent with acks=all since the fault began, and when each partition last acknowledged one.
#[derive(Debug, Default)]
struct PendingWrites {
    open: BTreeMap<Attempt, (Tp, u64)>,
    acknowledged_us: BTreeMap<Tp, u64>,
}

impl PendingWrites {
    fn follow(&mut self, event: &Event) {
        match &event.kind {
            EventKind::Send { attempt, tp, acks: Acks::All, .. } => {
                self.open.insert(*attempt, (tp.clone(), event.at_us));
            }
            EventKind::Sent { attempt, outcome, .. } => {
                if let (Some((tp, _)), Outcome::Acknowledged(_)) = (self.open.remove(attempt), outcome) {
                    self.acknowledged_us.insert(tp, event.at_us);
                }
            }
            _ => {}
        }
    }

    /// A partition with a record that has waited too long, and without any acknowledgement in that time.
    fn unserved(&self, now_us: u64) -> Option<&Tp> {
        let too_long = |since_us: u64| Duration::from_micros(now_us - since_us) > SERVED_WITHIN;
        let waits = self.open.values().filter(|(_, sent_us)| too_long(*sent_us)).map(|(tp, _)| tp);
        waits.into_iter().find(|tp| self.acknowledged_us.get(tp).is_none_or(|last_us| too_long(*last_us)))
    }
}

impl Harness<'_> {
    /// Runs for `duration` while a fault lasts.
    ///
    /// # Errors
    /// A partition is not served for longer than `SERVED_WITHIN`, or `wrong` returns another problem.
    pub fn served_for(
        &mut self,
        duration: Duration,
        fault: &str,
        wrong: impl Fn(&Harness<'_>) -> Option<String>,
    ) -> Result<(), Failure> {
        let mut waits = PendingWrites::default();
        let mut followed = self.history.len();
        let until = self.world.now_us() + duration.as_micros() as u64;
        while self.world.now_us() < until {
            self.step()?;
            self.history[followed..].iter().for_each(|event| waits.follow(event));
            followed = self.history.len();
            let unserved = waits.unserved(self.world.now_us());
            let unserved =
                unserved.map(|tp| format!("no record of {tp} was acknowledged for {SERVED_WITHIN:?}"));
            if let Some(what) = unserved.or_else(|| wrong(self)) {
                let what = format!("{fault}: {what}");
                self.describe();
                return Err(Failure::Liveness(Violation { invariant: NAME, what }));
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
    fn a_partition_is_unserved_if_records_wait_and_none_is_acknowledged() {
        let mut waits = PendingWrites::default();
        let session = Session(1);
        let second = 1_000_000;
        let send = |waits: &mut PendingWrites, number, partition, at_us| {
            let attempt = Attempt(number);
            let tp = Tp::new("t", partition);
            let acks = Acks::All;
            let kind =
                EventKind::Send { session, attempt, tp, acks, idempotent: true, once: true, key: None };
            waits.follow(&Event { at_us, kind });
        };
        send(&mut waits, 1, 0, 0);
        send(&mut waits, 2, 0, second);
        let outcome = Outcome::Acknowledged(Some(0));
        waits.follow(&Event {
            at_us: 5 * second,
            kind: EventKind::Sent { session, attempt: Attempt(2), outcome },
        });
        assert_eq!(waits.unserved(14 * second), None, "another record was acknowledged");
        assert_eq!(waits.unserved(16 * second), Some(&Tp::new("t", 0)));
        let outcome = Outcome::Failed(String::new());
        waits.follow(&Event {
            at_us: 16 * second,
            kind: EventKind::Sent { session, attempt: Attempt(1), outcome },
        });
        assert_eq!(waits.unserved(60 * second), None, "nobody waits");
    }
}
