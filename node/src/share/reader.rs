//! A queue's reads from its log: to admit records, to deliver them, and for their dead letters.

use super::batches::{Batch, LogView};
use super::queue::Queue;
use crate::error::ServeError;
use bytes::Bytes;
use std::hash::{DefaultHasher, Hasher};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use strandline_core::share::{RecordFacts, Rules, UPCOMING_MAX};
use strandline_metadata::share::Due;
use strandline_record::{Isolation, LeaderEpoch, Offset, Record, deliver_at};

/// Bytes to read for each record that is wanted, and the bounds of such a read.
const RECORD_BYTES: usize = 1 << 10;
const READ_BYTES: Range<usize> = 16 << 10..512 << 10;
/// Bytes after which [`Reader::fill`] lets others have their turn.
const TURN_BYTES: usize = 2 << 20;
/// Time after which a delivery takes no further batch. Each of its records may need a read of its own.
const PREPARE_TIME: std::time::Duration = std::time::Duration::from_millis(50);
/// Time after which a read counts as failing, because its fetch may give up before it ends.
const SLOW_READ: std::time::Duration = std::time::Duration::from_secs(3);

/// The state that one [`Reader`] leaves for the next.
#[derive(Default)]
pub(super) struct ReaderState {
    /// Whether the last delivery left out some delayed records. No more are admitted while those are
    /// available: deliveries take the lowest offsets, so later times would overtake them again and again.
    has_leftovers: bool,
}

/// The reason why [`Reader::fill`] returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FillOutcome {
    /// Enough records are available, or there are no more.
    Complete,
    /// The turn has read its bytes. Another turn may find more records.
    Interrupted,
}

/// Exclusive access to a queue's reads and cursors. Fetches get it in the order of their arrival.
pub(super) struct Reader<'a> {
    queue: &'a Queue,
    /// `None` in a reader that moves no cursor.
    turn: Option<tokio::sync::MutexGuard<'a, ReaderState>>,
    rules: Rules,
    view: LogView,
    isolation: Isolation,
    visible: Range<Offset>,
    /// Whether the keys or the headers of records matter.
    needs_content: bool,
    has_delays: bool,
    /// Bytes that this turn has read from the log.
    read_bytes: usize,
}

/// Records that are ready to be locked and sent.
#[derive(Default)]
pub(super) struct PreparedRecords {
    pub batches: Vec<Bytes>,
    pub bytes: usize,
    /// Each with the leader epoch of its batch.
    pub offsets: Vec<(Offset, LeaderEpoch)>,
}

impl<'a> Reader<'a> {
    /// Waits for the turn, and tells the queue its present settings and the visible offsets.
    pub async fn new(queue: &'a Queue) -> Result<Self, ServeError> {
        let turn = queue.turn.lock().await;
        let reader = Reader { turn: Some(turn), ..Reader::beside(queue).await? };
        queue.change(|core, now| {
            core.set_rules(reader.rules);
            core.set_visible(reader.visible.clone());
            core.tick(now);
        });
        Ok(reader)
    }

    /// Returns a reader of single records, for which no fetch waits.
    pub async fn beside(queue: &'a Queue) -> Result<Self, ServeError> {
        let (rules, is_committed) = queue.rules()?;
        let isolation = if is_committed { Isolation::Committed } else { Isolation::Uncommitted };
        let visible = queue.partition.visible(queue.epoch, isolation).await?;
        let view = LogView { tp: queue.partition.tp(), epoch: queue.epoch, is_committed };
        let has_delays = queue.partition.has_delays();
        let needs_content = rules.is_ordered || has_delays;
        Ok(Reader {
            queue,
            turn: None,
            rules,
            view,
            isolation,
            visible,
            needs_content,
            has_delays,
            read_bytes: 0,
        })
    }

    /// Admits records until `wanted` are available or there are no more, within the bytes of one turn.
    pub async fn fill(&mut self, wanted: usize) -> Result<FillOutcome, ServeError> {
        let has_enough = self.turn.as_ref().is_some_and(|turn| turn.has_leftovers)
            && self.queue.inspect(|core| core.available() > 0);
        let wanted = if has_enough { 0 } else { wanted };
        while self.read_bytes < TURN_BYTES {
            let (unread, lacking) = self.queue.inspect(|core| (core.unread(), core.lacking(wanted)));
            if let Some(offset) = unread {
                self.read_open(offset).await?;
            } else if !self.advance(lacking).await? {
                return Ok(FillOutcome::Complete);
            }
            tokio::task::coop::consume_budget().await;
        }
        Ok(FillOutcome::Interrupted)
    }

    /// Gives each cursor one turn, for at most `most` records. Returns whether one has moved.
    async fn advance(&mut self, most: usize) -> Result<bool, ServeError> {
        let queue = self.queue;
        if let Some((after, offsets)) = queue.inspect(|core| core.wanted_scan()) {
            let after = (after.time_ms, after.offset);
            let scan = queue.partition.due_after(queue.epoch, after, offsets, UPCOMING_MAX).await?;
            let earliest =
                scan.earliest.into_iter().map(|(time_ms, offset)| Due { time_ms, offset }).collect();
            queue.change(|core, _| core.scanned(earliest, scan.count, scan.lowest_offset));
        }
        if most == 0 {
            return Ok(false);
        }
        let (due, next) = queue.change(|core, now| (core.admit_due(most, now), core.unadmitted()));
        if due > 0 {
            // If this turn ends before it has read their keys, the task must do so.
            queue.wake();
        }
        let Some(next) = next else { return Ok(due > 0) };
        let ahead =
            most.saturating_mul(RECORD_BYTES).max(self.read_bytes).clamp(READ_BYTES.start, READ_BYTES.end);
        let batch = self.batch(next, ahead, self.needs_content).await?;
        let records = batch.records(next).map(|record| (record.offset, self.facts(&record)));
        let end = queue.change(|core, now| {
            let mut after_jump = Vec::new();
            core.admit(
                &mut records.inspect(|&(offset, facts)| {
                    if now.may_follow_jump(facts) && queue.common.is_lasting() {
                        after_jump.push((offset, facts));
                    }
                }),
                batch.header.next_offset().min(self.visible.end),
                most,
            );
            for (offset, facts) in after_jump {
                core.note_after_jump(offset, facts);
            }
            core.tick(now);
            core.next_offset()
        });
        let gaps = batch.gaps(next..end);
        if gaps > 0 && queue.partition.compacts_records() {
            queue.change(|core, _| core.passed_gaps(gaps));
        }
        Ok(true)
    }

    /// Moves `next` beyond a visible offset, as far as the open list has room.
    pub async fn pass(&mut self, offset: Offset) -> Result<(), ServeError> {
        while let Some(next) = self.queue.inspect(|core| core.unadmitted()).filter(|next| *next <= offset) {
            self.advance(offset.0.abs_diff(next.0) as usize + 1).await?;
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    }

    /// The end of the records that the group may see.
    pub fn end(&self) -> Offset {
        self.visible.end
    }

    /// Counts the markers and aborted records from an offset on, as far as one turn reads.
    pub async fn count_hidden(&mut self, mut from: Offset) -> Result<u64, ServeError> {
        let mut hidden = 0;
        while self.visible.contains(&from) && !self.is_spent() {
            let batch = self.batch(from, READ_BYTES.end, false).await?;
            let end = batch.header.next_offset();
            hidden += if batch.is_hidden { end.0.abs_diff(from.0) } else { 0 };
            from = end;
        }
        Ok(hidden)
    }

    /// Admits records up to one that an earlier leader has delivered without saving that. Returns whether it
    /// could.
    pub async fn admit_up_to(&mut self, offset: Offset) -> Result<bool, ServeError> {
        if offset >= self.visible.end {
            return Ok(false);
        }
        let time_ms = self.record(offset).await?.and_then(|record| self.facts(&record).deliver_at_ms);
        loop {
            let is_admitted = self.queue.inspect(|core| {
                let is_reached = time_ms.is_none_or(|time_ms| core.due() >= Due { time_ms, offset });
                core.has_admitted(offset).unwrap_or(is_reached)
            });
            if is_admitted || !self.advance(16).await? {
                return Ok(is_admitted);
            }
        }
    }

    /// Tells the queue the properties of an open record, or that it is missing.
    pub async fn read_open(&mut self, offset: Offset) -> Result<(), ServeError> {
        let batch = self.batch_for(&[offset], 1, self.needs_content).await?;
        let facts = batch.record(offset).map(|record| self.facts(&record));
        self.queue.change(|core, _| match facts {
            // The ordering has changed during a read without the turn.
            _ if core.rules().is_ordered != self.rules.is_ordered => {}
            Some(facts) => core.read(offset, facts),
            None => core.found_missing(offset, !batch.is_hidden),
        });
        Ok(())
    }

    /// Reads ascending offsets as far as `max_bytes` allows, and finishes those without a record. With
    /// `is_first`, the first batch may be larger.
    pub async fn prepare(
        &mut self,
        mut offsets: &[Offset],
        max_bytes: usize,
        is_first: bool,
    ) -> Result<PreparedRecords, ServeError> {
        let mut prepared = PreparedRecords::default();
        let began = tokio::time::Instant::now();
        let last = offsets.last().copied();
        while !offsets.is_empty() && (prepared.bytes == 0 || began.elapsed() < PREPARE_TIME) {
            let ahead = (offsets.len() * RECORD_BYTES).min(READ_BYTES.start);
            let mut batch = match self.batch_for(offsets, ahead, false).await {
                Err(_) if prepared.bytes > 0 => break,
                batch => batch?,
            };
            let within;
            (within, offsets) =
                offsets.split_at(offsets.partition_point(|it| *it < batch.header.next_offset()));
            let (present, missing): (Vec<Offset>, Vec<Offset>) =
                within.iter().partition(|it| batch.has(**it));
            for offset in missing {
                self.queue.change(|core, _| core.found_missing(offset, !batch.is_hidden));
            }
            if present.is_empty() {
                continue;
            }
            if batch.is_thinned_for(present.len()) {
                batch = self.decode(batch).await?;
            }
            let bytes = batch.bytes_for(&present);
            if prepared.bytes + bytes.len() > max_bytes && !(is_first && prepared.bytes == 0) {
                break;
            }
            prepared.bytes += bytes.len();
            prepared.batches.push(bytes);
            prepared.offsets.extend(present.into_iter().map(|offset| (offset, batch.header.leader_epoch())));
        }
        if let Some(turn) = &mut self.turn {
            turn.has_leftovers = self.has_delays && prepared.offsets.last().map(|it| it.0) != last;
        }
        Ok(prepared)
    }

    /// Returns a record with its content, if the log still has it.
    pub async fn record(&mut self, offset: Offset) -> Result<Option<Record>, ServeError> {
        if !self.visible.contains(&offset) {
            return Ok(None);
        }
        let batch = self.batch(offset, 1, true).await?;
        Ok(batch.record(offset).filter(|_| !batch.is_unreadable()))
    }

    /// Whether this turn has read so much that it should end.
    pub fn is_spent(&self) -> bool {
        self.read_bytes >= TURN_BYTES
    }

    /// Like [`Reader::batch`] for the first of some ascending offsets. The result may lack all other records.
    async fn batch_for(
        &mut self,
        offsets: &[Offset],
        ahead: usize,
        decoded: bool,
    ) -> Result<Arc<Batch>, ServeError> {
        match self.queue.common.batches.extract(self.view, offsets) {
            Some(extract) => Ok(extract),
            None => self.batch(offsets[0], ahead, decoded).await,
        }
    }

    /// Returns the batch of a visible offset. If the cache lacks it, reads about `ahead` bytes.
    async fn batch(&mut self, offset: Offset, ahead: usize, decoded: bool) -> Result<Arc<Batch>, ServeError> {
        let Queue { partition, epoch, common, .. } = self.queue;
        let batch = match common.batches.get(self.view, offset) {
            Some(batch) => batch,
            None => {
                let read = partition.read_visible(*epoch, self.isolation, offset..self.visible.end, ahead);
                let mut read = Box::pin(read);
                let fetched = match tokio::time::timeout(SLOW_READ, &mut read).await {
                    Ok(fetched) => fetched,
                    Err(_) => {
                        self.queue.note_read(offset, Some(format!("the read takes more than {SLOW_READ:?}")));
                        read.await
                    }
                };
                if !matches!(fetched, Err(ServeError::OffsetOutOfRange { .. })) {
                    self.queue.note_read(offset, fetched.as_ref().err().map(ToString::to_string));
                }
                let fetched = fetched?;
                self.read_bytes += fetched.batches.len();
                let first = common.batches.add(self.view, &fetched);
                first
                    .filter(|batch| offset < batch.header.next_offset())
                    .ok_or(ServeError::OffsetNotAvailable)?
            }
        };
        if batch.header.is_transactional() {
            self.queue.has_transactions.store(true, Ordering::Relaxed);
        }
        if decoded || batch.has_gaps() { self.decode(batch).await } else { Ok(batch) }
    }

    async fn decode(&self, batch: Arc<Batch>) -> Result<Arc<Batch>, ServeError> {
        let due = self.has_delays.then(|| self.queue.inspect(|core| core.due()));
        self.queue.common.batches.decode(&self.queue.common.context, self.view, batch, due).await
    }

    pub fn facts(&self, record: &Record) -> RecordFacts {
        // Keys with equal hashes only wait for each other.
        let key = record.key.as_ref().map(|key| {
            let mut hasher = DefaultHasher::new();
            hasher.write(key);
            hasher.finish()
        });
        let deliver_at_ms = if self.has_delays { deliver_at(record).ok().flatten() } else { None };
        RecordFacts { key, timestamp_ms: record.timestamp_ms, deliver_at_ms }
    }
}
