//! Transactional clients, on topics of their own. *Writers* spread transactions over two topics. A *copier* copies the
//! first topic to a third one, with its positions in the same transactions. *Readers* read committed records.
//!
//! ```text
//!   writer, copier ─▶ script ─▶ producer ─▶ SDK, or kafka::transactional ─┐
//!           └───────────────▶ reader ────▶ SDK, or kafka::committed ──────┴─▶ session_history
//! ```
//!
//! Besides the faults of the run, the producers have [`Mishaps`] of their own.
//!
//! I28 does not compare the records of these topics.

mod copier;
mod producer;
mod reader;
pub(super) mod script;
pub(super) mod session_history;
mod writer;

use super::Signal;
use super::kafka::client_mix::rack_of;
use crate::history::{TopicSettings, Tp};
use crate::pace::Pace;
use crate::run::Limits;
use crate::run_plan::TopicPlan;
use crate::seeds::Seed;
use crate::world::{ClientSoftware, World, software};
use rand::RngExt;
use rand::seq::IndexedRandom;
use std::time::Duration;

/// Prefix of the host names of these clients.
pub const NAME: &str = "txn-";
/// Part of the host names of the readers that run beside the producers.
pub const READER: &str = "reader";
/// The writers' first topic, which keeps all records, and the source of the copier.
pub const ORDERS: &str = "txn-orders";
/// The writers' second topic, see [`SecondTopic`].
pub const BALANCES: &str = "txn-balances";
/// The target of the copier.
pub const COPIES: &str = "txn-copies";
const PARTITIONS: i32 = 2;
const RETENTION_BYTES: u64 = 16 << 10;
/// Share of the explorations with transactions.
const SHARE: f64 = 0.25;

/// The client and protocol version that a producer uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProducerKind {
    /// A Kafka client before KIP-890: it announces partitions, and keeps its epoch from one transaction to the next.
    Older,
    /// A Kafka client with `transaction.version` 2.
    Version2,
    Sdk,
}

/// The settings of [`BALANCES`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecondTopic {
    /// Compaction removes aborted records, and markers after some seconds.
    Compacted,
    /// Retention deletes old segments.
    Short,
    /// Two replicas, of which one is enough, and unclean elections.
    Fragile,
}

/// The shares of transactions that do not simply commit.
#[derive(Clone, Copy, Debug, Default)]
pub struct Mishaps {
    pub abort: f64,
    /// The producer ends without ending its transaction.
    pub abandon: f64,
    /// The producer stalls beyond the time-out, and then goes on.
    pub stall: f64,
    /// Another producer takes over the id before the end, and the zombie goes on.
    pub rival: f64,
    /// A request of a Kafka client arrives after the end of its transaction.
    pub late: f64,
}

/// The transactional clients of a run, drawn from the seed.
#[derive(Clone, Debug)]
pub struct TransactionPlan {
    pub writers: Vec<ProducerKind>,
    pub copier: Option<ProducerKind>,
    pub second_topic: SecondTopic,
    pub mishaps: Mishaps,
    /// Each producer of a writer has a new transactional id, so only time-outs end what it leaves open.
    pub new_ids: bool,
    /// Time-out of all transactions.
    pub timeout: Duration,
    /// Whether Kafka clients read too.
    pub kafka: bool,
    seed: Seed,
}

/// `None` if this seed has no transactions.
pub fn draw(seed: Seed, limits: Limits) -> Option<TransactionPlan> {
    let is_wanted = limits.transactions.unwrap_or_else(|| seed.rng().random_bool(SHARE));
    (is_wanted && limits.clients > 0).then(|| {
        let mut plan = TransactionPlan::new(seed, limits.kafka);
        plan.writers.truncate(limits.clients);
        plan
    })
}

/// The settings that all clients of a plan share.
#[derive(Clone, Debug)]
pub(crate) struct ClientSettings {
    pub grpc: String,
    pub kafka: String,
    pub timeout: Duration,
    pub mishaps: Mishaps,
    /// Mean pause between two transactions.
    pub pause: Duration,
    pub stop: Signal,
}

fn partitions_of(topics: &[&str]) -> Vec<Tp> {
    topics.iter().flat_map(|topic| (0..PARTITIONS).map(|number| Tp::new(*topic, number))).collect()
}

/// The partitions of all three topics.
pub fn partitions() -> Vec<Tp> {
    partitions_of(&[ORDERS, BALANCES, COPIES])
}

impl TransactionPlan {
    /// `kafka`: whether Kafka clients take part.
    pub fn new(seed: Seed, kafka: bool) -> TransactionPlan {
        use SecondTopic::{Compacted, Fragile, Short};
        let mut rng = seed.fork("plan").rng();
        let producer_kinds: &[ProducerKind] = if kafka {
            &[ProducerKind::Older, ProducerKind::Version2, ProducerKind::Sdk]
        } else {
            &[ProducerKind::Sdk]
        };
        let mut producer_kind = || *producer_kinds.choose(&mut rng).expect("it is not empty");
        let writers = vec![producer_kind(), producer_kind()];
        let copier = Some(producer_kind());
        // Each mishap is missing from some seeds, because one may hide the bugs of another.
        let mut share = |most: f64| most * [0.0, 0.3, 1.0, 1.0].choose(&mut rng).expect("it is not empty");
        let mishaps = Mishaps {
            abort: share(0.3),
            abandon: share(0.04),
            stall: share(0.02),
            rival: share(0.08),
            late: share(0.2),
        };
        TransactionPlan {
            writers,
            copier,
            second_topic: *[Compacted, Compacted, Short, Fragile].choose(&mut rng).expect("it is not empty"),
            mishaps,
            new_ids: rng.random_bool(0.25),
            timeout: Duration::from_secs(rng.random_range(2..=6)),
            kafka,
            seed,
        }
    }

    /// The three topics, with as many replicas as `like`. A segment holds a few transactions.
    pub fn topics(&self, like: TopicSettings) -> [TopicPlan; 3] {
        let plain = TopicSettings::durable(PARTITIONS, like.replication);
        let topic = |name: &str, settings, configs: &[(&str, &str)]| {
            let configs = configs.iter().chain(&[("segment.bytes", "4096")]);
            let configs = configs.map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
            TopicPlan { name: name.to_owned(), settings, configs, own_producer: None }
        };
        let second = match self.second_topic {
            SecondTopic::Compacted => topic(
                BALANCES,
                TopicSettings { compacted: true, ..plain },
                &[
                    ("cleanup.policy", "compact"),
                    ("min.cleanable.dirty.ratio", "0.1"),
                    ("delete.retention.ms", "3000"),
                ],
            ),
            SecondTopic::Short => topic(
                BALANCES,
                TopicSettings { retention_bytes: Some(RETENTION_BYTES), ..plain },
                &[("retention.bytes", &RETENTION_BYTES.to_string())],
            ),
            SecondTopic::Fragile => topic(
                BALANCES,
                TopicSettings {
                    replication: plain.replication.min(2),
                    min_insync: 1,
                    unclean_elections: true,
                    ..plain
                },
                &[("min.insync.replicas", "1"), ("unclean.leader.election.enable", "true")],
            ),
        };
        [topic(ORDERS, plain, &[]), second, topic(COPIES, plain, &[])]
    }

    fn client_settings(&self, world: &World, pace: Pace, stop: &Signal) -> ClientSettings {
        ClientSettings {
            grpc: world.bootstrap(),
            kafka: world.kafka_bootstrap(),
            timeout: self.timeout,
            mishaps: self.mishaps,
            pause: pace.pause(Duration::from_millis(self.seed.fork("pause").rng().random_range(40..160))),
            stop: stop.clone(),
        }
    }

    /// The code of all clients by host name.
    pub fn clients(&self, world: &World, pace: Pace, stop: &Signal) -> Vec<(String, ClientSoftware)> {
        let mut clients = self.readers(READER, true, world, pace, stop);
        for (number, producer_kind) in self.writers.iter().copied().enumerate() {
            let client_settings = self.client_settings(world, pace, stop);
            let new_ids = self.new_ids;
            let code =
                async move |world| writer::write(world, producer_kind, new_ids, &client_settings).await;
            clients.push((format!("{NAME}writer-{number}"), software(code)));
        }
        if let Some(producer_kind) = self.copier {
            let client_settings = self.client_settings(world, pace, stop);
            let code = async move |world| copier::copy(world, producer_kind, &client_settings).await;
            clients.push((format!("{NAME}copier"), software(code)));
        }
        clients
    }

    /// One reader of each kind by host name. They read all partitions from the start, and if `seeks`, now and then go
    /// back.
    pub fn readers(
        &self,
        role: &str,
        seeks: bool,
        world: &World,
        pace: Pace,
        stop: &Signal,
    ) -> Vec<(String, ClientSoftware)> {
        let mut rng = self.seed.fork(role).rng();
        // A reader with a rack reads from followers too.
        let rack = if rng.random_bool(0.6) { rack_of(rng.random_range(1..=3)) } else { String::new() };
        let kinds = [("sdk", reader::ReaderKind::Sdk), ("kafka", reader::ReaderKind::Kafka { rack })];
        let readers = kinds.into_iter().take(1 + usize::from(self.kafka)).map(|(name, kind)| {
            let client_settings = self.client_settings(world, pace, stop);
            let code = async move |world| reader::follow(world, &kind, seeks, &client_settings).await;
            (format!("{NAME}{role}-{name}"), software(code))
        });
        readers.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quarter_of_the_seeds_have_transactions_unless_the_run_decides() {
        let count = |transactions| {
            let limits = Limits { transactions, ..Limits::default() };
            (0..1_000).filter_map(|seed| draw(Seed::new(seed).fork("transactions"), limits)).count()
        };
        assert!((200..300).contains(&count(None)), "{}", count(None));
        assert_eq!((count(Some(true)), count(Some(false))), (1_000, 0));
    }
}
