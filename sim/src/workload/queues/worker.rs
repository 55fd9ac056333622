//! The workers. A process has one for each group; with Kafka's protocol, one for each partition of it.

use super::transport::{AcknowledgeHandle, REASON, Transport, delivery_of, outcome_of_sdk};
use super::{LOCKS_MAX, Mishaps, QueuePlan, SessionHistory, TOPIC, one_of, partitions};
use crate::history::Tp;
use crate::history::queues::{Decision, Delivery, GroupSettings, Protocol, QueueStep};
use crate::workload::Signal;
use crate::workload::http::request::GatewayConnection;
use crate::workload::kafka::ShareConsumer;
use crate::world::{ClientSoftware, ClientWorld, software};
use futures::future::join_all;
use rand::RngExt;
use rand::rngs::StdRng;
use std::time::Duration;
use strandline_client::{Client, Job, Result};
use tokio::time::{Instant, sleep, timeout};

const RETRY: Duration = Duration::from_millis(250);
/// One in so many jobs is poison.
const POISON_EVERY: u64 = 13;

/// The settings with which workers are started. They run until they are killed.
#[derive(Clone, Debug)]
pub struct Workers {
    pub plan: QueuePlan,
    pub grpc: String,
    pub kafka: String,
    /// Longest wait of one request.
    pub wait: Duration,
    /// Set when the workers are to accept each job at once.
    pub calm: Signal,
}

impl Workers {
    pub fn program(&self, protocol: Protocol) -> ClientSoftware {
        let settings = self.clone();
        software(async move |world: ClientWorld| {
            let mut workers = Vec::new();
            for &group in &settings.plan.groups {
                for tp in partitions().take(if protocol == Protocol::Kafka { usize::MAX } else { 1 }) {
                    let (history, world) = SessionHistory::begin(&world);
                    let rng = world.seed.fork("worker").rng();
                    workers
                        .push(Worker { settings: &settings, group, protocol, history, rng }.run(world, tp));
                }
            }
            join_all(workers).await;
        })
    }
}

struct Worker<'a> {
    settings: &'a Workers,
    group: GroupSettings,
    protocol: Protocol,
    history: SessionHistory,
    rng: StdRng,
}

/// A delivery that awaits a decision.
struct PendingDelivery {
    call: u64,
    delivery: Delivery,
    handle: AcknowledgeHandle,
    due: Instant,
}

impl Worker<'_> {
    async fn run(mut self, world: ClientWorld, tp: Tp) {
        let Workers { grpc, kafka, .. } = self.settings;
        let connect = || world.sdk(grpc).build().expect("the options are usable");
        let mut transport = match self.protocol {
            Protocol::SdkReceipts => Transport::Sdk(connect()),
            Protocol::Http => Transport::Http(Box::new(GatewayConnection::new(&world))),
            Protocol::Kafka => {
                Transport::Kafka(Box::new(ShareConsumer::new(&world, kafka, self.group.name, tp)))
            }
            Protocol::SdkJobs => {
                let client = connect();
                loop {
                    if let Err(error) = self.take_jobs(&client).await {
                        self.history.note(error);
                        sleep(RETRY).await;
                    }
                }
            }
        };
        let mut tasks = Vec::new();
        loop {
            self.take_turn(&mut transport, &mut tasks).await;
        }
    }

    /// Receives once, and sends the decisions that are due.
    async fn take_turn(&mut self, transport: &mut Transport, tasks: &mut Vec<PendingDelivery>) {
        let until_due = tasks.iter().map(|task| task.due.saturating_duration_since(Instant::now()));
        let wait = until_due.fold(self.settings.wait, Duration::min);
        let most = one_of(&mut self.rng, &[1, 3, 10, 2 * LOCKS_MAX]);
        let asked_us = self.history.recorder.now_us();
        let received = transport.receive(self.group.name, most, wait).await;
        if let Err(error) = &received {
            self.history.note(error);
            sleep(RETRY).await;
        }
        let mishaps = self.mishaps();
        let mut prompt = Vec::new();
        for (delivery, handle) in received.unwrap_or_default() {
            let task = PendingDelivery {
                call: self.received(&delivery, asked_us),
                delivery,
                handle,
                due: Instant::now(),
            };
            if self.rng.random_bool(mishaps.stall) {
                tasks.push(PendingDelivery { due: task.due + self.stall(), ..task });
            } else if !self.rng.random_bool(mishaps.forget) {
                prompt.push(task);
            }
        }
        // Late decisions are sent separately, because Kafka's protocol refuses all of a request or none.
        let late: Vec<PendingDelivery> = tasks.extract_if(.., |task| task.due <= Instant::now()).collect();
        tasks.extend(self.acknowledge(transport, prompt, 0.0).await);
        let renewals =
            if self.protocol == Protocol::Kafka || self.settings.calm.is_set() { 0.0 } else { 0.4 };
        tasks.extend(self.acknowledge(transport, late, renewals).await);
    }

    /// Decides about tasks, and returns those that get another decision. `renewals` is a share.
    async fn acknowledge(
        &mut self,
        transport: &mut Transport,
        mut tasks: Vec<PendingDelivery>,
        renewals: f64,
    ) -> Vec<PendingDelivery> {
        tasks.retain(|task| transport.can_name(&task.handle));
        if tasks.is_empty() {
            return tasks;
        }
        let mut decisions = Vec::new();
        let mut again = Vec::new();
        for task in &tasks {
            let decision =
                if self.rng.random_bool(renewals) { Decision::Renew } else { self.decide(&task.delivery) };
            self.history.step(QueueStep::Acknowledge { call: task.call, decision });
            decisions.push((task.handle.clone(), decision));
        }
        let outcomes = transport.acknowledge(self.group.name, &decisions).await;
        assert_eq!(outcomes.len(), tasks.len(), "each acknowledgement has a result");
        let repeat = self.mishaps().repeat;
        for ((task, (_, decision)), outcome) in tasks.into_iter().zip(decisions).zip(outcomes) {
            self.history.step(QueueStep::Acknowledged { call: task.call, decision, outcome });
            if decision == Decision::Renew || self.rng.random_bool(repeat) {
                let pause = if self.rng.random_bool(0.3) { Duration::ZERO } else { self.stall() };
                again.push(PendingDelivery { due: Instant::now() + pause, ..task });
            }
        }
        again
    }

    /// Opens a `Queue`, and takes some batches of jobs from it.
    async fn take_jobs(&mut self, client: &Client) -> Result<()> {
        // A call may return records that an earlier one has asked for.
        let asked_us = self.history.recorder.now_us();
        let mut queue = client.queue(TOPIC, self.group.name).await?;
        for _ in 0..self.rng.random_range(1..12) {
            let next = queue.next_batch(self.rng.random_range(1..=4));
            let Ok(jobs) = timeout(self.settings.wait, next).await else { continue };
            for job in jobs? {
                let delivery = delivery_of(job.receipt(), job.record().value.as_deref(), job.deliveries());
                let call = self.received(&delivery, asked_us);
                let mishaps = self.mishaps();
                let work = if self.rng.random_bool(mishaps.stall) { self.stall() } else { Duration::ZERO };
                let decision = (!self.rng.random_bool(mishaps.forget)).then(|| self.decide(&delivery));
                tokio::task::spawn_local(finish(self.history.clone(), call, job, work, decision));
            }
        }
        Ok(())
    }

    fn received(&self, delivery: &Delivery, asked_us: u64) -> u64 {
        let call = self.history.recorder.new_call();
        let group = self.group.name;
        let protocol = self.protocol;
        self.history.step(QueueStep::Received {
            call,
            group,
            protocol,
            asked_us,
            delivery: delivery.clone(),
        });
        call
    }

    fn decide(&mut self, delivery: &Delivery) -> Decision {
        let mishaps = self.mishaps();
        let is_poison =
            mishaps.has_poison && delivery.attempt.is_some_and(|it| it.0.is_multiple_of(POISON_EVERY));
        if is_poison || self.rng.random_bool(mishaps.release) {
            let names_delay = self.protocol != Protocol::Kafka && self.rng.random_bool(0.3);
            Decision::Release { delay_ms: names_delay.then(|| one_of(&mut self.rng, &[0, 200, 1_500])) }
        } else if self.rng.random_bool(mishaps.reject) {
            Decision::Reject
        } else {
            Decision::Accept
        }
    }

    fn stall(&mut self) -> Duration {
        Duration::from_millis(self.rng.random_range(0..2 * self.group.lock_ms))
    }

    fn mishaps(&self) -> Mishaps {
        if self.settings.calm.is_set() { Mishaps::default() } else { self.settings.plan.mishaps }
    }
}

/// Works on a job, and ends it. Without a decision it is dropped, which releases it.
async fn finish(history: SessionHistory, call: u64, job: Job, work: Duration, decision: Option<Decision>) {
    sleep(work).await;
    let sent = decision.unwrap_or(Decision::Release { delay_ms: None });
    history.step(QueueStep::Acknowledge { call, decision: sent });
    let result = match decision {
        None => return,
        Some(Decision::Accept) => job.accept().await,
        Some(Decision::Reject) => job.reject(REASON).await,
        Some(Decision::Release { delay_ms: None }) => job.release().await,
        Some(Decision::Release { delay_ms: Some(ms) }) => job.release_after(Duration::from_millis(ms)).await,
        Some(Decision::Renew) => unreachable!("a job renews its own lock"),
    };
    history.step(QueueStep::Acknowledged { call, decision: sent, outcome: outcome_of_sdk(result) });
}
