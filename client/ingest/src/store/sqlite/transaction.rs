//! Runs the shared statements in SQLite. A statement costs no round trip, so lists are loops.

use crate::store::sql::{EachRow, Row, Sql, Value, unexpected};
use crate::store::{StoreError, Tenant};
use rusqlite::types::{Assign, ValueRef};
use rusqlite::{CachedStatement, Connection, ToSql, Transaction, TransactionBehavior, params_from_iter};

/// Runs `job` in a transaction. SQLite has one writer at a time, so there are no other locks.
pub(super) fn transact<T>(
    connection: &mut Connection,
    writes: bool,
    job: impl FnOnce(&dyn Sql) -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    let behavior = if writes { TransactionBehavior::Immediate } else { TransactionBehavior::Deferred };
    let open = OpenTransaction(connection.transaction_with_behavior(behavior)?);
    let result = job(&open)?;
    open.0.commit()?;
    Ok(result)
}

struct OpenTransaction<'a>(Transaction<'a>);

impl OpenTransaction<'_> {
    fn prepare(&self, statement: &str) -> Result<CachedStatement<'_>, StoreError> {
        Ok(self.0.prepare_cached(&statement.replace('$', "?"))?)
    }
}

fn run(
    statement: &mut CachedStatement<'_>,
    values: &[Value<'_>],
    each: EachRow<'_>,
) -> Result<(), StoreError> {
    let mut rows = statement.query(params_from_iter(values))?;
    while let Some(row) = rows.next()? {
        each(row)?;
    }
    Ok(())
}

impl Sql for OpenTransaction<'_> {
    fn query(&self, statement: &str, values: &[Value<'_>], each: EachRow<'_>) -> Result<(), StoreError> {
        run(&mut self.prepare(statement)?, values, each)
    }

    fn query_each(&self, select: &str, keys: &[Vec<Value<'_>>], each: EachRow<'_>) -> Result<(), StoreError> {
        if keys.is_empty() {
            return Ok(());
        }
        let mut statement = self.prepare(select)?;
        keys.iter().try_for_each(|values| run(&mut statement, values, &mut *each))
    }

    fn insert(&self, into: &str, on_conflict: &str, rows: &[Vec<Value<'_>>]) -> Result<(), StoreError> {
        let places = vec!["?"; rows.first().map_or(0, Vec::len)].join(", ");
        self.query_each(&format!("INSERT INTO {into} VALUES ({places}) {on_conflict}"), rows, &mut |_| Ok(()))
    }

    fn delete(&self, table: &str, columns: &[&str], keys: &[Vec<Value<'_>>]) -> Result<(), StoreError> {
        let statement = format!("DELETE FROM {table} WHERE {} = ?", columns.join(" = ? AND "));
        self.query_each(&statement, keys, &mut |_| Ok(()))
    }

    fn is_writable(&self, _: &str) -> Result<bool, StoreError> {
        Ok(true)
    }

    fn truncate(&self, tables: &[&str]) -> Result<(), StoreError> {
        tables.iter().try_for_each(|table| self.execute(&format!("DELETE FROM {table}"), &[]))
    }

    fn lock_rollups(&self, _: &Tenant, _: bool) -> Result<bool, StoreError> {
        Ok(true)
    }

    fn for_update(&self) -> &'static str {
        ""
    }

    fn indexed_by(&self, index: &str) -> String {
        format!("INDEXED BY {index}")
    }
}

impl ToSql for Value<'_> {
    fn to_sql(&self, parameter: Assign) -> rusqlite::Result<()> {
        let value = match self {
            Value::Int(Some(number)) => ValueRef::Integer(*number),
            Value::Text(Some(text)) => ValueRef::Text(text.as_bytes()),
            Value::Decimal(Some(text)) => ValueRef::Text(text.as_bytes()),
            Value::Bytes(bytes) => ValueRef::Blob(bytes),
            Value::Int(None) | Value::Text(None) | Value::Decimal(None) => ValueRef::Null,
        };
        value.to_sql(parameter)
    }
}

impl Row for rusqlite::Row<'_> {
    fn optional_int(&self, at: usize) -> Result<Option<i64>, StoreError> {
        self.get_ref(at)?.as_i64_or_null().map_err(|_| unexpected("a value"))
    }

    fn optional_text(&self, at: usize) -> Result<Option<&str>, StoreError> {
        self.get_ref(at)?.as_str_or_null().map_err(|_| unexpected("a value"))
    }

    fn bytes(&self, at: usize) -> Result<&[u8], StoreError> {
        self.get_ref(at)?.as_blob().map_err(|_| unexpected("a value"))
    }
}
