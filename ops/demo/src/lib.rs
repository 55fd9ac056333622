//! The demonstration: a stream of payments at an adjustable rate, and three groups that read it at different
//! speeds. It shows lag, rebalancing and replays, and that a cluster continues when a node is killed.
//!
//! ```text
//!  Pacer ─► Payments ─► producer ─► demo.payments ─┬─► demo.orders         2 to 4 members that come and go
//!  (when)   (what)        │                        ├─► demo.notifications  slow at times, then catches up
//!                         ▼                        └─► demo.analytics      polls at intervals, and replays
//!                  durations, rates, counts                 │
//!                         └─────────► Report ◄──────────────┘ ReadTracker, Work
//! ```
//!
//! It uses the cluster only through the SDK. [`Demonstration`] adds it to a gateway, for the dashboard's
//! button; `strandline dev` runs it for its nodes in a [`DemoHost`], and `strandline demo` runs it
//! standalone. The schedule (`schedule`, `pace`), the payments (`payment`) and their processing (`work`,
//! `read_tracker`) are pure; `produce`, `members`, `observe` and `lease` do the I/O.
//!
//! Invariants: a cluster runs one demonstration at a time (`lease`). Every payment that came due is counted
//! as acknowledged, failed, unknown, behind or shed. Every task ends within `FINISH` after a stop. A group
//! counts each payment once.
#![warn(missing_docs)]

mod control;
mod host;
mod http;
mod lease;
mod members;
mod observe;
mod pace;
mod payment;
mod produce;
mod read_tracker;
mod recent;
mod report;
mod schedule;
mod topics;
mod work;

pub use host::{DemoHost, Forwarder};
pub use http::Demonstration;
pub use lease::Holder;
pub use report::{Ended, Group, Merchant, Paid, Report, State, Work, Written};

use futures::future::BoxFuture;
use lease::{Lease, LeaseError};
use members::GroupState;
use parking_lot::Mutex;
use produce::WriteStats;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::{Client, Error};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Topic of the payments.
pub const TOPIC: &str = "demo.payments";
/// Allowed payments per minute.
pub const RATES: std::ops::RangeInclusive<u32> = 10_000..=1_000_000;
/// Payments per minute by default.
pub const DEFAULT_RATE: u32 = 100_000;

/// Timeout for the tasks to end.
const FINISH: Duration = Duration::from_secs(10);

/// Parameters of a demonstration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// Payments per minute.
    pub rate_per_minute: u32,
    /// Duration after which it stops automatically; `None` for no limit.
    pub limit: Option<Duration>,
    /// Whether the groups run.
    pub groups: bool,
    /// Where it runs. Shown to others, who may want to stop it.
    pub by: String,
}

/// Settings that can change while it runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Settings {
    rate_per_minute: u32,
    ends: Option<Instant>,
}

/// Why a demonstration did not start.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StartError {
    /// One is already running.
    #[error("a demonstration is already running in this cluster: {}", .0.by)]
    Elsewhere(Holder),
    /// The rate is outside of [`RATES`].
    #[error("{0} payments per minute: the rate must be from {low} to {high}", low = RATES.start(), high = RATES.end())]
    Rate(u32),
    /// A request to the cluster failed.
    #[error("{0}")]
    Cluster(#[from] Error),
}

/// A demonstration that is running or has ended.
#[derive(Clone, Debug)]
pub struct Demo(Arc<DemoContext>);

/// State shared by the tasks of a demonstration.
#[derive(Debug)]
struct DemoContext {
    client: Client,
    by: String,
    started: Instant,
    started_at: i64,
    settings: watch::Sender<Settings>,
    stop: CancellationToken,
    stage: Mutex<Stage>,
    done: CancellationToken,
    writing: Mutex<WriteStats>,
    groups: Vec<Arc<GroupState>>,
}

#[derive(Debug)]
struct Stage {
    state: State,
    ended: Option<Ended>,
}

impl Demo {
    /// Starts a demonstration on the current Tokio runtime: creates missing topics and acquires the lease.
    ///
    /// # Errors
    /// [`StartError`]. Nothing is running then.
    #[inline(never)]
    pub fn start(client: Client, plan: Plan) -> BoxFuture<'static, Result<Demo, StartError>> {
        Box::pin(async move {
            if !RATES.contains(&plan.rate_per_minute) {
                return Err(StartError::Rate(plan.rate_per_minute));
            }
            topics::create(&client).await?;
            let lease = match Lease::take(&client).await {
                Ok(lease) => lease,
                Err(LeaseError::Held(holder)) => return Err(StartError::Elsewhere(holder)),
                Err(LeaseError::Cluster(error)) => return Err(error.into()),
            };
            let started = Instant::now();
            let settings = Settings {
                rate_per_minute: plan.rate_per_minute,
                ends: plan.limit.and_then(|limit| started.checked_add(limit)),
            };
            let demo = Demo(Arc::new(DemoContext {
                started_at: client.now_ms(),
                client,
                by: plan.by,
                started,
                settings: watch::Sender::new(settings),
                stop: CancellationToken::new(),
                stage: Mutex::new(Stage { state: State::Running, ended: None }),
                done: CancellationToken::new(),
                writing: Mutex::default(),
                groups: if plan.groups { GroupState::all() } else { Vec::new() },
            }));
            tokio::spawn(demo.0.clone().run(lease));
            Ok(demo)
        })
    }

    /// Changes the rate, clamped to [`RATES`].
    pub fn set_rate(&self, per_minute: u32) {
        let per_minute = per_minute.clamp(*RATES.start(), *RATES.end());
        self.0.settings.send_modify(|settings| settings.rate_per_minute = per_minute);
    }

    /// Sets the remaining time after which it stops automatically.
    pub fn set_limit(&self, limit: Duration) {
        self.0.settings.send_modify(|settings| settings.ends = Instant::now().checked_add(limit));
    }

    /// Requests a stop. [`ended`](Self::ended) waits for it.
    pub fn stop(&self) {
        self.0.stop.cancel();
    }

    /// Waits until all tasks have ended.
    pub async fn ended(&self) {
        self.0.done.cancelled().await;
    }

    /// Whether all tasks have ended.
    pub fn has_ended(&self) -> bool {
        self.0.done.is_cancelled()
    }

    /// Current figures, or the final ones after its end.
    pub fn report(&self) -> Report {
        let context = &self.0;
        let settings = *context.settings.borrow();
        let (state, ended) = {
            let stage = context.stage.lock();
            (stage.state, stage.ended)
        };
        Report {
            state,
            by: context.by.clone(),
            ended,
            started_at: context.started_at,
            ends_at: context.ends_at(&settings),
            rate_per_minute: settings.rate_per_minute,
            written: context.writing.lock().figures(),
            groups: context.groups.iter().map(|group| group.figures(context)).collect(),
        }
    }
}

impl DemoContext {
    fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    fn rate_per_minute(&self) -> u32 {
        self.settings.borrow().rate_per_minute
    }

    fn ends_at(&self, settings: &Settings) -> Option<i64> {
        let lasts = settings.ends?.saturating_duration_since(self.started);
        Some(self.started_at.saturating_add(i64::try_from(lasts.as_millis()).unwrap_or(i64::MAX)))
    }

    /// Description of this demonstration for others.
    fn holder(&self) -> Holder {
        let settings = *self.settings.borrow();
        Holder {
            by: self.by.clone(),
            rate_per_minute: settings.rate_per_minute,
            started_at: self.started_at,
            ends_at: self.ends_at(&settings),
        }
    }

    async fn run(self: Arc<Self>, mut lease: Lease) {
        let mut parts = JoinSet::new();
        parts.spawn(produce::run(self.clone()));
        parts.spawn(observe::run(self.clone()));
        for group in &self.groups {
            parts.spawn(members::run(group.clone(), self.clone()));
        }
        tracing::info!(by = %self.by, "the demonstration has started");
        let why = tokio::select! {
            biased;
            () = self.stop.cancelled() => Ended::Stopped,
            () = self.time_is_up() => Ended::TimeIsUp,
            () = lease.hold(&self) => Ended::LostItsPlace,
            // The tasks run until they are stopped, which may have happened since the first branch was polled.
            _ = parts.join_next() => if self.stop.is_cancelled() { Ended::Stopped } else { Ended::Broken },
        };
        self.stage.lock().state = State::Stopping;
        self.stop.cancel();
        let all_end = async { while parts.join_next().await.is_some() {} };
        if tokio::time::timeout(FINISH, all_end).await.is_err() {
            tracing::warn!("the demonstration did not stop in time; aborting its tasks");
            parts.shutdown().await;
        }
        lease.give_back().await;
        tracing::info!(?why, "the demonstration has ended");
        *self.stage.lock() = Stage { state: State::Stopped, ended: Some(why) };
        self.done.cancel();
    }

    async fn time_is_up(&self) {
        let mut changes = self.settings.subscribe();
        loop {
            let ends = changes.borrow_and_update().ends;
            let up = async {
                match ends {
                    Some(ends) => tokio::time::sleep_until(ends).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                _ = changes.changed() => {}
                () = up => return,
            }
        }
    }
}
