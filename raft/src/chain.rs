//! Tasks that run each other on one thread.
//!
//! An entry passes through a dozen tasks of openraft and hyper, each with microseconds of work. tokio wakes a second
//! thread whenever a task wakes two others, and on a busy node the entry queues behind clients' requests again and
//! again. So if a task of this module wakes another, the same thread polls that one next: they form a chain.
//!
//! Each task also has a task of tokio, its home. That owns it, reports its result or panic, and takes all other wake-ups.
//!
//! Invariant: a woken task is being polled, or in the queue of a running chain, or its home has been woken.

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::BoxFuture;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use tokio::runtime::{Handle, Id};
use tokio::task::JoinHandle;
use tokio::task::coop::has_budget_remaining;

/// Most polls in one chain, after which the runtime's other tasks get their turn.
const POLLS_MAX: usize = 32;

/// Spawns a task that takes part in chains.
pub fn spawn<T: Send + 'static>(runtime: &Handle, future: BoxFuture<'static, T>) -> JoinHandle<T> {
    let (report, mut ended) = oneshot::channel::<std::thread::Result<T>>();
    let future = AssertUnwindSafe(future).catch_unwind().map(move |result| drop(report.send(result)));
    let state = State { future: Some(future.boxed()), is_woken: true, is_cancelled: false };
    let home =
        Home(Arc::new(Task { state: Mutex::new(state), home: AtomicWaker::new(), runtime: runtime.id() }));
    runtime.spawn(std::future::poll_fn(move |context| {
        home.run_chain(context.waker());
        ended.poll_unpin(context).map(|ended| {
            match ended.expect("only a panic in a destructor loses the result") {
                Ok(output) => output,
                Err(panic) => resume_unwind(panic),
            }
        })
    }))
}

/// Ends this thread's chain, and leaves its waiting tasks to the runtime. A task calls it before work that may take long.
pub fn end() {
    CHAIN.with_borrow_mut(|chain| chain.runtime = None);
    while let Some(task) = next_task() {
        task.home.wake();
    }
}

thread_local! {
    static CHAIN: RefCell<Chain> = const { RefCell::new(Chain { runtime: None, queue: VecDeque::new() }) };
}

struct Chain {
    /// Set while a chain runs. Simulated nodes share a thread, and must not run each other's tasks.
    runtime: Option<Id>,
    queue: VecDeque<Arc<Task>>,
}

fn next_task() -> Option<Arc<Task>> {
    CHAIN.with_borrow_mut(|chain| chain.queue.pop_front())
}

struct Task {
    state: Mutex<State>,
    home: AtomicWaker,
    runtime: Id,
}

struct State {
    /// `None` during a poll, and after the end.
    future: Option<BoxFuture<'static, ()>>,
    is_woken: bool,
    is_cancelled: bool,
}

impl Task {
    /// Polls the future if it was woken, unless another thread does so.
    fn run(self: &Arc<Self>) {
        let mut state = self.state.lock();
        let is_woken = state.is_woken;
        let Some(mut future) = state.future.take_if(|_| is_woken) else { return };
        state.is_woken = false;
        drop(state);
        let polled = future.poll_unpin(&mut Context::from_waker(&Waker::from(self.clone())));
        let mut state = self.state.lock();
        if polled == Poll::Ready(()) || state.is_cancelled {
            // The future's destructor may wake this task.
            drop(state);
            return;
        }
        state.future = Some(future);
        if state.is_woken {
            drop(state);
            self.schedule();
        }
    }

    fn schedule(self: &Arc<Self>) {
        // A thread that is ending may have dropped its chain.
        let is_queued = CHAIN.try_with(|chain| {
            let mut chain = chain.borrow_mut();
            let is_running = chain.runtime == Some(self.runtime);
            if is_running && !chain.queue.iter().any(|task| Arc::ptr_eq(task, self)) {
                chain.queue.push_back(self.clone());
            }
            is_running
        });
        if !is_queued.unwrap_or(false) {
            self.home.wake();
        }
    }
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let mut state = self.state.lock();
        state.is_woken = true;
        if state.future.is_some() {
            drop(state);
            self.schedule();
        }
    }
}

/// The owner of a task. Dropping it cancels the task.
struct Home(Arc<Task>);

impl Home {
    fn run_chain(&self, waker: &Waker) {
        /// Ends the chain even if a destructor panics.
        struct Ending;
        impl Drop for Ending {
            fn drop(&mut self) {
                end();
            }
        }
        self.0.home.register(waker);
        CHAIN.with_borrow_mut(|chain| chain.runtime = Some(self.0.runtime));
        let _ending = Ending;
        self.0.run();
        // Without budget, tokio's channels and sockets refuse all work.
        let next = || if has_budget_remaining() { next_task() } else { None };
        std::iter::from_fn(next).take(POLLS_MAX - 1).for_each(|task| task.run());
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.is_cancelled = true;
        let future = state.future.take();
        drop(state);
        drop(future);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::sync::mpsc;

    fn start<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        spawn(&Handle::current(), future.boxed())
    }

    /// Starts a task that wakes another and then calls `first`. The other one calls `second`.
    async fn pair<T: Send + 'static>(first: fn(), second: fn() -> T) -> (JoinHandle<()>, JoinHandle<T>) {
        let (wake, woken) = oneshot::channel::<()>();
        let second = start(woken.map(move |_| second()));
        tokio::time::sleep(Duration::from_secs(1)).await;
        let first = start(async move {
            drop(wake);
            first();
        });
        (first, second)
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_runs_within_the_one_that_woke_it_unless_that_ends_the_chain() {
        let (first, second) = pair(|| {}, tokio::task::id).await;
        assert_eq!(second.await.unwrap(), first.id());
        let (_, second) = pair(end, tokio::task::id).await;
        let own = second.id();
        assert_eq!(second.await.unwrap(), own);
    }

    #[tokio::test(start_paused = true)]
    async fn a_panic_ends_only_its_own_task() {
        let (first, second) = pair::<()>(|| {}, || panic!("planted")).await;
        assert!(second.await.unwrap_err().is_panic());
        first.await.unwrap();
    }

    #[tokio::test]
    async fn a_task_that_always_wakes_itself_lets_others_run_and_is_dropped_when_aborted() {
        let polls = Arc::new(Mutex::new(0_usize));
        let counted = polls.clone();
        let task = start(std::future::poll_fn(move |context| {
            *counted.lock() += 1;
            context.waker().wake_by_ref();
            Poll::<()>::Pending
        }));
        while *polls.lock() <= POLLS_MAX {
            tokio::task::yield_now().await;
        }
        task.abort();
        assert!(task.await.unwrap_err().is_cancelled());
        assert_eq!(Arc::strong_count(&polls), 1);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn no_wake_up_is_lost_between_threads() {
        let (sender, mut receiver) = mpsc::channel::<u32>(1);
        for number in 0..8 {
            let sender = sender.clone();
            let sending = async move {
                for _ in 0..1000 {
                    sender.send(1).await.unwrap();
                }
            };
            drop(if number < 4 { start(sending) } else { tokio::spawn(sending) });
        }
        drop(sender);
        let receiving = start(async move {
            let mut sum = 0;
            while let Some(one) = receiver.recv().await {
                sum += one;
            }
            sum
        });
        assert_eq!(tokio::time::timeout(Duration::from_secs(60), receiving).await.unwrap().unwrap(), 8000);
    }
}
