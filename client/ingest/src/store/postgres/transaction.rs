//! Runs the shared statements in PostgreSQL. A list becomes one statement with an array for each column.

use crate::store::sql::{EachRow, Row, Sql, Value, collect, values};
use crate::store::{StoreError, Tenant};
use bytes::BytesMut;
use futures::TryStreamExt;
use std::error::Error;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio_postgres::Client;
use tokio_postgres::types::{IsNull, ToSql, Type, to_sql_checked};
use tokio_util::sync::CancellationToken;

/// First half of the keys of the advisory locks on roll-ups. The second is a hash of the tenant.
const ROLLUP_LOCKS: i32 = 0x5374_726c;

/// A transaction that has begun, for use on a thread outside the runtime.
pub(super) struct OpenTransaction {
    pub(super) client: Arc<Client>,
    pub(super) runtime: Handle,
    /// Cancelled when the caller stops waiting, at the latest at its deadline.
    pub(super) abandoned: CancellationToken,
}

/// A parameter of a statement, with its type.
type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);

impl OpenTransaction {
    fn run(
        &self,
        statement: &str,
        parameters: Vec<Parameter<'_>>,
        each: EachRow<'_>,
    ) -> Result<(), StoreError> {
        let all = async {
            let mut rows = std::pin::pin!(self.client.query_typed_raw(statement, parameters).await?);
            while let Some(row) = rows.try_next().await? {
                each(&row)?;
            }
            Ok(())
        };
        let result = self.runtime.block_on(self.abandoned.run_until_cancelled(all));
        result.unwrap_or_else(|| Err(StoreError::OutOfOrder("the call was abandoned".into())))
    }

    /// Whether the table exists, and the role has this privilege on it.
    fn has_privilege(&self, table: &str, privilege: &str) -> Result<bool, StoreError> {
        let select = "SELECT 1 WHERE has_table_privilege(to_regclass($1)::oid, $2)";
        Ok(!collect(self, select, &values![table, privilege], |_| Ok(()))?.is_empty())
    }

    /// Runs the statement that `statement` makes of a table `input` with these rows and the columns `c1`, `c2` …
    fn run_with_input(
        &self,
        rows: &[Vec<Value<'_>>],
        statement: impl FnOnce(&str) -> String,
        each: EachRow<'_>,
    ) -> Result<(), StoreError> {
        let Some(first) = rows.first() else { return Ok(()) };
        let columns: Vec<Vec<&Value<'_>>> =
            (0..first.len()).map(|at| rows.iter().map(|row| &row[at]).collect()).collect();
        let mut arrays = Vec::new();
        let mut names = Vec::new();
        let mut parameters = Vec::<Parameter<'_>>::new();
        for ((value, column), number) in first.iter().zip(&columns).zip(1..) {
            let cast = if matches!(value, Value::Decimal(_)) { "::numeric[]" } else { "" };
            arrays.push(format!("${number}{cast}"));
            names.push(format!("c{number}"));
            parameters.push((column, types(value).1));
        }
        let input = format!("unnest({}) AS input ({})", arrays.join(", "), names.join(", "));
        self.run(&statement(&input), parameters, each)
    }
}

/// The type of a value, and that of an array of such values.
fn types(value: &Value<'_>) -> (Type, Type) {
    match value {
        Value::Int(_) => (Type::INT8, Type::INT8_ARRAY),
        Value::Text(_) | Value::Decimal(_) => (Type::TEXT, Type::TEXT_ARRAY),
        Value::Bytes(_) => (Type::BYTEA, Type::BYTEA_ARRAY),
    }
}

impl Sql for OpenTransaction {
    fn query(&self, statement: &str, values: &[Value<'_>], each: EachRow<'_>) -> Result<(), StoreError> {
        let parameters = values.iter().map(|value| (value as &(dyn ToSql + Sync), types(value).0));
        self.run(statement, parameters.collect(), each)
    }

    fn query_each(&self, select: &str, keys: &[Vec<Value<'_>>], each: EachRow<'_>) -> Result<(), StoreError> {
        // OFFSET keeps the planner from turning the lookups into a join of another kind.
        let select = select.replace('$', "input.c");
        self.run_with_input(
            keys,
            |input| format!("SELECT found.* FROM {input}, LATERAL ({select} OFFSET 0) found"),
            each,
        )
    }

    fn insert(&self, into: &str, on_conflict: &str, rows: &[Vec<Value<'_>>]) -> Result<(), StoreError> {
        let statement = |input: &str| format!("INSERT INTO {into} SELECT * FROM {input} {on_conflict}");
        self.run_with_input(rows, statement, &mut |_| Ok(()))
    }

    fn delete(&self, table: &str, columns: &[&str], keys: &[Vec<Value<'_>>]) -> Result<(), StoreError> {
        let equal: Vec<_> =
            columns.iter().zip(1..).map(|(column, number)| format!("{column} = c{number}")).collect();
        let statement = |input: &str| {
            format!(
                "DELETE FROM {table} WHERE ctid = ANY (ARRAY (SELECT found.ctid FROM {input}, \
                 LATERAL (SELECT ctid FROM {table} WHERE {} OFFSET 0) found))",
                equal.join(" AND ")
            )
        };
        self.run_with_input(keys, statement, &mut |_| Ok(()))
    }

    fn is_writable(&self, table: &str) -> Result<bool, StoreError> {
        self.has_privilege(table, "INSERT")
    }

    fn truncate(&self, tables: &[&str]) -> Result<(), StoreError> {
        for table in tables {
            // Deleting the rows of a large table may exceed the deadline.
            let verb = if self.has_privilege(table, "TRUNCATE")? { "TRUNCATE" } else { "DELETE FROM" };
            self.execute(&format!("{verb} {table}"), &[])?;
        }
        Ok(())
    }

    fn lock_rollups(&self, tenant: &Tenant, wait: bool) -> Result<bool, StoreError> {
        let select = match wait {
            true => format!("SELECT 1 FROM pg_advisory_xact_lock({ROLLUP_LOCKS}, hashtext($1))"),
            false => format!("SELECT 1 WHERE pg_try_advisory_xact_lock({ROLLUP_LOCKS}, hashtext($1))"),
        };
        let mut is_locked = false;
        self.query(&select, &[tenant.into()], &mut |_| {
            is_locked = true;
            Ok(())
        })?;
        Ok(is_locked)
    }

    fn for_update(&self) -> &'static str {
        "FOR UPDATE"
    }

    fn indexed_by(&self, _: &str) -> String {
        String::new()
    }
}

impl ToSql for Value<'_> {
    fn to_sql(&self, is: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        match self {
            Value::Int(number) => number.to_sql_checked(is, out),
            Value::Text(text) => text.to_sql_checked(is, out),
            Value::Decimal(text) => text.to_sql_checked(is, out),
            Value::Bytes(bytes) => bytes.to_sql_checked(is, out),
        }
    }

    /// The variant decides, in `to_sql`.
    fn accepts(_: &Type) -> bool {
        true
    }

    to_sql_checked!();
}

impl Row for tokio_postgres::Row {
    fn optional_int(&self, at: usize) -> Result<Option<i64>, StoreError> {
        Ok(match self.columns().get(at).map(|column| column.type_()) {
            Some(&Type::INT2) => self.try_get::<_, Option<i16>>(at)?.map(i64::from),
            Some(&Type::INT4) => self.try_get::<_, Option<i32>>(at)?.map(i64::from),
            _ => self.try_get(at)?,
        })
    }

    fn optional_text(&self, at: usize) -> Result<Option<&str>, StoreError> {
        Ok(self.try_get(at)?)
    }

    fn bytes(&self, at: usize) -> Result<&[u8], StoreError> {
        Ok(self.try_get(at)?)
    }
}
