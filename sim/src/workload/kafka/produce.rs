//! A producer with several batches in flight per partition. It retries after errors that Kafka calls
//! retriable, with or without sequence numbers, and records the outcome of each record; outcomes that it
//! cannot know are unknown.
//!
//! ```text
//!   records ─▶ queue of a partition ─▶ window of at most five batches ─▶ sent in order, responses in order
//!                                             ▲                                │
//!                                             └── not taken: again, the same ──┘   given up: next epoch, from 0
//! ```
//! An idempotent producer recovers as Java's does (KIP-360): after a batch was given up, or if the broker
//! lacks an earlier batch, it starts the next producer epoch with sequence 0. It does not resend a batch that
//! may have been appended under the old epoch, because the broker would not recognize the duplicate.

use super::batch::{Batch, Entry, ProducerIdentity, SendResult};
use super::cluster::Cluster;
use crate::history::{Acks, Attempt, EventKind, Outcome, Session, Tp};
use crate::workload::Signal;
use crate::workload::produce::value_of;
use crate::world::ClientWorld;
use kafka_protocol::error::ResponseError::RequestTimedOut;
use kafka_protocol::messages::InitProducerIdRequest;
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use rand::RngExt;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;
use strandline_kafka::RequestError;
use strandline_kafka::requests::{self, produced};
use strandline_record::Compression;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Most batches in flight per partition.
const WINDOW: usize = 5;
/// Most records queued per partition. A producer that is not served stops writing.
const QUEUE: usize = 100;
/// Delivery timeout of a record.
const DELIVERY: Duration = Duration::from_secs(20);
/// Time that a broker may wait for replicas. The deadline of the request is a little longer.
const TIMEOUT: Duration = Duration::from_secs(4);
const DEADLINE: Duration = Duration::from_secs(6);
const RETRY: Duration = Duration::from_millis(100);
/// Pause between the batches of a producer that renumbers, so that a broker's role can change within a window.
const SPACING: Duration = Duration::from_millis(40);

/// Behaviour of one producer.
#[derive(Clone, Debug)]
pub struct KafkaProducer {
    pub bootstrap: String,
    pub topic: String,
    pub partitions: i32,
    /// Never [`Acks::None`], which has no response.
    pub acks: Acks,
    pub idempotent: bool,
    pub compression: Compression,
    /// Mean pause between two records.
    pub pause: Duration,
    pub value_bytes: usize,
    /// Version of its produce requests.
    pub version: i16,
    /// Whether it retries at the same broker after `REQUEST_TIMED_OUT`, without asking for metadata, as librdkafka does.
    pub stays_after_timeout: bool,
    /// Whether it starts a new epoch when a batch behind a failed one is out of order, as librdkafka does. It then sends
    /// its whole window again, even batches that may have been appended.
    pub renumbers: bool,
}

struct ProducerState {
    world: ClientWorld,
    cluster: Rc<Cluster>,
    plan: KafkaProducer,
    session: Session,
    /// Identity of an idempotent producer, once the cluster has assigned one.
    identity: RefCell<Option<ProducerIdentity>>,
    identity_lock: tokio::sync::Mutex<()>,
    closing: Cell<bool>,
}

struct Partition {
    shared: Rc<ProducerState>,
    tp: Tp,
    queue: RefCell<VecDeque<Entry>>,
    filled: Notify,
    /// Whether the last response of this round was `REQUEST_TIMED_OUT`.
    has_timed_out: Cell<bool>,
}

pub async fn produce(world: ClientWorld, plan: KafkaProducer, stop: Signal) {
    let mut rng = world.seed.fork("producer").rng();
    let cluster = Cluster::new(&world, &plan.bootstrap, std::slice::from_ref(&plan.topic));
    cluster.refresh_soon();
    let session = world.recorder.new_session();
    let shared = Rc::new(ProducerState {
        world: world.clone(),
        cluster,
        plan: plan.clone(),
        session,
        identity: RefCell::new(None),
        identity_lock: tokio::sync::Mutex::new(()),
        closing: Cell::new(false),
    });
    let partitions: Vec<Rc<Partition>> = (0..plan.partitions)
        .map(|number| {
            let tp = Tp::new(plan.topic.as_str(), number);
            let queue = RefCell::default();
            let filled = Notify::new();
            Rc::new(Partition { shared: shared.clone(), tp, queue, filled, has_timed_out: Cell::new(false) })
        })
        .collect();
    let senders: Vec<_> =
        partitions.iter().map(|partition| tokio::task::spawn_local(partition.clone().send())).collect();
    let mut partition = 0;
    while !stop.is_set() {
        if plan.stays_after_timeout {
            // The producer notices a sick leader only through its own requests, so it must not skip a partition for
            // long.
            partition = (partition + 1) % partitions.len();
        } else if rng.random_bool(0.3) {
            partition = rng.random_range(0..partitions.len());
        }
        let to = &partitions[partition];
        if to.queue.borrow().len() < QUEUE {
            let attempt = world.recorder.new_attempt();
            let tp = to.tp.clone();
            let acks = plan.acks;
            let idempotent = plan.idempotent;
            // Without idempotence it repeats every batch that got no response, as Kafka's producers do.
            let sent =
                EventKind::Send { session, attempt, tp, acks, idempotent, once: idempotent, key: None };
            world.recorder.record(&world.name, sent);
            let entry = Entry {
                attempt,
                timestamp_ms: world.clock.read_ms(world.recorder.now_us()),
                key: format!("key-{}", rng.random_range(0..20)).into_bytes(),
                value: value_of(attempt, rng.random_range(18..=plan.value_bytes.max(18))),
                deadline: Instant::now() + DELIVERY,
            };
            to.queue.borrow_mut().push_back(entry);
            to.filled.notify_one();
        }
        tokio::time::sleep(plan.pause.mul_f64(rng.random_range(0.0..2.0))).await;
    }
    shared.closing.set(true);
    partitions.iter().for_each(|partition| partition.filled.notify_one());
    // Everything in flight ends within the delivery timeout.
    for sender in senders {
        sender.await.expect("a sender neither panics nor is aborted");
    }
    world.recorder.record(&world.name, EventKind::Gone { session });
}

impl ProducerState {
    fn ended(&self, attempt: Attempt, outcome: Outcome<Option<i64>>) {
        self.world
            .recorder
            .record(&self.world.name, EventKind::Sent { session: self.session, attempt, outcome });
    }

    fn note(&self, what: std::fmt::Arguments<'_>) {
        self.world.recorder.note(&self.world.name, what);
    }

    /// The producer's identity, requested once. `None` if it cannot be obtained now.
    async fn identity(&self) -> Option<ProducerIdentity> {
        let _first = self.identity_lock.lock().await;
        let known = *self.identity.borrow();
        if known.is_some() {
            return known;
        }
        let request = InitProducerIdRequest::default().with_transactional_id(None);
        match self.cluster.call_any_broker(4, &request, TIMEOUT).await {
            Ok(response) if response.error_code == 0 => {
                let identity =
                    ProducerIdentity { id: response.producer_id.0, epoch: response.producer_epoch };
                *self.identity.borrow_mut() = Some(identity);
                Some(identity)
            }
            Ok(response) => {
                self.note(format_args!("code {} to InitProducerId", response.error_code));
                None
            }
            Err(error) => {
                self.note(format_args!("InitProducerId: {error}"));
                None
            }
        }
    }

    /// Starts the epoch after `of`, unless another partition has already done so. After the last epoch it
    /// drops the id and requests a new one.
    fn next_epoch(&self, of: ProducerIdentity) {
        let mut identity = self.identity.borrow_mut();
        if *identity == Some(of) {
            *identity = of.epoch.checked_add(1).map(|epoch| ProducerIdentity { epoch, ..of });
        }
    }
}

impl Partition {
    async fn send(self: Rc<Self>) {
        let mut window: VecDeque<Batch> = VecDeque::new();
        // Identity and sequence number of the next new batch.
        let mut next: Option<(ProducerIdentity, i32)> = None;
        loop {
            if window.is_empty() && self.queue.borrow().is_empty() {
                if self.shared.closing.get() {
                    return;
                }
                self.filled.notified().await;
                continue;
            }
            if self.shared.plan.idempotent && window.is_empty() {
                let Some(identity) = self.shared.identity().await else {
                    self.expire_queue();
                    tokio::time::sleep(RETRY).await;
                    continue;
                };
                next = next.filter(|(of, _)| *of == identity).or(Some((identity, 0)));
            }
            self.fill(&mut window, &mut next);
            let results = self.transmit(&mut window).await;
            let stays = self.has_timed_out.take() && self.shared.plan.stays_after_timeout;
            if !self.settle(&mut window, &mut next, results) {
                if !stays {
                    self.shared.cluster.refresh_soon();
                }
                tokio::time::sleep(RETRY).await;
            }
        }
    }

    /// Fails queued records whose delivery timeout has passed. They were never sent.
    fn expire_queue(&self) {
        let now = Instant::now();
        let mut queue = self.queue.borrow_mut();
        while queue.front().is_some_and(|first| first.deadline <= now)
            && let Some(first) = queue.pop_front()
        {
            self.shared.ended(
                first.attempt,
                Outcome::Failed(
                    "its delivery timeout expired before it was \
                    sent"
                        .to_owned(),
                ),
            );
        }
    }

    fn fill(&self, window: &mut VecDeque<Batch>, next: &mut Option<(ProducerIdentity, i32)>) {
        self.expire_queue();
        let mut queue = self.queue.borrow_mut();
        while window.len() < WINDOW && !queue.is_empty() {
            // Spreads the queue over the window: single records usually, larger batches when many are
            // waiting.
            let count = queue.len().div_ceil(WINDOW).min(queue.len());
            let batch = Batch::new(queue.drain(..count).collect(), *next);
            if let Some((_, sequence)) = next {
                *sequence = strandline_record::sequence_plus(*sequence, count as i32);
            }
            window.push_back(batch);
        }
    }

    /// Sends all batches of the window, one request each, and waits for the responses.
    async fn transmit(&self, window: &mut VecDeque<Batch>) -> Vec<SendResult> {
        let plan = &self.shared.plan;
        let Some(connection) = self.shared.cluster.leader_connection(&self.tp).await else {
            return vec![SendResult::NotAppended; window.len()];
        };
        let acks = if plan.acks == Acks::All { -1 } else { 1 };
        let mut begun = Vec::new();
        for batch in window.iter() {
            if plan.renumbers && !begun.is_empty() {
                tokio::time::sleep(SPACING).await;
            }
            let mut request =
                requests::produce(&plan.topic, self.tp.partition, acks, batch.bytes(plan.compression));
            request.timeout_ms = TIMEOUT.as_millis() as i32;
            // From version 13 on, the id is sent instead of the name.
            request.topic_data[0].topic_id = self.shared.cluster.topic_id(&plan.topic).unwrap_or_default();
            begun.push(connection.begin(plan.version, &request, DEADLINE));
        }
        let mut results = Vec::new();
        for response in begun {
            results.push(match response.await {
                Ok(response) => produced(&response)
                    .map_or(SendResult::MaybeAppended, |partition| self.result_of(partition)),
                Err(RequestError::NotSent(_)) => SendResult::NotAppended,
                Err(error) => {
                    self.shared.note(format_args!("produce to {}: {error}", self.tp));
                    SendResult::MaybeAppended
                }
            });
        }
        results
    }

    fn result_of(&self, response: &PartitionProduceResponse) -> SendResult {
        let leader = &response.current_leader;
        self.shared.cluster.learn_leader(&self.tp, leader.leader_id.0, leader.leader_epoch);
        self.has_timed_out.set(response.error_code == RequestTimedOut.code());
        SendResult::of(response.error_code, response.base_offset)
    }

    /// Processes the results. Returns whether the whole window is done.
    fn settle(
        &self,
        window: &mut VecDeque<Batch>,
        next: &mut Option<(ProducerIdentity, i32)>,
        results: Vec<SendResult>,
    ) -> bool {
        let now = Instant::now();
        let mut left = VecDeque::new();
        let mut gap = false;
        let mut has_skipped = false;
        for (mut batch, result) in window.drain(..).zip(results) {
            batch.may_be_appended |= result == SendResult::MaybeAppended;
            match result {
                SendResult::Appended(base) => self.taken(&batch, base),
                SendResult::Rejected(code) => {
                    self.shared.note(format_args!("{} refuses a batch: code {code}", self.tp));
                    self.give_up(&batch, &format!("code {code}"));
                    gap = true;
                }
                _ if batch.is_due(now) => {
                    self.give_up(&batch, "its delivery timeout expired");
                    gap = true;
                }
                // The broker lacks the batch before the first one for good. Batches before the others may
                // still arrive.
                SendResult::OutOfOrder if left.is_empty() && !gap => {
                    gap = true;
                    left.push_back(batch);
                }
                SendResult::OutOfOrder => {
                    has_skipped = true;
                    left.push_back(batch);
                }
                SendResult::NotAppended | SendResult::MaybeAppended => left.push_back(batch),
            }
        }
        *window = left;
        if let Some((identity, _)) = *next {
            if gap {
                self.give_up_uncertain(window);
                self.begin_epoch(window, next, identity);
            } else if has_skipped && self.shared.plan.renumbers {
                self.shared.note(format_args!("renumbers its batches for {}", self.tp));
                self.begin_epoch(window, next, identity);
            }
        }
        window.is_empty()
    }

    fn give_up_uncertain(&self, window: &mut VecDeque<Batch>) {
        window.retain(|batch| {
            if batch.may_be_appended {
                self.give_up(batch, "it may have been appended in the previous epoch");
            }
            !batch.may_be_appended
        });
    }

    fn begin_epoch(
        &self,
        window: &mut VecDeque<Batch>,
        next: &mut Option<(ProducerIdentity, i32)>,
        of: ProducerIdentity,
    ) {
        self.shared.next_epoch(of);
        let identity = *self.shared.identity.borrow();
        let Some(identity) = identity else {
            // None of these batches was appended, so their records wait for the next id.
            let mut queue = self.queue.borrow_mut();
            for batch in window.drain(..).rev() {
                batch.entries.into_iter().rev().for_each(|entry| queue.push_front(entry));
            }
            *next = None;
            return;
        };
        let mut sequence = 0;
        for batch in window {
            batch.stamp = Some((identity, sequence));
            sequence = strandline_record::sequence_plus(sequence, batch.entries.len() as i32);
        }
        *next = Some((identity, sequence));
    }

    fn taken(&self, batch: &Batch, base: Option<i64>) {
        for (number, entry) in batch.entries.iter().enumerate() {
            let offset = base.map(|base| base + number as i64);
            self.shared.ended(entry.attempt, Outcome::Acknowledged(offset));
        }
    }

    fn give_up(&self, batch: &Batch, why: &str) {
        for entry in &batch.entries {
            self.shared.ended(
                entry.attempt,
                match batch.may_be_appended {
                    true => Outcome::Unknown(why.to_owned()),
                    false => Outcome::Failed(why.to_owned()),
                },
            );
        }
    }
}
