//! The plan of one run: its nodes, topics and clients, drawn from the seed.

use crate::faults::damage::DamageScope;
use crate::history::{Acks, TopicSettings};
use crate::linked::LinkedPlan;
use crate::pace::Pace;
use crate::run::Limits;
use crate::seeds::Seed;
use crate::workload::access::{self, AccessClient, AccessPlan, Addresses};
use crate::workload::group::MemberPlan;
use crate::workload::http::{self, HttpClientMix, HttpProcess};
use crate::workload::kafka::KafkaClient;
use crate::workload::kafka::client_mix::{self as kafka, KafkaClientMix};
use crate::workload::offsets::WatcherPlan;
use crate::workload::produce::{ATTEMPT, ProducerPlan, TopicKind};
use crate::workload::registry::{self, RegistryPlan};
use crate::workload::tiers::TierPlan;
use crate::workload::transactions::{self, SecondTopic, TransactionPlan};
use crate::world::{KAFKA_PORT, PEER_PORT};
use rand::RngExt;
use rand::seq::IndexedRandom;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;
use strandline_client::{Assignor, Compression};
use strandline_node::config::{FormCluster, HostPort, NodeConfig};
use strandline_record::BrokerId;
use strandline_storage::CommitMode;

#[derive(Clone, Debug)]
pub struct RunPlan {
    pub nodes: usize,
    /// Most nodes that form the cluster. The others join it.
    pub founder_count: usize,
    /// The zone of each node, in the order of their ids. Nodes beyond it have a rack only beside Kafka clients.
    pub zones: Vec<u64>,
    pub topics: Vec<TopicPlan>,
    pub readers: usize,
    pub producers: usize,
    pub members: usize,
    pub static_members: bool,
    pub assignor: Assignor,
    /// Clients of the Kafka listener.
    pub kafka: Option<KafkaClientMix>,
    /// A gateway with its HTTP clients. Never together with `kafka`.
    pub http: Option<HttpClientMix>,
    /// Logins and access rules. `None`: clients need no login.
    pub access: Option<AccessPlan>,
    /// Clients of the schema registry, with their own topic that is not in `topics`.
    pub registry: Option<RegistryPlan>,
    /// Transactional clients, with their own topics that are not in `topics`.
    pub transactions: Option<TransactionPlan>,
    /// Two clusters with a link, which have their own clients.
    pub linked: Option<LinkedPlan>,
    /// The condition starts [applications](crate::workload::applications) instead of the drawn clients.
    pub has_applications: bool,
    /// These applications are the clients of a [work queue](crate::workload::queues).
    pub has_queues: bool,
    /// The nodes have a bucket, and the topics are tiered.
    pub tiering: Option<TierPlan>,
    /// Files are damaged at any time. `None`: only bits of logs flip, while all replicas are in sync.
    pub damage: Option<DamageScope>,
    pub pace: Pace,
    /// `Alternating` treats most batches as bulk: they are synced in their segments while other batches overtake them.
    pub commit_mode: CommitMode,
    /// `auto.balance.delay.ms`. `None`: the default, which few runs outlast without a fault.
    pub balance_delay: Option<Duration>,
    /// Nodes that begin with another release than the newest, each with its newest metadata version.
    pub releases: BTreeMap<u64, u32>,
    /// Changes that a scenario makes to the drawn plans.
    pub overrides: Overrides,
    seed: Seed,
}

/// Consumer group of all members that use the SDK.
pub const GROUP: &str = "workers";

/// Hooks that change the drawn configuration of each node, producer (by number) and member (by number).
#[derive(Clone, Copy, Debug)]
pub struct Overrides {
    pub node: fn(&mut NodeConfig),
    pub producer: fn(usize, &mut ProducerPlan),
    pub member: fn(usize, &mut MemberPlan),
}

impl Default for Overrides {
    fn default() -> Self {
        Overrides { node: |_| {}, producer: |_, _| {}, member: |_, _| {} }
    }
}

#[derive(Clone, Debug)]
pub struct TopicPlan {
    pub name: String,
    pub settings: TopicSettings,
    /// Topic configuration sent with the creation request.
    pub configs: Vec<(String, String)>,
    /// Kind of the producer that writes to this topic alone. `None`: the shared producers write to it.
    pub own_producer: Option<TopicKind>,
}

pub fn draw_run_plan(seed: Seed, limits: Limits) -> RunPlan {
    let mut rng = seed.rng();
    let nodes = *[3, 3, 3, 4, 5, 5, 7].choose(&mut rng).expect("it is not empty");
    let nodes = nodes.min(limits.nodes.max(1));
    let producers = rng.random_range(1..=3);
    let readers = rng.random_range(1..=2);
    let members = rng.random_range(1..=4);
    // Kafka clients replace some of the SDK's, so that such a run does not take much longer.
    let kafka = kafka::draw(seed.fork("kafka"), if limits.kafka { limits.clients } else { 0 });
    let http = match &kafka {
        Some(_) => None,
        None => http::draw(seed.fork("http"), limits.clients),
    };
    let (producers, readers, members) = match (&kafka, &http) {
        (Some(_), _) | (_, Some(_)) => (producers.min(2), 1, members.min(2)),
        (None, None) => (producers, readers, members),
    };
    let static_members = rng.random_bool(0.3);
    let assignor = *[Assignor::Range, Assignor::RoundRobin, Assignor::CooperativeSticky]
        .choose(&mut rng)
        .expect("it is not empty");
    let replication = 3.min(nodes);
    let plain = TopicPlan {
        name: "events".to_owned(),
        settings: TopicSettings::durable(rng.random_range(2..=4), replication),
        configs: vec![("segment.bytes".to_owned(), "65536".to_owned())],
        own_producer: None,
    };
    let mut topics = vec![plain.clone()];
    // A second topic with other settings: short retention, another flush mode, or one in-sync replica.
    if rng.random_bool(0.5) {
        let mut settings = TopicSettings { partitions: 2, ..plain.settings };
        let mut configs = plain.configs.clone();
        match rng.random_range(0..3) {
            0 => {
                settings.retention_bytes = Some(131_072);
                configs.push(("retention.bytes".to_owned(), "131072".to_owned()));
            }
            1 => {
                // After an unclean stop of every replica none is known to be complete, so only an unclean
                // election gives such a partition a leader again.
                (settings.flush_ack, settings.unclean_elections) = (false, true);
                configs.push(("unclean.leader.election.enable".to_owned(), "true".to_owned()));
                configs.push(("flush".to_owned(), "interval".to_owned()));
            }
            _ => {
                settings.min_insync = 1;
                configs.push(("min.insync.replicas".to_owned(), "1".to_owned()));
            }
        }
        topics.push(TopicPlan { name: "others".to_owned(), settings, configs, own_producer: None });
    }
    // Each of these has its own random stream, so that adding one changes nothing else that a seed
    // draws.
    if seed.fork("compacted").rng().random_bool(0.25) && limits.clients > 0 {
        topics.push(compacted(plain.settings));
    }
    if seed.fork("keyed").rng().random_bool(0.25) && limits.clients > 0 {
        topics.push(keyed(plain.settings));
    }
    if seed.fork("wide").rng().random_bool(0.05) && limits.clients > 0 {
        topics.push(wide(plain));
    }
    RunPlan {
        nodes,
        founder_count: 3,
        zones: Vec::new(),
        topics,
        readers: readers.min(limits.clients),
        producers: producers.min(limits.clients),
        members: members.min(limits.clients),
        static_members,
        assignor,
        kafka,
        http,
        access: access::draw(seed.fork("access"), limits.clients),
        registry: registry::draw(seed.fork("registry"), limits.clients),
        transactions: transactions::draw(seed.fork("transactions"), limits),
        linked: None,
        has_applications: false,
        has_queues: false,
        tiering: None,
        damage: None,
        commit_mode: *[CommitMode::Measured, CommitMode::Alternating]
            .choose(&mut seed.fork("commits").rng())
            .expect("it is not empty"),
        pace: Pace::draw(seed.fork("pace")),
        balance_delay: [Some(1), Some(3), None]
            .choose(&mut seed.fork("balancing").rng())
            .expect("it is not empty")
            .map(Duration::from_secs),
        releases: BTreeMap::new(),
        overrides: Overrides::default(),
        seed,
    }
}

/// A compacted topic: only the last record of each key stays. A segment fills within seconds.
pub(crate) fn compacted(plain: TopicSettings) -> TopicPlan {
    let config = |key: &str, value: &str| (key.to_owned(), value.to_owned());
    TopicPlan {
        name: "states".to_owned(),
        settings: TopicSettings { partitions: 1, compacted: true, ..plain },
        configs: vec![
            config("cleanup.policy", "compact"),
            config("segment.bytes", "16384"),
            config("min.cleanable.dirty.ratio", "0.1"),
        ],
        own_producer: Some(TopicKind::Compacted),
    }
}

/// A topic with `dedup.key`: it recognizes a repeated record by a header, whichever producer sends it.
fn keyed(plain: TopicSettings) -> TopicPlan {
    let config = |key: &str, value: &str| (key.to_owned(), value.to_owned());
    TopicPlan {
        name: "payments".to_owned(),
        settings: TopicSettings { partitions: 2, keyed: true, ..plain },
        configs: vec![config("dedup.key", &format!("header:{ATTEMPT}")), config("segment.bytes", "65536")],
        own_producer: Some(TopicKind::Keyed),
    }
}

/// A topic with 40 partitions, most of them idle most of the time.
fn wide(plain: TopicPlan) -> TopicPlan {
    TopicPlan {
        name: "accounts".to_owned(),
        settings: TopicSettings { partitions: 40, ..plain.settings },
        own_producer: Some(TopicKind::Plain),
        ..plain
    }
}

impl RunPlan {
    /// The seed from which the plan was drawn.
    pub(crate) fn seed(&self) -> Seed {
        self.seed
    }

    /// Adds a topic with `dedup.key` and its producer.
    pub fn keyed_topic(&mut self) {
        self.topics.push(keyed(self.topics[0].settings));
    }

    /// Topics that the shared producers write to.
    fn shared_topics(&self) -> Vec<TopicPlan> {
        self.topics.iter().filter(|topic| topic.own_producer.is_none()).cloned().collect()
    }

    /// Adds a Kafka reader in the same rack as this node.
    pub fn kafka_reader_beside(&mut self, node: u64) {
        self.kafka = Some(KafkaClientMix::reader_beside(node, self.seed.fork("kafka")));
    }

    /// Adds Kafka clients, this many of which send invalid batches.
    pub fn kafka_invalid_producers(&mut self, invalid_producers: usize) {
        self.kafka = Some(KafkaClientMix::with_invalid_producers(invalid_producers, self.seed.fork("kafka")));
    }

    /// Makes all clients log in, and adds an administrator and visitors.
    pub fn demand_logins(&mut self) {
        self.access = Some(AccessPlan::new(self.seed.fork("access")));
    }

    /// Adds the clients of the schema registry.
    pub fn use_registry(&mut self) {
        self.registry = Some(RegistryPlan::new(self.seed.fork("registry")));
    }

    /// Gives the nodes a bucket, and makes the topics tiered.
    pub(crate) fn use_tiering(&mut self) {
        self.tiering = Some(TierPlan(self.seed.fork("tiering")));
    }

    /// Leaves out the drawn clients, and replaces their topics by those of applications.
    pub fn use_applications(&mut self, topics: Vec<TopicPlan>) {
        (self.kafka, self.http, self.access, self.registry) = (None, None, None, None);
        (self.topics, self.transactions, self.has_applications) = (topics, None, true);
    }

    /// Adds transactional clients, and returns their plan.
    pub fn use_transactions(&mut self) -> &mut TransactionPlan {
        self.transactions.insert(TransactionPlan::new(self.seed.fork("transactions"), true))
    }

    /// [`RunPlan::all_topics`], and the topics of transactions, where an acknowledged record may be aborted.
    pub fn created_topics(&self) -> Vec<TopicPlan> {
        let of_transactions = self.transactions.iter().flat_map(|plan| plan.topics(self.topics[0].settings));
        let mut topics: Vec<TopicPlan> = self.all_topics().into_iter().chain(of_transactions).collect();
        if let Some(tiering) = self.tiering {
            let has_delays =
                |topic: &TopicPlan| topic.configs.iter().any(|(key, _)| key == "delivery.delay.max.ms");
            topics.iter_mut().filter(|topic| !has_delays(topic)).for_each(|topic| tiering.tier(topic));
        }
        topics
    }

    /// The topics that all clients share, and that of the registry's clients.
    pub fn all_topics(&self) -> Vec<TopicPlan> {
        let of_registry = self.registry.map(|_| RegistryPlan::topic(self.topics[0].settings));
        self.topics.iter().cloned().chain(of_registry).collect()
    }

    /// Configurations of all nodes. The first ones form the cluster, the others join it.
    pub fn node_configs(&self) -> Vec<NodeConfig> {
        let founders = self.nodes.min(self.founder_count) as u64;
        let joining = (founders + 1..=self.nodes as u64).map(|id| self.joining(id));
        self.founders(1..=founders).into_iter().chain(joining).collect()
    }

    /// Configurations of nodes that form a cluster together.
    pub fn founders(&self, ids: RangeInclusive<u64>) -> Vec<NodeConfig> {
        let members: BTreeMap<BrokerId, HostPort> = ids.clone().map(|id| (BrokerId(id), peer(id))).collect();
        ids.map(|id| NodeConfig { form_cluster: Some(FormCluster(members.clone())), ..self.node_config(id) })
            .collect()
    }

    /// Configuration of a node that joins the cluster.
    pub fn joining(&self, id: u64) -> NodeConfig {
        let founders = self.nodes.min(self.founder_count) as u64;
        NodeConfig { join: (1..=founders).map(peer).collect(), ..self.node_config(id) }
    }

    fn node_config(&self, id: u64) -> NodeConfig {
        let mut rng = self.seed.fork("nodes").nth(id).rng();
        let mut config = NodeConfig::new(BrokerId(id), "/data");
        config.journal_file_bytes = 4 << 20;
        config.disk_reserved_bytes = 16 << 20;
        config.scrub_bytes_per_second = 1 << rng.random_range(16..24);
        // Low values make nodes take, send and recover from snapshots within a short run.
        config.raft_snapshot_entries = *[40, 200, 5_000].choose(&mut rng).expect("it is not empty");
        // Small segments, so that votes and entries live through the start of a new log file.
        config.raft_log_segment_bytes =
            *[8 << 10, 64 << 10, 4 << 20].choose(&mut rng).expect("it is not empty");
        if self.created_topics().iter().any(|topic| topic.settings.compacted) {
            config.log_cleaner_backoff = Duration::from_millis(500);
        }
        if self.transactions.as_ref().is_some_and(|plan| plan.second_topic == SecondTopic::Short) {
            config.log_retention_check_interval = Duration::from_secs(1);
        }
        let has_kafka_transactions = self.transactions.as_ref().is_some_and(|plan| plan.kafka);
        if self.kafka.is_some() || has_kafka_transactions || self.linked.is_some() || self.has_queues {
            config.broker_rack = Some(kafka::rack_of(id));
            config.listen_kafka = Some(HostPort::new("0.0.0.0", KAFKA_PORT));
            // Dead members must be noticed within the time that a run has for recovery.
            config.group_consumer_session_timeout = Duration::from_secs(6);
            config.group_consumer_heartbeat_interval = Duration::from_millis(1_200);
        }
        if let Some(zone) = self.zones.get(id as usize - 1) {
            config.broker_rack = Some(kafka::rack_of(*zone));
        }
        if let Some(access) = self.access {
            access.configure(&mut config);
        }
        if let Some(tiering) = self.tiering {
            tiering.configure(&mut config);
        }
        self.pace.configure(&mut config);
        self.configure_replicas(&mut config);
        (self.overrides.node)(&mut config);
        config
    }

    /// Some clusters replace the replicas of an absent node within seconds, and some copy slowly.
    fn configure_replicas(&self, config: &mut NodeConfig) {
        let mut rng = self.seed.fork("replicas").rng();
        let seconds = *[1, 3, 900, 900].choose(&mut rng).expect("it is not empty");
        config.replica_replace_after = Duration::from_secs(seconds);
        config.auto_balance_delay = self.balance_delay.unwrap_or(config.auto_balance_delay);
        config.replica_copy_bytes_per_second =
            *[0, 256 << 10, 32 << 20].choose(&mut rng).expect("it is not empty");
    }

    pub fn topic_sizes(&self) -> Vec<(String, i32)> {
        self.topics.iter().map(|topic| (topic.name.clone(), topic.settings.partitions)).collect()
    }

    pub fn producers(&self, bootstrap: &str) -> Vec<(String, ProducerPlan)> {
        let mut rng = self.seed.fork("producers").rng();
        let topics = self.shared_topics();
        let mut producers: Vec<(String, ProducerPlan)> = (0..self.producers)
            .map(|number| {
                let topic = topics.choose(&mut rng).expect("there is a topic");
                let acks = match rng.random_range(0..10) {
                    0 => Acks::Leader,
                    1 => Acks::None,
                    _ => Acks::All,
                };
                let mut plan = ProducerPlan {
                    bootstrap: bootstrap.to_owned(),
                    // The first producer always writes to the topic with the strictest durability.
                    topic: if number == 0 { self.topics[0].name.clone() } else { topic.name.clone() },
                    partitions: if number == 0 {
                        self.topics[0].settings.partitions
                    } else {
                        topic.settings.partitions
                    },
                    acks: if number == 0 { Acks::All } else { acks },
                    idempotent: acks == Acks::All && rng.random_bool(0.8),
                    compression: *[Compression::None, Compression::Lz4, Compression::Zstd]
                        .choose(&mut rng)
                        .expect("it is not empty"),
                    pause: self.pace.pause(Duration::from_millis(rng.random_range(5..60))),
                    burst: self.pace.burst,
                    value_bytes: rng.random_range(20..800),
                    clock_off_ms: None,
                    kind: TopicKind::Plain,
                };
                (self.overrides.producer)(number, &mut plan);
                (format!("producer-{number}"), plan)
            })
            .collect();
        for (topic, kind) in self.topics.iter().filter_map(|topic| Some((topic, topic.own_producer?))) {
            let plan = ProducerPlan {
                bootstrap: bootstrap.to_owned(),
                topic: topic.name.clone(),
                partitions: topic.settings.partitions,
                acks: Acks::All,
                idempotent: match kind {
                    TopicKind::Keyed => rng.random_bool(0.5),
                    _ => kind != TopicKind::Tiered,
                },
                compression: *[Compression::None, Compression::Lz4]
                    .choose(&mut rng)
                    .expect("it is not empty"),
                pause: self.pace.pause(Duration::from_millis(rng.random_range(10..60))),
                burst: self.pace.burst,
                value_bytes: if kind == TopicKind::Tiered { 1_000 } else { 400 },
                clock_off_ms: (kind == TopicKind::Tiered).then_some((-2_000, 2_000)),
                kind,
            };
            producers.push((format!("producer-{}", topic.name), plan));
        }
        producers
    }

    pub fn members(&self, bootstrap: &str) -> Vec<(String, MemberPlan)> {
        let mut rng = self.seed.fork("members").rng();
        (0..self.members)
            .map(|number| {
                let mut plan = MemberPlan {
                    bootstrap: bootstrap.to_owned(),
                    group: GROUP.to_owned(),
                    topics: self.topics.iter().map(|topic| topic.name.clone()).collect(),
                    assignor: self.assignor,
                    instance_id: self.static_members.then(|| format!("static-{number}")),
                    session_timeout: Duration::from_secs(6),
                    work: self.pace.pause(Duration::from_millis(rng.random_range(1..200))),
                    poll_records: 50,
                    commits: self.pace.commits(0.7),
                };
                (self.overrides.member)(number, &mut plan);
                (format!("member-{number}"), plan)
            })
            .collect()
    }

    /// Kafka clients by host name. `bootstrap`: addresses of the Kafka listeners.
    pub fn kafka_clients(&self, bootstrap: &str) -> Vec<(String, KafkaClient)> {
        self.kafka.as_ref().map(|kafka| kafka.clients(bootstrap, &self.topics, self.pace)).unwrap_or_default()
    }

    /// The gateway and its clients by host name. `bootstrap`: addresses for the gateway's SDK.
    pub fn http_processes(&self, bootstrap: &str) -> Vec<(String, HttpProcess)> {
        self.http.as_ref().map(|http| http.processes(bootstrap, &self.topics, self.pace)).unwrap_or_default()
    }

    /// The administrator and visitors by host name.
    pub fn access_clients(&self, bootstrap: Addresses) -> Vec<(String, AccessClient)> {
        let access = self.access.as_ref();
        access.map(|plan| plan.clients(bootstrap, &self.topics[0].name)).unwrap_or_default()
    }

    /// Groups whose members are Kafka clients.
    pub fn kafka_groups(&self) -> BTreeSet<String> {
        self.kafka.as_ref().map(KafkaClientMix::groups).unwrap_or_default()
    }

    pub fn watcher(&self, bootstrap: &str) -> WatcherPlan {
        WatcherPlan {
            bootstrap: bootstrap.to_owned(),
            // Offsets committed through the Kafka protocol are also read back through gRPC.
            groups: std::iter::once(GROUP.to_owned()).chain(self.kafka_groups()).collect(),
            topics: self.topic_sizes(),
            deletes_from: self
                .shared_topics()
                .iter()
                .skip(1)
                .map(|t| (t.name.clone(), t.settings.partitions))
                .collect(),
            pace: self.pace,
        }
    }
}

fn peer(id: u64) -> HostPort {
    HostPort::new(format!("node-{id}"), PEER_PORT)
}
