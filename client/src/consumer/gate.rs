//! The gate, which keeps a rebalance and the application's processing apart.
//!
//! ```text
//!  Open ──a rebalance begins──► Closing ──the application asks for a record──► Closed ──the rebalance ends──► Open
//! ```
//!
//! Records are handed out only while it is open. The application's own call closes it, so an application that has
//! returned from a call, even without a record, keeps its partitions until the next one.

use super::shared::{SharedState, State};
use std::task::{Context, Poll};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Gate {
    Open,
    Closing,
    Closed,
}

impl State {
    /// Whether no record may be handed out now.
    pub(super) fn holds_records(&self) -> bool {
        self.gate != Gate::Open || self.session_expired || self.leaving.is_some()
    }

    /// Closes a closing gate, unless a record of a partition stream is being processed. Returns whether it did.
    pub(super) fn pass_gate(&mut self) -> bool {
        // The application may keep a stream that has ended, and never read it again.
        let is_processing = |id| self.streams.get(&id).is_some_and(|stream| stream.is_processing);
        let passes = self.gate == Gate::Closing && !self.positions.stream_ids().any(is_processing);
        if passes {
            self.gate = Gate::Closed;
        }
        passes
    }
}

impl SharedState {
    /// Holds records back. Returns once the application has asked for a record and was not given one.
    pub(crate) async fn close_gate(&self) {
        self.change(|state| {
            if state.gate == Gate::Open {
                state.gate = Gate::Closing;
            }
            // An idle application without a listener and without work to commit need not hold up its group.
            let has_work = self.options.auto_commit.is_none() && state.positions.has_uncommitted();
            if state.idle && self.options.listener.is_none() && !has_work {
                state.pass_gate();
            }
        });
        // An application that leaves has processed all its records.
        self.until(|state| state.gate == Gate::Closed || state.leaving.is_some()).await;
    }

    pub(crate) fn open_gate(&self) {
        self.change(|state| state.gate = Gate::Open);
    }

    /// Keeps a call that has closed the gate from returning while the listener runs.
    pub(super) async fn await_listener(&self) {
        // With `acknowledge_records`, a listener may wait for work that the caller does between its calls.
        if self.options.listener.is_none() || self.options.acknowledge_records {
            return;
        }
        let opened = |cx: &mut Context<'_>| {
            let mut state = self.state.lock();
            if state.gate != Gate::Closed || state.ended.is_some() {
                return Poll::Ready(());
            }
            state.waiting = Some(cx.waker().clone());
            Poll::Pending
        };
        // The group does not wait for longer either.
        let _ = tokio::time::timeout(self.options.max_poll_interval, std::future::poll_fn(opened)).await;
    }
}
