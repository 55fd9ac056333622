//! The records of the rules topic, and the decision which of them count. It depends on the records alone.
//!
//! ```text
//!  {"strandline_rules":1,"revision":{"number","author","comment","time_ms","document","file"}}
//!  {"strandline_rules":1,"start":{"revision","topic_id","time_ms","offsets"}}
//!  {"strandline_rules":1,"removal":{"id","author","tenant","events","cut"}}
//! ```
//!
//! A revision counts if it is valid and has the next number, so the first of two concurrent changes wins. A start has
//! the end offsets of `ingest.events`, taken after its writer has seen the revision. It belongs to that revision and to
//! earlier ones that have no start yet; later starts for them do not count.
//!
//! A reader that has fetched a record of `ingest.events`, and then finds a start for every revision up to the end of
//! this log, knows the record's revision for good: the offsets of every future start are beyond that record.
//!
//! A release that accepts other documents than this one must write another format. Otherwise the two would count
//! different records.
//!
//! The first change creates the topic, with one partition and unlimited retention. If the writer of a revision fails
//! before it has written the start, a gateway adds it after 2 s. Unknown records are skipped, unless their format is
//! newer. Stores, streams and the archive wait at a record of another program while its revision cannot be read.
//!
//! Records from before the first revision are read with the defaults. If the first revision is an import, they are
//! read with the imported file, as the stores had read them until then.

use super::ClusterRules;
use super::document::FileRules;
use crate::copies::{MAX_SKEW_MS, existed_at};
use crate::removal::{Removal, Removals};
use crate::store::{AppliedRules, Reading, Source};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::sync::{Arc, LazyLock};

/// The format of records that every release with this topic reads, or may skip.
const FORMAT: u64 = 1;
/// The format of a revision with `rules.time_zone`.
const FORMAT_WITH_ZONE: u64 = 2;
/// Maximum size of all removals together, in bytes. Their writers stay far below it.
const MAX_REMOVAL_BYTES: usize = 256 << 20;
/// Maximum size of all revisions together, in bytes. Every gateway holds them in memory.
pub(super) const MAX_HISTORY_BYTES: usize = 128 << 20;
/// Maximum size of an author and of a comment, in bytes.
pub(super) const MAX_TEXT_BYTES: usize = 1024;

/// The digest of the rules for records from before the first revision.
static DEFAULT_DIGEST: LazyLock<[u8; 16]> = LazyLock::new(|| ClusterRules::default().reading_digest());

#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    strandline_rules: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<Announcement>,
    #[serde(skip_serializing_if = "Option::is_none")]
    start: Option<Start>,
    #[serde(skip_serializing_if = "Option::is_none")]
    removal: Option<Removal>,
}

/// The content of a revision.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Announcement {
    pub(super) number: u64,
    pub(super) author: String,
    pub(super) comment: String,
    pub(super) time_ms: i64,
    pub(super) document: ClusterRules,
    /// The file that this revision imports.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) file: Option<FileRules>,
}

impl Announcement {
    /// Returns the record, or why readers would skip it.
    pub(super) fn encode(self) -> Result<Bytes, String> {
        let has_zone = self.document.rules.time_zone.is_some()
            || self.file.as_ref().is_some_and(|file| file.rules.time_zone.is_some());
        let strandline_rules = if has_zone { FORMAT_WITH_ZONE } else { FORMAT };
        let record = encode(&Entry { strandline_rules, revision: Some(self), ..Entry::default() });
        let read: Entry = serde_json::from_slice(&record).map_err(|error| error.to_string())?;
        read.revision.iter().try_for_each(Announcement::check)?;
        Ok(record)
    }

    fn check(&self) -> Result<(), String> {
        for (name, text) in [("author", &self.author), ("comment", &self.comment)] {
            if text.len() > MAX_TEXT_BYTES || text.chars().any(char::is_control) {
                return Err(format!("the {name} must be one line of at most {MAX_TEXT_BYTES} bytes"));
            }
        }
        self.document.check()
    }
}

/// The place in `ingest.events` from which a revision applies to the records of other programs.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Start {
    pub(super) revision: u64,
    pub(super) topic_id: [u8; 16],
    pub(super) time_ms: i64,
    /// First offset, by partition. Other partitions begin at 0.
    pub(super) offsets: Vec<i64>,
}

impl Start {
    pub(super) fn encode(self) -> Bytes {
        encode(&Entry { strandline_rules: FORMAT, start: Some(self), ..Entry::default() })
    }

    /// Whether the record was written before this start.
    fn is_after(&self, source: Source, offset: i64, timestamp_ms: i64) -> bool {
        let first = usize::try_from(source.partition).ok().and_then(|partition| self.offsets.get(partition));
        first.is_some_and(|first| offset < *first)
            && existed_at(self.time_ms, source.topic_id == self.topic_id, timestamp_ms)
    }
}

pub(super) fn encode_removal(removal: Removal) -> Bytes {
    encode(&Entry { strandline_rules: FORMAT, removal: Some(removal), ..Entry::default() })
}

fn encode(entry: &Entry) -> Bytes {
    serde_json::to_vec(entry).expect("all keys are strings").into()
}

/// A version of the cluster's rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revision {
    /// Its number, from 1.
    pub number: u64,
    /// The user who made it, as its writer has stated.
    pub author: String,
    /// The reason for it.
    pub comment: String,
    /// Time of the change, in milliseconds since the Unix epoch.
    pub time_ms: i64,
    /// Whether a gateway has imported its file.
    pub is_import: bool,
    /// The record, which takes less memory than the document.
    pub(super) record: Bytes,
    /// See [`ClusterRules::reading_digest`].
    reading_digest: [u8; 16],
}

impl Revision {
    /// The rules.
    pub fn document(&self) -> ClusterRules {
        self.announcement().document
    }

    /// Whether this is the first import of a file, made when the records of a reading existed already. It applies to
    /// them in new stores, but must not change the sums of a running cluster.
    fn is_import_after(&self, reading: &Reading) -> bool {
        let is_first_import = self.number == 1 && self.is_import;
        // Gateways read on until they notice the import, and the clocks of producers differ.
        let is_later =
            reading.first_ms <= self.time_ms && reading.newest_ms <= self.time_ms.saturating_add(MAX_SKEW_MS);
        is_first_import && is_later && reading.rules.revision == 0
    }

    fn announcement(&self) -> Announcement {
        let entry = serde_json::from_slice::<Entry>(&self.record).ok();
        entry.and_then(|entry| entry.revision).expect("the record was parsed before")
    }
}

/// The revisions that count.
#[derive(Clone, Debug, Default)]
pub struct History {
    revisions: Vec<Revision>,
    /// The starts of the first revisions, one for each.
    starts: Vec<Arc<Start>>,
    /// The records that count, in their order.
    records: Vec<Bytes>,
    /// Size of the revisions' records.
    bytes: usize,
    /// Whether a revision was skipped because those before it are missing.
    has_gap: bool,
    /// The format of a record that a later release wrote. Nothing counts after it.
    later_format: Option<u64>,
    removals: Arc<Removals>,
    /// Size of the removals' records.
    removal_bytes: usize,
}

impl History {
    /// Takes the next record of the topic.
    pub(super) fn add(&mut self, record: &[u8]) {
        #[derive(Deserialize)]
        struct Format {
            strandline_rules: u64,
        }
        if self.later_format.is_some() || !record.trim_ascii_start().starts_with(b"{") {
            return;
        }
        match serde_json::from_slice(record).map(|format: Format| format.strandline_rules) {
            Ok(FORMAT | FORMAT_WITH_ZONE) => {}
            Ok(0) | Err(_) => return,
            Ok(later) => {
                self.later_format = Some(later);
                return;
            }
        }
        match serde_json::from_slice(record) {
            Ok(Entry { revision: Some(revision), start: None, removal: None, .. }) => {
                self.add_revision(revision, record)
            }
            Ok(Entry { revision: None, start: Some(start), removal: None, .. }) => {
                self.add_start(start, record)
            }
            Ok(Entry { revision: None, start: None, removal: Some(removal), .. }) => {
                self.add_removal(removal, record)
            }
            _ => {}
        }
    }

    fn add_revision(&mut self, new: Announcement, record: &[u8]) {
        self.has_gap |= new.number > self.newest() + 1;
        if new.number != self.newest() + 1 || !self.has_room(record) || new.check().is_err() {
            return;
        }
        let is_import = new.file.is_some();
        if new.number == 1 && is_import {
            // Until then, the gateways have read every record with their files.
            self.starts.push(Arc::default());
        }
        // A copy, because a slice would keep the whole response in memory.
        let record = Bytes::copy_from_slice(record);
        self.bytes += record.len();
        self.records.push(record.clone());
        let reading_digest = new.document.reading_digest();
        let Announcement { number, author, comment, time_ms, .. } = new;
        self.revisions.push(Revision { number, author, comment, time_ms, is_import, record, reading_digest });
    }

    fn add_start(&mut self, start: Start, record: &[u8]) {
        let Ok(count) = usize::try_from(start.revision) else { return };
        if count > self.starts.len() && count <= self.revisions.len() {
            self.starts.resize(count, Arc::new(start));
            self.bytes += record.len();
            self.records.push(Bytes::copy_from_slice(record));
        }
    }

    fn add_removal(&mut self, removal: Removal, record: &[u8]) {
        let is_valid = (1..=64).contains(&removal.id.len())
            && removal.id.bytes().all(|byte| byte.is_ascii_alphanumeric());
        if is_valid
            && self.removal_bytes + record.len() <= MAX_REMOVAL_BYTES
            && Arc::make_mut(&mut self.removals).add(Arc::new(removal))
        {
            self.removal_bytes += record.len();
            self.records.push(Bytes::copy_from_slice(record));
        }
    }

    /// The removals of events.
    pub(crate) fn removals(&self) -> &Arc<Removals> {
        &self.removals
    }

    /// Whether no record counts.
    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Number of the newest revision; 0 if there is none.
    pub fn newest(&self) -> u64 {
        self.revisions.len() as u64
    }

    /// The revision with this number.
    pub fn get(&self, number: u64) -> Option<&Revision> {
        self.revisions.get(usize::try_from(number.checked_sub(1)?).ok()?)
    }

    /// All revisions, oldest first.
    pub fn revisions(&self) -> &[Revision] {
        &self.revisions
    }

    /// The rules of a revision; the defaults for a number that has none, such as 0.
    pub fn document(&self, number: u64) -> ClusterRules {
        self.get(number).map(Revision::document).unwrap_or_default()
    }

    /// Whether the newest revision has no start yet.
    pub(super) fn is_open(&self) -> bool {
        self.starts.len() < self.revisions.len()
    }

    /// Number of the revision for a record of another program. It is final unless the history [is open](Self::is_open).
    pub(super) fn revision_at(&self, source: Source, offset: i64, timestamp_ms: i64) -> u64 {
        let found = self.starts.iter().rposition(|start| !start.is_after(source, offset, timestamp_ms));
        found.map_or(0, |index| index as u64 + 1)
    }

    /// Whether this history gives some records of a reading other rules than they were read with. It is false for every
    /// reading that was made with this history. `is_current` says whether the topic of the records still exists.
    pub(crate) fn contradicts(&self, reading: &Reading, is_current: bool) -> bool {
        // The revision grows with both the offset and the timestamp.
        let first = self.revision_at(reading.source, reading.first_offset, reading.first_ms);
        let last = self.revision_at(reading.source, reading.last_offset, reading.newest_ms);
        (first..=last).any(|number| match self.get(number) {
            Some(revision) => {
                // The offsets of a later topic say nothing about the records of a deleted one.
                let applies =
                    is_current || self.starts[number as usize - 1].topic_id == reading.source.topic_id;
                applies
                    && revision.reading_digest != reading.rules.digest
                    && !revision.is_import_after(reading)
            }
            // While the cluster had no rules, each gateway has used its own file.
            None => is_current && reading.rules.revision > 0 && *DEFAULT_DIGEST != reading.rules.digest,
        })
    }

    /// Whether a reading was made with a revision that this history lacks. Further records of the topic can only give
    /// an event a later revision.
    pub(crate) fn lacks_revision_of(&self, reading: &Reading) -> bool {
        let AppliedRules { revision: number, digest } = reading.rules;
        let has_other_rules = self.get(number).is_some_and(|revision| revision.reading_digest != digest);
        has_other_rules || self.revision_at(reading.source, reading.first_offset, reading.first_ms) < number
    }

    pub(super) fn has_room(&self, record: &[u8]) -> bool {
        self.bytes + record.len() <= MAX_HISTORY_BYTES
    }

    pub(super) fn has_gap(&self) -> bool {
        self.has_gap
    }

    pub(super) fn later_format(&self) -> Option<u64> {
        self.later_format
    }

    /// The records that turn this history into `longer`; `None` if `longer` does not begin with it.
    pub(super) fn missing_from<'a>(&self, longer: &'a History) -> Option<&'a [Bytes]> {
        longer.records.strip_prefix(self.records.as_slice())
    }

    /// Returns the rules after the import of a gateway's file; `None` if that file was imported before. Only the parts
    /// in which it differs from the file imported last replace those of the newest revision.
    pub(super) fn importing(&self, file: &FileRules) -> Option<ClusterRules> {
        let imports = self.revisions.iter().rev().filter(|revision| revision.is_import);
        let mut imported = imports.filter_map(|revision| revision.announcement().file);
        let last = imported.next().unwrap_or_default();
        if last == *file || imported.any(|earlier| earlier == *file) {
            return None;
        }
        let mut document = self.document(self.newest());
        if file.rules != last.rules {
            document.rules = file.rules.clone();
        }
        if file.schemas != last.schemas {
            document.schemas = file.schemas.clone();
        }
        Some(document)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schemas::SchemaRule;

    const TOPIC: [u8; 16] = [1; 16];

    fn rules(client: &str) -> ClusterRules {
        let mut document = ClusterRules::default();
        document.rules.default_client = Some(client.into());
        document
    }

    fn file(client: &str) -> FileRules {
        FileRules::of(&rules(client))
    }

    fn announce(number: u64, document: ClusterRules, file: Option<FileRules>) -> Bytes {
        let author = "ann".into();
        let comment = String::new();
        Announcement { number, author, comment, time_ms: 5, document, file }.encode().unwrap()
    }

    fn revision(number: u64, client: &str) -> Bytes {
        announce(number, rules(client), None)
    }

    fn start(revision: u64, offsets: &[i64]) -> Bytes {
        Start { revision, topic_id: TOPIC, time_ms: 1_000, offsets: offsets.to_vec() }.encode()
    }

    fn history(records: &[Bytes]) -> History {
        let mut history = History::default();
        records.iter().for_each(|record| history.add(record));
        history
    }

    fn at(history: &History, partition: i32, offset: i64) -> u64 {
        history.revision_at(Source { topic_id: TOPIC, partition }, offset, i64::MAX)
    }

    #[test]
    fn the_first_valid_record_with_the_next_number_counts() {
        let edited =
            |from: &str, to: &str| Bytes::from(String::from_utf8_lossy(&revision(2, "x")).replace(from, to));
        let found = history(&[
            revision(1, "a"),
            revision(1, "lost the race"),
            revision(3, "too early"),
            Bytes::from_static(b"\xff"),
            Bytes::from_static(b"[7]"),
            Bytes::from_static(br#"{"format":7}"#),
            edited("\"max_name_bytes\":256", "\"max_name_bytes\":1"),
            edited("max_name_bytes", "unknown"),
            edited("\"payload_fields\":[", &format!("\"payload_fields\":[\"{}\",", "x".repeat(256 << 10))),
            edited("ann", "\\u001b[2J"),
            revision(2, "b"),
        ]);
        assert_eq!((found.newest(), found.later_format()), (2, None));
        assert_eq!(
            [0, 1, 2].map(|number| found.document(number)),
            [rules("unknown"), rules("a"), rules("b")]
        );
    }

    #[test]
    fn nothing_counts_after_a_record_of_a_later_release() {
        let later = Bytes::from_static(br#"{"strandline_rules":3,"anything":[]}"#);
        let found = history(&[revision(1, "a"), later, revision(2, "b")]);
        assert_eq!((found.newest(), found.later_format()), (1, Some(3)));
    }

    #[test]
    fn the_first_start_after_a_revision_says_from_where_it_applies() {
        let mut records = vec![start(1, &[0]), revision(1, "a")];
        assert!(history(&records).is_open(), "a start before its revision does not count");
        records.extend([start(1, &[10, 5]), start(1, &[99, 99]), revision(2, "b"), revision(3, "c")]);
        records.extend([start(3, &[20, 5]), start(2, &[15, 5])]);
        let found = history(&records);
        assert!(!found.is_open());
        assert_eq!([9, 10, 19, 20].map(|offset| at(&found, 0, offset)), [0, 1, 1, 3]);
        assert_eq!([at(&found, 1, 4), at(&found, 1, 5), at(&found, 2, 0)], [0, 3, 3]);
    }

    /// The reading of the offsets 10 to 19.
    fn reading(revision: u64, client: &str) -> Reading {
        Reading {
            source: Source { topic_id: TOPIC, partition: 0 },
            rules: AppliedRules { revision, digest: rules(client).reading_digest() },
            first_offset: 10,
            first_ms: 500,
            last_offset: 19,
            newest_ms: 600,
        }
    }

    #[test]
    fn only_other_rules_for_records_that_were_read_contradict_a_reading() {
        let contradicts = |later: &[Bytes]| {
            let records = [&[revision(1, "a"), start(1, &[10])], later].concat();
            history(&records).contradicts(&reading(1, "a"), true)
        };
        assert!(!contradicts(&[]));
        assert!(!contradicts(&[revision(2, "b")]), "it has no start yet");
        assert!(!contradicts(&[revision(2, "b"), start(2, &[20])]));
        assert!(contradicts(&[revision(2, "b"), start(2, &[19])]));
        assert!(contradicts(&[revision(2, "b"), start(2, &[12]), revision(3, "a"), start(3, &[14])]));
        let schemas = vec![serde_json::from_str::<SchemaRule>(r#"{"subject":"s"}"#).unwrap()];
        assert!(!contradicts(&[announce(2, ClusterRules { schemas, ..rules("a") }, None), start(2, &[12])]));

        assert!(history(&[]).contradicts(&reading(1, "a"), true), "the revision was cut");
        assert!(!history(&[]).contradicts(&reading(0, "of a file"), true));
        assert!(!history(&[announce(1, rules("a"), Some(file("a")))]).contradicts(&reading(0, "a"), true));
    }

    #[test]
    fn the_first_rules_contradict_only_records_that_were_written_after_them() {
        let set = history(&[revision(1, "a"), start(1, &[20])]);
        assert!(!set.contradicts(&reading(0, "of a file"), true));

        let imported = history(&[announce(1, rules("a"), Some(file("a")))]);
        let time_ms = imported.revisions[0].time_ms;
        let contradicts = |first_ms: i64, newest_ms: i64| {
            imported.contradicts(&Reading { first_ms, newest_ms, ..reading(0, "default") }, true)
        };
        assert!(!contradicts(time_ms, time_ms + 1_000));
        assert!(contradicts(time_ms + 1, time_ms + 1_000));
        assert!(contradicts(time_ms, time_ms + 2 * MAX_SKEW_MS));
    }

    #[test]
    fn a_lost_revision_is_told_from_a_late_one() {
        let lacks = |records: &[Bytes]| history(records).lacks_revision_of(&reading(1, "a"));
        assert!(!lacks(&[revision(1, "a"), start(1, &[10]), revision(2, "b"), start(2, &[10])]));
        assert!(lacks(&[]));
        assert!(lacks(&[revision(1, "a"), start(1, &[20])]), "the same rules were set again");
        assert!(lacks(&[revision(1, "b"), start(1, &[10])]));
        assert!(!history(&[]).lacks_revision_of(&reading(0, "of a file")));
    }

    #[test]
    fn a_revision_in_a_new_topic_does_not_contradict_the_reading_of_a_deleted_one() {
        let deleted = Reading { source: Source { topic_id: [2; 16], partition: 0 }, ..reading(0, "unknown") };
        assert!(!history(&[revision(1, "a"), start(1, &[3])]).contradicts(&deleted, false));
    }

    #[test]
    fn the_digest_that_stores_keep_never_changes() {
        let digest = u128::from_be_bytes(rules("a").reading_digest());
        assert_eq!(format!("{digest:032x}"), "750ec1c2755ac6ee190f2d62468b90f6");
    }

    #[test]
    fn a_restored_topic_keeps_its_revisions_and_a_new_one_gets_the_newest() {
        let found = history(&[revision(1, "a"), start(1, &[10])]);
        let other = Source { topic_id: [2; 16], partition: 0 };
        let at = |offset, timestamp_ms| found.revision_at(other, offset, timestamp_ms);
        assert_eq!([at(9, 900), at(10, 900), at(0, 2_000)], [0, 1, 1]);
    }

    #[test]
    fn a_file_that_becomes_the_first_revision_applies_to_all_earlier_records() {
        let found = history(&[announce(1, rules("a"), Some(file("a"))), start(1, &[10])]);
        assert_eq!((found.is_open(), at(&found, 0, 0)), (false, 1));
    }

    #[test]
    fn each_file_is_imported_once_and_replaces_only_its_edited_parts() {
        let mut found = History::default();
        assert_eq!(found.importing(&FileRules::default()), None, "the defaults need no topic");
        for client in ["a", "b"] {
            let document = found.importing(&file(client)).unwrap();
            assert_eq!(document, rules(client));
            found.add(&announce(found.newest() + 1, document, Some(file(client))));
        }
        let schemas = vec![serde_json::from_str::<SchemaRule>(r#"{"subject":"s"}"#).unwrap()];
        found.add(&announce(3, ClusterRules { schemas: schemas.clone(), ..rules("by hand") }, None));
        assert_eq!([found.importing(&file("a")), found.importing(&file("b"))], [None, None]);
        assert_eq!(
            found.importing(&file("c")),
            Some(ClusterRules { schemas: schemas.clone(), ..rules("c") })
        );
        assert_eq!(
            found.importing(&FileRules::default()),
            Some(ClusterRules { schemas, ..rules("unknown") })
        );
    }

    #[test]
    fn a_history_is_restored_by_its_missing_records_even_if_several_gateways_write_them() {
        let records = [revision(1, "a"), start(1, &[10]), revision(2, "b"), start(2, &[20])];
        let whole = history(&records);
        let mut cut = history(&records[2..]);
        assert!(cut.has_gap() && cut.newest() == 0);
        for record in cut.missing_from(&whole).unwrap() {
            cut.add(record);
            cut.add(record);
        }
        assert_eq!((cut.missing_from(&whole), at(&cut, 0, 15)), (Some(&[][..]), 1));
        assert_eq!(history(&[revision(1, "other")]).missing_from(&whole), None);
    }
}
