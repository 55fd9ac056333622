//! A member of a group, in each of the ways to consume that the manual describes. Its handler is sometimes slower than
//! the session timeout, it goes back now and then, and it is deployed again at random.

use super::jobs::{DRAFTS, JOBS};
use super::{Deployment, Process, report_if_final, unless_rebalanced};
use crate::invariants::i42_applications::{Applications, Ownership};
use crate::workload::produce::attempt_of;
use crate::workload::tp_of;
use crate::world::{ClientSoftware, Recorder};
use parking_lot::Mutex;
use rand::RngExt;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::{
    Assignor, Consumer, ConsumerHandle, ConsumerRecord, ErrorKind, OffsetSpec, RebalanceListener, Result,
    TopicPartition, async_trait,
};
use tokio::time::{Instant, sleep, timeout};

const WAIT: Duration = Duration::from_millis(400);

/// How the members of a group store their progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    /// Polls, processes and commits.
    Manual,
    /// Takes one record at a time, under a time-out, and lets the SDK commit.
    Automatic,
    /// Collects records until a poll has none, then writes and commits them. So does its listener.
    Batching,
    /// Processes records in tasks, which acknowledge them in any order.
    Concurrent,
    /// Keeps the offsets in its own database, and seeks to them in its listener.
    Seeking,
}

impl Style {
    pub const ALL: [Style; 5] =
        [Style::Manual, Style::Automatic, Style::Batching, Style::Concurrent, Style::Seeking];

    /// The name of the group.
    pub fn group(self) -> &'static str {
        match self {
            Style::Manual => "manual",
            Style::Automatic => "automatic",
            Style::Batching => "batching",
            Style::Concurrent => "concurrent",
            Style::Seeking => "seeking",
        }
    }

    /// The topics that the group reads. Stored offsets do not outlive their topic.
    pub fn topics(self) -> &'static [&'static str] {
        if self == Style::Seeking { &[JOBS] } else { &[JOBS, DRAFTS] }
    }

    /// The code of one member.
    pub fn software(self, deployment: &Deployment, assignor: Assignor) -> ClientSoftware {
        deployment.supervise(async move |process| work(process, self, assignor).await)
    }
}

/// The part of a member that its loop, its tasks and its listener share.
#[derive(Clone)]
struct Worker {
    name: Arc<str>,
    style: Style,
    oracle: Applications,
    recorder: Recorder,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// Its partitions of [`JOBS`].
    ownerships: BTreeMap<TopicPartition, Ownership>,
    batch: Vec<ConsumerRecord>,
    is_processing: bool,
}

async fn work(process: &mut Process, style: Style, assignor: Assignor) -> Result<()> {
    let name = process.world.name.clone();
    let recorder = process.world.recorder.clone();
    let worker = Worker { name, style, oracle: process.oracle.clone(), recorder, state: Arc::default() };
    let mut consumer = process
        .consumer(style.group())
        .assignors([assignor])
        .auto_commit(matches!(style, Style::Automatic | Style::Concurrent))
        .auto_commit_interval(Duration::from_secs(1))
        .acknowledge_records(style == Style::Concurrent)
        .prefetch_bytes(if process.rng.random_bool(0.3) { 256 << 10 } else { 16 << 20 })
        .rebalance_listener(worker.clone())
        .build()?;
    consumer.subscribe(style.topics().iter().copied())?;
    let until = Instant::now() + Duration::from_secs(process.rng.random_range(5..90));
    while process.runs() && Instant::now() < until {
        let mut records = match style {
            Style::Automatic => {
                Vec::from_iter(timeout(WAIT, consumer.recv()).await.ok().flatten().transpose()?)
            }
            _ => consumer.poll(50, WAIT).await?,
        };
        worker.receive(&records);
        if let Some(record) = records.last().filter(|_| process.rng.random_bool(0.04)) {
            worker.seek(
                &consumer,
                &record.topic_partition(),
                record.offset - process.rng.random_range(0..20),
            );
        }
        if style == Style::Batching {
            let batch = &mut worker.state.lock().batch;
            if records.is_empty() { records.append(batch) } else { batch.append(&mut records) }
        }
        if !records.is_empty() {
            worker.handle(process, &consumer, records).await;
        }
    }
    match consumer.close().await {
        // A seek back has left an earlier record behind that was still in progress. The next owner reads it again.
        Err(error) if matches!(error.kind(), ErrorKind::Unacknowledged { .. }) => Ok(()),
        closed => unless_rebalanced(closed),
    }
}

impl Worker {
    fn receive(&self, records: &[ConsumerRecord]) {
        let mut state = self.state.lock();
        let now_us = self.recorder.now_us();
        for record in records {
            let tp = record.topic_partition();
            self.recorder.note(&self.name, format_args!("gets offset {} of {tp}", record.offset));
            if *tp.topic == *JOBS {
                self.oracle.receive(
                    self.style.group(),
                    &tp_of(&tp),
                    record.offset,
                    state.ownerships.get_mut(&tp),
                    now_us,
                );
            }
        }
    }

    async fn handle(&self, process: &mut Process, consumer: &Consumer, records: Vec<ConsumerRecord>) {
        if self.style == Style::Concurrent {
            for record in records {
                let worker = self.clone();
                let consumer = consumer.handle();
                let takes = Duration::from_millis(process.rng.random_range(0..2_000));
                tokio::task::spawn_local(async move {
                    sleep(takes).await;
                    worker.finish(&record);
                    consumer.acknowledge(&record);
                });
            }
            return;
        }
        self.state.lock().is_processing = true;
        let stalls = process.rng.random_bool(if self.style == Style::Automatic { 0.002 } else { 0.015 });
        process.pause(if stalls { 4_000..8_000 } else { 0..80 * records.len().min(20) as u64 }).await;
        records.iter().for_each(|record| self.finish(record));
        self.state.lock().is_processing = false;
        if matches!(self.style, Style::Manual | Style::Batching) {
            self.commit(consumer).await;
        }
    }

    fn finish(&self, record: &ConsumerRecord) {
        let attempt = record.value.as_deref().and_then(attempt_of);
        self.oracle.process(self.style.group(), &tp_of(&record.topic_partition()), record.offset, attempt);
    }

    async fn commit(&self, consumer: &ConsumerHandle) {
        let result = consumer.commit().await;
        self.recorder
            .note(&self.name, format_args!("commits: {:?}", result.as_ref().map_err(ToString::to_string)));
        if let Err(error) = unless_rebalanced(result) {
            report_if_final(&self.oracle, &self.name, &error);
        }
    }

    /// Seeks in a partition of [`JOBS`] that the listener was told of.
    fn seek(&self, consumer: &ConsumerHandle, tp: &TopicPartition, offset: i64) {
        if let Some(ownership) = self.state.lock().ownerships.get_mut(tp) {
            let to = if offset < 0 { OffsetSpec::Earliest } else { OffsetSpec::Offset(offset) };
            self.recorder.note(&self.name, format_args!("seeks to {to:?} of {tp}"));
            match consumer.seek(tp, to) {
                Ok(()) => ownership.next = Some(offset.max(0)),
                Err(error) => report_if_final(&self.oracle, &self.name, &error),
            }
        }
    }

    /// Finishes the collected records, and forgets these partitions.
    fn release(&self, how: &str, partitions: &[TopicPartition]) {
        self.note(how, partitions);
        let mut state = self.state.lock();
        state.batch.drain(..).for_each(|record| self.finish(&record));
        state.ownerships.retain(|tp, _| !partitions.contains(tp));
    }

    fn note(&self, what: &str, partitions: &[TopicPartition]) {
        let names: Vec<String> = partitions.iter().map(ToString::to_string).collect();
        self.recorder.note(&self.name, format_args!("{what} [{}]", names.join(", ")));
    }
}

#[async_trait]
impl RebalanceListener for Worker {
    async fn on_assigned(&self, consumer: &ConsumerHandle, partitions: &[TopicPartition]) {
        self.note("is assigned", partitions);
        let group = self.style.group();
        let generation = consumer.membership().map_or(0, |(_, number)| number);
        for tp in partitions.iter().filter(|tp| *tp.topic == *JOBS) {
            self.state
                .lock()
                .ownerships
                .insert(tp.clone(), self.oracle.assign(group, &tp_of(tp), generation));
            if self.style == Style::Seeking {
                self.seek(consumer, tp, self.oracle.first_unprocessed(group, &tp_of(tp)));
            }
        }
    }

    async fn on_revoked(&self, consumer: &ConsumerHandle, partitions: &[TopicPartition]) {
        if self.state.lock().is_processing {
            self.oracle.report(format!("partitions of {} are revoked while it processes records", self.name));
        }
        self.release("gives up", partitions);
        if matches!(self.style, Style::Manual | Style::Batching) {
            self.commit(consumer).await;
        }
    }

    async fn on_lost(&self, _: &ConsumerHandle, partitions: &[TopicPartition]) {
        self.release("has lost", partitions);
    }
}
