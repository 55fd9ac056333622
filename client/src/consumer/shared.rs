//! State that the application's side of a consumer shares with its background tasks.

use super::gate::Gate;
use super::group_state::GroupState;
use super::losses::Losses;
use super::options::Options;
use super::positions::Positions;
use crate::client::Client;
use crate::error::Error;
use futures::task::AtomicWaker;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Waker;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Interval at which the stream repeats a lasting error of a background task.
const REPORT_PERIOD: Duration = Duration::from_secs(30);

/// The call with which the application gives up its partitions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LeaveReason {
    Close,
    Unsubscribe,
}

pub(super) struct StreamState {
    /// Whether the stream has returned a record, and has not waited for one since.
    pub(super) is_processing: bool,
    pub(super) waiting: Option<Waker>,
}

pub(crate) struct State {
    pub(crate) positions: Positions,
    pub(super) losses: Losses,
    pub(super) gate: Gate,
    /// Whether the session has timed out, and the partitions are not given up yet.
    pub(super) session_expired: bool,
    pub(super) leaving: Option<LeaveReason>,
    /// The partition streams that have asked for a record, by id.
    pub(super) streams: BTreeMap<u64, StreamState>,
    /// Time at which [`SharedState::report`] last gave an error to the stream.
    pub(super) reported: Option<Instant>,
    /// Whether the application has asked for a record since it was given the last one. If so, all records
    /// handed out are processed.
    pub(super) idle: bool,
    /// The waker of an application that waits for a record. Each change of the state takes it, and an
    /// application that still waits puts a new one here at once. So this tells whether it waits, even if it has
    /// dropped the future of a call that the stream cannot observe, such as `StreamExt::next`.
    pub(super) waiting: Option<Waker>,
    pub(super) closed: bool,
    /// The reason why the stream ended.
    pub(super) ended: Option<Error>,
    /// Whether the stream has returned `ended`.
    pub(super) end_reported: bool,
}

pub(crate) struct SharedState {
    pub(crate) client: Client,
    pub(crate) options: Options,
    pub(crate) state: Mutex<State>,
    /// Incremented by every change that the application's side must see before it hands out another record.
    pub(super) control: AtomicU64,
    /// Incremented by every call for a record. The heartbeat task uses it to detect an application that
    /// stopped asking.
    pub(super) polls: AtomicU64,
    /// Wakes the callers of [`until`](Self::until).
    pub(super) changed: Notify,
    pub(crate) fetcher: AtomicWaker,
    pub(crate) fetch_signalled: AtomicBool,
    pub(crate) group: GroupState,
}

impl SharedState {
    pub(super) fn new(client: Client, options: Options, positions: Positions) -> Arc<Self> {
        Arc::new(SharedState {
            client,
            options,
            state: Mutex::new(State {
                positions,
                losses: Losses::default(),
                gate: Gate::Open,
                session_expired: false,
                leaving: None,
                streams: BTreeMap::new(),
                reported: None,
                idle: false,
                waiting: None,
                closed: false,
                ended: None,
                end_reported: false,
            }),
            control: AtomicU64::new(1),
            polls: AtomicU64::new(0),
            changed: Notify::new(),
            fetcher: AtomicWaker::new(),
            fetch_signalled: AtomicBool::new(true),
            group: GroupState::default(),
        })
    }

    /// Changes the state, and makes the application's side read it before it hands out another record.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state);
        self.announce_change(state);
        result
    }

    fn announce_change(&self, mut state: MutexGuard<'_, State>) {
        self.control.fetch_add(1, Ordering::AcqRel);
        let streams: Vec<_> = state.streams.values_mut().filter_map(|stream| stream.waiting.take()).collect();
        let waker = state.waiting.take();
        drop(state);
        waker.into_iter().chain(streams).for_each(Waker::wake);
        self.changed.notify_waiters();
        self.signal_fetcher();
    }

    pub(crate) fn signal_fetcher(&self) {
        if !self.fetch_signalled.swap(true, Ordering::AcqRel) {
            self.fetcher.wake();
        }
    }

    /// Stops reading and ends the stream with an error.
    pub(crate) fn end(&self, error: Error) {
        self.change(|state| {
            let all = state.positions.assignment();
            state.positions.unassign(&all);
            state.ended.get_or_insert(error);
        });
    }

    /// Reports an error of a background task that will try again. It becomes the client's retry cause. If it will not
    /// pass by itself, the stream returns it, too.
    pub(super) fn report(&self, error: Error) {
        self.client.inner.note_retry(&error);
        if error.is_retriable() || error.may_have_happened() {
            return;
        }
        self.change(|state| {
            let is_due = state.reported.is_none_or(|at| at.elapsed() >= REPORT_PERIOD);
            if is_due && !state.positions.has_errors() && state.ended.is_none() {
                state.reported = Some(Instant::now());
                state.positions.push_error(error);
            }
        });
    }

    /// Waits until the state meets a condition.
    pub(super) async fn until(&self, holds: fn(&State) -> bool) {
        loop {
            let changed = self.changed.notified();
            if holds(&self.state.lock()) {
                return;
            }
            changed.await;
        }
    }

    /// Returns to the state before `subscribe` or `assign`.
    pub(super) fn forget_subscription(&self, state: &mut State) {
        let all = state.positions.assignment();
        state.positions.unassign(&all);
        while state.positions.take_error().is_some() {}
        (state.gate, state.idle, state.session_expired, state.leaving) = (Gate::Open, false, false, None);
        self.group.reset();
    }
}
