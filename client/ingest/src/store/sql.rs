//! The interface between the shared logic and a database: statements inside one transaction.
//!
//! Statements are written once, in the SQL that SQLite and PostgreSQL have in common, with placeholders `$1`,
//! `$2` and so on. Calls block, so they run on threads of the store and never on the runtime.

use super::{Amount, EventId, StoreError, Tenant};

/// A value for a placeholder.
#[derive(Clone, Debug)]
pub enum Value<'a> {
    Int(Option<i64>),
    Text(Option<&'a str>),
    Bytes(&'a [u8]),
    /// An amount in plain decimal notation. Only for [`Sql::insert`].
    Decimal(Option<String>),
}

impl From<i64> for Value<'_> {
    fn from(number: i64) -> Self {
        Value::Int(Some(number))
    }
}

impl<'a> From<&'a str> for Value<'a> {
    fn from(text: &'a str) -> Self {
        Value::Text(Some(text))
    }
}

impl<'a> From<&'a Tenant> for Value<'a> {
    fn from(tenant: &'a Tenant) -> Self {
        tenant.as_str().into()
    }
}

impl<'a> From<&'a EventId> for Value<'a> {
    fn from(id: &'a EventId) -> Self {
        Value::Bytes(id.bytes())
    }
}

/// A list of [`Value`]s.
macro_rules! values {
    ($($value:expr),* $(,)?) => { Vec::from([$($crate::store::sql::Value::from($value)),*]) };
}
pub(super) use values;

/// A row of a result. `None` is NULL.
pub trait Row {
    fn optional_int(&self, at: usize) -> Result<Option<i64>, StoreError>;
    fn optional_text(&self, at: usize) -> Result<Option<&str>, StoreError>;
    fn bytes(&self, at: usize) -> Result<&[u8], StoreError>;

    fn int(&self, at: usize) -> Result<i64, StoreError> {
        self.optional_int(at)?.ok_or_else(|| unexpected("a NULL"))
    }

    fn text(&self, at: usize) -> Result<&str, StoreError> {
        self.optional_text(at)?.ok_or_else(|| unexpected("a NULL"))
    }

    fn tenant(&self, at: usize) -> Result<Tenant, StoreError> {
        Tenant::parse(self.text(at)?).map_err(|_| unexpected("a tenant"))
    }

    fn id(&self, at: usize) -> Result<EventId, StoreError> {
        EventId::from_bytes(self.bytes(at)?).ok_or_else(|| unexpected("an event id"))
    }

    fn amount(&self, at: usize) -> Result<Option<Amount>, StoreError> {
        let parse = |text| Amount::from_stored(text).ok_or_else(|| unexpected("an amount"));
        self.optional_text(at)?.map(parse).transpose()
    }
}

/// Receives the rows of a result. It must not run statements.
pub type EachRow<'a> = &'a mut dyn FnMut(&dyn Row) -> Result<(), StoreError>;

/// An open transaction. Methods that take a list handle it in order, with one round trip or, if it is empty, none.
pub trait Sql {
    /// Runs a statement.
    fn query(&self, statement: &str, values: &[Value<'_>], each: EachRow<'_>) -> Result<(), StoreError>;

    /// Runs a SELECT once for each list of values.
    fn query_each(&self, select: &str, keys: &[Vec<Value<'_>>], each: EachRow<'_>) -> Result<(), StoreError>;

    /// Inserts rows `into` a table with its list of columns. `on_conflict` is the whole clause, or empty.
    fn insert(&self, into: &str, on_conflict: &str, rows: &[Vec<Value<'_>>]) -> Result<(), StoreError>;

    /// Deletes the rows that have these values in `columns`.
    fn delete(&self, table: &str, columns: &[&str], keys: &[Vec<Value<'_>>]) -> Result<(), StoreError>;

    /// Whether the table exists, and the store's user may write to it.
    fn is_writable(&self, table: &str) -> Result<bool, StoreError>;

    /// Deletes all rows of the tables.
    fn truncate(&self, tables: &[&str]) -> Result<(), StoreError>;

    /// Reserves a tenant's roll-ups for this transaction. Returns false if another has them and `wait` is false.
    fn lock_rollups(&self, tenant: &Tenant, wait: bool) -> Result<bool, StoreError>;

    /// The clause that locks the selected rows.
    fn for_update(&self) -> &'static str;

    /// The clause that selects an index, where the planner has no statistics to go by.
    fn indexed_by(&self, index: &str) -> String;

    /// Runs a statement that returns no rows.
    fn execute(&self, statement: &str, values: &[Value<'_>]) -> Result<(), StoreError> {
        self.query(statement, values, &mut |_| Ok(()))
    }
}

/// Runs a statement and converts each row.
pub(super) fn collect<T>(
    sql: &dyn Sql,
    statement: &str,
    values: &[Value<'_>],
    convert: impl Fn(&dyn Row) -> Result<T, StoreError>,
) -> Result<Vec<T>, StoreError> {
    let mut all = Vec::new();
    sql.query(statement, values, &mut |row| convert(row).map(|found| all.push(found)))?;
    Ok(all)
}

/// Runs a SELECT once for each list of values, and converts each row.
pub(super) fn collect_each<T>(
    sql: &dyn Sql,
    select: &str,
    keys: &[Vec<Value<'_>>],
    convert: impl Fn(&dyn Row) -> Result<T, StoreError>,
) -> Result<Vec<T>, StoreError> {
    let mut all = Vec::new();
    sql.query_each(select, keys, &mut |row| convert(row).map(|found| all.push(found)))?;
    Ok(all)
}

/// An error for unexpected content of a store.
pub(super) fn unexpected(what: &str) -> StoreError {
    StoreError::Unavailable(format!("the database contains {what} that this version did not write"))
}
