//! A work queue: producers write jobs to one topic, and one or two share groups work on them.
//!
//! ```text
//!   producer ─▶ SDK          worker ─▶ transport ─▶ SDK, kafka::share, or HTTP to a gateway
//! ```
//!
//! Besides the faults of the run, the workers have [`Mishaps`] of their own.
//!
//! Not covered: with linked clusters, workers are killed before their cluster closes. Workers that start in the copy
//! are checked only for lost, invented, aborted and early jobs. At most one clock jumps. A Kafka member acknowledges in
//! separate requests. Only new jobs must arrive within 2 s. Those from the fault phase have 30 s to be finished, and up
//! to 60 s more for clock error.

pub mod producer;
mod transport;
pub mod worker;

use crate::history::queues::{GroupSettings, QueueStep};
use crate::history::{EventKind, Session, TopicSettings, Tp};
use crate::run_plan::TopicPlan;
use crate::seeds::Seed;
use crate::world::{ClientWorld, Recorder};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::collections::BTreeMap;
use std::sync::Arc;

pub const TOPIC: &str = "tasks";
const PARTITIONS: i32 = 2;
const RETENTION_BYTES: u64 = 4 << 10;
/// The lowest limit that a group can have.
const LOCKS_MAX: usize = 100;

/// The ways in which [`TOPIC`] may lose records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopicKind {
    Durable,
    /// Retention deletes old segments.
    Short,
    Compacted,
    /// Two replicas, of which one is enough, and unclean elections.
    Fragile,
}

/// The shares of deliveries that are not simply accepted.
#[derive(Clone, Copy, Debug, Default)]
pub struct Mishaps {
    pub release: f64,
    pub reject: f64,
    /// The worker never decides.
    pub forget: f64,
    /// The worker takes up to twice the time of its lock, and may renew it on the way.
    pub stall: f64,
    /// The worker decides again, at once or later.
    pub repeat: f64,
    /// Whether some jobs are released at each of their deliveries.
    pub has_poison: bool,
}

/// The queue of a run, drawn from the seed.
#[derive(Clone, Debug)]
pub struct QueuePlan {
    pub groups: Vec<GroupSettings>,
    pub keeping: TopicKind,
    pub has_delays: bool,
    pub has_transactions: bool,
    /// Whether producers now and then send more jobs than a group may lock.
    pub has_bursts: bool,
    pub keys: u32,
    pub mishaps: Mishaps,
}

fn one_of<T: Copy>(rng: &mut StdRng, these: &[T]) -> T {
    *these.choose(rng).expect("it is not empty")
}

pub fn partitions() -> impl Iterator<Item = Tp> {
    (0..PARTITIONS).map(|number| Tp::new(TOPIC, number))
}

impl QueuePlan {
    pub fn draw(seed: Seed) -> QueuePlan {
        use TopicKind::{Compacted, Durable, Fragile, Short};
        let rng = &mut seed.fork("plan").rng();
        let names = ["senders", "auditors"].into_iter().take(one_of(rng, &[1, 1, 1, 2]));
        let groups = names.map(|name| GroupSettings {
            name,
            lock_ms: one_of(rng, &[1_000, 1_000, 2_500]),
            locks_max: LOCKS_MAX,
            delivery_limit: rng.random_range(2..=4),
            backoff_ms: one_of(rng, &[0, 100, 400]),
            is_ordered: rng.random_bool(0.5),
            read_committed: rng.random_bool(0.75),
            has_letters: rng.random_bool(0.7),
        });
        let groups = groups.collect();
        // Each mishap is missing from some seeds, because one may hide the bugs of another.
        let [release, reject, forget, stall, repeat] =
            [0.25, 0.1, 0.05, 0.15, 0.2].map(|most: f64| most * one_of(rng, &[0.0, 0.3, 1.0, 1.0]));
        let keeping = one_of(rng, &[Durable, Durable, Durable, Short, Compacted, Fragile, Fragile]);
        QueuePlan {
            groups,
            keeping,
            has_delays: rng.random_bool(0.6) && keeping != Compacted,
            has_transactions: rng.random_bool(0.5),
            has_bursts: rng.random_bool(0.3) && keeping != Compacted,
            keys: one_of(rng, &[3, 8, 20]),
            mishaps: Mishaps { release, reject, forget, stall, repeat, has_poison: rng.random_bool(0.6) },
        }
    }

    /// [`TOPIC`], and the topics for dead letters.
    pub fn topics(&self) -> Vec<TopicPlan> {
        let topic = |name: &str, settings, configs: &[(&str, &str)]| {
            let configs = configs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
            TopicPlan { name: name.to_owned(), settings, configs: configs.collect(), own_producer: None }
        };
        let mut settings = TopicSettings::durable(PARTITIONS, 3);
        let retention = RETENTION_BYTES.to_string();
        let mut configs = vec![("segment.bytes", "4096")];
        configs.extend(self.has_delays.then_some(("delivery.delay.max.ms", "86400000")));
        match self.keeping {
            TopicKind::Durable => {}
            TopicKind::Short => {
                settings.retention_bytes = Some(RETENTION_BYTES);
                configs.push(("retention.bytes", &retention));
            }
            TopicKind::Compacted => {
                settings.compacted = true;
                configs.extend([("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0.1")]);
            }
            TopicKind::Fragile => {
                (settings.replication, settings.min_insync, settings.unclean_elections) = (2, 1, true);
                configs.extend([("min.insync.replicas", "1"), ("unclean.leader.election.enable", "true")]);
            }
        }
        let letters = self.groups.iter().filter_map(GroupSettings::letters).map(|tp| {
            let configs =
                [("errors.deadletterqueue.group.enable", "true"), ("dedup.key", "header:__dlq.errors.id")];
            topic(&tp.topic, TopicSettings { keyed: true, ..TopicSettings::durable(1, 3) }, &configs)
        });
        [topic(TOPIC, settings, &configs)].into_iter().chain(letters).collect()
    }
}

/// The configuration with which a group is created.
pub fn configs_of(group: &GroupSettings) -> BTreeMap<String, String> {
    let isolation = if group.read_committed { "read_committed" } else { "read_uncommitted" };
    let configs = [
        ("share.auto.offset.reset", "earliest".to_owned()),
        ("share.isolation.level", isolation.to_owned()),
        ("share.ordering", if group.is_ordered { "key" } else { "none" }.to_owned()),
        ("share.record.lock.duration.ms", group.lock_ms.to_string()),
        ("share.partition.max.record.locks", group.locks_max.to_string()),
        ("share.delivery.count.limit", group.delivery_limit.to_string()),
        ("share.retry.backoff.ms", group.backoff_ms.to_string()),
        ("errors.deadletterqueue.copy.record.enable", "true".to_owned()),
    ];
    let letters = group.letters().map(|tp| ("errors.deadletterqueue.topic.name", tp.topic.to_string()));
    configs.into_iter().chain(letters).map(|(key, value)| (key.to_owned(), value)).collect()
}

/// One client's part of the history.
#[derive(Clone, Debug)]
pub struct SessionHistory {
    recorder: Recorder,
    name: Arc<str>,
    session: Session,
}

impl SessionHistory {
    pub fn new(recorder: &Recorder, name: &str) -> SessionHistory {
        SessionHistory { recorder: recorder.clone(), name: name.into(), session: recorder.new_session() }
    }

    /// Begins a session with random streams of its own.
    fn begin(world: &ClientWorld) -> (SessionHistory, ClientWorld) {
        let history = SessionHistory::new(&world.recorder, &world.name);
        let seed = world.seed.nth(history.session.0);
        (history, ClientWorld { seed, ..world.clone() })
    }

    fn step(&self, step: QueueStep) {
        self.recorder.record(&self.name, EventKind::Queue { session: self.session, step });
    }

    fn note(&self, what: impl std::fmt::Display) {
        self.recorder.note(&self.name, format_args!("{what}"));
    }
}
