use super::*;
use bytes::Bytes;
use strandline_record::{
    BatchBuilder, BatchHeader, BatchLimits, CommittedBatches, Compression, LeaderEpoch, Marker, ProducerId,
    Record, TransactionNumber, TransactionOutcome, committed_in_log, filler_batch, stamp_log_append_time,
    validate_batch, write_base_offset,
};

const WRITER: ProducerIdentity = ProducerIdentity { id: ProducerId(7), epoch: ProducerEpoch(0) };

fn stamp(epoch: i16, base_sequence: i32) -> ProducerStamp {
    ProducerStamp { id: WRITER.id, epoch: ProducerEpoch(epoch), base_sequence }
}

/// A log whose records have one-byte values.
#[derive(Clone, Default)]
struct Log(Vec<Bytes>);

impl Log {
    fn end(&self) -> Offset {
        self.0.last().map_or(Offset::ZERO, |batch| BatchHeader::parse(batch).unwrap().next_offset())
    }

    fn push(mut self, batch: &[u8]) -> Self {
        let mut batch = batch.to_vec();
        write_base_offset(&mut batch, self.end());
        self.0.push(batch.into());
        self
    }

    fn by(self, producer: Option<ProducerStamp>, codec: Compression, values: &str) -> Self {
        let mut builder = BatchBuilder::new(codec);
        builder.set_producer(producer);
        for value in values.bytes() {
            builder.append(value.into(), None, Some(&[value; 100]), &[]);
        }
        self.push(&builder.build())
    }

    fn client(self, values: &str) -> Self {
        self.by(None, Compression::None, values)
    }

    fn link(self, sequence: i32, values: &str) -> Self {
        self.by(Some(stamp(0, sequence)), Compression::None, values)
    }

    fn marker(self) -> Self {
        let outcome = TransactionOutcome::Aborted;
        let number = TransactionNumber(0);
        self.push(&Marker { producer: ProducerId(9), epoch: ProducerEpoch(0), outcome, number }.to_batch(1))
    }

    fn filler(self, count: i64) -> Self {
        self.push(&filler_batch(Offset::ZERO, Offset(count - 1), LeaderEpoch(0)))
    }

    fn read(&self, from: Offset, batches: usize) -> (Bytes, CommittedBatches) {
        let rest = self.0.iter().filter(|batch| BatchHeader::parse(batch).unwrap().next_offset() > from);
        let bytes: Bytes = rest.take(batches).flatten().copied().collect();
        let committed = committed_in_log(&bytes, from, &[]).batches;
        (bytes, committed)
    }

    fn records(&self) -> Vec<Record> {
        self.read(Offset::ZERO, usize::MAX).1.records().collect()
    }
}

/// Surveys as a new leader of a topic that opened at offset 1. Also returns the lowest offset that was read.
fn survey(local: &Log, remote: &Log, is_compacted: bool) -> (Result<SurveyResult, Divergence>, Offset) {
    let mut survey = Survey::new(WRITER.id, Offset(1), None, remote.end());
    let mut lowest = remote.end();
    while let Some(from) = survey.wanted() {
        lowest = lowest.min(from);
        let (fetched, committed) = remote.read(from, 2);
        let (_, own) = local.read(from, 1);
        let own =
            if own.is_empty() { LocalLog::Ended } else { LocalLog::Records { batches: &own, is_compacted } };
        if let Err(divergence) = survey.take(&fetched, &committed, own) {
            return (Err(divergence), lowest);
        }
    }
    (Ok(survey.finish()), lowest)
}

fn opened() -> Log {
    Log::default().client("0")
}

/// Copies `local` piece by piece. Returns the copy and the headers of the batches that were sent.
fn copy(local: &Log, batch_format: BatchFormat) -> (Log, Vec<BatchHeader>) {
    let mut remote = Log::default();
    let mut sequencer = Sequencer::new(WRITER);
    let mut sent = Vec::new();
    while let Some(piece) =
        batch_format.next(&local.read(remote.end(), usize::MAX).1, sequencer.stamp(), sequencer.begins())
    {
        remote = match piece {
            Outgoing::Gap(count) => (0..count).fold(remote, |remote, _| remote.marker()),
            Outgoing::Records { batch, count } => {
                let header = validate_batch(&batch, BatchLimits::producer(usize::MAX)).unwrap();
                assert_eq!((header.base_offset(), header.count()), (Offset::ZERO, count));
                assert_eq!(header.producer(), Some(sequencer.stamp()));
                sequencer.appended(count);
                sent.push(header);
                remote.push(&batch)
            }
        };
    }
    assert_eq!((remote.records(), remote.end()), (local.records(), local.end()));
    (remote, sent)
}

fn counts(sent: &[BatchHeader]) -> Vec<i32> {
    sent.iter().map(BatchHeader::count).collect()
}

#[test]
fn small_batches_are_merged_up_to_the_next_gap() {
    let local = Log::default().client("abc").client("d").marker().filler(3).client("ef").marker();
    assert_eq!(counts(&copy(&local, BatchFormat::default()).1), [1, 3, 2]);
}

#[test]
fn gaps_inside_a_batch_keep_their_offsets() {
    let mut builder = BatchBuilder::new(Compression::Lz4);
    for offset in [1, 2, 5] {
        builder.append_record(&Record { offset: Offset(offset), ..Record::default() });
    }
    assert_eq!(counts(&copy(&opened().push(&builder.build()), BatchFormat::default()).1), [1, 2, 1]);
}

#[test]
fn zstd_becomes_gzip_for_a_broker_without_it() {
    let local = opened().marker().by(None, Compression::Zstd, "abc");
    assert_eq!(copy(&local, BatchFormat::default()).1[1].compression(), Compression::Zstd);
    let mut old = BatchFormat::default();
    old.has_zstd = false;
    assert_eq!(copy(&local, old).1[1].compression(), Compression::Gzip);
}

#[test]
fn a_batch_that_was_too_large_is_split() {
    let mut batch_format = BatchFormat::default();
    batch_format.too_large(500);
    assert_eq!(counts(&copy(&opened().client("abcde"), batch_format).1), [1, 2, 2, 1]);
}

#[test]
fn the_time_of_the_append_is_sent_as_a_producers_time() {
    let mut batch = opened().0[0].to_vec();
    stamp_log_append_time(&mut batch, 99);
    assert_eq!(copy(&Log::default().push(&batch), BatchFormat::default()).1[0].attributes(), 0);
}

#[test]
fn a_new_leader_continues_the_sequence_and_reads_little() {
    let local = opened().client("abcdefg").marker().marker().client("h");
    let remote = opened().link(0, "a").link(1, "bc").link(3, "de").link(5, "fg");
    let found = |end| Ok(SurveyResult { end: Offset(end), next: Some(stamp(0, 7)), has_looked_back: true });
    assert_eq!(survey(&local, &remote, false), (found(8), Offset(5)));
    assert_eq!(survey(&local, &remote.marker().marker(), false).0, found(10));
}

#[test]
fn nothing_is_read_of_a_topic_that_has_just_opened() {
    let nothing = SurveyResult { end: Offset(1), next: None, has_looked_back: true };
    assert_eq!(survey(&opened().client("a"), &opened(), false), (Ok(nothing), Offset(1)));
}

#[test]
fn a_stray_is_found_before_and_after_the_last_batch() {
    let local = opened().client("abbb");
    let begun = opened().link(0, "a");
    let stray = |offset| Err(Divergence { offset: Offset(offset), strays: 1 });
    assert_eq!(survey(&local, &begun.clone().client("x"), false).0, stray(2));
    assert_eq!(survey(&local, &begun.client("x").link(1, "b"), false).0, stray(2));
    assert_eq!(survey(&opened(), &opened().client("x"), false).0, stray(1));
}

#[test]
fn the_copy_continues_after_a_stray_that_was_added_at_its_offset() {
    let local = opened().client("axb");
    let remote = opened().link(0, "a").client("x");
    assert_eq!(survey(&local, &remote, false).0.unwrap().next, Some(stamp(0, 1)));
}

#[test]
fn compaction_excuses_missing_records_but_no_stray_and_no_marker_too_many() {
    let local = opened().filler(2).client("c");
    assert!(survey(&local, &opened().link(0, "a").link(1, "bc"), true).0.is_ok());
    let stray = survey(&local, &opened().link(0, "a").client("x"), true).0;
    assert_eq!(stray, Err(Divergence { offset: Offset(2), strays: 1 }));
    let marker = survey(&local, &opened().link(0, "ab").marker(), true).0;
    assert_eq!(marker, Err(Divergence { offset: Offset(3), strays: 0 }));
}

#[test]
fn a_survey_ends_at_the_log_start_there() {
    let mut survey = Survey::new(WRITER.id, Offset(1), None, Offset(50));
    assert_eq!(survey.wanted(), Some(Offset(49)));
    survey.begins_at(Offset(50));
    assert_eq!(survey.wanted(), None);
}

#[test]
fn a_leader_looks_back_again_after_a_loss_there() {
    let wanted = |equal_to| Survey::new(WRITER.id, Offset(1), Some(Offset(equal_to)), Offset(50)).wanted();
    assert_eq!([wanted(40), wanted(50), wanted(60)], [Some(Offset(40)), None, Some(Offset(49))]);
}

#[test]
fn a_new_epoch_begins_only_when_no_earlier_batch_can_arrive() {
    let mut sequencer = Sequencer::new(WRITER);
    let found = |end, next| SurveyResult { end: Offset(end), next, has_looked_back: true };
    sequencer.refused(SequenceRefusal::OutOfOrder, Offset(5), 0);
    sequencer.interrupted();
    sequencer.refused(SequenceRefusal::OutOfOrder, Offset(5), FIRST_BATCH_PATIENCE_MS);
    assert_eq!(sequencer.stamp(), stamp(0, 0));
    sequencer.refused(SequenceRefusal::OutOfOrder, Offset(5), 2 * FIRST_BATCH_PATIENCE_MS);
    sequencer.surveyed(&found(5, Some(stamp(0, 3))));
    assert_eq!((sequencer.stamp(), sequencer.begins()), (stamp(1, 0), true));
    // Another leader was faster.
    sequencer.surveyed(&found(9, Some(stamp(1, 4))));
    assert_eq!((sequencer.stamp(), sequencer.begins()), (stamp(1, 4), false));
    sequencer.refused(SequenceRefusal::UnknownProducer, Offset(9), 0);
    assert_eq!(sequencer.stamp(), stamp(2, 0));
}
