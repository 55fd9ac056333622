//! Admission of events: keeps the [`Ledger`] in step with the store, which has the events of all gateways.
//!
//! One request a second reads the store, and only if its tenant has a quota or is new. The others do not wait for it
//! unless the figures are stale. While the store does not respond, the gateway's own count holds alone.

use super::ledger::{Counts, Ledger, Period, Refusal};
use super::{Tenant, TenantRules};
use crate::store::{Store, StoreError, Totals};
use parking_lot::Mutex;
use std::ops::Range;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Age at which the figures of the current minute, and the list of tenants, are read again.
const FRESH: Duration = Duration::from_secs(1);
/// Age at which requests wait for new figures, and at which those of the whole day are read again.
const STALE: Duration = Duration::from_secs(10);
/// Timeout for reading the store.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// The quotas of all tenants at one gateway.
#[derive(Debug, Default)]
pub(crate) struct Quotas {
    ledger: Mutex<Ledger>,
    /// When the last attempt to read the use of quotas ended.
    usage_read: Mutex<Option<Instant>>,
    /// Held while the use of quotas is read.
    earlier: tokio::sync::Mutex<Option<EarlierToday>>,
    /// When the last attempt to read the list of tenants ended. Held while it is read.
    tenants_read: tokio::sync::Mutex<Option<Instant>>,
}

/// The events of this day before the current minute. They are more work to add up, and change little.
#[derive(Debug)]
struct EarlierToday {
    until_ms: i64,
    read: Instant,
    counts: Counts,
}

impl Quotas {
    /// Counts one event for each element of `tenants`, or none, and returns the time at which they count. `store` is
    /// `None` while it is not open. `clock` tells the milliseconds since the Unix epoch.
    pub(crate) async fn admit(
        &self,
        rules: &TenantRules,
        tenants: &[Tenant],
        store: Option<&dyn Store>,
        clock: impl Fn() -> i64,
    ) -> Result<i64, Refusal> {
        let mut request = Counts::new();
        for run in tenants.chunk_by(|one, next| one == next) {
            *request.entry(run[0].clone()).or_default() += run.len() as u64;
        }
        if let Some(store) = store {
            if request.keys().any(|tenant| !self.ledger.lock().knows(tenant)) {
                self.refresh_tenants(store).await;
            }
            if request.keys().any(|tenant| !rules.quota_of(tenant).is_unlimited()) {
                self.refresh_usage(store, clock()).await;
            }
        }
        let mut ledger = self.ledger.lock();
        // Read under the lock, so that requests are counted in the order of their times.
        let wall_ms = clock();
        ledger.admit(rules, &request, wall_ms).map(|()| wall_ms)
    }

    /// Takes back an event that was admitted at `admitted_ms` and not written. `is_resent` is true if the log had it.
    pub(crate) fn refund(&self, tenant: &Tenant, admitted_ms: i64, is_resent: bool) {
        self.ledger.lock().refund(tenant, admitted_ms, is_resent);
    }

    /// Number of events that this gateway did not write because the log had them already: of one tenant, or of all.
    pub(crate) fn resent(&self, tenant: Option<&Tenant>) -> u64 {
        self.ledger.lock().resent(tenant)
    }

    async fn refresh_tenants(&self, store: &dyn Store) {
        let mut read = self.tenants_read.lock().await;
        if read.is_some_and(|read| read.elapsed() < FRESH) {
            return;
        }
        if let Ok(Ok(totals)) = timeout(READ_TIMEOUT, store.tenant_totals(None)).await {
            self.ledger.lock().add_tenants(totals.into_keys());
        }
        *read = Some(Instant::now());
    }

    async fn refresh_usage(&self, store: &dyn Store, wall_ms: i64) {
        let is_newer_than = |age| self.usage_read.lock().is_some_and(|read| read.elapsed() < age);
        let mut earlier = match self.earlier.try_lock() {
            Ok(earlier) => earlier,
            Err(_) if is_newer_than(STALE) => return,
            Err(_) => self.earlier.lock().await,
        };
        if is_newer_than(FRESH) {
            return;
        }
        let read = timeout(READ_TIMEOUT, self.read_usage(store, &mut earlier, wall_ms)).await;
        if let Err(error) = read.unwrap_or(Err(StoreError::Late(READ_TIMEOUT))) {
            tracing::debug!(%error, "the use of the tenants' quotas at other gateways is unknown");
        }
        *self.usage_read.lock() = Some(Instant::now());
    }

    async fn read_usage(
        &self,
        store: &dyn Store,
        earlier: &mut Option<EarlierToday>,
        wall_ms: i64,
    ) -> Result<(), StoreError> {
        let minute = Period::Minute.around(wall_ms);
        let mut counts = arrivals(store, minute.clone()).await?;
        self.ledger.lock().observe(Period::Minute, wall_ms, &counts);
        let known =
            earlier.take().filter(|known| known.until_ms == minute.start && known.read.elapsed() < STALE);
        let known = match known {
            Some(known) => known,
            None => {
                let counts = arrivals(store, Period::Day.around(wall_ms).start..minute.start).await?;
                EarlierToday { until_ms: minute.start, read: Instant::now(), counts }
            }
        };
        for (tenant, count) in &earlier.insert(known).counts {
            *counts.entry(tenant.clone()).or_default() += count;
        }
        self.ledger.lock().observe(Period::Day, wall_ms, &counts);
        Ok(())
    }
}

/// The events that count for quotas and arrived in these whole minutes.
pub(crate) async fn arrivals(store: &dyn Store, range_ms: Range<i64>) -> Result<Counts, StoreError> {
    if range_ms.is_empty() {
        return Ok(Counts::new());
    }
    let count = |totals: Totals| totals.processed + totals.rejected + totals.failed;
    let totals = store.tenant_totals(Some(range_ms)).await?;
    Ok(totals.into_iter().map(|(tenant, totals)| (tenant, count(totals))).collect())
}
