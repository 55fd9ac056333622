//! Report of a demonstration, as `GET /v1/demo` and `strandline demo --json` show it.

use serde::Serialize;
use utoipa::ToSchema;

/// State of the demonstration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = DemoState)]
pub enum State {
    /// Not running. The figures are those of the last one, if there was one.
    Stopped,
    /// Creating the topics and acquiring the lease.
    Starting,
    /// Running on this gateway.
    Running,
    /// Finishing outstanding work.
    Stopping,
    /// Running on another gateway, or in `strandline demo`.
    Elsewhere,
}

/// Why a demonstration ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = DemoEnded)]
pub enum Ended {
    /// It was stopped.
    Stopped,
    /// Its time limit was reached.
    TimeIsUp,
    /// The cluster could not be reached for too long and released the lease, perhaps to another
    /// demonstration.
    LostItsPlace,
    /// A task failed, which is a bug.
    Broken,
}

/// Figures of a demonstration at one point in time.
#[derive(Clone, Debug, PartialEq, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = DemoReport)]
pub struct Report {
    /// Current state.
    pub state: State,
    /// Where it runs.
    pub by: String,
    /// Why it ended, if it has.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub ended: Option<Ended>,
    /// Start time, in milliseconds since 1970.
    pub started_at: i64,
    /// Time at which it stops automatically, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub ends_at: Option<i64>,
    /// Requested payments per minute.
    pub rate_per_minute: u32,
    /// Figures of the producer.
    pub written: Written,
    /// Figures of the groups; empty if they are disabled.
    pub groups: Vec<Group>,
}

/// Results of the payments.
#[derive(Clone, Debug, Default, PartialEq, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = DemoWritten)]
pub struct Written {
    /// Acknowledged payments per minute, over the last five seconds.
    pub achieved_per_minute: u64,
    /// Payments acknowledged, which means on disk on every in-sync replica.
    pub acknowledged: u64,
    /// Payments that were certainly not written.
    pub failed: u64,
    /// Payments that may or may not have been written, because no response arrived in time.
    pub unknown: u64,
    /// Payments that are due but not sent yet, because the cluster accepts them more slowly than they come
    /// due.
    pub behind: u64,
    /// Payments that were dropped because they had been due for more than ten seconds.
    pub shed: u64,
    /// Time from when a payment was due to its acknowledgement, over the last five seconds: 50th, 95th and
    /// 99th percentile in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub latency_ms: Option<[f64; 3]>,
    /// Last error.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub last_error: Option<String>,
}

/// A consumer group of the demonstration.
#[derive(Clone, Debug, PartialEq, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = DemoGroup)]
pub struct Group {
    /// Name of the group.
    pub group: String,
    /// The current activity of the group.
    pub phase: String,
    /// Current number of members.
    pub members: usize,
    /// Number of payments between the group and the end of the topic; `null` until that is known.
    #[schema(required = true)]
    pub lag: Option<u64>,
    /// Payments read per second, over the last five seconds.
    pub per_second: u64,
    /// Payments read, including repeated ones.
    pub read: u64,
    /// Payments read more than once, after a rebalance or in a replay.
    pub repeated: u64,
    /// Records of the topic that are not payments.
    pub unreadable: u64,
    /// Number of rebalances.
    pub rebalances: u64,
    /// Number of failed reads. Each is retried.
    pub errors: u64,
    /// Last error.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub last_error: Option<String>,
    /// Result of the group's work. Each payment counts once.
    pub work: Work,
}

/// Result of a group's work.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(tag = "kind", rename_all = "camelCase")]
#[schema(as = DemoWork)]
pub enum Work {
    /// Sums by account.
    #[serde(rename_all = "camelCase")]
    Orders {
        /// Number of accounts with payments.
        accounts: u32,
        /// Sum of all payments, in cents.
        total_cents: u64,
        /// The account with the highest sum.
        #[schema(required = true)]
        most: Option<Paid>,
    },
    /// Large payments.
    #[serde(rename_all = "camelCase")]
    Notifications {
        /// Minimum amount, in cents.
        above_cents: u64,
        /// Number of large payments.
        sent: u64,
        /// The latest ones, newest first.
        latest: Vec<Paid>,
    },
    /// Statistics by merchant.
    #[serde(rename_all = "camelCase")]
    Analytics {
        /// Merchants, ordered by descending sum.
        merchants: Vec<Merchant>,
        /// Number of replays.
        replays: u64,
        /// Number of times that a replay of a partition found the same number of payments with the same sum.
        partitions_verified: u64,
        /// Number of times that it did not.
        partitions_mismatched: u64,
    },
}

/// An account and an amount.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[schema(as = DemoPaid)]
pub struct Paid {
    /// Name of the account.
    pub name: String,
    /// Amount in cents.
    pub cents: u64,
}

/// Payments to one merchant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = DemoMerchant)]
pub struct Merchant {
    /// Name of the merchant.
    pub name: String,
    /// Number of payments.
    pub count: u64,
    /// Sum in cents.
    pub cents: u64,
    /// Median in cents.
    pub p50_cents: u64,
    /// 99th percentile in cents.
    pub p99_cents: u64,
}
