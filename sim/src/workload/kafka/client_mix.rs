//! Draws the Kafka clients of a run; about a third of the seeds have some. They have their own random stream,
//! so everything else that a seed draws is the same without them.

use super::{
    ClassicVersions, INVALID_PRODUCER, KafkaClient, KafkaInvalidProducer, KafkaMember, KafkaProducer,
    KafkaReader, NAME,
};
use crate::history::Acks;
use crate::pace::Pace;
use crate::run_plan::TopicPlan;
use crate::seeds::Seed;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::collections::BTreeSet;
use std::time::Duration;
use strandline_record::Compression;

const SHARE: f64 = 1.0 / 3.0;
/// Share of these seeds that have a producer of invalid batches.
const INVALID_PRODUCER_SHARE: f64 = 0.25;
const CLASSIC: &str = "kafka-classic";
const CONSUMER: &str = "kafka-consumer";
/// Number of racks for nodes. Half of the readers and members have a rack too.
const RACKS: u64 = 3;

/// Rack of a node.
pub fn rack_of(node: u64) -> String {
    format!("rack-{}", node % RACKS)
}

/// Group protocol that the members use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Classic,
    Consumer,
}

/// Number of clients of each kind. There is only one group, because every client that reads everything makes
/// a run longer.
#[derive(Clone, Copy, Debug)]
pub struct KafkaClientMix {
    pub producers: usize,
    pub readers: usize,
    pub members: usize,
    /// Producers that send invalid batches.
    pub invalid_producers: usize,
    pub protocol: Protocol,
    /// Node whose rack all readers and members share. `None`: drawn for each.
    pub rack: Option<u64>,
    /// Producers and members of classic groups draw among old request versions too.
    pub old_versions: bool,
    /// As long as a broker responds, producers leave it only if it redirects them. Every second one uses `acks=1`.
    pub sticky_producers: bool,
    /// Producers are busy and idempotent, and [renumber](KafkaProducer::renumbers) their batches.
    renumbering_producers: bool,
    seed: Seed,
}

/// Draws at most `clients` of each kind. `None` if this seed has no Kafka clients.
pub fn draw(seed: Seed, clients: usize) -> Option<KafkaClientMix> {
    let mut rng = seed.rng();
    if !rng.random_bool(SHARE) || clients == 0 {
        return None;
    }
    let producers = rng.random_range(1..=2);
    let members = rng.random_range(1..=2);
    let protocol = *[Protocol::Classic, Protocol::Consumer].choose(&mut rng).expect("it is not empty");
    Some(KafkaClientMix {
        producers: clients.min(producers),
        readers: 1,
        members: clients.min(members),
        invalid_producers: usize::from(seed.fork("liars").rng().random_bool(INVALID_PRODUCER_SHARE)),
        protocol,
        rack: None,
        old_versions: false,
        sticky_producers: false,
        renumbering_producers: false,
        seed,
    })
}

impl KafkaClientMix {
    /// A single reader, in the same rack as this node.
    pub fn reader_beside(node: u64, seed: Seed) -> KafkaClientMix {
        KafkaClientMix {
            producers: 0,
            members: 0,
            rack: Some(node),
            ..KafkaClientMix::with_invalid_producers(0, seed)
        }
    }

    /// A single producer, which [renumbers](KafkaProducer::renumbers) its batches.
    pub fn renumbering_producer(seed: Seed) -> KafkaClientMix {
        KafkaClientMix {
            readers: 0,
            members: 0,
            renumbering_producers: true,
            ..KafkaClientMix::with_invalid_producers(0, seed)
        }
    }

    /// One client of each kind, and this many producers of invalid batches.
    pub fn with_invalid_producers(invalid_producers: usize, seed: Seed) -> KafkaClientMix {
        let protocol = Protocol::Classic;
        KafkaClientMix {
            producers: 1,
            readers: 1,
            members: 1,
            invalid_producers,
            protocol,
            rack: None,
            old_versions: false,
            sticky_producers: false,
            renumbering_producers: false,
            seed,
        }
    }

    fn rack(&self, rng: &mut StdRng) -> String {
        match self.rack {
            Some(node) => rack_of(node),
            None if rng.random_bool(0.5) => rack_of(rng.random_range(0..RACKS)),
            None => String::new(),
        }
    }

    /// All clients by host name.
    pub fn clients(&self, bootstrap: &str, topics: &[TopicPlan], pace: Pace) -> Vec<(String, KafkaClient)> {
        let mut rng = self.seed.fork("users").rng();
        let mut clients = Vec::new();
        let keep_all: Vec<TopicPlan> =
            topics.iter().filter(|topic| topic.settings.is_dense()).cloned().collect();
        for number in 0..self.producers {
            let mut plan = producer(&mut rng, number, bootstrap, &keep_all);
            plan.pause = pace.pause(plan.pause);
            if self.renumbering_producers {
                plan.renumbers = true;
                plan.acks = Acks::All;
                plan.idempotent = true;
                plan.pause = Duration::from_millis(30);
            }
            if self.sticky_producers {
                plan.stays_after_timeout = true;
                plan.acks = [Acks::All, Acks::Leader][number % 2];
                plan.idempotent &= plan.acks == Acks::All;
            }
            if self.old_versions {
                // Zstandard needs version 7.
                plan.version =
                    rng.random_range(if plan.compression == Compression::Zstd { 7 } else { 3 }..=9);
            }
            clients.push((format!("{NAME}producer-{number}"), KafkaClient::Producer(plan)));
        }
        for number in 0..self.readers {
            let topics = topics.iter().map(|topic| (topic.name.clone(), topic.settings.partitions)).collect();
            let version = fetch_version(&mut rng);
            let plan =
                KafkaReader { bootstrap: bootstrap.to_owned(), topics, version, rack: self.rack(&mut rng) };
            clients.push((format!("{NAME}reader-{number}"), KafkaClient::Reader(plan)));
        }
        let group = self.group();
        for number in 0..self.members {
            let mut plan =
                KafkaMember { rack: self.rack(&mut rng), ..member(&mut rng, group, bootstrap, topics) };
            if self.old_versions {
                // Before JoinGroup 4 each repeated request adds a member.
                let join = rng.random_range(4..=9);
                let sync = rng.random_range(0..=5);
                let heartbeat = rng.random_range(0..=4);
                plan.classic_versions = ClassicVersions { join, sync, heartbeat };
            }
            let client = match self.protocol {
                Protocol::Classic => KafkaClient::Classic(plan),
                Protocol::Consumer => KafkaClient::Consumer(plan),
            };
            clients.push((format!("{group}-{number}"), client));
        }
        let mut rng = self.seed.fork("liars").rng();
        for number in 0..self.invalid_producers {
            // This topic keeps every record, so a missing one is noticed.
            let topic = &topics[0];
            let plan = KafkaInvalidProducer {
                bootstrap: bootstrap.to_owned(),
                topic: topic.name.clone(),
                partitions: topic.settings.partitions,
                pause: pace.pause(Duration::from_millis(rng.random_range(50..200))),
            };
            clients.push((format!("{INVALID_PRODUCER}-{number}"), KafkaClient::InvalidProducer(plan)));
        }
        clients
    }

    fn group(&self) -> &'static str {
        match self.protocol {
            Protocol::Classic => CLASSIC,
            Protocol::Consumer => CONSUMER,
        }
    }

    /// Groups that must commit on a healthy cluster.
    pub fn groups(&self) -> BTreeSet<String> {
        (self.members > 0).then(|| self.group().to_owned()).into_iter().collect()
    }
}

fn producer(rng: &mut StdRng, number: usize, bootstrap: &str, topics: &[TopicPlan]) -> KafkaProducer {
    // The first producer always writes to the topic with the strictest durability.
    let topic = if number == 0 { &topics[0] } else { topics.choose(rng).expect("there is a topic") };
    let acks = if rng.random_bool(0.8) { Acks::All } else { Acks::Leader };
    KafkaProducer {
        bootstrap: bootstrap.to_owned(),
        topic: topic.name.clone(),
        partitions: topic.settings.partitions,
        acks,
        idempotent: acks == Acks::All && rng.random_bool(0.6),
        compression: *[Compression::None, Compression::Lz4, Compression::Zstd]
            .choose(rng)
            .expect("it is not empty"),
        pause: Duration::from_millis(rng.random_range(80..300)),
        value_bytes: rng.random_range(20..400),
        version: rng.random_range(9..=13),
        stays_after_timeout: false,
        renumbers: false,
    }
}

fn member(rng: &mut StdRng, group: &str, bootstrap: &str, topics: &[TopicPlan]) -> KafkaMember {
    KafkaMember {
        bootstrap: bootstrap.to_owned(),
        group: group.to_owned(),
        topics: topics.iter().map(|topic| topic.name.clone()).collect(),
        work: Duration::from_millis(rng.random_range(1..100)),
        fetch_version: fetch_version(rng),
        classic_versions: ClassicVersions { join: 6, sync: 5, heartbeat: 4 },
        rack: String::new(),
    }
}

fn fetch_version(rng: &mut StdRng) -> i16 {
    rng.random_range(12..=17)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn about_a_third_of_the_seeds_have_kafka_clients() {
        let some = (0..3_000).filter(|seed| draw(Seed::new(*seed).fork("kafka"), 9).is_some()).count();
        assert!((900..1_100).contains(&some), "{some}");
        assert!((0..20).all(|seed| draw(Seed::new(seed), 0).is_none()));
        let classic = |mix: &KafkaClientMix| mix.protocol == Protocol::Classic;
        let mixes = (0..300).filter_map(|seed| draw(Seed::new(seed).fork("kafka"), 9));
        let (classic, consumer): (Vec<KafkaClientMix>, Vec<KafkaClientMix>) = mixes.partition(classic);
        assert!(classic.len() > 20 && consumer.len() > 20, "{} {}", classic.len(), consumer.len());
    }
}
