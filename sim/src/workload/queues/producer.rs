//! The producers of jobs: one without transactions, and one that commits and aborts.

use super::{Journal, Keeping, LOCKS_MAX, PARTITIONS, QueuePlan, TOPIC, one_of};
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
            let (journal, world) = Journal::begin(&world);
            let client = world.sdk(&bootstrap).build().expect("the options are usable");
            let mut source = Source { rng: world.seed.fork("jobs").rng(), plan: &plan, world, journal };
            let ended = if is_transactional {
                source.write_transactions(&client, &stop).await
            } else {
                source.write(&client, &stop).await
            };
            if let Err(error) = ended {
                source.journal.note(error);
                sleep(RESTART_AFTER).await;
            }
        }
    })
}

/// Sends jobs, and returns when all are written.
pub async fn send(client: Client, journal: Journal, jobs: Vec<Job>) -> Result<()> {
    let producer = client.producer().build()?;
    for job in jobs {
        let handle = producer.send(announce(&journal, &job)).await?;
        confirm(journal.clone(), job, handle).await?;
    }
    Ok(())
}

fn announce(journal: &Journal, job: &Job) -> Record {
    journal.step(QueueStep::Send(job.clone()));
    let mut record = Record::to(TOPIC).partition(job.tp.partition).value(value_of(job.attempt, VALUE_BYTES));
    if let Some(key) = job.key {
        record = record.key(format!("key-{key}"));
    }
    if let Some(time_ms) = job.deliver_at_ms {
        record = record.deliver_at_ms(time_ms);
    }
    record
}

async fn confirm(journal: Journal, job: Job, handle: DeliveryHandle) -> Result<()> {
    if let Some(offset) = handle.await.inspect_err(|error| journal.note(error))?.offset {
        journal.step(QueueStep::Written { attempt: job.attempt, offset });
    }
    Ok(())
}

struct Source<'a> {
    plan: &'a QueuePlan,
    world: ClientWorld,
    journal: Journal,
    rng: StdRng,
}

impl Source<'_> {
    async fn write(&mut self, client: &Client, stop: &Signal) -> Result<()> {
        let compression = one_of(&mut self.rng, &[Compression::None, Compression::None, Compression::Lz4]);
        let producer =
            client.producer().compression(compression).delivery_timeout(DELIVERY_TIMEOUT).build()?;
        while !stop.is_set() {
            for job in self.draw(None) {
                let handle = producer.send(announce(&self.journal, &job)).await?;
                spawn_local(confirm(self.journal.clone(), job, handle));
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
                let handle = open.send_with_handle(announce(&self.journal, &job)).await?;
                spawn_local(confirm(self.journal.clone(), job, handle));
            }
            self.pause().await;
            if self.rng.random_bool(0.6) {
                self.journal.step(QueueStep::Commit { transaction });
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
        let Source { plan, world, rng, .. } = self;
        let tp = Tp::new(TOPIC, rng.random_range(0..PARTITIONS));
        let now_ms = world.clock.read_ms(world.recorder.now_us());
        let is_burst = plan.has_bursts && rng.random_bool(0.02);
        let count = if is_burst { LOCKS_MAX + 20 } else { rng.random_range(1..=7) };
        let jobs = (0..count).map(|_| {
            let has_key = plan.keeping == Keeping::Compacted || !is_burst && rng.random_bool(0.85);
            let is_delayed = plan.has_delays && !is_burst && rng.random_bool(0.35);
            Job {
                attempt: world.recorder.new_attempt(),
                tp: tp.clone(),
                key: has_key.then(|| rng.random_range(0..plan.keys)),
                // Some times are equal, and some have passed.
                deliver_at_ms: is_delayed.then(|| (now_ms / 250 + rng.random_range(-4..16i64)) * 250),
                transaction,
            }
        });
        jobs.collect()
    }

    async fn pause(&mut self) {
        sleep(Duration::from_millis(self.rng.random_range(0..1_000))).await;
    }
}
