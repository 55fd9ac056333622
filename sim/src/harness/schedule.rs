//! The planned faults of an exploration, injected step by step when they are due.

use crate::faults::inject::Injector;
use crate::faults::plan::PlannedFault;
use crate::world::World;
use std::collections::VecDeque;

/// Most data-destroying faults that wait for their precondition.
const MOST_WAITING: usize = 8;
/// Interval between checks of that precondition.
const CHECK_EVERY_US: u64 = 20_000;

#[derive(Debug, Default)]
pub struct Schedule {
    begun_us: u64,
    planned: VecDeque<PlannedFault>,
    /// Faults that destroy data wait until every partition has all its replicas in sync.
    waiting: VecDeque<PlannedFault>,
    check_at_us: u64,
}

impl Schedule {
    /// The times of `planned` count from `now_us`.
    pub fn new(now_us: u64, planned: Vec<PlannedFault>) -> Schedule {
        Schedule { begun_us: now_us, planned: planned.into(), waiting: VecDeque::new(), check_at_us: now_us }
    }

    /// Drops the faults for which `keep` is false, if they have not happened yet.
    pub fn retain(&mut self, mut keep: impl FnMut(&PlannedFault) -> bool) {
        self.planned.retain(&mut keep);
        self.waiting.retain(keep);
    }

    /// Drops the faults that were planned for a time before `now_us`.
    pub(super) fn skip_to(&mut self, now_us: u64) {
        self.planned.retain(|fault| self.begun_us + fault.at_us >= now_us);
    }

    /// Lets the faults that are still to come happen this much later.
    pub fn postpone(&mut self, by_us: u64) {
        self.begun_us += by_us;
    }

    pub(super) fn inject_due(&mut self, injector: &mut Injector, world: &mut World) {
        let now = world.now_us();
        while self.planned.front().is_some_and(|next| self.begun_us + next.at_us <= now)
            && let Some(planned) = self.planned.pop_front()
        {
            let is_missed = injector.inject(world, &planned).is_none();
            if is_missed && planned.kind.destroys() && self.waiting.len() < MOST_WAITING {
                self.waiting.push_back(planned);
            }
        }
        if now >= self.check_at_us {
            self.check_at_us = now + CHECK_EVERY_US;
            if let Some(first) = self.waiting.pop_front()
                && injector.inject(world, &first).is_none()
            {
                // Goes to the back of the queue: one fault may have to wait long and must not block the
                // others.
                self.waiting.push_back(first);
            }
        }
    }
}
