//! The table `names`: each tenant numbers its clients and its metrics from 1, without gaps.

use crate::store::sql::{Row, Sql, collect_each, unexpected, values};
use crate::store::{StoreError, Tenant};
use std::collections::HashMap;

/// Whether a name is a client's or a metric's. The number is stored.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Client,
    Metric,
}

fn read(row: &dyn Row) -> Result<(String, u32), StoreError> {
    Ok((row.text(0)?.to_owned(), u32::try_from(row.int(1)?).map_err(|_| unexpected("the number of a name"))?))
}

/// The clients or the metrics that a transaction has met. Each gets an index first, and a number in
/// [`resolve`](Self::resolve).
pub(super) struct Names<'a> {
    tenant: &'a Tenant,
    kind: Kind,
    /// Highest number in the table.
    stored: i64,
    indexes: HashMap<String, u32>,
    /// Names that the table lacks. Their numbers follow `stored`.
    new: Vec<String>,
}

impl<'a> Names<'a> {
    pub(super) fn new(tenant: &'a Tenant, kind: Kind, stored: i64) -> Self {
        Names { tenant, kind, stored, indexes: HashMap::new(), new: Vec::new() }
    }

    pub(super) fn index(&mut self, name: &str) -> u32 {
        self.indexes.get(name).copied().unwrap_or_else(|| {
            let index = self.indexes.len() as u32;
            self.indexes.insert(name.to_owned(), index);
            index
        })
    }

    /// Returns the number for each index. Names that the table lacks get the next free numbers.
    pub(super) fn resolve(&mut self, sql: &dyn Sql) -> Result<Vec<u32>, StoreError> {
        let mut names: Vec<(String, u32)> = std::mem::take(&mut self.indexes).into_iter().collect();
        names.sort_unstable();
        let keys: Vec<_> =
            names.iter().map(|(name, _)| values![name.as_str(), self.kind as i64, self.tenant]).collect();
        let select = "SELECT name, number FROM names WHERE name = $1 AND kind = $2 AND tenant = $3";
        let known: HashMap<String, u32> = collect_each(sql, select, &keys, read)?.into_iter().collect();
        let mut numbers = vec![0; names.len()];
        for (name, index) in names {
            numbers[index as usize] = match known.get(&name) {
                Some(number) => *number,
                None => {
                    self.new.push(name);
                    u32::try_from(self.highest()).map_err(|_| unexpected("a number of names"))?
                }
            };
        }
        Ok(numbers)
    }

    /// Highest number, including the new names.
    pub(super) fn highest(&self) -> i64 {
        self.stored.saturating_add(self.new.len() as i64)
    }

    fn numbered_new(&self) -> impl Iterator<Item = (&String, i64)> {
        self.new.iter().zip(self.stored.saturating_add(1)..)
    }

    /// Stores the new names.
    pub(super) fn insert_new(&self, sql: &dyn Sql) -> Result<(), StoreError> {
        let rows = self
            .numbered_new()
            .map(|(name, number)| values![name.as_str(), self.kind as i64, self.tenant, number]);
        sql.insert("names (name, kind, tenant, number)", "", &rows.collect::<Vec<_>>())
    }

    /// The names for numbers, and possibly others.
    pub(super) fn look_up(
        &self,
        sql: &dyn Sql,
        mut numbers: Vec<u32>,
    ) -> Result<HashMap<u32, String>, StoreError> {
        numbers.sort_unstable();
        numbers.dedup();
        let keys: Vec<_> =
            numbers.iter().map(|number| values![i64::from(*number), self.kind as i64, self.tenant]).collect();
        let select = "SELECT name, number FROM names WHERE number = $1 AND kind = $2 AND tenant = $3";
        let stored = collect_each(sql, select, &keys, read)?.into_iter().map(|(name, number)| (number, name));
        Ok(stored.chain(self.numbered_new().map(|(name, number)| (number as u32, name.clone()))).collect())
    }
}
