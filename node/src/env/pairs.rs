//! Waking two tasks without waking a second thread.
//!
//! A worker of tokio keeps one woken task for itself, and wakes another worker for a second one. That costs more than
//! sending a small message, and each record wakes two pairs: the streams of two followers, and later its consumer and
//! its producer. Within [`wake_in_pairs`], the second task is woken by the first, so both run on the same thread.
//!
//! Invariant: a wake-up is only left with a task that is scheduled and not running. That task passes it on before it
//! does anything else, or when it is dropped.

use parking_lot::Mutex;
use std::cell::Cell;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use tokio::task::JoinHandle;

/// Spawns a task that takes part in [`wake_in_pairs`].
pub fn spawn(future: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    let mut future = Box::pin(future);
    let mut started: Option<Started> = None;
    super::spawn(poll_fn(move |cx| {
        // The waker of a spawned task stays valid for its whole life.
        let Started { task, waker } = &*started.get_or_insert_with(|| Started::new(cx.waker()));
        task.enter(State::Busy);
        let polled = future.as_mut().poll(&mut Context::from_waker(waker));
        task.enter(State::Idle);
        polled
    }))
}

/// Calls `wake`, and pairs the tasks of [`spawn`] that it wakes. The first of a pair delays the second, so it should
/// have little to do.
pub fn wake_in_pairs(wake: impl FnOnce()) {
    // A thread that is ending may have dropped `FIRST`.
    let outer = PAIRING.replace(FIRST.try_with(|_| ()).is_ok());
    wake();
    PAIRING.set(outer);
    drop(FIRST.try_with(Cell::take));
}

thread_local! {
    static PAIRING: Cell<bool> = const { Cell::new(false) };
    /// The first task of an incomplete pair.
    static FIRST: Cell<Option<Arc<Task>>> = const { Cell::new(None) };
}

struct Task {
    /// The runtime's waker.
    waker: Waker,
    state: Mutex<State>,
}

enum State {
    /// Being polled, or dropped.
    Busy,
    Idle,
    /// Scheduled as the first of a pair, with the waker of the second.
    First(Option<Waker>),
}

impl Task {
    fn enter(&self, state: State) {
        let before = std::mem::replace(&mut *self.state.lock(), state);
        if let State::First(Some(second)) = before {
            second.wake();
        }
    }

    /// Takes over the wake-up of `second`, unless this task has begun to run.
    fn take_along(&self, second: &Waker) -> bool {
        let mut state = self.state.lock();
        let has_room = matches!(*state, State::First(None));
        if has_room {
            *state = State::First(Some(second.clone()));
        }
        has_room
    }
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if PAIRING.get() {
            if FIRST.take().is_some_and(|first| !Arc::ptr_eq(&first, self) && first.take_along(&self.waker)) {
                return;
            }
            let mut state = self.state.lock();
            if matches!(*state, State::Idle) {
                *state = State::First(None);
                FIRST.set(Some(self.clone()));
            }
        }
        self.waker.wake_by_ref();
    }
}

/// A task from its first poll on, with the waker that its future gets.
struct Started {
    task: Arc<Task>,
    waker: Waker,
}

impl Started {
    fn new(waker: &Waker) -> Self {
        let task = Arc::new(Task { waker: waker.clone(), state: Mutex::new(State::Busy) });
        Started { waker: Waker::from(task.clone()), task }
    }
}

impl Drop for Started {
    fn drop(&mut self) {
        self.task.enter(State::Busy);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::sync::oneshot;

    /// Wakes three tasks at once, and returns the order in which they ran.
    async fn order(aborts_first: bool) -> Vec<usize> {
        let ran = Arc::new(Mutex::new(Vec::new()));
        let (mut senders, mut tasks) = (Vec::new(), Vec::new());
        for number in 0..3 {
            let ((sender, woken), ran) = (oneshot::channel::<()>(), ran.clone());
            senders.push(sender);
            tasks.push(spawn(async move {
                let _ = woken.await;
                ran.lock().push(number);
            }));
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        wake_in_pairs(|| drop(senders));
        if aborts_first {
            tasks[0].abort();
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        ran.lock().clone()
    }

    #[tokio::test(start_paused = true)]
    async fn the_second_task_is_scheduled_when_the_first_runs_or_is_dropped() {
        assert_eq!(order(false).await, [0, 2, 1]);
        assert_eq!(order(true).await, [2, 1]);
    }
}
