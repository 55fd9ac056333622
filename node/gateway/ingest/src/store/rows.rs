//! Converts rows of both databases. Their queries select the same columns in the same order.

use super::*;

/// A type that both drivers can read.
pub(super) trait Column<'a>: rusqlite::types::FromSql + tokio_postgres::types::FromSql<'a> {}

impl<'a, T: rusqlite::types::FromSql + tokio_postgres::types::FromSql<'a>> Column<'a> for T {}

/// A row of a query's result.
pub(super) trait Row {
    /// Reads a column.
    fn column<'a, T: Column<'a>>(&'a self, at: usize) -> Result<T, StoreError>;

    /// Reads a column of text without copying it. `None` is NULL.
    fn text(&self, at: usize) -> Result<Option<&str>, StoreError>;
}

impl Row for rusqlite::Row<'_> {
    fn column<'a, T: Column<'a>>(&'a self, at: usize) -> Result<T, StoreError> {
        Ok(self.get(at)?)
    }

    fn text(&self, at: usize) -> Result<Option<&str>, StoreError> {
        self.get_ref(at)?.as_str_or_null().map_err(|_| unexpected("a value"))
    }
}

impl Row for tokio_postgres::Row {
    fn column<'a, T: Column<'a>>(&'a self, at: usize) -> Result<T, StoreError> {
        Ok(self.try_get(at)?)
    }

    fn text(&self, at: usize) -> Result<Option<&str>, StoreError> {
        Ok(self.try_get(at)?)
    }
}

/// An error for unexpected content of a store.
pub(super) fn unexpected(what: &str) -> StoreError {
    StoreError::Unavailable(format!("the database contains {what} that this version did not write"))
}

/// Reads topic id and partition from the first two columns.
pub(super) fn source(row: &impl Row) -> Result<Source, StoreError> {
    let topic_id = row.column::<Vec<u8>>(0)?.try_into().map_err(|_| unexpected("a topic id"))?;
    Ok(Source { topic_id, partition: row.column(1)? })
}

/// Reads a source, its next offset and its epoch.
pub(super) fn position(row: &impl Row) -> Result<(Source, Position), StoreError> {
    Ok((source(row)?, Position { next: row.column(2)?, epoch: row.column(3)? }))
}

pub(super) fn totals(row: &impl Row) -> Result<Totals, StoreError> {
    let count = |at| row.column(at).map(|count: i64| count.max(0) as u64);
    Ok(Totals { processed: count(0)?, rejected: count(1)?, failed: count(2)?, duplicates: count(3)? })
}

pub(super) fn amount(row: &impl Row, at: usize) -> Result<Amount, StoreError> {
    row.text(at)?.and_then(Amount::from_stored).ok_or_else(|| unexpected("an amount"))
}

/// Reads count, sum, min and max, starting at column `at`.
pub(super) fn bucket(row: &impl Row, at: usize) -> Result<Bucket, StoreError> {
    Ok(Bucket {
        count: u64::try_from(row.column::<i64>(at)?).map_err(|_| unexpected("a count"))?,
        sum: amount(row, at + 1)?,
        min: Some(amount(row, at + 2)?),
        max: Some(amount(row, at + 3)?),
    })
}

/// Reads the fields of a [`StoredEvent`], in their order.
pub(super) fn event(row: &impl Row) -> Result<StoredEvent, StoreError> {
    Ok(StoredEvent {
        id: event_id(&row.column::<Vec<u8>>(0)?)?,
        tenant: Tenant::default(),
        expired: false,
        status: Status::from_number(row.column(1)?)?,
        client: row.column(2)?,
        metric: row.column(3)?,
        amount: row.text(4)?.map(|_| amount(row, 4)).transpose()?,
        time_ms: row.column(5)?,
        received_ms: row.column(6)?,
        reason: row.column(7)?,
        attempts: row.column::<Option<i32>>(8)?.map(|attempts| attempts.max(0) as u32),
        original: row.column(9)?,
        topic: row.column(10)?,
        partition: row.column(11)?,
        offset: row.column(12)?,
    })
}

pub(super) fn event_id(bytes: &[u8]) -> Result<EventId, StoreError> {
    EventId::from_bytes(bytes).ok_or_else(|| unexpected("an event id"))
}
