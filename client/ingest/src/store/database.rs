//! The [`Store`] on top of a database: which transactions each call consists of.

use super::sql::Sql;
use super::*;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::any::Any;

/// The kind of a transaction, which selects its connection and its locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionKind {
    /// Reads one snapshot, briefly. It must not wait behind a long query.
    Lookup,
    /// Reads one snapshot.
    Query,
    /// Reads the positions. Readers of the log do this regularly, so tables that were dropped are created again
    /// here, before there are new records.
    Positions,
    /// Writes.
    Write,
    /// Writes while no [`TransactionKind::Exclusive`] runs.
    Shared,
    /// Writes while no other [`TransactionKind::Shared`] or [`TransactionKind::Exclusive`] runs.
    Exclusive,
}

/// A database with the tables of [`schema`].
#[async_trait]
pub trait Database: Send + Sync + 'static {
    /// See [`Store::shared`].
    const SHARED: bool;

    fn maintenance(&self) -> &MaintenanceState;

    /// Runs `job` in a transaction, within the deadline of the store. An error rolls it back.
    async fn run_job(&self, kind: TransactionKind, job: Job) -> Result<JobOutput, StoreError>;

    /// Like [`run_job`](Self::run_job), with the type of the result.
    fn run<T, F>(&self, kind: TransactionKind, job: F) -> BoxFuture<'_, Result<T, StoreError>>
    where
        T: Send + 'static,
        F: FnOnce(&dyn Sql) -> Result<T, StoreError> + Send + 'static,
    {
        typed(self.run_job(kind, Box::new(move |sql| Ok(Box::new(job(sql)?) as JobOutput))))
    }
}

/// The statements of a transaction. Their types are erased, so that the code around them is compiled once.
pub type Job = Box<dyn FnOnce(&dyn Sql) -> Result<JobOutput, StoreError> + Send>;
pub type JobOutput = Box<dyn Any + Send>;

fn typed<T: 'static>(
    call: BoxFuture<'_, Result<JobOutput, StoreError>>,
) -> BoxFuture<'_, Result<T, StoreError>> {
    Box::pin(async { Ok(*call.await?.downcast::<T>().expect("the job returns this type")) })
}

/// The state of maintenance work that spans several calls. Losing this state only delays the work.
#[derive(Debug)]
pub struct MaintenanceState {
    /// Tenants whose fresh events are merged before the next write.
    due: Mutex<BTreeSet<Tenant>>,
    /// Number of events that a merge takes on.
    merge_step: Mutex<usize>,
    /// Where the next step of a tenant's expiry begins.
    expiry_cursors: Mutex<BTreeMap<Tenant, expiry::Key>>,
    removals: Arc<removals::Cache>,
}

impl Default for MaintenanceState {
    fn default() -> Self {
        MaintenanceState {
            due: Mutex::default(),
            merge_step: rollup::MERGE_STEP.into(),
            expiry_cursors: Mutex::default(),
            removals: Arc::default(),
        }
    }
}

/// Merges the fresh events of the tenants that have too many. This happens before a write, so that a store that
/// cannot merge accepts nothing more, and `fresh` stays bounded.
async fn merge_due(database: &impl Database) -> Result<(), StoreError> {
    let maintenance = database.maintenance();
    let due = maintenance.due.lock().clone();
    for tenant in due {
        // Other gateways may keep adding events; this one must get back to its own.
        let mut left = 2 * rollup::MERGE_STEP;
        while left > 0 {
            let step = *maintenance.merge_step.lock();
            let owner = tenant.clone();
            match database
                .run(TransactionKind::Write, move |sql| rollup::merge_if_due(sql, &owner, step))
                .await
            {
                Ok(is_due) => {
                    *maintenance.merge_step.lock() = (step + step / 8).min(rollup::MERGE_STEP);
                    left = if is_due { left.saturating_sub(step) } else { 0 };
                }
                Err(error) => {
                    // Besides the deadline, a limit of the server or of a pooler may end a large transaction.
                    *maintenance.merge_step.lock() = (step / 4).max(rollup::ROW_EVENTS);
                    let why = match error {
                        StoreError::Unavailable(why) | StoreError::OutOfOrder(why) => why,
                        error => error.to_string(),
                    };
                    // The events that wait to be written are not the cause.
                    return Err(StoreError::OutOfOrder(format!("cannot update the aggregates: {why}")));
                }
            }
        }
        maintenance.due.lock().remove(&tenant);
    }
    Ok(())
}

#[async_trait]
impl<D: Database> Store for D {
    fn shared(&self) -> bool {
        D::SHARED
    }

    async fn positions(&self) -> Result<BTreeMap<Source, Position>, StoreError> {
        self.run(TransactionKind::Positions, sources::positions).await
    }

    async fn offsets(&self) -> Result<BTreeMap<Source, i64>, StoreError> {
        let positions = self.run(TransactionKind::Lookup, sources::positions).await?;
        Ok(positions.into_iter().map(|(source, position)| (source, position.next)).collect())
    }

    async fn rewind(&self, source: Source, next: i64) -> Result<(), StoreError> {
        self.run(TransactionKind::Shared, move |sql| {
            sources::rewind(sql, source, next)?;
            input::truncate(sql, source, next)
        })
        .await
    }

    async fn input(&self) -> Result<Input, StoreError> {
        self.run(TransactionKind::Lookup, input::read).await
    }

    async fn find_record(&self, filter: RecordFilter) -> Result<Option<(Source, i64)>, StoreError> {
        input::find_record(self, filter).await
    }

    async fn clear(&self, generation: i64) -> Result<bool, StoreError> {
        self.run(TransactionKind::Exclusive, move |sql| input::clear(sql, generation)).await
    }

    async fn drop_tail(&self, source: Source, offsets: Range<i64>) -> Result<usize, StoreError> {
        tail::drop_events(self, source, offsets).await
    }

    async fn apply(&self, batches: Arc<[Batch]>) -> Result<Vec<(Source, i64)>, StoreError> {
        merge_due(self).await?;
        let cache = self.maintenance().removals.clone();
        let applied =
            self.run(TransactionKind::Shared, move |sql| apply::apply(sql, &batches, &cache)).await?;
        self.maintenance().due.lock().extend(applied.due);
        Ok(applied.mismatched_offsets)
    }

    async fn merge(&self, tenant: Tenant) -> Result<(), StoreError> {
        self.run(TransactionKind::Write, move |sql| {
            sql.lock_rollups(&tenant, true)?;
            rollup::merge(sql, &tenant, rollup::MERGE_STEP).map(drop)
        })
        .await
    }

    async fn probe(&self) -> Result<(), StoreError> {
        self.run(TransactionKind::Write, |sql| sql.execute("UPDATE totals SET checks = checks + 1", &[]))
            .await
    }

    async fn get(&self, lookups: Vec<EventLookup>) -> Result<BTreeMap<EventId, StoredEvent>, StoreError> {
        self.run(TransactionKind::Lookup, move |sql| events::get(sql, &lookups)).await
    }

    async fn list(&self, filter: EventFilter) -> Result<Vec<StoredEvent>, StoreError> {
        self.run(TransactionKind::Query, move |sql| events::list(sql, &filter)).await
    }

    async fn aggregate(&self, query: AggregateQuery) -> Result<BTreeMap<GroupKey, Bucket>, StoreError> {
        self.run(TransactionKind::Query, move |sql| rollup::aggregate(sql, query)).await
    }

    async fn series(&self, query: SeriesQuery) -> Result<Vec<Series>, StoreError> {
        self.run(TransactionKind::Query, move |sql| rollup::series(sql, &query)).await
    }

    async fn totals(&self) -> Result<Totals, StoreError> {
        self.run(TransactionKind::Lookup, tenants::totals).await
    }

    async fn tenant_totals(
        &self,
        arrival_ms: Option<Range<i64>>,
    ) -> Result<BTreeMap<Tenant, Totals>, StoreError> {
        let kind = if arrival_ms.is_some() { TransactionKind::Query } else { TransactionKind::Lookup };
        self.run(kind, move |sql| tenants::totals_by_tenant(sql, arrival_ms)).await
    }

    async fn expire(&self, expiry: Expiry) -> Result<bool, StoreError> {
        let cursors = &self.maintenance().expiry_cursors;
        let tenant = expiry.tenant.clone();
        let cursor = cursors.lock().get(&tenant).copied();
        // Writers wait only if there is something to move.
        let (keys, next) =
            self.run(TransactionKind::Query, move |sql| expiry::select(sql, &expiry, cursor)).await?;
        if !keys.is_empty() {
            let tenant = tenant.clone();
            self.run(TransactionKind::Exclusive, move |sql| expiry::expire(sql, &tenant, &keys)).await?;
        }
        match next {
            Some(next) => cursors.lock().insert(tenant, next),
            None => cursors.lock().remove(&tenant),
        };
        Ok(next.is_some())
    }

    async fn restore(&self, batches: Arc<[Batch]>) -> Result<u64, StoreError> {
        let mut restored = 0;
        for skip in expiry::steps(&batches) {
            let batches = batches.clone();
            restored +=
                self.run(TransactionKind::Exclusive, move |sql| expiry::restore(sql, &batches, skip)).await?;
        }
        Ok(restored)
    }

    async fn remove(&self, removal: Arc<Removal>) -> Result<bool, StoreError> {
        if !removal.is_erasure() {
            // The step needs merged events, and other writers wait for it.
            self.maintenance().due.lock().insert(removal.tenant.clone());
            merge_due(self).await?;
            self.merge(removal.tenant.clone()).await?;
        }
        self.run(TransactionKind::Exclusive, move |sql| removals::step(sql, &removal)).await
    }

    async fn finished_removals(&self) -> Result<BTreeSet<String>, StoreError> {
        self.run(TransactionKind::Lookup, removals::finished).await
    }

    async fn uploads(&self, tenant: Tenant, limit: u32) -> Result<Vec<StoredUpload>, StoreError> {
        self.run(TransactionKind::Query, move |sql| uploads::list(sql, &tenant, limit)).await
    }

    async fn select(&self, selection: Selection) -> Result<Vec<SelectedEvent>, StoreError> {
        self.run(TransactionKind::Query, move |sql| removals::select(sql, selection)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct FailingDatabase(MaintenanceState, StoreError);

    #[async_trait]
    impl Database for FailingDatabase {
        const SHARED: bool = true;

        fn maintenance(&self) -> &MaintenanceState {
            &self.0
        }

        async fn run_job(&self, _: TransactionKind, _: Job) -> Result<JobOutput, StoreError> {
            Err(self.1.clone())
        }
    }

    #[tokio::test]
    async fn a_merge_that_fails_is_an_outage_and_becomes_smaller() {
        for error in [
            StoreError::Late(Duration::from_secs(1)),
            StoreError::OutOfOrder("transaction timeout".into()),
            StoreError::Unavailable("invalid memory alloc request size".into()),
        ] {
            let database = FailingDatabase(MaintenanceState::default(), error);
            database.0.due.lock().insert(Tenant::default());
            for _ in 0..4 {
                assert!(matches!(merge_due(&database).await, Err(StoreError::OutOfOrder(_))));
            }
            assert_eq!(*database.0.merge_step.lock(), rollup::ROW_EVENTS);
        }
    }
}
