//! Sends requests when they are due, through a fixed number of slots, and counts their outcomes.
//!
//! ```text
//!  schedule ──number──▶ slot: wait until it is due ─▶ send, until a response or timeout ─▶ window of this second
//!     ▲                   │ free again                                                        │ each second
//!     └───────────────────┘                                                 totals, points ◀──┘
//! ```
//!
//! A free slot takes the next number. While all slots are busy, requests become late but none is skipped.
//! Requests that are due and not started at the end of the schedule are reported as not reached. Requests of
//! the warm-up are sent and not counted; those that were not sent when it ends are dropped.

use super::super::CpuArgs;
use super::super::cpu::CpuTime;
use super::super::pace::Schedule;
use super::stats::{Outcome, Point, Window};
use super::timer::ExactTimer;
use crate::exit::{Exit, Failure};
use crate::signals::Signals;
use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout_at};

const SECOND: Duration = Duration::from_secs(1);

/// Room for one request in flight; over HTTP, a connection.
pub trait Slot: Send + 'static {
    /// Sends request `n` and waits for its response. The future may be dropped at any point, and the next call
    /// must still work.
    fn send(&mut self, n: u64) -> impl Future<Output = Outcome> + Send;
}

/// The parameters of one run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// Begins with the warm-up.
    pub schedule: Schedule,
    pub warmup: Duration,
    /// Time from the start of a request after which it has failed.
    pub timeout: Duration,
    /// After a refusal, the slot pauses for as long as the response asks.
    pub heed_retry_after: bool,
    /// Waits for due times with an [`ExactTimer`].
    pub exact: bool,
}

/// The result of a run.
#[derive(Debug)]
pub struct Measurement {
    pub total: Window,
    pub points: Vec<Point>,
    /// Requests that were due after the warm-up; `None` in a closed loop.
    pub due: Option<u64>,
    /// Number of those that were started.
    pub started: u64,
    /// Requests that were acknowledged during the warm-up.
    pub warmup_acknowledged: u64,
    /// From the end of the warm-up to the end of the schedule, or to the last response if that is later.
    pub elapsed: Duration,
    pub client_cpu: Duration,
    pub cluster_cpu: Option<Duration>,
    /// The run was interrupted before the end of its schedule.
    pub interrupted: bool,
}

struct RunState {
    plan: Plan,
    begun: Instant,
    next: AtomicU64,
    /// Free slots queue for it before they take a number, so its holder has the earliest due time.
    timer: Option<tokio::sync::Mutex<ExactTimer>>,
    started: AtomicU64,
    in_flight: AtomicU64,
    windows: Mutex<Windows>,
}

struct Windows {
    /// Warm-up requests of the current second.
    warmup: Window,
    /// Measured requests of the current second.
    now: Window,
    warmup_acknowledged: u64,
    last_response: Duration,
}

/// Runs a plan through `slots` and returns them. Calls `each_second` with the figures of each second, and
/// whether it was part of the warm-up.
///
/// # Errors
/// The CPU time of a watched node cannot be read.
pub async fn run<S: Slot>(
    plan: Plan,
    slots: Vec<S>,
    watched: &CpuArgs,
    signals: &mut Signals,
    mut each_second: impl FnMut(&Point, bool),
) -> Result<(Measurement, Vec<S>), Failure> {
    let shared = Arc::new(RunState {
        plan,
        begun: Instant::now(),
        next: AtomicU64::new(0),
        timer: plan.exact.then(ExactTimer::new).flatten().map(Into::into),
        started: AtomicU64::new(0),
        in_flight: AtomicU64::new(0),
        windows: Mutex::new(Windows {
            warmup: Window::new(),
            now: Window::new(),
            warmup_acknowledged: 0,
            last_response: Duration::ZERO,
        }),
    });
    let (stop, stopped) = watch::channel(false);
    let mut tasks = JoinSet::new();
    for slot in slots {
        tasks.spawn(run_slot(slot, shared.clone(), stopped.clone()));
    }
    drop(stopped);
    let mut ticks = Ticker { shared: &shared, cpu: CpuTime::now(watched)?, from: Duration::ZERO };
    let mut before = ticks.cpu.clone();
    let mut all = Window::new();
    let mut points = Vec::new();
    let mut idle = Vec::with_capacity(tasks.len());
    let mut interrupted = false;
    let mut measuring = plan.warmup.is_zero();
    let mut next = if measuring { SECOND } else { plan.warmup.min(SECOND) };
    loop {
        tokio::select! {
            biased;
            _ = signals.next(), if !interrupted => {
                interrupted = true;
                stop.send_replace(true);
            }
            () = sleep_until(shared.begun + next) => {
                let point = ticks.tick(&mut all, watched, measuring)?;
                each_second(&point, !measuring);
                let now = shared.begun.elapsed();
                if measuring {
                    points.push(point);
                } else if next >= plan.warmup {
                    measuring = true;
                    before = ticks.cpu.clone();
                    ticks.from = plan.warmup;
                }
                // After a late tick, one second is longer, instead of two being short.
                next = (next + SECOND).max(now + SECOND / 2);
                if !measuring {
                    next = next.min(plan.warmup);
                }
            }
            done = tasks.join_next() => match done {
                Some(Ok(slot)) => idle.push(slot),
                Some(Err(error)) => return Err(Failure::new(Exit::Failure, error)),
                None => break,
            },
        }
    }
    // Counts the responses since the last tick. A part too short for its own rate is only in the totals.
    let point = ticks.tick(&mut all, watched, measuring)?;
    if measuring && point.t - points.last().map_or(0.0, |last: &Point| last.t) >= 0.5 {
        each_second(&point, false);
        points.push(point);
    }
    let (client, cluster) = before.until(&ticks.cpu);
    let stopped_at = shared.begun.elapsed();
    let windows = shared.windows.lock().unwrap_or_else(PoisonError::into_inner);
    let end = if interrupted { stopped_at.min(plan.schedule.end) } else { plan.schedule.end };
    let measured = Measurement {
        due: plan.schedule.count(plan.warmup, end),
        started: shared.started.load(Relaxed),
        warmup_acknowledged: windows.warmup_acknowledged,
        elapsed: end.max(windows.last_response).saturating_sub(plan.warmup),
        total: all,
        points,
        client_cpu: Duration::from_secs_f64(client.max(0.0)),
        cluster_cpu: cluster.map(|seconds| Duration::from_secs_f64(seconds.max(0.0))),
        interrupted,
    };
    drop(windows);
    Ok((measured, idle))
}

/// Closes the window of each second.
struct Ticker<'a> {
    shared: &'a RunState,
    cpu: CpuTime,
    /// Start of the current window.
    from: Duration,
}

impl Ticker<'_> {
    fn tick(&mut self, all: &mut Window, watched: &CpuArgs, measuring: bool) -> Result<Point, Failure> {
        let RunState { plan, begun, .. } = self.shared;
        let now = begun.elapsed();
        let seconds = now.saturating_sub(self.from).as_secs_f64().max(1e-6);
        let due = plan.schedule.count(self.from, now);
        let in_flight = self.shared.in_flight.load(Relaxed);
        let t = now.as_secs_f64() - plan.warmup.as_secs_f64();
        let mut point = {
            let mut windows = self.shared.windows.lock().unwrap_or_else(PoisonError::into_inner);
            let window = if measuring { &mut windows.now } else { &mut windows.warmup };
            let point = Point::of(window, t, seconds, due, in_flight);
            if measuring {
                all.merge(window);
            }
            window.clear();
            point
        };
        let cpu = CpuTime::now(watched)?;
        let (client, cluster) = self.cpu.until(&cpu);
        point.client_cores = client / seconds;
        point.cluster_cores = cluster.map(|cluster| cluster / seconds);
        point.cluster_memory_bytes = cpu.memory();
        (self.cpu, self.from) = (cpu, now);
        Ok(point)
    }
}

/// Sends requests through one slot until the schedule ends.
async fn run_slot<S: Slot>(mut slot: S, shared: Arc<RunState>, mut stopped: watch::Receiver<bool>) -> S {
    let Plan { schedule, warmup, timeout, heed_retry_after, .. } = shared.plan;
    while !*stopped.borrow() {
        let now = shared.begun.elapsed();
        let mut timer = match &shared.timer {
            Some(timer) => Some(timer.lock().await),
            None => None,
        };
        let n = shared.next.fetch_add(1, Relaxed);
        let Some(due) = schedule.due(n, now) else { break };
        if due < warmup && now >= warmup {
            // If the cluster was too slow for the warm-up, the requests left over from it are skipped, not measured.
            shared.next.fetch_max(schedule.first_at(warmup), Relaxed);
            continue;
        }
        // Checked before the wait, so that a request that a free slot waited for is sent even if the slot
        // wakes late.
        if now >= schedule.end {
            break;
        }
        if due > now {
            let sleep = async {
                match &mut timer {
                    Some(timer) => timer.sleep_until(shared.begun + due).await,
                    None => sleep_until(shared.begun + due).await,
                }
            };
            tokio::select! {
                biased;
                _ = stopped.wait_for(|stopped| *stopped) => break,
                () = sleep => {}
            }
        }
        drop(timer);
        let started = shared.begun.elapsed();
        let measured = due >= warmup;
        shared.in_flight.fetch_add(1, Relaxed);
        shared.started.fetch_add(u64::from(measured), Relaxed);
        let outcome = timeout_at(shared.begun + started + timeout, slot.send(n)).await;
        let outcome = outcome.unwrap_or_else(|_| Outcome::Failed("no response in time".to_owned()));
        shared.in_flight.fetch_sub(1, Relaxed);
        let finished = shared.begun.elapsed();
        let wait = match outcome {
            Outcome::Refused(Some(wait)) if heed_retry_after => wait,
            _ => Duration::ZERO,
        };
        {
            let mut windows = shared.windows.lock().unwrap_or_else(PoisonError::into_inner);
            if measured {
                windows.now.record(due, started, finished, outcome);
                windows.last_response = finished;
            } else {
                windows.warmup_acknowledged += u64::from(outcome == Outcome::Acknowledged);
                windows.warmup.record(due, started, finished, outcome);
            }
        }
        if !wait.is_zero() {
            tokio::select! {
                biased;
                _ = stopped.wait_for(|stopped| *stopped) => break,
                () = sleep_until(shared.begun + (finished + wait).min(schedule.end)) => {}
            }
        }
    }
    slot
}

#[cfg(test)]
mod tests;
