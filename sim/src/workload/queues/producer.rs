//! The producers of jobs: one without transactions, and one that commits and aborts.

use super::{LOCKS_MAX, PARTITIONS, QueuePlan, SessionHistory, TOPIC, TopicKind, one_of};
use crate::history::Tp;
use crate::history::queues::{Job, QueueStep};
use crate::workload::Signal;
use crate::workload::produce::value_of;
use crate::world::{ClientSoftware, ClientWorld, software};
use rand::RngExt;
use rand::rngs::StdRng;
use std::time::Duration;
use strandline_client::{Client, Compression, DeliveryHandle, Record, Result};
use tokio::task::spawn_local;
use tokio::time::sleep;

const DELIVERY_TIMEOUT: Duration = Duration::from_secs(8);
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(3);
const RESTART_AFTER: Duration = Duration::from_millis(300);
const VALUE_BYTES: usize = 150;

/// A producer that starts again after each error, until `stop`.
pub fn program(plan: QueuePlan, bootstrap: String, is_transactional: bool, stop: Signal) -> ClientSoftware {
    software(async move |world: ClientWorld| {
        while !stop.is_set() {
            let (history, world) = SessionHistory::begin(&world);
            let client = world.sdk(&bootstrap).build().expect("the options are usable");
            let mut job_producer =
                JobProducer { rng: world.seed.fork("jobs").rng(), plan: &plan, world, history };
            let ended = if is_transactional {
                job_producer.write_transactions(&client, &stop).await
            } else {
                job_producer.write(&client, &stop).await
            };
            if let Err(error) = ended {
                job_producer.history.note(error);
                sleep(RESTART_AFTER).await;
            }
        }
    })
}

/// Sends jobs, and returns when all are written.
pub async fn send(client: Client, history: SessionHistory, jobs: Vec<Job>) -> Result<()> {
    let producer = client.producer().build()?;
    for job in jobs {
        let handle = producer.send(announce(&history, &job)).await?;
        confirm(history.clone(), job, handle).await?;
    }
    Ok(())
}

fn announce(history: &SessionHistory, job: &Job) -> Record {
    history.step(QueueStep::Send(job.clone()));
    let mut record = Record::to(TOPIC).partition(job.tp.partition).value(value_of(job.attempt, VALUE_BYTES));
    if let Some(key) = job.key {
        record = record.key(format!("key-{key}"));
    }
    if let Some(time_ms) = job.deliver_at_ms {
        record = record.deliver_at_ms(time_ms);
    }
    record
}

async fn confirm(history: SessionHistory, job: Job, handle: DeliveryHandle) -> Result<()> {
    if let Some(offset) = handle.await.inspect_err(|error| history.note(error))?.offset {
        history.step(QueueStep::Written { attempt: job.attempt, offset });
    }
    Ok(())
}

struct JobProducer<'a> {
    plan: &'a QueuePlan,
    world: ClientWorld,
    history: SessionHistory,
    rng: StdRng,
}

impl JobProducer<'_> {
    async fn write(&mut self, client: &Client, stop: &Signal) -> Result<()> {
        let compression = one_of(&mut self.rng, &[Compression::None, Compression::None, Compression::Lz4]);
        let producer =
            client.producer().compression(compression).delivery_timeout(DELIVERY_TIMEOUT).build()?;
        while !stop.is_set() {
            for job in self.draw(None) {
                let handle = producer.send(announce(&self.history, &job)).await?;
                spawn_local(confirm(self.history.clone(), job, handle));
            }
            self.pause().await;
        }
        producer.close().await
    }

    async fn write_transactions(&mut self, client: &Client, stop: &Signal) -> Result<()> {
        let builder = client.producer().transactional_id(TOPIC).transaction_timeout(TRANSACTION_TIMEOUT);
        let producer = builder.delivery_timeout(DELIVERY_TIMEOUT).build()?;
        producer.init_transactions().await?;
        while !stop.is_set() {
            let open = producer.begin().await?;
            let transaction = self.world.recorder.new_call();
            for job in self.draw(Some(transaction)) {
                let handle = open.send_with_handle(announce(&self.history, &job)).await?;
                spawn_local(confirm(self.history.clone(), job, handle));
            }
            self.pause().await;
            if self.rng.random_bool(0.6) {
                self.history.step(QueueStep::Commit { transaction });
                open.commit().await?;
            } else {
                open.abort().await?;
            }
            self.pause().await;
        }
        Ok(())
    }

    /// Draws the jobs of one batch.
    fn draw(&mut self, transaction: Option<u64>) -> Vec<Job> {
        let JobProducer { plan, world, rng, .. } = self;
        let tp = Tp::new(TOPIC, rng.random_range(0..PARTITIONS));
        let wall_ms = world.clock.read_ms(world.recorder.now_us());
        let is_burst = plan.has_bursts && rng.random_bool(0.02);
        let count = if is_burst { LOCKS_MAX + 20 } else { rng.random_range(1..=7) };
        let jobs = (0..count).map(|_| {
            let has_key = plan.keeping == TopicKind::Compacted || !is_burst && rng.random_bool(0.85);
            let is_delayed = plan.has_delays && !is_burst && rng.random_bool(0.35);
            Job {
                attempt: world.recorder.new_attempt(),
                tp: tp.clone(),
                key: has_key.then(|| rng.random_range(0..plan.keys)),
                // Some times are equal, and some have passed.
                deliver_at_ms: is_delayed.then(|| (wall_ms / 250 + rng.random_range(-4..16i64)) * 250),
                transaction,
            }
        });
        jobs.collect()
    }

    async fn pause(&mut self) {
        sleep(Duration::from_millis(self.rng.random_range(0..1_000))).await;
    }
}
