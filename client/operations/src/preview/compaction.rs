//! Counts the records that compaction would remove, by reading their keys.

use super::usage::{FIGURE_TIMEOUT, Offsets};
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hasher};
use strandline_client::{Client, OffsetSpec, ReadOptions};
use tokio::time::timeout;

/// Distinct keys of one partition that a preview keeps in memory, as hashes.
const MAX_KEYS: usize = 250_000;

/// Returns the number of records between the offsets that a later one replaces, and whether all were read.
pub(super) async fn superseded(client: &Client, starts: &Offsets, ends: &Offsets) -> (i64, bool) {
    let mut count = 0;
    let scan = async {
        let options = ReadOptions { max_records: 10_000, ..ReadOptions::default() };
        for (tp, start) in starts {
            let mut next = *start;
            let end = *ends.get(tp)?;
            let mut keys = BTreeSet::new();
            while next < end {
                let page = client.read(tp, OffsetSpec::Offset(next), options).await.ok()?;
                if page.next_offset <= next || keys.len() > MAX_KEYS {
                    return None;
                }
                for record in page.records.iter().filter(|record| record.offset < end) {
                    let Some(key) = &record.key else { continue };
                    let mut hasher = DefaultHasher::new();
                    hasher.write(key);
                    count += i64::from(!keys.insert(hasher.finish()));
                }
                next = page.next_offset;
            }
        }
        Some(())
    };
    let is_complete = timeout(FIGURE_TIMEOUT, scan).await.is_ok_and(|done| done.is_some());
    (count, is_complete)
}
