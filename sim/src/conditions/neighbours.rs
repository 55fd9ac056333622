//! Noisy neighbours: clients that flood, stall or misbehave on the nodes that the usual clients use. The usual clients
//! are the *bystanders*, and must be served within a bound all the time (I62). Then the neighbours and their topics are
//! removed, and the usual faults begin.
//!
//! ```text
//!   leader      leads the bystanders' partition, and the topics of the neighbours
//!   followers   two nodes that replicate the bystanders' partition
//!   outsider    has nothing that a bystander needs, and freezes as the follower of a backfill
//! ```
//!
//! The nodes have the smallest budgets for requests and responses, so that a few megabytes fill them.
//!
//! Three quarters of each bystander's writes and commits take at most 300 ms, and every operation 2 s. Beside a flood,
//! the bounds are 8 and 14 syncs. `sim/tests/bystander.rs` runs each neighbour but the churn in `cargo test`, because a
//! partition's limit of 50 000 producers cannot be lowered.
//!
//! Not covered: no neighbour uses HTTP, and the stalled reader and the churn use only Kafka's protocol.

use super::common::before_faults;
use super::{Condition, latency_bounds};
use crate::faults::links::FaultId;
use crate::harness::Harness;
use crate::harness::controls::host;
use crate::history::{Acks, Tp};
use crate::invariants::i55_latency::Bounds;
use crate::invariants::i62_bystander;
use crate::run_plan::{GROUP, RunPlan};
use crate::scenarios::common::{first_partition, no_auto_rebalance, not_provoked, set, small_cluster};
use crate::seeds::Seed;
use crate::workload::Signal;
use crate::workload::admin::AdminCommand;
use crate::workload::neighbours::{BulkWriter, Newcomer, RequestKind, producer_churn, stalled_reader};
use crate::workload::produce::{ProducerPlan, TopicKind, produce};
use crate::world::{Failure, software};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use std::time::Duration;
use strandline_client::Compression;

pub const NEIGHBOURS: Condition = Condition {
    name: "neighbours",
    about: "some clients flood, stall or misbehave, and modest clients on the same nodes are served promptly",
    setup: |plan, _| setup(plan),
    script,
    ..Condition::NONE
};

/// `produce.inflight.max.bytes` and `fetch.inflight.max.bytes`.
const BUDGET_BYTES: usize = 1 << 20;
/// Time in which the bystanders open their connections, before the neighbours begin.
const WARM_UP: Duration = Duration::from_secs(2);
const CHECKED_FOR: Duration = Duration::from_secs(15);
/// Longest time for which a churn of producers runs before [`CHECKED_FOR`] begins to count.
const CHURN_MAX: Duration = Duration::from_secs(40);
/// Time with the usual faults after the neighbours have gone.
const FAULTY: Duration = Duration::from_secs(10);
/// Sync time of a flooded disk.
const SLOW_SYNC: Duration = Duration::from_millis(500);
/// The bounds while all disks keep up. A large write takes about 100 ms at this pace.
const BOUNDS: Bounds = Bounds { usual: Duration::from_millis(300), longest: Duration::from_secs(2) };
/// The bounds beside a flood. A write waits for room and then for a sync, on the leader and on the followers.
const FLOODED_BOUNDS: Bounds =
    Bounds { usual: SLOW_SYNC.saturating_mul(8), longest: SLOW_SYNC.saturating_mul(14) };

const BACKFILL_TOPIC: &str = "backfill";
const ARCHIVE_TOPIC: &str = "archive";
/// The topic of the newcomer, which it shares with a churn of producers.
const REQUESTS_TOPIC: &str = "requests";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Neighbour {
    /// Writes several times the leader's budget with `acks=all`, to a topic whose only follower freezes.
    StalledBackfill(RequestKind),
    /// Outruns the slow disk of the bystanders' leader with `acks=0`.
    FloodOfLeader(RequestKind),
    /// Outruns the slow disks of both followers with `acks=0`.
    FloodOfFollowers(RequestKind),
    /// Makes a new producer for each request.
    ProducerChurn,
    /// Fetches many times the leader's budget, and reads no response.
    StalledReader,
}

impl Neighbour {
    fn is_flood(self) -> bool {
        matches!(self, Neighbour::FloodOfLeader(_) | Neighbour::FloodOfFollowers(_))
    }

    /// Number of partitions of its topics. Bulk writes to a few logs are synced in their segments, and other writes
    /// overtake them. So a flood of small requests spreads them over more logs, and fills the journal.
    fn partitions(self) -> i32 {
        match self {
            Neighbour::FloodOfLeader(RequestKind::SmallKafka)
            | Neighbour::FloodOfFollowers(RequestKind::SmallKafka) => 8,
            _ => 1,
        }
    }
}

pub(crate) fn draw_requests(rng: &mut StdRng) -> RequestKind {
    *RequestKind::ALL.choose(rng).expect("it is not empty")
}

/// Draws one or two neighbours.
fn draw_neighbours(rng: &mut StdRng) -> Vec<Neighbour> {
    let mut neighbours = vec![Neighbour::StalledBackfill(draw_requests(rng)), Neighbour::StalledReader];
    // A churn is rare because its requests take long to simulate. On a flooded disk it would not fill the table.
    if rng.random_bool(0.15) {
        neighbours.push(Neighbour::ProducerChurn);
    } else {
        neighbours.push(Neighbour::FloodOfLeader(draw_requests(rng)));
        neighbours.push(Neighbour::FloodOfFollowers(draw_requests(rng)));
    }
    neighbours.shuffle(rng);
    neighbours.truncate(rng.random_range(1..=2));
    neighbours
}

/// Plans four nodes with small budgets, and one partition with bystanders of the SDK and of Kafka's protocol.
pub fn setup(plan: &mut RunPlan) {
    small_cluster(plan, 4, 1);
    latency_bounds::use_defaults(plan);
    set(&mut plan.topics[0], "segment.bytes", "1048576");
    plan.kafka_invalid_producers(0);
    let kafka = plan.kafka.as_mut().expect("it was just added");
    kafka.producers = 2;
    kafka.sticky_producers = true;
    kafka.members = 0;
    plan.overrides.node = |config| {
        latency_bounds::use_default_limits(config);
        no_auto_rebalance(config);
        // The bystanders must share the flooded nodes, so the cluster must not move them away.
        config.node_slow = Duration::ZERO;
        config.disk_slow = Duration::from_secs(60);
        config.produce_inflight_max_bytes = BUDGET_BYTES as u64;
        config.fetch_inflight_max_bytes = BUDGET_BYTES as u64;
        config.message_max_bytes = BUDGET_BYTES as u64;
    };
}

fn script(harness: &mut Harness<'_>, seed: Seed) -> Result<(), Failure> {
    let neighbours = draw_neighbours(&mut seed.rng());
    before_faults(harness, |harness| run_beside(harness, &neighbours))?;
    harness.run_for(FAULTY)
}

/// Runs the clients of a plan from [`setup`] beside these neighbours, each of another kind, and then removes them.
///
/// # Errors
/// A bystander has waited too long, or a neighbour has had no effect.
pub fn run_beside(harness: &mut Harness<'_>, neighbours: &[Neighbour]) -> Result<(), Failure> {
    harness.world.trace().note("run", format_args!("neighbours: {neighbours:?}"));
    let mut arrangement = Arrangement::arrange(harness)?;
    for neighbour in neighbours {
        arrangement.prepare(harness, *neighbour)?;
    }
    let newcomer = arrangement.add_bystanders(harness);
    harness.run_for(WARM_UP)?;

    let since_us = harness.world.now_us();
    for neighbour in neighbours {
        arrangement.start(harness, *neighbour);
    }
    if neighbours.contains(&Neighbour::ProducerChurn) {
        harness.wait(CHURN_MAX, |harness| harness.world.client_has_returned("churn"))?;
    }
    harness.run_for(CHECKED_FOR)?;
    check_bystanders(harness, neighbours, &newcomer, since_us)?;
    if harness.leader_of(&first_partition()) != Some(arrangement.leader) {
        return Err(not_provoked("the bystanders' partition has moved away from the neighbours"));
    }
    for neighbour in neighbours {
        arrangement.require_effect(harness, *neighbour)?;
    }
    arrangement.clear(harness)
}

fn check_bystanders(
    harness: &Harness<'_>,
    neighbours: &[Neighbour],
    newcomer: &Newcomer,
    since_us: u64,
) -> Result<(), Failure> {
    let is_flooded = neighbours.iter().any(|neighbour| neighbour.is_flood());
    let bounds = if is_flooded { FLOODED_BOUNDS } else { BOUNDS };
    let world = &harness.world;
    let checked = i62_bystander::check(
        &harness.history,
        &|session| world.recorder().client_of(session),
        since_us..world.now_us(),
        newcomer.longest_wait(world.now_us()),
        bounds,
        &|figures| world.trace().note("latency", format_args!("{figures}")),
    );
    checked.map_err(|mut violation| {
        harness.describe();
        violation.what = format!("beside {neighbours:?}: {}", violation.what);
        Failure::Liveness(violation)
    })
}

/// The roles of the nodes, and everything that must be undone when the neighbours are removed.
struct Arrangement {
    leader: u64,
    followers: [u64; 2],
    outsider: u64,
    stop: Signal,
    topics: Vec<String>,
    faults: Vec<FaultId>,
}

impl Arrangement {
    /// Draws the roles, and moves the bystanders' partition to its nodes.
    fn arrange(harness: &mut Harness<'_>) -> Result<Arrangement, Failure> {
        let mut nodes = harness.world.node_ids();
        nodes.shuffle(&mut harness.world.seed().fork("roles").rng());
        let needed = [harness.controller(), harness.coordinator(&harness.agreed(), GROUP)];
        let spare = nodes.iter().position(|id| !needed.contains(&Some(*id)));
        let outsider = nodes.remove(spare.expect("there are four nodes"));
        place(harness, &first_partition(), &nodes)?;
        let mut arrangement = Arrangement {
            leader: nodes[0],
            followers: [nodes[1], nodes[2]],
            outsider,
            stop: Signal::default(),
            topics: Vec::new(),
            faults: Vec::new(),
        };
        arrangement.create_topic(harness, REQUESTS_TOPIC, 1, &[arrangement.leader])?;
        Ok(arrangement)
    }

    /// Creates a topic whose partitions are all on these nodes, and need all of them.
    fn create_topic(
        &mut self,
        harness: &mut Harness<'_>,
        name: &str,
        partitions: i32,
        replicas: &[u64],
    ) -> Result<(), Failure> {
        harness.carry_out(AdminCommand::CreateTopic {
            name: name.to_owned(),
            partitions,
            replication: replicas.len() as i32,
            configs: vec![("min.insync.replicas".to_owned(), replicas.len().to_string())],
        })?;
        self.topics.push(name.to_owned());
        for partition in 0..partitions {
            place(harness, &Tp::new(name, partition), replicas)?;
        }
        Ok(())
    }

    /// Creates the topics of a neighbour, and the records that it fetches.
    fn prepare(&mut self, harness: &mut Harness<'_>, neighbour: Neighbour) -> Result<(), Failure> {
        for node in self.flooded_by(neighbour) {
            self.create_topic(harness, &flood_name(node), neighbour.partitions(), &[node])?;
        }
        match neighbour {
            Neighbour::StalledBackfill(_) => {
                self.create_topic(harness, BACKFILL_TOPIC, 1, &[self.leader, self.outsider])
            }
            Neighbour::StalledReader => self.fill_archive(harness),
            Neighbour::FloodOfLeader(_) | Neighbour::FloodOfFollowers(_) | Neighbour::ProducerChurn => Ok(()),
        }
    }

    fn fill_archive(&mut self, harness: &mut Harness<'_>) -> Result<(), Failure> {
        self.create_topic(harness, ARCHIVE_TOPIC, 1, &[self.leader])?;
        let writer = BulkWriter {
            leader: self.leader,
            topic: ARCHIVE_TOPIC.to_owned(),
            partitions: 1,
            acks: strandline_client::Acks::Leader,
            requests: RequestKind::SmallKafka,
            connections: 1,
            bytes_per_connection: 2 * BUDGET_BYTES,
        };
        harness.world.add_client("archiver", writer.software(self.stop.clone()));
        harness.require(Duration::from_secs(10), "an archive larger than the budget", |harness| {
            log_end(harness, self.leader, ARCHIVE_TOPIC) >= 30
        })
    }

    /// Adds a producer of large records and a newcomer to the usual clients.
    fn add_bystanders(&self, harness: &mut Harness<'_>) -> Newcomer {
        let bootstrap = harness.world.address_of(self.leader);
        let plan = ProducerPlan {
            bootstrap,
            topic: first_partition().topic.to_string(),
            partitions: 1,
            acks: Acks::All,
            idempotent: true,
            compression: Compression::None,
            pause: Duration::from_millis(800),
            burst: 1,
            // The sizes are drawn up to this, so that half of the records are large writes.
            value_bytes: 130_000,
            clock_off_ms: None,
            kind: TopicKind::Plain,
        };
        let stop = self.stop.clone();
        let code = async move |world| produce(world, plan.clone(), stop.clone()).await;
        harness.world.add_client("large-producer", software(code));
        let newcomer = Newcomer::default();
        harness
            .world
            .add_client("newcomer", newcomer.software(self.leader, REQUESTS_TOPIC, self.stop.clone()));
        newcomer
    }

    /// Starts a neighbour, and the fault that belongs to it.
    fn start(&mut self, harness: &mut Harness<'_>, neighbour: Neighbour) {
        let stop = self.stop.clone();
        match neighbour {
            Neighbour::StalledBackfill(requests) => {
                self.faults.push(harness.pause(&host(self.outsider)));
                let writer = BulkWriter {
                    leader: self.leader,
                    topic: BACKFILL_TOPIC.to_owned(),
                    partitions: 1,
                    acks: strandline_client::Acks::All,
                    requests,
                    connections: 2,
                    bytes_per_connection: 2 * BUDGET_BYTES,
                };
                harness.world.add_client("backfill", writer.software(stop));
            }
            Neighbour::FloodOfLeader(requests) | Neighbour::FloodOfFollowers(requests) => {
                for node in self.flooded_by(neighbour) {
                    self.faults.push(harness.slow_disk(node, SLOW_SYNC));
                    // A connection carries about 4 MB a second, and the journal takes at most 4 MiB with each sync.
                    let writer = BulkWriter {
                        leader: node,
                        topic: flood_name(node),
                        partitions: neighbour.partitions(),
                        acks: strandline_client::Acks::None,
                        requests,
                        connections: 8,
                        bytes_per_connection: 32 << 20,
                    };
                    harness.world.add_client(&flood_name(node), writer.software(stop.clone()));
                }
            }
            Neighbour::ProducerChurn => {
                harness.world.add_client("churn", producer_churn(self.leader, REQUESTS_TOPIC, stop));
            }
            Neighbour::StalledReader => {
                harness.world.add_client("stalled-reader", stalled_reader(self.leader, ARCHIVE_TOPIC, stop));
            }
        }
    }

    fn flooded_by(&self, neighbour: Neighbour) -> Vec<u64> {
        match neighbour {
            Neighbour::FloodOfLeader(_) => vec![self.leader],
            Neighbour::FloodOfFollowers(_) => self.followers.to_vec(),
            Neighbour::StalledBackfill(_) | Neighbour::ProducerChurn | Neighbour::StalledReader => Vec::new(),
        }
    }

    /// Checks that the node has accepted a neighbour's writes. Otherwise the run has tested nothing.
    fn require_effect(&self, harness: &Harness<'_>, neighbour: Neighbour) -> Result<(), Failure> {
        let has_effect = match neighbour {
            Neighbour::StalledBackfill(_) => {
                let replica = harness.replica(self.leader, &Tp::new(BACKFILL_TOPIC, 0));
                replica.is_some_and(|replica| replica.log_end > replica.high_watermark)
            }
            Neighbour::FloodOfLeader(_) | Neighbour::FloodOfFollowers(_) => {
                let nodes = self.flooded_by(neighbour);
                nodes.into_iter().all(|node| log_end(harness, node, &flood_name(node)) >= 20)
            }
            Neighbour::ProducerChurn => log_end(harness, self.leader, REQUESTS_TOPIC) >= 45_000,
            Neighbour::StalledReader => true,
        };
        if !has_effect {
            harness.describe();
            return Err(not_provoked(&format!("hardly a write of {neighbour:?} has reached a log")));
        }
        Ok(())
    }

    /// Ends the neighbours and their faults, and deletes their topics, which would slow the rest of the run down.
    fn clear(self, harness: &mut Harness<'_>) -> Result<(), Failure> {
        self.stop.set();
        for fault in self.faults {
            harness.repair(fault);
        }
        harness.converge()?;
        for name in self.topics {
            harness.carry_out(AdminCommand::DeleteTopic { name })?;
        }
        harness.converge()
    }
}

/// Name of the client that floods a node, and of its topic.
fn flood_name(node: u64) -> String {
    format!("flood-{node}")
}

fn log_end(harness: &Harness<'_>, node: u64, topic: &str) -> i64 {
    harness.replica(node, &Tp::new(topic, 0)).map_or(0, |replica| replica.log_end)
}

/// Moves a partition to these nodes, and lets the first one lead.
fn place(harness: &mut Harness<'_>, tp: &Tp, replicas: &[u64]) -> Result<(), Failure> {
    const MOVED_WITHIN: Duration = Duration::from_secs(30);
    harness.carry_out(AdminCommand::Reassign { tp: tp.clone(), replicas: replicas.to_vec() })?;
    harness.require(MOVED_WITHIN, "the move of a partition", |harness| {
        let partition = harness.partition(tp);
        partition.replicas == replicas
            && partition.moving_to.is_none()
            && partition.isr.len() == replicas.len()
    })?;
    if harness.partition(tp).leader != Some(replicas[0]) {
        harness.carry_out(AdminCommand::ElectPreferred { tp: tp.clone() })?;
    }
    harness.require(MOVED_WITHIN, "the election of a leader", |harness| {
        harness.leader_of(tp) == Some(replicas[0])
    })
}
