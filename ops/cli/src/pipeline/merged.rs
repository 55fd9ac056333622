//! Finds events that the ingest pipeline will count as one although they differ, so that nobody learns it from
//! sums that are too small.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use strandline_ingest::normalise::{EventId, Rules};

/// Events that are compared, which bounds time and memory.
const COMPARED: usize = 100_000;

/// The events of a file so far.
pub struct Merged<'a> {
    rules: &'a Rules,
    /// Digest of the text of the first event with each identity.
    texts: HashMap<EventId, u64>,
    compared: usize,
    /// Events that count as one with an earlier one of different text.
    count: usize,
    /// Events that count as one with an earlier one of the same text.
    equal: usize,
    /// The warning about the first event that hides a list of events.
    batch: Option<String>,
}

impl<'a> Merged<'a> {
    pub fn new(rules: &'a Rules) -> Self {
        Merged { rules, texts: HashMap::new(), compared: 0, count: 0, equal: 0, batch: None }
    }

    /// Adds events, one in each line.
    pub fn add(&mut self, lines: &[u8]) {
        for line in lines.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii) {
            if line.is_empty() || self.compared == COMPARED {
                continue;
            }
            self.compared += 1;
            let found = std::str::from_utf8(line).ok().and_then(|text| self.rules.identify(text, 0).ok());
            if self.batch.is_none()
                && let Some(found) = &found
                && let Some(list) = self.rules.batch(&String::from_utf8_lossy(line), found)
            {
                self.batch = Some(format!(
                    "warning: event {} counts as one although {list}; if those are events, send the list alone",
                    self.compared
                ));
            }
            // Without a time and an id, each arrival is another event.
            let Some(found) = found.filter(|found| found.has_time || found.own_id.is_some()) else {
                continue;
            };
            let mut hasher = DefaultHasher::new();
            line.hash(&mut hasher);
            let digest = hasher.finish();
            self.equal += usize::from(!found.is_log_line && self.texts.get(&found.id()) == Some(&digest));
            self.count += usize::from(*self.texts.entry(found.id()).or_insert(digest) != digest);
        }
    }

    /// A warning if there are such events. In a table, equal rows are among them.
    pub fn warning(&self, is_table: bool) -> Option<String> {
        let count = self.count + if is_table { self.equal } else { 0 };
        let merged = (count > 0).then(|| {
            format!(
                "warning: {} of the first {} events agree with an earlier one in client, metric, amount and time, and \
                 will count once with it; if they are different events, give each an id (ops/docs/develop/ingest.md)",
                count, self.compared
            )
        });
        self.batch.clone().into_iter().chain(merged).reduce(|one, other| format!("{one}\n{other}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_ingest::normalise::RulesConfig;

    #[test]
    fn only_different_events_with_one_identity_are_worth_a_warning() {
        let rules = Rules::compile(RulesConfig::default()).unwrap();
        let warning = |lines: &str| {
            let mut merged = Merged::new(&rules);
            merged.add(lines.as_bytes());
            merged.warning(false)
        };
        let event = |more: &str| format!("{{\"client\":\"a\",\"amount\":1{more}}}\n");
        assert_eq!(warning(&event(",\"ts\":0").repeat(2)), None, "sent twice");
        assert_eq!(warning(&event("").repeat(2)), None, "without a time");
        assert_eq!(warning(&(event(",\"ts\":0,\"id\":1") + &event(",\"ts\":0,\"id\":2"))), None);
        let found = warning(&(event(",\"ts\":0,\"place\":1") + &event(",\"ts\":0,\"place\":2")));
        assert!(found.is_some_and(|text| text.contains("1 of the first 2 events")));
    }
}
