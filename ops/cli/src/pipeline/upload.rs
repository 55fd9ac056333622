//! The headers that make the events of one file an upload.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use strandline_client::{Client, Record};
use strandline_ingest::record::{REPEAT, UPLOAD, upload_id};

/// Equal lines are counted among at least this many different ones before them.
const REMEMBERED: usize = 100_000;

/// The events of a file so far.
pub struct Upload {
    /// The id by which the events can be taken back.
    pub id: String,
    /// Number of lines with each digest: of the recent lines, and of those before.
    lines: [HashMap<u64, u64>; 2],
}

impl Upload {
    pub fn new(client: &Client) -> Self {
        Upload { id: upload_id(client), lines: Default::default() }
    }

    /// Adds the headers to the record of a line. The pipeline decides whether equal lines are different events.
    pub fn mark(&mut self, record: Record, line: &[u8]) -> Record {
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
