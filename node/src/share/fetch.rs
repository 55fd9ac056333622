//! One request for records, from its arrival until it has locked some or its time is over.
//!
//! Records are read first and locked afterwards, so that no lock runs while a fetch waits for the disk or for memory. A
//! Kafka fetch waits only briefly while its session has locks, and quotas delay it before it locks: clients send their
//! acknowledgements behind the fetch, and none while they are throttled.
//!
//! An empty fetch waits a quarter of the time since a backlog moved at another node, because some clients ask one node
//! at a time. It waits 1 ms more for each other member, which bounds the empty fetches of a large group.

use super::other_partitions::other_suspect;
use super::queue::Queue;
use super::reader::{FillOutcome, PreparedRecords, Reader};
use super::saves::SAVE_TIMEOUT;
use super::{AcquiredRange, Delivery, Receive, ReceiveResult, Shares};
use crate::error::ServeError;
use crate::partition::FetchWaiter;
use bytes::Bytes;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use strandline_core::share::{Lock, Outcome, Receipt};
use strandline_limits::{Position, Reservation};
use strandline_record::{Offset, TopicPartition};
use tokio::time::Instant;

/// Longest time for the reads of one partition, and for the wait for memory.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The same when the fetch has locks already, which are running.
const FURTHER_READ_TIMEOUT: Duration = Duration::from_millis(100);
/// Responses up to this size may use the memory that is kept for readers at the log end.
const SMALL_BYTES: usize = 64 << 10;
/// Longest random pause of a fetch whose member holds a suspect. It separates nodes that offer one at the same time.
const SUSPECT_PAUSE_MS: u64 = 50;
/// Pauses between the looks at whether the other nodes have given their suspects back.
const YIELD_PAUSES_MS: [u64; 5] = [2, 8, 30, 100, 0];
/// The bits of a serial that have the lock's duration, so that a later leader renews it by as much.
pub(super) const LOCK_MS_MASK: u64 = (1 << 26) - 1;

struct Fetch<'a> {
    request: &'a Receive,
    /// The place among the waiting fetches.
    ticket: u64,
    lock: Lock,
    queues: Vec<Arc<Queue>>,
    /// Records that go back to their queues if the fetch is dropped.
    deliveries: Vec<(Arc<Queue>, Delivery)>,
    records_left: usize,
    bytes_left: usize,
    /// Whether its only delivery is a suspect, see `Rules::is_suspect`.
    has_suspect: bool,
    /// Whether it has passed over a queue because its member holds a suspect.
    is_barred: bool,
}

impl Shares {
    /// Locks records of partitions that the client may read. Cancel safe.
    pub fn receive<'a>(&'a self, request: &'a Receive, lock: Duration) -> BoxFuture<'a, ReceiveResult> {
        Box::pin(async move {
            let context = &self.common.context;
            let deadline = context.clock.shared_deadline(request.wait);
            let random = context.random_u64();
            let duration_ms = lock.as_millis() as u64;
            let serial = (random & !LOCK_MS_MASK) | duration_ms;
            let mut fetch = Fetch {
                request,
                ticket: self.tickets.fetch_add(1, Ordering::Relaxed),
                lock: Lock { member: request.member.clone(), serial, duration_ms, origin: None },
                queues: Vec::new(),
                deliveries: Vec::new(),
                records_left: request.max_records,
                bytes_left: request.max_bytes,
                has_suspect: false,
                is_barred: false,
            };
            let mut errors = self.begin(&request.group, &request.partitions).await;
            // Partitions take turns at being first (KAFKA-17951).
            let (later, sooner) =
                request.partitions.split_at(random as usize % request.partitions.len().max(1));
            for &tp in sooner.iter().chain(later) {
                match self.broker.check_contact(tp).and_then(|()| self.open(&request.group, tp)) {
                    Ok(queue) => fetch.queues.push(queue),
                    Err(error) => _ = errors.entry(tp).or_insert(error),
                }
            }
            for queue in &fetch.queues {
                errors.remove(&queue.partition.tp());
                if let Some(member) = &request.member {
                    queue.save_time();
                    if queue.change(|core, now| core.member_fetches(member, request.is_new_session, now)) {
                        queue.wake();
                    }
                } else {
                    queue.keep_alive();
                }
            }
            let mut results: Vec<_> = errors.into_iter().map(|(tp, error)| (tp, Err(error))).collect();
            let waiter = FetchWaiter::new();
            let memory = context.responses.reservation(&request.recipient);
            let began = Instant::now();
            let mut move_on = std::pin::pin!(self.work_is_elsewhere(request));
            loop {
                fetch.visit_queues(&waiter, &memory, &mut results).await;
                if fetch.has_suspect && request.member.is_some() && self.common.is_lasting() {
                    Box::pin(fetch.confirm_suspect()).await;
                }
                if !(results.is_empty() && fetch.deliveries.is_empty()) {
                    break;
                }
                let mut until = deadline;
                if std::mem::take(&mut fetch.is_barred) {
                    let pause = Duration::from_millis(1 + context.random_u64() % SUSPECT_PAUSE_MS);
                    until = until.min(Instant::now() + pause + began.elapsed() / 4);
                }
                let is_over = Instant::now() >= deadline
                    || tokio::select! {
                        biased;
                        woken = tokio::time::timeout_at(until, waiter.woken()) => woken.is_err() && until == deadline,
                        () = &mut move_on => true,
                    };
                if is_over {
                    let by_receipt = fetch.queues.iter().filter(|_| request.member.is_none());
                    results.extend(
                        by_receipt.filter_map(|queue| Some((queue.partition.tp(), Err(full(queue)?)))),
                    );
                    break;
                }
            }
            results.extend(fetch.deliveries.drain(..).map(|(queue, it)| (queue.partition.tp(), Ok(it))));
            ReceiveResult { partitions: results, lock, memory }
        })
    }
}

/// The error of a queue whose open list is full of records that nobody can work on.
fn full(queue: &Queue) -> Option<ServeError> {
    let (offset, most) = queue.inspect(|core| Some((core.stuck_at()?, core.rules().open_max)))?;
    let group = &queue.group;
    let topic = queue.partition.topic();
    let number = queue.partition.tp().partition;
    Some(ServeError::QueueFull(format!(
        "group {group} has reached the limit of {most} unfinished records in {topic}/{number}, from offset \
         {offset} on; they wait for a backoff, their key or their dead letter, and later records wait in the \
         topic; see `strandline queue describe`"
    )))
}

impl Fetch<'_> {
    /// Tries each queue at which the fetch does not wait, and begins to wait at those without records.
    async fn visit_queues(
        &mut self,
        waiter: &Arc<FetchWaiter>,
        memory: &Reservation,
        errors: &mut Vec<(TopicPartition, Result<Delivery, ServeError>)>,
    ) {
        for queue in self.queues.clone() {
            let is_first = self.deliveries.is_empty();
            if !is_first && (self.records_left == 0 || self.bytes_left == 0) {
                break;
            }
            if queue.has_fetch(self.ticket) {
                continue;
            }
            let limit = if is_first { READ_TIMEOUT } else { FURTHER_READ_TIMEOUT };
            if self.must_pass(&queue) {
                self.is_barred = true;
                continue;
            }
            match tokio::time::timeout(limit, self.take(&queue, memory, is_first)).await {
                Err(_) if !is_first => break,
                // Retention has overtaken the read, and the next one begins at the new start.
                Ok(Ok(()) | Err(ServeError::OffsetOutOfRange { .. })) | Err(_) => {}
                Ok(Err(error)) => errors.push((queue.partition.tp(), Err(error))),
            }
            if self.deliveries.is_empty() {
                queue.add_fetch(self.ticket, waiter, self.request.max_records);
            }
        }
    }

    /// Whether the member holds a suspect of this queue, or holds one elsewhere and would get another.
    fn must_pass(&self, queue: &Queue) -> bool {
        let Some(member) = self.request.member.as_deref() else { return false };
        let (holds, is_next) = queue.inspect(|core| {
            (core.holds_suspect(member), core.choose(1, true).first().is_some_and(|it| core.is_suspect(*it)))
        });
        holds || is_next && other_suspect(queue, member).is_some()
    }

    /// Gives a suspect back unless it is the member's only one. Clients fetch from all nodes at once, so each
    /// node saves its lock first and then looks for others; of two nodes, the later one sees both locks.
    /// If both do, the lower partition waits for the other to yield.
    async fn confirm_suspect(&mut self) {
        let (Some(member), Some((queue, _))) = (&self.request.member, self.deliveries.first()) else {
            return;
        };
        let is_alone = async {
            let is_saved = queue.save_all_locks().await;
            for pause_ms in YIELD_PAUSES_MS {
                if !is_saved || queue.common.context.metadata.linearize().await.is_err() {
                    break;
                }
                match other_suspect(queue, member) {
                    None => return true,
                    Some(other) if other < queue.partition.tp() => break,
                    Some(_) => tokio::time::sleep(Duration::from_millis(pause_ms)).await,
                }
            }
            false
        };
        if !tokio::time::timeout(SAVE_TIMEOUT, is_alone).await.unwrap_or(false) {
            self.give_back();
            (self.records_left, self.bytes_left) = (self.request.max_records, self.request.max_bytes);
            (self.has_suspect, self.is_barred) = (false, true);
        }
    }

    /// Reads records of one queue, and then locks them.
    async fn take(
        &mut self,
        queue: &Arc<Queue>,
        memory: &Reservation,
        is_first: bool,
    ) -> Result<(), ServeError> {
        let mut awaited_memory = None;
        loop {
            let wanted = self.records_left.max(1);
            let mut reader = Reader::new(queue).await?;
            let filled = match reader.fill(wanted).await {
                Ok(filled) => filled,
                // The records in front of one that cannot be read are delivered first.
                Err(ServeError::DamagedRange(_) | ServeError::Storage(_))
                    if queue.inspect(|core| core.available() > 0) =>
                {
                    FillOutcome::Complete
                }
                Err(error) => return Err(error),
            };
            let offsets = queue.inspect(|core| core.choose(wanted, is_first));
            let may_find_more = offsets.is_empty() && filled == FillOutcome::Interrupted;
            if may_find_more && is_first && self.request.wait.is_zero() {
                continue;
            }
            if offsets.is_empty() || queue.common.is_paused() {
                return Ok(());
            }
            // The task waits for the turn, and then sees what is left.
            queue.wake();
            if self.request.max_records == 0 {
                self.deliveries.push((queue.clone(), Delivery::default()));
                return Ok(());
            }

            let max_bytes = self.bytes_left.min(memory.room());
            let prepared = match reader.prepare(&offsets, max_bytes, is_first).await {
                Ok(prepared) => prepared,
                Err(_) if queue.inspect(|core| core.set_aside().any(|offset| offset == offsets[0])) => {
                    continue;
                }
                Err(error) => return Err(error),
            };
            let bytes = prepared.bytes;
            let position = if bytes <= SMALL_BYTES { Position::Tail } else { Position::Behind };
            let taken = awaited_memory.take().or_else(|| memory.try_take(bytes, position));
            let has_memory = taken.is_some_and(|part| bytes > 0 && part.keep(bytes));
            if has_memory {
                return self.acquire(queue, prepared);
            }
            if !is_first {
                return Ok(());
            }
            // Other fetches go on while this one waits for memory.
            drop((reader, prepared));
            if bytes > 0 {
                awaited_memory = Some(queue.partition.wait_for_memory(memory, bytes, position).await);
            }
        }
    }

    fn acquire(&mut self, queue: &Arc<Queue>, prepared: PreparedRecords) -> Result<(), ServeError> {
        let reset = queue.reset;
        let leader_epoch = queue.epoch;
        let serial = self.lock.serial;
        let (rules, _) = queue.rules()?;
        self.lock.origin = Some((queue.common.context.id, leader_epoch));
        let mut acquired: Vec<AcquiredRange> = Vec::new();
        queue.change(|core, now| {
            for (offset, record_epoch) in prepared.offsets {
                let Some(deliveries) = core.acquire(offset, &self.lock, now) else { continue };
                self.has_suspect |= rules.is_suspect(deliveries);
                self.records_left = if self.has_suspect { 0 } else { self.records_left.saturating_sub(1) };
                let receipt = Receipt { offset, reset, leader_epoch, record_epoch, serial, deliveries };
                match acquired.last_mut() {
                    Some(run) if (Receipt { offset: run.last.plus(1), ..run.receipt }) == receipt => {
                        run.last = offset
                    }
                    _ => acquired.push(AcquiredRange { first: offset, last: offset, receipt }),
                }
            }
        });
        queue.withdraw_offer(self.request.max_records);
        if !acquired.is_empty() {
            self.bytes_left = self.bytes_left.saturating_sub(prepared.bytes);
            let batches = match &*prepared.batches {
                [one] => one.clone(),
                several => Bytes::from(several.concat()),
            };
            self.deliveries.push((queue.clone(), Delivery { batches, acquired }));
        }
        Ok(())
    }

    /// Unlocks the records that the fetch has taken, without counting their delivery.
    fn give_back(&mut self) {
        for (queue, delivery) in self.deliveries.drain(..) {
            queue.change(|core, now| {
                for run in &delivery.acquired {
                    for offset in (run.first.0..=run.last.0).map(Offset) {
                        // It fails only if the lock has expired.
                        _ = core.acknowledge(&Receipt { offset, ..run.receipt }, &Outcome::Return, 0, now);
                    }
                }
            });
            queue.wake();
        }
    }
}

impl Drop for Fetch<'_> {
    fn drop(&mut self) {
        self.queues.iter().for_each(|queue| queue.remove_fetch(self.ticket));
        self.give_back();
    }
}
