//! Waking a few tasks without waking a second thread.
//!
//! A worker of tokio keeps one woken task for itself, and wakes another worker for a second one. That costs more than
//! sending a small message, and each record wakes several tasks twice: the streams of its followers, and later its
//! consumer and its producer. With [`wake_in_chain`], each task is woken by the one before, so all run on one thread.
//!
//! Invariant: wake-ups are only left with a task that is scheduled and not running. That task passes them on before it
//! does anything else, or when it is dropped.

use parking_lot::Mutex;
use std::cell::RefCell;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use tokio::task::JoinHandle;

/// Spawns a task that takes part in [`wake_in_chain`].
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

/// Calls `work`, and postpones its first wake-ups of tasks from [`spawn`] until it returns. Those tasks then run in that
/// order, so the first should have little to do.
pub fn wake_in_chain<T>(work: impl FnOnce() -> T) -> T {
    /// Starts the chain and restores an outer one, also after a panic.
    struct Scope(Option<Chain>);
    impl Drop for Scope {
        fn drop(&mut self) {
            if let Some(chain) = OPEN.replace(self.0.take()) {
                chain.wake_next();
            }
        }
    }
    // A thread that is ending has no chain.
    let _scope = OPEN.try_with(|open| Scope(open.replace(Some(Chain::default()))));
    work()
}

/// Wakes a task that may block its thread. Within [`wake_in_chain`], it runs after the others.
pub fn wake_last(waker: Waker) {
    if add(|chain| chain.last.is_none().then(|| chain.last = Some(waker.clone()))).is_none() {
        waker.wake();
    }
}

thread_local! {
    static OPEN: RefCell<Option<Chain>> = const { RefCell::new(None) };
}

/// Changes this thread's open chain. `None`: there is none, or `insert` has found no room.
fn add(insert: impl FnOnce(&mut Chain) -> Option<()>) -> Option<()> {
    OPEN.try_with(|open| open.borrow_mut().as_mut().and_then(insert)).ok().flatten()
}

/// Postponed wake-ups. After three in a row, tokio wakes another worker anyway.
#[derive(Default)]
struct Chain {
    tasks: [Option<Arc<Task>>; 2],
    last: Option<Waker>,
}

impl Chain {
    /// Wakes tasks until one can take over the rest.
    fn wake_next(mut self) {
        while let Some(task) = self.tasks.iter_mut().find_map(Option::take) {
            {
                let mut state = task.state.lock();
                if matches!(*state, State::Idle) {
                    *state = State::Scheduled(std::mem::take(&mut self));
                }
            }
            task.waker.wake_by_ref();
        }
        if let Some(last) = self.last {
            last.wake();
        }
    }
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
    /// Woken by a chain, with the rest of it.
    Scheduled(Chain),
}

impl Task {
    fn enter(&self, state: State) {
        let before = std::mem::replace(&mut *self.state.lock(), state);
        if let State::Scheduled(rest) = before {
            rest.wake_next();
        }
    }
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let added = add(|chain| {
            let mut places = chain.tasks.iter_mut();
            *places.find(|place| place.iter().all(|task| Arc::ptr_eq(task, self)))? = Some(self.clone());
            Some(())
        });
        if added.is_none() {
            self.waker.wake_by_ref();
        }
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

    /// Wakes two tasks in a chain and then a third, and returns the order in which they ran.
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
        let third = senders.pop();
        wake_in_chain(|| drop(senders));
        drop(third);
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
