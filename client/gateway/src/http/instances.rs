//! Consumers that this gateway runs for HTTP clients. Their number is limited, and idle ones leave their
//! group.
//!
//! ```text
//! join ─▶ kept ─▶ poll, commit, … one request at a time ─▶ deleted, or idle for too long ─▶ leaves the group
//! ```

use super::access;
use super::admission::is_fair;
use super::problem::Problem;
use crate::reporter::{self, Reporter};
use axum::http::StatusCode;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use strandline_client::{Consumer, Error};
use strandline_limits::{AffectedClients, Bottleneck, Limit, Owner};
use tokio::time::Instant;

/// Timeout for leaving a group. After it, the member's session expires on its own.
const LEAVE_WITHIN: Duration = Duration::from_secs(5);
/// Interval between checks for idle consumers.
const SWEEP: Duration = Duration::from_secs(1);

/// Group and consumer id.
type Name = (String, String);

/// All consumers of this gateway.
#[derive(Debug)]
pub(crate) struct Instances {
    max: usize,
    idle: Duration,
    kept: Mutex<BTreeMap<Name, Arc<Instance>>>,
    next: AtomicU64,
    reporter: Reporter,
}

/// One consumer.
#[derive(Debug)]
pub(crate) struct Instance {
    /// `None` once it has left.
    consumer: tokio::sync::Mutex<Option<Consumer>>,
    /// Principal that created the consumer, the only one that may use it.
    owner: Arc<str>,
    /// The owner's groups when it joined. The consumer's calls carry them, so each request checks the present ones.
    provider_groups: Arc<[String]>,
    /// Topics that it reads.
    topics: Vec<String>,
    used: Mutex<Instant>,
    /// An error that followed the records of the last poll. The consumer returns each error only once.
    pub(super) next_error: Mutex<Option<Error>>,
}

/// Names the user with the most consumers.
fn largest_owner(kept: &BTreeMap<Name, Arc<Instance>>) -> Owner {
    let mut counts = BTreeMap::<&Arc<str>, usize>::new();
    for instance in kept.values() {
        *counts.entry(&instance.owner).or_default() += 1;
    }
    let largest = counts.into_iter().max_by_key(|(_, count)| *count);
    largest.map_or(Owner::Unknown, |(user, _)| reporter::caller(user, None))
}

impl Instances {
    pub(crate) fn new(max: usize, idle: Duration, reporter: Reporter) -> Instances {
        Instances { max, idle, kept: Mutex::default(), next: AtomicU64::new(1), reporter }
    }

    /// Adds a consumer of the caller and returns its id. `wall_ms` makes the id differ from those issued
    /// before a restart.
    pub(crate) fn keep(
        &self,
        group: &str,
        consumer: Consumer,
        topics: Vec<String>,
        wall_ms: i64,
    ) -> Result<String, Problem> {
        let mut kept = self.kept.lock();
        let owner = access::principal();
        let free = self.max.saturating_sub(kept.len());
        let own = kept.values().filter(|instance| !owner.is_empty() && instance.owner == owner).count();
        if free == 0 || !is_fair(own, free) {
            self.reporter.refused(|| Bottleneck {
                limit: Limit::HttpConsumers,
                owner: largest_owner(&kept),
                affected: AffectedClients::Group(group.into()),
            });
            let detail = match free {
                0 => format!(
                    "this gateway already runs {} consumers, the maximum (http.max.consumers)",
                    kept.len()
                ),
                _ => format!(
                    "{owner} has {own} consumers here; the rest of http.max.consumers is for other users"
                ),
            };
            return Err(Problem::new(StatusCode::TOO_MANY_REQUESTS, "too-many-consumers", detail)
                .hint("delete unused consumers, or use another gateway")
                .retry_after(SWEEP));
        }
        let id = format!("{wall_ms:x}-{}", self.next.fetch_add(1, Ordering::Relaxed));
        let consumer = tokio::sync::Mutex::new(Some(consumer));
        let used = Mutex::new(Instant::now());
        let provider_groups = access::provider_groups();
        let instance = Arc::new(Instance {
            consumer,
            owner,
            provider_groups,
            topics,
            used,
            next_error: Mutex::default(),
        });
        kept.insert((group.to_owned(), id.clone()), instance);
        Ok(id)
    }

    /// Finds a consumer of the caller.
    pub(crate) fn get(&self, group: &str, id: &str) -> Result<Arc<Instance>, Problem> {
        let found = self.kept.lock().get(&(group.to_owned(), id.to_owned())).cloned();
        if found.as_ref().is_some_and(|instance| instance.owner != access::principal()) {
            let detail = format!("consumer {id} belongs to another user");
            return Err(
                Problem::new(StatusCode::FORBIDDEN, "access-denied", detail).hint("create your own consumer")
            );
        }
        found.ok_or_else(|| {
            let detail = format!("this gateway has no consumer {id} in group {group}");
            Problem::new(StatusCode::NOT_FOUND, "unknown-consumer", detail).hint(
                "it was deleted or idle for too long, or belongs to another gateway; join the group again",
            )
        })
    }

    /// Removes a consumer, which leaves its group.
    pub(crate) async fn remove(&self, group: &str, id: &str) -> Result<(), Problem> {
        let instance = self.get(group, id)?;
        self.kept.lock().remove(&(group.to_owned(), id.to_owned()));
        instance.leave().await;
        Ok(())
    }

    /// Runs `act` with a consumer, after the caller's present permissions were checked. If the nodes refuse the groups
    /// with which it joined, and the caller has others, the consumer could never continue, so it is removed.
    pub(crate) async fn run<T>(
        &self,
        (group, id): (&str, &str),
        instance: &Instance,
        act: impl AsyncFnOnce(&mut Consumer) -> Result<T, Problem>,
    ) -> Result<T, Problem> {
        let outcome = instance.with(act).await;
        let is_denied = outcome.as_ref().is_err_and(|problem| problem.status() == StatusCode::FORBIDDEN);
        if !is_denied || instance.provider_groups == access::provider_groups() {
            return outcome;
        }
        drop(outcome);
        self.remove(group, id).await?;
        let detail =
            format!("consumer {id} has left group {group}: the roles with which it joined have changed");
        Err(Problem::new(StatusCode::NOT_FOUND, "unknown-consumer", detail).hint("join the group again"))
    }

    /// Removes idle consumers. Never returns.
    pub(crate) async fn expire(&self) {
        loop {
            tokio::time::sleep(SWEEP.min(self.idle)).await;
            let now = Instant::now();
            let idle: Vec<(Name, Arc<Instance>)> = {
                let mut kept = self.kept.lock();
                let idle = |instance: &Instance| {
                    let silent = now.saturating_duration_since(*instance.used.lock());
                    silent >= self.idle && instance.consumer.try_lock().is_ok()
                };
                let names: Vec<Name> = kept
                    .iter()
                    .filter(|(_, instance)| idle(instance))
                    .map(|(name, _)| name.clone())
                    .collect();
                names.into_iter().filter_map(|name| kept.remove_entry(&name)).collect()
            };
            for ((group, id), instance) in idle {
                tracing::info!(group, id, "removing an idle HTTP consumer from its group");
                tokio::spawn(async move { instance.leave().await });
            }
        }
    }

    /// Removes all consumers when the gateway stops.
    pub(crate) async fn close(&self) {
        let all = std::mem::take(&mut *self.kept.lock());
        futures::future::join_all(all.values().map(|instance| instance.leave())).await;
    }
}

impl Instance {
    /// Topics that the consumer reads.
    pub(crate) fn topics(&self) -> impl Iterator<Item = &str> {
        self.topics.iter().map(String::as_str)
    }

    /// Runs `act` with the consumer, unless another request is using it.
    async fn with<T>(
        &self,
        act: impl AsyncFnOnce(&mut Consumer) -> Result<T, Problem>,
    ) -> Result<T, Problem> {
        let Ok(mut consumer) = self.consumer.try_lock() else {
            let detail = "another request is using this consumer";
            return Err(Problem::new(StatusCode::CONFLICT, "consumer-busy", detail)
                .hint("send one request at a time per consumer"));
        };
        let Some(consumer) = consumer.as_mut() else {
            return Err(Problem::new(
                StatusCode::NOT_FOUND,
                "unknown-consumer",
                "this consumer has left its group",
            ));
        };
        *self.used.lock() = Instant::now();
        let done = act(consumer).await;
        *self.used.lock() = Instant::now();
        done
    }

    async fn leave(&self) {
        let leaving = async {
            if let Some(consumer) = self.consumer.lock().await.take()
                && let Err(error) = consumer.close().await
            {
                tracing::debug!(%error, "an HTTP consumer failed to leave its group");
            }
        };
        if tokio::time::timeout(LEAVE_WITHIN, leaving).await.is_err() {
            tracing::warn!("an HTTP consumer did not leave its group in time; its session will expire");
        }
    }
}
