//! The lock of a partition's state, and the sequence that every event follows: lock, decide, unlock, carry out.
//!
//! The mutex is private to this module, so only [`Partition::event`] can change the state.
//!
//! Responses, wake-ups and proposals run foreign code or wake tasks that need the lock at once. So an event only
//! collects them under the lock, in [`DeferredActions`].

use super::replica::Fetcher;
use super::{Completion, FetchWaiter, Partition, ProduceResult, RoleState, State};
use crate::error::ServeError;
use std::ops::Deref;
use std::sync::{Arc, Weak};
use std::time::Duration;
use strandline_core::partition::Effects;
use strandline_core::partition::transactions::Confirmation;
use strandline_metadata::{Command, Response};
use strandline_storage::lock::Mutex;

/// Time for which a proposal about this partition is retried before the core learns that it failed.
const ALTER_DEADLINE: Duration = Duration::from_secs(5);

/// A partition's state behind its lock.
pub(super) struct StateLock(Mutex<State>);

impl StateLock {
    pub(super) fn new(state: State) -> Self {
        StateLock(Mutex::new(state))
    }

    /// Locks the state for reading. The lock is exclusive, so the caller must not hold a view or run an event already.
    pub(super) fn view(&self) -> impl Deref<Target = State> {
        self.0.lock()
    }
}

/// Consequences of an event, carried out after the lock is released.
#[derive(Default)]
#[must_use]
pub(super) struct DeferredActions {
    pub done: Vec<(Completion, ProduceResult)>,
    pub wake: Vec<Weak<FetchWaiter>>,
    pub propose: Option<Command>,
    pub confirm: Vec<Confirmation>,
    /// The fetcher that has a flushed end to send. It needs the lock as soon as it wakes.
    pub acknowledge: Option<Arc<Fetcher>>,
    /// Like `acknowledge`, but the fetcher sends one message for all partitions of the journal's flush.
    pub acknowledge_with_flush: Option<Arc<Fetcher>>,
    /// By default the next tick checks whether the event has started a time-out. An event sets this if it leaves
    /// no work for a tick, or if it schedules that tick itself.
    pub skips_tick: bool,
}

impl Partition {
    /// Runs one event: calls `decide` under the lock, and then carries out the actions that it has deferred.
    pub(super) fn event<T>(&self, decide: impl FnOnce(&mut State, &mut DeferredActions) -> T) -> T {
        let mut deferred = DeferredActions::default();
        let mut state = self.state.0.lock();
        let outcome = decide(&mut state, &mut deferred);
        self.check_invariants(&state);
        drop(state);
        self.carry_out(deferred);
        outcome
    }

    /// Ends an event. The caller must not hold the lock.
    fn carry_out(&self, deferred: DeferredActions) {
        if let Some(fetcher) = deferred.acknowledge_with_flush {
            fetcher.mark_flushed(self.tp);
        }
        if !deferred.skips_tick {
            self.schedule_tick();
        }
        for (completion, result) in deferred.done {
            completion.complete(result);
        }
        for waiter in deferred.wake {
            if let Some(waiter) = waiter.upgrade() {
                waiter.wake();
            }
        }
        if let Some(fetcher) = deferred.acknowledge {
            fetcher.mark_dirty(self.tp);
        }
        if !deferred.confirm.is_empty() {
            self.confirmations.add(&deferred.confirm);
        }
        if let Some(command) = deferred.propose {
            self.propose(command);
        }
    }

    /// Sends a proposal in its own task. The core's resend pause limits how many there are.
    fn propose(&self, command: Command) {
        let Some(partition) = self.this.upgrade() else { return };
        crate::env::spawn(async move {
            let response = partition.context.metadata.propose(command, ALTER_DEADLINE).await;
            let now_ms = partition.context.now_ms();
            partition.event(|state, deferred| {
                let RoleState::Leader(leading) = &mut state.role else { return };
                let effects = match &response {
                    Ok(Response::Partition(agreed)) => leading.core.handle_alter_response(Ok(agreed), now_ms),
                    Err(ServeError::Rejected(rejection)) => {
                        leading.core.handle_alter_response(Err(rejection), now_ms)
                    }
                    _ => Effects::default(),
                };
                partition.follow_up(state, effects, deferred);
            });
        });
    }
}
