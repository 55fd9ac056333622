//! The columns of a table that the rules do not read. Such a column may hold a sign, a currency or a quantity, which
//! only the sender can know. So all of them are named, and none is judged.

use super::excerpt;
use serde::Serialize;
use std::fmt;
use utoipa::ToSchema;

/// Most values that are shown for a column.
const MAX_VALUES: usize = 5;

/// A column that has values, and gives no client, metric, amount, time, id or tenant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[schema(as = IngestUnreadColumn)]
pub struct UnreadColumn {
    /// The name in the header.
    name: String,
    /// Its different values, each shortened to 60 characters. Absent if there are more than five.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    values: Option<Vec<String>>,
}

impl UnreadColumn {
    pub(super) fn new(name: String) -> Self {
        UnreadColumn { name, values: Some(Vec::new()) }
    }

    /// Notes the trimmed cell of a row.
    pub(super) fn add(&mut self, cell: &str) {
        let Some(values) = self.values.as_mut().filter(|_| !cell.is_empty()) else { return };
        let value = excerpt(cell);
        if !values.contains(&value) {
            values.push(value);
        }
        if values.len() > MAX_VALUES {
            self.values = None;
        }
    }

    /// Whether all cells so far are blank.
    pub(super) fn is_blank(&self) -> bool {
        self.values.as_ref().is_some_and(Vec::is_empty)
    }
}

impl fmt::Display for UnreadColumn {
    /// Formats the column as `"Currency" ("usd", "jpy")`. The quoting keeps control characters from a terminal.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.name)?;
        let Some(values) = &self.values else { return Ok(()) };
        let quoted: Vec<String> = values.iter().map(|value| format!("{value:?}")).collect();
        write!(f, " ({})", quoted.join(", "))
    }
}
