//! Queries: events, aggregates, offsets.

use super::super::time_range::split_time_range;
use super::*;

const COLUMNS: &str = "SELECT e.id, e.status, e.client, e.metric, e.amount::text, e.time_ms, e.received_ms, e.reason, \
     e.attempts, e.original, s.topic, s.partition, e.position \
     FROM strandline_ingest.events e JOIN strandline_ingest.sources s USING (source)";

/// A WHERE clause and its values.
#[derive(Default)]
struct Conditions {
    sql: String,
    values: Vec<(Box<dyn ToSql + Sync + Send>, Type)>,
}

impl Conditions {
    /// Adds a value and returns its placeholder.
    fn value(&mut self, value: impl ToSql + Sync + Send + 'static, is: Type) -> String {
        self.values.push((Box::new(value), is));
        format!("${}", self.values.len())
    }

    fn add(&mut self, condition: &str) {
        self.sql.push_str(if self.sql.is_empty() { " WHERE " } else { " AND " });
        self.sql.push_str(condition);
    }

    fn compare(&mut self, what: &str, value: impl ToSql + Sync + Send + 'static, is: Type) {
        let place = self.value(value, is);
        self.add(&format!("{what} {place}"));
    }

    fn values(&self) -> Vec<Parameter<'_>> {
        self.values.iter().map(|(value, is)| (&**value as &(dyn ToSql + Sync), is.clone())).collect()
    }
}

pub(super) async fn positions(client: &Client) -> Result<BTreeMap<Source, Position>, StoreError> {
    // Reading the column through JSON works even if it does not exist.
    let select = "SELECT topic_id, partition, next_offset, coalesce((to_jsonb(sources) ->> 'epoch')::integer, -1) \
                  FROM strandline_ingest.sources";
    client.query_typed(select, &[]).await?.iter().map(rows::position).collect()
}

pub(super) async fn totals(client: &Client) -> Result<Totals, StoreError> {
    let select = "SELECT processed, rejected, failed, duplicates FROM strandline_ingest.totals";
    rows::totals(&client.query_typed_one(select, &[]).await?)
}

pub(super) async fn get(
    client: &Client,
    events: &[EventLookup],
) -> Result<BTreeMap<EventId, StoredEvent>, StoreError> {
    let ids: Vec<&[u8]> = events.iter().map(|sought| sought.id.bytes().as_slice()).collect();
    let rows =
        client.query_typed(&format!("{COLUMNS} WHERE e.id = ANY($1)"), &[(&ids, Type::BYTEA_ARRAY)]).await?;
    rows.iter().map(|row| rows::event(row).map(|event| (event.id, event))).collect()
}

pub(super) async fn list(client: &Client, filter: &EventFilter) -> Result<Vec<StoredEvent>, StoreError> {
    let mut conditions = Conditions::default();
    if let Some(name) = &filter.client {
        conditions.compare("e.client =", name.clone(), Type::TEXT);
    }
    if let Some(status) = filter.status {
        // A literal instead of a placeholder, so that the planner can use the partial indexes.
        conditions.add(&format!("e.status = {}", status.number()));
    }
    if let Some(from_ms) = filter.from_ms {
        conditions.compare("e.time_ms >=", from_ms, Type::INT8);
    }
    if let Some(to_ms) = filter.to_ms {
        conditions.compare("e.time_ms <", to_ms, Type::INT8);
    }
    let limit = conditions.value(i64::from(filter.limit), Type::INT8);
    let skip = conditions.value(i64::from(filter.skip), Type::INT8);
    let sql =
        format!("{COLUMNS}{} ORDER BY e.time_ms DESC, e.id DESC LIMIT {limit} OFFSET {skip}", conditions.sql);
    client.query_typed(&sql, &conditions.values()).await?.iter().map(rows::event).collect()
}

pub(super) async fn aggregate(
    client: &Client,
    query: &AggregateQuery,
) -> Result<BTreeMap<GroupKey, Bucket>, StoreError> {
    let segments = split_time_range(query.from_ms, query.to_ms);
    if segments.is_empty() {
        return Ok(BTreeMap::new());
    }
    let mut filters = Conditions::default();
    if let Some(name) = &query.client {
        filters.compare("client =", name.clone(), Type::TEXT);
    }
    if let Some(metric) = &query.metric {
        filters.compare("metric =", metric.clone(), Type::TEXT);
    }
    let also = match filters.sql.strip_prefix(" WHERE ") {
        Some(conditions) => format!(" AND {conditions}"),
        None => String::new(),
    };
    // A single statement sees one snapshot: no event may count in two segments, or in none.
    let mut parts = Vec::with_capacity(segments.len());
    for segment in segments {
        let (from, to) =
            (filters.value(segment.time.start, Type::INT8), filters.value(segment.time.end, Type::INT8));
        parts.push(match segment.level {
            Some(level) => format!(
                "SELECT client, metric, count, sum, min, max FROM strandline_ingest.buckets \
                 WHERE level = {} AND start_ms >= {from} AND start_ms < {to}{also}",
                level.number()
            ),
            None => format!(
                "SELECT client, metric, 1::bigint, amount, amount, amount FROM strandline_ingest.events \
                 WHERE status = {} AND time_ms >= {from} AND time_ms < {to}{also}",
                Status::Processed.number()
            ),
        });
    }
    let name = |wanted, column| if wanted { column } else { "NULL::text" };
    let sql = format!(
        "SELECT {} AS by_client, {} AS by_metric, sum(count)::bigint, sum(sum)::text, min(min)::text, max(max)::text \
         FROM ({}) AS parts (client, metric, count, sum, min, max) GROUP BY by_client, by_metric LIMIT {}",
        name(query.by_client, "client"),
        name(query.by_metric, "metric"),
        parts.join(" UNION ALL "),
        MAX_GROUPS + 1
    );
    let rows = client.query_typed(&sql, &filters.values()).await?;
    if rows.len() > MAX_GROUPS {
        return Err(StoreError::TooManyGroups);
    }
    rows.iter().map(|row| Ok(((row.try_get(0)?, row.try_get(1)?), rows::bucket(row, 2)?))).collect()
}
