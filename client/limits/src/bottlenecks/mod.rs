//! The recent cases in which a limit has held clients back, each with its owner. The doctor and the descriptions of
//! topics and groups show them. No decision depends on them.
//!
//! | A request | Call |
//! |---|---|
//! | may have to wait | [`Bottlenecks::during`], which also records a wait that has not ended |
//! | has waited | [`Bottlenecks::waited`] |
//! | is delayed on purpose | [`Bottlenecks::throttled`] |
//! | is refused | [`Bottlenecks::refused`] |
//!
//! A brief wait takes no lock and is not described, so hot paths may report every wait.
//!
//! Invariant: each limit has at most [`ENTRIES_PER_LIMIT`] entries, whose texts have a bounded length.

mod limit;

pub use limit::Limit;

use crate::client_name::{ClientName, shorten};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Shorter waits are ordinary under load, and are not recorded.
const BRIEF_WAIT: Duration = Duration::from_millis(100);
/// Sum of waits from which a bottleneck without refusals is listed.
const NOTABLE_DELAY: Duration = Duration::from_secs(1);
/// Interval at which a wait is recorded while it lasts.
const WAIT_INTERVAL: Duration = Duration::from_secs(1);
/// Time for which a bottleneck is listed after it last held a request back.
const LISTED_FOR: Duration = Duration::from_secs(60);
/// Beyond this number, a new entry replaces the one that has been quiet for longest.
const ENTRIES_PER_LIMIT: usize = 256;

/// A limit that holds clients back, with the party that has used it up.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Bottleneck {
    /// The limit.
    pub limit: Limit,
    /// The party that causes the wait. It is often not the client that waits.
    pub owner: Owner,
    /// The topic or group whose clients are held back.
    pub affected: AffectedClients,
}

/// The party that has used up a limit, or for which others wait.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    /// The client that uses most of the limit.
    Client(ClientName),
    /// Another node, such as a follower that does not fetch.
    Node(u64),
    /// No party can be named.
    Unknown,
}

/// The clients that a bottleneck holds back.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AffectedClients {
    /// Any client of this node, for a request whose topics are not known yet.
    Node,
    /// The clients of a topic.
    Topic(Arc<str>),
    /// The clients of one partition of a topic.
    Partition(Arc<str>, i32),
    /// The members of a group.
    Group(Arc<str>),
}

/// The effect of a bottleneck since it began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Impact {
    /// Number of requests that have waited.
    pub delayed: u64,
    /// Number of requests or connections that were refused.
    pub refused: u64,
    /// Sum of all waits.
    pub total_wait: Duration,
    /// The longest wait of one request.
    pub longest_wait: Duration,
}

/// An entry of [`Bottlenecks::recent`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecentBottleneck {
    /// The limit, its owner and the affected clients.
    pub bottleneck: Bottleneck,
    /// Its effect.
    pub impact: Impact,
    /// Time since it last held a request back.
    pub quiet_for: Duration,
}

/// The recent bottlenecks of one node. Clones share their entries.
#[derive(Clone, Debug, Default)]
pub struct Bottlenecks(Arc<Mutex<BTreeMap<Limit, Entries>>>);

type Entries = BTreeMap<Bottleneck, Entry>;

#[derive(Debug)]
struct Entry {
    impact: Impact,
    last: Instant,
}

impl Bottlenecks {
    /// Runs `wait`, and records it if it is not brief. `describe` is called while the wait lasts, so that it still finds
    /// the owner: when the wait is no longer brief, and then once a second. Cancel safe if `wait` is.
    pub async fn during<T>(&self, describe: impl Fn() -> Bottleneck, wait: impl Future<Output = T>) -> T {
        let mut wait = pin!(wait);
        if let Poll::Ready(done) = futures::poll!(wait.as_mut()) {
            return done;
        }
        let began = Instant::now();
        if let Ok(done) = timeout(BRIEF_WAIT, wait.as_mut()).await {
            return done;
        }
        let mut recorded = Duration::ZERO;
        loop {
            let bottleneck = describe();
            let outcome = timeout(WAIT_INTERVAL, wait.as_mut()).await;
            let longest_wait = began.elapsed();
            let total_wait = longest_wait - recorded;
            let delayed = u64::from(recorded.is_zero());
            self.add(bottleneck, Impact { delayed, refused: 0, total_wait, longest_wait });
            recorded = longest_wait;
            if let Ok(done) = outcome {
                return done;
            }
        }
    }

    /// Records that a request has waited. `describe` is not called for a brief wait.
    pub fn waited(&self, wait: Duration, describe: impl FnOnce() -> Bottleneck) {
        if wait >= BRIEF_WAIT {
            self.throttled(wait, describe);
        }
    }

    /// Records that a request is delayed on purpose, however briefly. `describe` is not called if `delay` is zero.
    pub fn throttled(&self, delay: Duration, describe: impl FnOnce() -> Bottleneck) {
        if !delay.is_zero() {
            self.add(describe(), Impact { delayed: 1, refused: 0, total_wait: delay, longest_wait: delay });
        }
    }

    /// Records that a request or a connection was refused.
    pub fn refused(&self, bottleneck: Bottleneck) {
        self.add(bottleneck, Impact { refused: 1, ..Impact::default() });
    }

    /// Returns the bottlenecks of the last minute that have refused a request, or whose waits add up to a second.
    pub fn recent(&self) -> Vec<RecentBottleneck> {
        let mut recent = Vec::new();
        for entries in self.0.lock().values_mut() {
            entries.retain(|_, entry| entry.last.elapsed() < LISTED_FOR);
            for (bottleneck, Entry { impact, last }) in entries {
                if impact.refused > 0 || impact.total_wait >= NOTABLE_DELAY {
                    let bottleneck = bottleneck.clone();
                    recent.push(RecentBottleneck { bottleneck, impact: *impact, quiet_for: last.elapsed() });
                }
            }
        }
        recent
    }

    /// Adds to the impact of a bottleneck, for a caller that sums up many waits itself.
    pub fn add(&self, bottleneck: Bottleneck, more: Impact) {
        let bottleneck = bottleneck.shortened();
        let now = Instant::now();
        let mut limits = self.0.lock();
        let entries = limits.entry(bottleneck.limit).or_default();
        if entries.len() >= ENTRIES_PER_LIMIT && !entries.contains_key(&bottleneck) {
            let quietest = entries.iter().min_by_key(|(_, entry)| entry.last);
            if let Some(quietest) = quietest.map(|(key, _)| key.clone()) {
                entries.remove(&quietest);
            }
        }
        let entry = entries.entry(bottleneck).or_insert(Entry { impact: Impact::default(), last: now });
        if now.saturating_duration_since(entry.last) >= LISTED_FOR {
            entry.impact = Impact::default();
        }
        entry.last = now;
        entry.impact.delayed += more.delayed;
        if !more.total_wait.is_zero() {
            // A wait whose owner has changed was counted for the earlier owner.
            entry.impact.delayed = entry.impact.delayed.max(1);
        }
        entry.impact.refused += more.refused;
        entry.impact.total_wait = entry.impact.total_wait.saturating_add(more.total_wait);
        entry.impact.longest_wait = entry.impact.longest_wait.max(more.longest_wait);
    }
}

impl Bottleneck {
    /// Bounds the texts, which clients choose. The name of a topic that exists is never cut.
    fn shortened(self) -> Self {
        let owner = match self.owner {
            Owner::Client(client) => Owner::Client(client.shortened()),
            other => other,
        };
        let affected = match self.affected {
            AffectedClients::Node => AffectedClients::Node,
            AffectedClients::Topic(topic) => AffectedClients::Topic(shorten(&topic)),
            AffectedClients::Partition(topic, partition) => {
                AffectedClients::Partition(shorten(&topic), partition)
            }
            AffectedClients::Group(group) => AffectedClients::Group(shorten(&group)),
        };
        Bottleneck { limit: self.limit, owner, affected }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{advance, sleep};

    const SECOND: Duration = Duration::from_secs(1);

    fn caused_by(limit: Limit, client_id: &str) -> Bottleneck {
        let client = ClientName { client_id: client_id.into(), ..ClientName::default() };
        Bottleneck { limit, owner: Owner::Client(client), affected: AffectedClients::Node }
    }

    fn journal() -> Bottleneck {
        caused_by(Limit::Journal, "bulk")
    }

    #[tokio::test(start_paused = true)]
    async fn brief_waits_are_never_described() {
        let bottlenecks = Bottlenecks::default();
        for _ in 0..1000 {
            bottlenecks.during(|| unreachable!(), sleep(BRIEF_WAIT / 2)).await;
        }
        assert_eq!(bottlenecks.recent(), []);
    }

    #[tokio::test(start_paused = true)]
    async fn longer_waits_are_listed_once_they_add_up_and_until_they_are_over() {
        let bottlenecks = Bottlenecks::default();
        bottlenecks.waited(SECOND / 2, journal);
        assert_eq!(bottlenecks.recent(), []);
        bottlenecks.waited(SECOND / 2, journal);
        advance(LISTED_FOR - SECOND).await;
        let impact = Impact { delayed: 2, refused: 0, total_wait: SECOND, longest_wait: SECOND / 2 };
        let listed = RecentBottleneck { bottleneck: journal(), impact, quiet_for: LISTED_FOR - SECOND };
        assert_eq!(bottlenecks.recent(), [listed]);
        advance(SECOND).await;
        assert_eq!(bottlenecks.recent(), []);
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_is_listed_before_it_ends() {
        let bottlenecks = Bottlenecks::default();
        let endless = bottlenecks.during(journal, std::future::pending::<()>());
        assert!(timeout(SECOND * 7 / 2, endless).await.is_err());
        let waited = BRIEF_WAIT + 3 * SECOND;
        let impact = Impact { delayed: 1, refused: 0, total_wait: waited, longest_wait: waited };
        assert_eq!(bottlenecks.recent()[0].impact, impact);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_with_many_long_names_fills_only_the_entries_of_its_limit() {
        let bottlenecks = Bottlenecks::default();
        bottlenecks.refused(journal());
        for number in 0..2 * ENTRIES_PER_LIMIT {
            advance(Duration::from_millis(1)).await;
            bottlenecks.refused(caused_by(Limit::HttpRate, &format!("{number}{}", "é".repeat(10_000))));
        }
        let recent = bottlenecks.recent();
        assert_eq!(recent.len(), ENTRIES_PER_LIMIT + 1);
        assert_eq!(recent[0].bottleneck, journal());
        assert!(format!("{:?}", recent[1]).len() < 1000);
    }
}
