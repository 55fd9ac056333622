//! A minority of the nodes stays *sick*: slow, hung, paused or cut off. The timeouts have their defaults. After a short
//! time the clients must be served as fast as by a healthy cluster (I55). Then the usual faults begin, while these
//! nodes are still sick.
//!
//! From 20 s after the fault began, three quarters of each client's writes and commits take at most 150 ms, and every
//! operation 6 s.
//!
//! As long as a node responds, the Kafka producers leave it only if it redirects them. One uses `acks=1`, and the other
//! retries at the same node after `REQUEST_TIMED_OUT`, as librdkafka does. They write to the partitions in turn,
//! because the first request to a frozen node costs a Kafka client its own timeout, however late it comes.

use super::common::{StopKind, before_faults, draw_ms, take_down};
use super::{Condition, latency_bounds, queues};
use crate::harness::Harness;
use crate::harness::controls::{host, hosts};
use crate::invariants::i55_latency::Bounds;
use crate::run_plan::RunPlan;
use crate::seeds::Seed;
use crate::workload::queues::{QueuePlan, TopicKind};
use crate::workload::transactions::SecondTopic;
use crate::world::Failure;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use std::time::Duration;

pub const SICK_MINORITY: Condition = Condition {
    name: "sick-minority",
    about: "a minority stays slow, hung, paused or cut off, and the clients of all protocols are served promptly",
    setup,
    script,
    check: |harness, seed| {
        if harness.plan.has_queues { (queues::QUEUES.check)(harness, seed) } else { Ok(()) }
    },
};

/// Time in which the cluster notices a sick node, and clients give up their requests to it.
pub(crate) const NOTICED_WITHIN: Duration = Duration::from_secs(20);
pub(crate) const CHECKED_FOR: Duration = Duration::from_secs(15);
/// Time with the usual faults after that.
const FAULTY: Duration = Duration::from_secs(12);
/// A healthy write takes about 50 ms at this pace, and one that waits for a sick node at least 200 ms.
pub(crate) const BOUNDS: Bounds =
    Bounds { usual: Duration::from_millis(150), longest: Duration::from_secs(6) };
const LONGER_THAN_A_RUN: Duration = Duration::from_secs(3_600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sickness {
    SlowDisk {
        sync: Duration,
    },
    HungDisk,
    SlowNetwork {
        round_trip: Duration,
        to_clients: bool,
    },
    /// The process is paused repeatedly, and runs for the same time between two pauses.
    Pauses {
        each: Duration,
    },
    Frozen,
    /// The fault affects the links to other nodes, but not those to clients. So do the following variants.
    CutOff,
    SendsNothing,
    ReceivesNothing,
}

impl Sickness {
    fn draw(rng: &mut StdRng) -> Sickness {
        let longest_ms = if rng.random_bool(0.5) { 600 } else { 2_800 };
        let delay = draw_ms(rng, 250..longest_ms);
        match rng.random_range(0..12) {
            0 | 1 => Sickness::SlowDisk { sync: delay },
            2 => Sickness::HungDisk,
            3 | 4 => Sickness::SlowNetwork { round_trip: delay, to_clients: rng.random_bool(0.5) },
            5 | 6 => Sickness::Pauses { each: delay.max(Duration::from_millis(400)) },
            7 => Sickness::Frozen,
            8 | 9 => Sickness::CutOff,
            10 => Sickness::SendsNothing,
            _ => Sickness::ReceivesNothing,
        }
    }

    /// Begins the faults that last until the cluster is healed.
    fn begin(self, harness: &mut Harness<'_>, id: u64) {
        let sick = [host(id)];
        let mut others = hosts(harness.world.node_ids().into_iter().filter(|other| *other != id));
        match self {
            Sickness::SlowDisk { sync } => _ = harness.slow_disk(id, sync),
            Sickness::HungDisk => _ = harness.slow_disk(id, LONGER_THAN_A_RUN),
            Sickness::SlowNetwork { round_trip, to_clients } => {
                if to_clients {
                    others.extend(harness.world.client_names().iter().map(|name| name.to_string()));
                }
                for other in &others {
                    harness.slow_link(&sick[0], other, round_trip / 2);
                }
            }
            Sickness::Pauses { .. } => {}
            Sickness::Frozen => _ = harness.pause(&sick[0]),
            Sickness::CutOff => _ = harness.cut(&sick, &others),
            Sickness::SendsNothing => _ = harness.cut_one_way(&sick, &others),
            Sickness::ReceivesNothing => _ = harness.cut_one_way(&others, &sick),
        }
    }
}

struct SickNode {
    id: u64,
    sickness: Sickness,
    next_pause_us: u64,
}

fn setup(plan: &mut RunPlan, seed: Seed) {
    latency_bounds::use_defaults(plan);
    let mut rng = seed.fork("work").rng();
    if rng.random_bool(0.25) {
        plan.use_applications(prompt_queue(seed).topics());
        plan.has_queues = true;
        return;
    }
    latency_bounds::use_all_protocols(plan, seed);
    if rng.random_bool(0.5) {
        let transactions = plan.use_transactions();
        (transactions.mishaps, transactions.second_topic) = (Default::default(), SecondTopic::Compacted);
    }
}

/// A queue whose jobs are due at once, and whose workers accept them at once.
fn prompt_queue(seed: Seed) -> QueuePlan {
    let mut plan = QueuePlan::draw(seed);
    (plan.keeping, plan.mishaps) = (TopicKind::Durable, Default::default());
    (plan.has_delays, plan.has_transactions, plan.has_bursts) = (false, false, false);
    plan
}

fn script(harness: &mut Harness<'_>, seed: Seed) -> Result<(), Failure> {
    let mut sick = Vec::new();
    before_faults(harness, |harness| {
        if harness.plan.has_queues {
            queues::start(harness, prompt_queue(seed))?;
        }
        latency_bounds::warm_up(harness)?;
        sick = draw_minority(harness, &mut seed.rng());
        let fault = Vec::from_iter(sick.iter().map(|node| format!("node {} {:?}", node.id, node.sickness)))
            .join(", ");
        harness.world.trace().note("run", format_args!("sick: {fault}"));
        sick.iter().for_each(|node| node.sickness.begin(harness, node.id));
        run_sick(harness, &mut sick, NOTICED_WITHIN)?;
        let since_us = harness.world.now_us();
        run_sick(harness, &mut sick, CHECKED_FOR)?;
        latency_bounds::check_since(harness, since_us, BOUNDS, &fault)
    })?;
    run_sick(harness, &mut sick, FAULTY)?;
    // A sync that hangs ends only with its process.
    sick.retain(|node| node.sickness == Sickness::HungDisk && harness.world.node_ids().contains(&node.id));
    for node in sick {
        harness.world.node(node.id).machine().pace.heal();
        take_down(harness, &[node.id], StopKind::Crash)?;
        harness.start(node.id);
    }
    Ok(())
}

/// Draws nodes that are a minority of the voters and of each partition's replicas. One is often the controller.
fn draw_minority(harness: &Harness<'_>, rng: &mut StdRng) -> Vec<SickNode> {
    // Drawn first, so that they do not depend on the course of the run.
    let sicknesses = [Sickness::draw(rng), Sickness::draw(rng)];
    let mut ids = harness.world.node_ids();
    ids.shuffle(rng);
    let first = harness.controller().filter(|_| rng.random_bool(0.5)).unwrap_or(ids[0]);
    let agreed = harness.agreed();
    let shares_partition = |id: &u64| {
        agreed.partitions.values().any(|it| it.replicas.contains(id) && it.replicas.contains(&first))
    };
    let second = ids.iter().copied().find(|id| ids.len() >= 5 && *id != first && !shares_partition(id));
    let drawn = [first].into_iter().chain(second).zip(sicknesses);
    drawn.map(|(id, sickness)| SickNode { id, sickness, next_pause_us: 0 }).collect()
}

/// Runs for `duration`, with the pauses of the sick nodes.
fn run_sick(harness: &mut Harness<'_>, sick: &mut [SickNode], duration: Duration) -> Result<(), Failure> {
    let until_us = harness.world.now_us() + duration.as_micros() as u64;
    while harness.world.now_us() < until_us {
        for node in sick.iter_mut() {
            if let Sickness::Pauses { each } = node.sickness
                && harness.world.now_us() >= node.next_pause_us
                && harness.world.views().contains_key(&node.id)
            {
                let pause = harness.pause(&host(node.id));
                harness.repair_in(pause, each);
                node.next_pause_us = harness.world.now_us() + 2 * each.as_micros() as u64;
            }
        }
        harness.step()?;
    }
    Ok(())
}
