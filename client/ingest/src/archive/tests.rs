//! Rows, files and the catalog, with real directories.

use super::catalog::{Catalog, Entry};
use super::copy::Schedule;
use super::files::{Attempt, Files};
use super::manifest::directory_of;
use super::row::Row;
use super::*;
use crate::normalise::{Amount, Event, EventId};
use crate::store::{Status, StoredEvent, Verdict, Write};
use crate::tenant::Tenant;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::ops::Range;
use strandline_bucket::{Bucket, BucketConfig, Store};
use strandline_client::{ConsumerRecord, Header};
use tempfile::TempDir;

const SOURCE: Source = Source { topic_id: [7; 16], partition: 2 };
const WALL_MS: i64 = 1_800_000_000_000;
const DAY_MS: i64 = 86_400_000;
const AMOUNTS: [&str; 6] =
    ["0", "1200", "-0.5", "0.000000000000000001", "-999999999999999999.999999999999999999", "100.01"];
const TENANTS: [&str; 3] = ["default", "../a/b%2F?#=é", "Default"];

/// A record and its write. Some are as odd as other programs can make them.
fn sample(offset: i64) -> (ConsumerRecord, Write) {
    let original = format!("{{\n\"n\": {offset}, \"text\": \"é\\\"\"}}");
    let (value, timestamp_ms): (Option<Bytes>, _) = match offset % 5 {
        0 => (Some(original.clone().into()), WALL_MS - 5),
        1 => (None, i64::MAX),
        2 => (Some(Bytes::from_static(b"\xff\0")), i64::MIN),
        3 => (Some(Bytes::new()), -1),
        _ => (Some(format!("{{\"amount\":\"1\",\"original\":{original}}}").into()), 0),
    };
    let record = ConsumerRecord {
        topic: "ingest.events".into(),
        partition: SOURCE.partition,
        offset,
        timestamp_ms,
        leader_epoch: 3,
        key: (offset % 2 == 0).then(|| Bytes::from_static(b"\x80key")),
        value,
        headers: vec![Header::new("a", None), Header::new("a", Some(Bytes::from_static(b"\xfe")))],
    };
    let amount = Amount::from_event(AMOUNTS[offset as usize % AMOUNTS.len()]).unwrap();
    let verdict = match offset % 7 {
        1 | 2 => Verdict::Rejected { client: None, reason: "no".into() },
        _ => Verdict::Processed(Event {
            client: "c".into(),
            metric: "m".into(),
            amount,
            time_ms: offset * 1_001,
        }),
    };
    let write = Write {
        offset,
        id: EventId::of(original.as_bytes()),
        tenant: Tenant::parse(TENANTS[offset as usize % TENANTS.len()]).unwrap(),
        received_ms: timestamp_ms,
        redriven: false,
        upload: None,
        undated: false,
        rules: None,
        verdict,
        original: Some(original),
    };
    (record, write)
}

fn attempt(offsets: Range<i64>, format: Format, nonce: u64) -> Attempt {
    let span = Span {
        topic: "ingest.events".into(),
        topic_id: SOURCE.topic_id,
        partition: SOURCE.partition,
        from: offsets.start,
        next: offsets.end,
        epoch: 3,
        start: offsets.start,
    };
    let rows =
        offsets.map(sample).map(|(record, write)| Row::new(&record, &write, None, &mut BTreeSet::new()));
    Attempt::new(span, rows.collect(), format, WALL_MS, nonce).unwrap()
}

/// An archive in a directory that does not exist yet, and direct access to its files.
fn archive() -> (TempDir, Files, Store) {
    let directory = tempfile::tempdir().unwrap();
    let location = directory.path().join("an archive/%41").display().to_string();
    let config = ArchiveConfig { location, ..ArchiveConfig::default() };
    (directory, Files::new(&config).unwrap(), Store::open_archive(&config.bucket()).unwrap())
}

/// Number of files below a directory.
async fn count(directory: &TempDir) -> usize {
    let config = BucketConfig { location: directory.path().display().to_string(), ..BucketConfig::default() };
    Store::open_archive(&config).unwrap().list("").await.unwrap().len()
}

#[tokio::test]
async fn both_formats_give_every_record_back_byte_for_byte() {
    for format in [Format::Jsonl, Format::Parquet] {
        let (directory, files, _) = archive();
        let chunk = files.commit(&attempt(0..210, format, 1)).await.unwrap();
        assert_eq!((chunk.records, chunk.tenants.len(), chunk.newest_ms), (210, 3, WALL_MS));
        let expected: Vec<_> = (0..210).map(|offset| sample(offset).0).collect();
        assert_eq!(files.records(&chunk).await.unwrap(), expected);
        assert_eq!(count(&directory).await, 4, "a file for each tenant, and the manifest");
    }
}

#[tokio::test]
async fn a_missing_or_changed_file_is_found() {
    for format in [Format::Jsonl, Format::Parquet] {
        let (_directory, files, objects) = archive();
        let chunk = files.commit(&attempt(0..30, format, 1)).await.unwrap();
        let data = files.entries(&chunk).await.unwrap().remove(1).path;
        for path in [data, manifest::Manifest::path(SOURCE, 0)] {
            let good = objects.read(&path, u64::MAX).await.unwrap().unwrap();
            let mut flipped = good.to_vec();
            flipped[good.len() / 2] ^= 1;
            let longer = [&good[..], b" "].concat();
            for bad in [None, Some(good.slice(1..)), Some(flipped.into()), Some(longer.into())] {
                objects.delete(&path).await.unwrap();
                if let Some(bad) = bad {
                    objects.create(&path, bad).await.unwrap();
                }
                for error in [files.verify(&chunk).await.err(), files.records(&chunk).await.err()] {
                    assert!(
                        matches!(&error, Some(ArchiveError::Damaged(why)) if why.contains(&path)),
                        "{error:?}"
                    );
                }
            }
            objects.delete(&path).await.unwrap();
            objects.create(&path, good).await.unwrap();
            files.verify(&chunk).await.unwrap();
        }
    }
}

#[tokio::test]
async fn of_two_attempts_at_a_chunk_one_remains() {
    let (directory, files, _) = archive();
    let one = attempt(0..30, Format::Jsonl, 1);
    let other = attempt(0..40, Format::Parquet, 2);
    let (one, other) = tokio::join!(files.commit(&one), files.commit(&other));
    let chunk = one.unwrap();
    assert_eq!(chunk, other.unwrap());
    files.sweep().await.unwrap();
    files.verify(&chunk).await.unwrap();
    assert_eq!(count(&directory).await, 4);
}

#[tokio::test]
async fn an_interrupted_attempt_leaves_neither_a_gap_nor_a_second_copy() {
    for is_published in [false, true] {
        let (directory, files, _) = archive();
        let interrupted = attempt(0..30, Format::Jsonl, 1);
        files.write(&interrupted).await.unwrap();
        files.sweep().await.unwrap();
        assert_eq!(count(&directory).await, 4, "its writer may still commit it");
        assert!(files.find(SOURCE, 0).await.unwrap().is_none());
        if is_published {
            files.publish(&interrupted).await.unwrap();
        }
        let chunk = files.commit(&attempt(0..40, Format::Jsonl, 2)).await.unwrap();
        assert_eq!(chunk.span.next, if is_published { 30 } else { 40 });
        files.sweep().await.unwrap();
        assert_eq!(files.records(&chunk).await.unwrap().len() as i64, chunk.span.next);
        assert_eq!(count(&directory).await, 4);
    }
}

#[tokio::test]
async fn a_chunk_is_not_committed_if_a_file_reads_back_differently() {
    let (_directory, files, objects) = archive();
    let path = "tenant=default/date=2027-01-15/ingest.events-2-000000000000-0000000000000001-0.jsonl.gz";
    objects.create(path, "other".into()).await.unwrap();
    files.commit(&attempt(0..30, Format::Jsonl, 1)).await.unwrap_err();
    assert!(files.find(SOURCE, 0).await.unwrap().is_none());
}

#[tokio::test]
async fn an_archive_keeps_its_first_id_and_refuses_later_versions() {
    let (_directory, files, objects) = archive();
    assert_eq!(files.id().await.unwrap(), None);
    for proposed in ["one", "two"] {
        assert_eq!(files.initialise(proposed.into()).await.unwrap(), "one");
    }
    objects.create(&manifest::Manifest::path(SOURCE, 0), r#"{"version":2}"#.into()).await.unwrap();
    assert!(files.find(SOURCE, 0).await.unwrap_err().to_string().contains("has version 2"));
    objects.read("../outside", 10).await.unwrap_err();
}

#[test]
fn names_of_tenants_stay_one_short_segment() {
    let of = |name: &str| directory_of(&Tenant::parse(name).unwrap());
    assert_eq!([of(".."), of("a/b c%")], ["tenant=..", "tenant=a%2Fb%20c%25"]);
    let [one, other] = ["a", "b"].map(|end| of(&format!("{}{end}", "é".repeat(63))));
    assert!(one != other && one.len() < 255, "{one}");
}

#[test]
fn only_the_record_that_counts_is_processed() {
    let (record, write) = sample(0);
    let stored = |offset, status| StoredEvent {
        id: write.id,
        tenant: write.tenant.clone(),
        status,
        client: None,
        metric: None,
        amount: None,
        time_ms: 0,
        received_ms: write.received_ms,
        reason: Some("full".into()),
        attempts: Some(5),
        original: None,
        topic: record.topic.to_string(),
        partition: record.partition,
        offset,
        expired: false,
    };
    let mut counted = BTreeSet::new();
    let mut row = |redriven, stored: StoredEvent| {
        let event =
            Row::new(&record, &Write { redriven, ..write.clone() }, Some(&stored), &mut counted).event;
        (event.status, event.reason)
    };
    assert_eq!(row(false, stored(0, Status::Failed)), ("failed".into(), Some("full".into())));
    assert_eq!(row(false, stored(9, Status::Processed)), ("duplicate".into(), None));
    assert_eq!(row(true, stored(9, Status::Processed)), ("processed".into(), None));
    assert_eq!(row(true, stored(9, Status::Processed)), ("duplicate".into(), None));
    // The earliest record of an event is processed, even if this store has read another partition first.
    for (later_ms, status) in [(1, "processed"), (-1, "duplicate")] {
        let received_ms = write.received_ms + later_ms;
        let other = StoredEvent { partition: 0, received_ms, ..stored(9, Status::Processed) };
        assert_eq!(Row::new(&record, &write, Some(&other), &mut BTreeSet::new()).event.status, status);
    }
}

fn chunk(offsets: Range<i64>, has_hole: bool) -> Chunk {
    let Source { topic_id, partition } = SOURCE;
    Chunk {
        span: Span {
            topic: "t".into(),
            topic_id,
            partition,
            from: offsets.start,
            next: offsets.end,
            epoch: 0,
            start: offsets.start + i64::from(has_hole),
        },
        sha256: String::new(),
        archived_ms: WALL_MS,
        newest_ms: WALL_MS - 10 * DAY_MS,
        times: Times { first_ms: 0, last_ms: 9 },
        records: 1,
        bytes: 1,
        tenants: ["default", "acme"].map(|name| Tenant::parse(name).unwrap()).into(),
    }
}

#[test]
fn the_catalog_takes_only_chunks_that_continue_their_partition() {
    let mut catalog = Catalog::default();
    for (offsets, has_hole) in
        [(5..9, false), (0..10, false), (0..12, false), (10..10, false), (10..20, true)]
    {
        catalog.apply(Entry::Chunk(chunk(offsets, has_hole)));
    }
    assert_eq!((catalog.chunks.len(), catalog.archived(SOURCE), catalog.gap_ends()[&SOURCE]), (2, 20, 11));
    let from = |offset| catalog.chunk_at(SOURCE, offset).map(|chunk| chunk.span.from);
    assert_eq!([0, 9, 10, 20].map(from), [Some(0), Some(0), Some(10), None]);
}

#[test]
fn the_log_keeps_a_chunk_until_it_is_due_for_every_tenant() {
    for (rules, is_due) in [
        ("details = '9d'", true),
        ("details = '9d'\ntenants.other = 'forever'", true),
        ("details = '9d'\ntenants.acme = '11d'", false),
        ("tenants.acme = '1s'", false),
    ] {
        assert_eq!(
            trim::is_due(&chunk(0..1, false), &toml::from_str(rules).unwrap(), WALL_MS),
            is_due,
            "{rules}"
        );
    }
}

#[test]
fn a_chunk_begins_with_a_due_record_and_takes_those_of_the_next_day() {
    let schedule = Schedule { wall_ms: WALL_MS, period_ms: 30 * DAY_MS };
    let takes =
        |age_hours: i64| [true, false].map(|first| schedule.takes(WALL_MS - age_hours * 3_600_000, first));
    assert_eq!(
        [takes(721), takes(700), takes(695), takes(0)],
        [[true; 2], [false, true], [false; 2], [false; 2]]
    );
    assert_eq!(takes(-2), [true; 2], "a wrong timestamp holds up nothing");
    let recent = chunk(0..1, false);
    assert!(schedule.waits(Some(&recent), 5) && !schedule.waits(Some(&recent), 50_000));
    assert!(!schedule.waits(None, 1) && schedule.waits(None, 0));
    let earlier = Schedule { wall_ms: WALL_MS - 400 * DAY_MS, ..schedule };
    assert!(!earlier.waits(Some(&recent), 1), "the clock was ahead when the last chunk was written");
}
