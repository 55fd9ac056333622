//! The events of one file: the headers that make them an upload, and the outcome that they will have.
//!
//! The stores normalise these records when they read them. The command applies the same rules, so that it can report
//! rejections and hints as a gateway does.

use super::PipelineRules;
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use strandline_client::{Client, Header, Record};
use strandline_ingest::normalise::{NormalisedEvent, Review, RowCounter, Sender};
use strandline_ingest::record::{REPEAT, ROW, TENANT, UPLOAD, upload_id};
use strandline_ingest::tenant::Tenant;

/// Equal lines are counted among at least this many different ones before them.
const REMEMBERED: usize = 100_000;
/// A row may be dated this long after its upload, because of time zones and weekends.
const DATED_AHEAD_MS: i64 = 7 * 86_400_000;

/// The events of a file so far.
pub struct Upload<'r> {
    /// The id by which the events can be taken back.
    pub id: String,
    /// Whether the file is a table. The thread that reads it sets this.
    pub is_table: Arc<AtomicBool>,
    rows: RowCounter,
    /// Whether a row may be stored with the identity that it had before version 4 of the rules.
    may_count_twice: bool,
    /// Number of lines with each digest: of the recent lines, and of those before.
    lines: [HashMap<u64, u64>; 2],
    rules: &'r PipelineRules,
    sender: Sender,
    review: Review<'r>,
    /// Number of rejected events, and the reason of the first.
    rejected: Option<(u64, String)>,
}

impl<'r> Upload<'r> {
    /// Begins an upload whose records all have these `headers`. Fails if they name an invalid tenant.
    pub fn new(client: &Client, rules: &'r PipelineRules, headers: &[Header]) -> Result<Self, String> {
        let mut sender = Sender { tenant: Tenant::default(), may_name_tenant: true };
        if let Some(header) = headers.iter().find(|header| header.key == TENANT.as_bytes()) {
            let name = String::from_utf8_lossy(header.value.as_deref().unwrap_or_default());
            let tenant = Tenant::parse(&name).map_err(|why| format!("the header {TENANT}: {why}"))?;
            sender = Sender { tenant, may_name_tenant: false };
        }
        let review = Review::new(&rules.active, &rules.latest);
        Ok(Upload {
            id: upload_id(client),
            is_table: Arc::default(),
            rows: RowCounter::default(),
            may_count_twice: false,
            lines: Default::default(),
            rules,
            sender,
            review,
            rejected: None,
        })
    }

    /// Judges the event in `line`, and returns its record with the headers of the upload. A rejected event is written,
    /// so that it is kept for audit. The wrapper of a list is not, because the stores would count it.
    pub fn admit(&mut self, number: u64, mut record: Record, line: &[u8]) -> Option<Record> {
        let rules = &self.rules.active;
        let text = String::from_utf8_lossy(line);
        let is_row = self.is_table() && rules.tells_rows_apart();
        let found = if is_row { rules.identify_row(&text, 0) } else { rules.identify(&text, 0) };
        let (_, mut stored) = rules.with_owner(&text, &self.sender, found);
        if is_row {
            let earlier = match &stored {
                Ok(found) => self.rows.add(found),
                Err(_) => self.rows.add_rejected(rules, &text),
            };
            stored = stored.map(|found| found.after_equal_ones(earlier));
            record = record.header(ROW, earlier.to_string());
        } else if rules.tells_rows_apart() {
            // This tells the record from a row that was uploaded with earlier rules.
            record = record.header(ROW, "none");
        }
        let would_count = stored.is_ok();
        let found = stored.and_then(|found| rules.unless_batch(&text, found));
        self.review.add(number, &text, found.as_ref().ok());
        match found {
            Ok(found) => self.may_count_twice |= self.may_be_stored_otherwise(&found),
            Err(rejection) => {
                let (count, _) =
                    self.rejected.get_or_insert_with(|| (0, format!("event {number}: {rejection}")));
                *count += 1;
                if would_count && self.rules.are_known {
                    return None;
                }
            }
        }
        Some(self.mark(record, line))
    }

    /// Whether a row had another identity before version 4 of the rules, and is old enough to have been uploaded then.
    fn may_be_stored_otherwise(&self, found: &NormalisedEvent) -> bool {
        let Some(end_ms) = self.rules.earlier_events_end_ms else { return false };
        let is_old = found.event.time_ms <= end_ms.saturating_add(DATED_AHEAD_MS);
        is_old && found.row.is_some_and(|row| row.is_identified_by_cells)
    }

    fn is_table(&self) -> bool {
        self.is_table.load(Ordering::Acquire)
    }

    /// The number of events that are certainly rejected, and the reason of the first.
    pub fn rejected(&self) -> Option<&(u64, String)> {
        self.rejected.as_ref().filter(|_| self.rules.are_known)
    }

    /// The doubts about the events so far.
    pub fn hints(&self) -> Vec<String> {
        let mut hints = self.review.hints(self.is_table());
        if self.may_count_twice {
            hints.push(
                "the pipeline has events from before version 4 of the rules; rows that were also uploaded then count \
                 twice, so delete one of the uploads (DELETE /api/events?upload=ID)"
                    .to_owned(),
            );
        }
        if !self.rules.are_known
            && let Some((count, first)) = &self.rejected
        {
            hints.push(format!(
                "the rules of the cluster could not be read (topic ingest.rules), and the default rules reject {count} \
                 of the events; the first is {first}"
            ));
        }
        hints
    }

    /// Adds the headers to the record of a line. The pipeline decides whether equal lines are different events.
    fn mark(&mut self, record: Record, line: &[u8]) -> Record {
        let [recent, older] = &mut self.lines;
        if recent.len() >= REMEMBERED {
            *older = std::mem::take(recent);
        }
        let mut hasher = DefaultHasher::new();
        line.hash(&mut hasher);
        let count = recent.entry(hasher.finish()).or_insert_with_key(|key| older.remove(key).unwrap_or(0));
        let record = if *count > 0 { record.header(REPEAT, count.to_string()) } else { record };
        *count += 1;
        record.header(UPLOAD, self.id.clone())
    }
}
