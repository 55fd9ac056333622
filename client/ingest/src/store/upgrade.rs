//! Moves the events of an older store into today's tables.
//!
//! One transaction renames the old tables, creates the new ones and sets the version, after which older
//! releases refuse the store. Then each step moves some rows out of `old_events`, and counts them as a batch
//! would; older stores never dropped a row, so this gives the same sums. A step is a transaction, so an
//! interrupted upgrade continues where it stopped. The store is not used until the last step is done.

use super::events::{DETAILS, EventRow};
use super::expiry::{Key, after};
use super::plan::Plan;
use super::sql::{Sql, collect, unexpected, values};
use super::{Event, Status, StoreError, StoredEvent, Tenant, Verdict, Write, apply, events, rollup, tenants};

/// Number of events in a step, unless the database is too slow for it.
pub(super) const STEP: usize = 10_000;

/// Number of events between two lines in the log.
const LOGGED: usize = 500_000;

/// Ends the first transaction. Duplicates have no rows from which they could be counted again.
pub(super) const BEGIN: &str = "
INSERT INTO tenants (tenant, duplicates) SELECT 'default', duplicates FROM old_totals WHERE duplicates > 0;
DROP TABLE old_totals;
UPDATE totals SET upgrading = 1;
";

/// The progress of the upgrade in this process.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Progress {
    /// The last event that was moved. It only saves skipping deleted rows.
    cursor: Option<Key>,
    moved: usize,
}

/// Moves about `size` events. Returns `None` when the upgrade is complete.
pub(super) fn step(sql: &dyn Sql, progress: Progress, size: usize) -> Result<Option<Progress>, StoreError> {
    if !collect(sql, "SELECT upgrading FROM totals", &[], |row| row.int(0))?.contains(&1) {
        return Ok(None);
    }
    let tenant = Tenant::default();
    if tenants::state(sql, &tenant)?.backlog.is_due() {
        rollup::merge_if_due(sql, &tenant, size * rollup::MERGE_STEP / STEP)?;
        return Ok(Some(progress));
    }
    let select = format!(
        "SELECT 'default', time_ms, id, status, received_ms, source, position, {DETAILS} FROM old_events \
         WHERE (time_ms, id) > ($1, $2) ORDER BY time_ms, id LIMIT {size}"
    );
    let old = collect(sql, &select, &after(progress.cursor.as_ref()), |row| {
        let EventRow { stub, event } = EventRow::read(row, false)?;
        Ok((stub, as_write(event).ok_or_else(|| unexpected("an incomplete event"))?))
    })?;
    let Some(last) = old.last().map(|(stub, write)| (stub.time_ms, write.id)) else {
        sql.execute("DROP TABLE old_events", &[])?;
        sql.execute("UPDATE totals SET upgrading = 0", &[])?;
        tracing::info!("the ingest store is upgraded");
        return Ok(None);
    };
    let mut plan = Plan::default();
    old.iter().for_each(|(stub, write)| plan.add(*stub, write));
    // Releases that did not know undated events may have stored one id under two times.
    events::insert_undated(sql, &plan.insert, "ON CONFLICT DO NOTHING")?;
    apply::write(sql, &plan)?;
    sql.execute(
        "DELETE FROM old_events WHERE (time_ms, id) > ($1, $2) AND (time_ms, id) <= ($3, $4)",
        &[after(progress.cursor.as_ref()), values![last.0, &last.1]].concat(),
    )?;
    let moved = progress.moved + old.len();
    if progress.moved == 0 || moved / LOGGED > progress.moved / LOGGED {
        tracing::info!(
            moved,
            "upgrading the ingest store; events are accepted and wait, queries are refused"
        );
    }
    Ok(Some(Progress { cursor: Some(last), moved }))
}

/// The write that would create an old row.
fn as_write(old: StoredEvent) -> Option<Write> {
    let verdict = if old.status == Status::Rejected {
        Verdict::Rejected { client: old.client, reason: old.reason.unwrap_or_default() }
    } else {
        let event =
            Event { client: old.client?, metric: old.metric?, amount: old.amount?, time_ms: old.time_ms };
        match old.status {
            Status::Processed => Verdict::Processed(event),
            _ => Verdict::Failed {
                event,
                error: old.reason.unwrap_or_default(),
                attempts: old.attempts.unwrap_or(0),
            },
        }
    };
    Some(Write {
        offset: old.offset,
        id: old.id,
        tenant: old.tenant,
        received_ms: old.received_ms,
        redriven: false,
        upload: None,
        rules: None,
        // PostgreSQL did not record this. An identity that depends on more than the row may lack the time.
        undated: verdict.event().is_some_and(|event| event.id() != old.id),
        verdict,
        original: old.original,
    })
}
