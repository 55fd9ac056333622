//! Runs with two linked clusters of three nodes each, in one world.
//!
//! ```text
//!   form both ─▶ topics and clients ─▶ link ─▶ action ─▶ compare ─▶ action … ─▶ clients end ─▶ compare ─▶ verdict
//! ```
//!
//! The *open* cluster accepts writes, and the other one is the *copy*. An *action* is an operator's command or a
//! disaster during the faults, such as a cutover, a switch or the move of a group. In each *fault-free phase*
//! (`compare` above), all faults end, the copy must catch up, and both logs are read and compared.
//!
//! Not covered: the group uses only the SDK. There are no strays, `--fence`, `--since`, skips or switches of single
//! topics. Nothing checks that a link respects a pause or its rate limit. The rewind before a promotion is that of a
//! plain topic.

mod actions;
mod application;
mod clients;
mod deleted_keys;
mod extra_actions;
mod fault_free;
mod losses;
mod operator;
mod queues;
mod transactional;

pub use losses::RewindFaults;

use crate::conditions::common::{StopKind, draw_ms, take_down};
use crate::conditions::shell::Shell;
use crate::faults::FaultKind;
use crate::faults::links::FaultId;
use crate::faults::plan::PlannedFault;
use crate::harness::Harness;
use crate::harness::controls::hosts;
use crate::harness::schedule::Schedule;
use crate::history::{TopicSettings, Tp};
use crate::invariants::link_ledger::{LinkLedger, Side};
use crate::invariants::link_oracle::LinkOracle;
use crate::observe::{ImageView, ReplicaView, Role};
use crate::run::RunOptions;
use crate::run_plan::{RunPlan, TopicPlan, compacted};
use crate::workload::applications::billing::{Billing, PURCHASES};
use crate::world::Failure;
use clients::Clients;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use strandline_storage::disk::sim::UnsyncedData;

/// A plain topic that the group reads.
const EVENTS: &str = "events";
/// A topic with transactions that the group reads.
const ORDERS: &str = "orders";
/// A topic with two replicas, of which one suffices. Actions delete and lose its records.
const LOGS: &str = "logs";

/// The kind of link between the two clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkKind {
    /// The old cluster stands for Kafka: it has no link, and the new one uses only its Kafka listeners.
    Migration,
    /// Both clusters have a link.
    Mirror,
}

/// The part of a [`RunPlan`] that makes it a run with two clusters.
#[derive(Clone, Copy, Debug)]
pub struct LinkedPlan {
    /// `None`: the seed decides.
    pub kind: Option<LinkKind>,
    /// Starts the link and runs the actions.
    pub script: fn(&mut ClusterPair<'_, '_>) -> Result<(), Failure>,
}

impl LinkedPlan {
    /// Replaces the nodes, topics and clients of a plan.
    pub fn apply(self, plan: &mut RunPlan) {
        let has_compaction = plan.topics.iter().any(|topic| topic.settings.compacted);
        // A queue runs beside the usual clients.
        plan.has_applications &= !plan.has_queues;
        let mut fragile = topic(LOGS, 1, 2);
        fragile.configs.push(("min.insync.replicas".to_owned(), "1".to_owned()));
        plan.topics = vec![topic(EVENTS, 2, 3), topic(ORDERS, 1, 3), fragile];
        plan.topics.extend(has_compaction.then(|| compacted(TopicSettings::durable(1, 3))));
        (plan.kafka, plan.http, plan.access, plan.registry) = (None, None, None, None);
        (plan.nodes, plan.transactions, plan.linked) = (6, None, Some(self));
        // A third replica of the fragile topic would keep the records that an action must lose.
        plan.overrides.node = |config| config.replica_replace_after = Duration::from_secs(900);
    }
}

fn topic(name: &str, partitions: i32, replication: usize) -> TopicPlan {
    TopicPlan {
        name: name.to_owned(),
        settings: TopicSettings::durable(partitions, replication),
        configs: vec![("segment.bytes".to_owned(), "16384".to_owned())],
        own_producer: None,
    }
}

/// Two clusters with their operator and clients.
pub struct ClusterPair<'a, 'w> {
    pub harness: &'a mut Harness<'w>,
    pub kind: LinkKind,
    ledger: Rc<RefCell<LinkLedger>>,
    shell: Shell,
    clients: Clients,
    rng: StdRng,
    /// The cluster that accepts records, or is about to.
    open: Side,
    /// The planned faults are suspended.
    is_calm: bool,
    /// Records were lost since the last fault-free phase, so the copy may still differ.
    has_diverged: bool,
    /// The run has the [`extra_actions`], its link follows deletions, and the migration back includes transactions.
    has_extra_actions: bool,
    /// The [`application`], if it replaces the usual clients.
    billing: Option<Rc<Billing>>,
    queue: Option<queues::LinkedQueue>,
    /// Both mirrors are known to have the schemas that were registered before this time.
    schemas_copied_until_us: u64,
    /// End of an exploration's actions.
    until_us: u64,
    recovers_within: Duration,
}

impl std::fmt::Debug for ClusterPair<'_, '_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Pair({:?}, {} is open)", self.kind, self.open)
    }
}

/// Runs a linked plan from start to end. `faults` begin when the old cluster has its first records.
pub(crate) fn run(
    harness: &mut Harness<'_>,
    plan: LinkedPlan,
    options: &RunOptions,
    mut faults: Vec<PlannedFault>,
) -> Result<(), Failure> {
    let ledger = Rc::<RefCell<LinkLedger>>::default();
    let oracle =
        LinkOracle::with_bucket(ledger.clone(), harness.world.recorder().clone(), harness.world.bucket());
    harness.world.replace_oracle(vec![Box::new(oracle)]);
    harness.world.report_on(Side::New.nodes());
    for config in
        Side::BOTH.into_iter().flat_map(|side| harness.plan.founders(side.nodes())).collect::<Vec<_>>()
    {
        harness.world.add_node(config);
    }
    let mut rng = harness.world.seed().fork("linked").rng();
    let drawn = if rng.random_bool(0.5) { LinkKind::Migration } else { LinkKind::Mirror };
    let kind = plan.kind.unwrap_or(drawn);
    let billing = harness.plan.has_applications.then(|| {
        // Kafka's registry is a separate service, which no link reads.
        let billing = Billing { uses_schemas: kind == LinkKind::Mirror, ..Billing::default() };
        harness.world.add_invariant(Box::new(billing.oracle.clone()));
        Rc::new(billing)
    });
    let mut pair = ClusterPair {
        kind,
        billing,
        queue: None,
        schemas_copied_until_us: 0,
        shell: Shell::open(harness, "operator"),
        harness,
        ledger,
        clients: Clients::default(),
        rng,
        open: Side::Old,
        is_calm: false,
        has_diverged: false,
        has_extra_actions: false,
        until_us: 0,
        recovers_within: options.recovers_within,
    };
    pair.without_faults(ClusterPair::begin)?;
    let mut jumps = 0;
    faults.retain(|fault| match fault.kind {
        // These need the admin client of a single cluster, or an oracle that follows damage.
        FaultKind::Membership | FaultKind::Operation => false,
        // Two jumps may add up to more than an hour, and a broker then refuses the timestamps in the migration back.
        FaultKind::ClockJump => {
            jumps += 1;
            jumps == 1
        }
        kind => !kind.destroys(),
    });
    let now_us = pair.harness.world.now_us();
    pair.harness.schedule = Schedule::new(now_us, faults);
    pair.until_us = now_us + options.faulty_for.as_micros() as u64;
    let played = (plan.script)(&mut pair).and_then(|()| pair.without_faults(ClusterPair::end));
    played.inspect_err(|_| pair.describe())
}

/// Time and faults.
impl ClusterPair<'_, '_> {
    /// Ends all faults, and postpones the planned ones until `script` has returned. Within another such call it only
    /// runs `script`.
    pub fn without_faults<T>(
        &mut self,
        script: impl FnOnce(&mut Self) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        if self.is_calm {
            return script(self);
        }
        let mut schedule = std::mem::take(&mut self.harness.schedule);
        let begun_us = self.now_us();
        self.harness.heal();
        self.is_calm = true;
        let result = script(self);
        self.is_calm = false;
        schedule.postpone(self.now_us() - begun_us);
        self.harness.schedule = schedule;
        self.harness.disturb_bucket();
        result
    }

    /// Lets a random time pass.
    pub fn pass(&mut self, ms: Range<u64>) -> Result<(), Failure> {
        let time = draw_ms(&mut self.rng, ms);
        self.harness.run_for(time)
    }

    /// Injects a fault between the clusters, or a power loss of a whole one, or nothing. It ends within seconds.
    pub fn disturb(&mut self) {
        let side = self.any_side();
        let lasts = draw_ms(&mut self.rng, 500..8_000);
        let own = hosts(side.nodes());
        let other = hosts(side.other().nodes());
        let pairs = own.iter().flat_map(|one| other.iter().map(move |another| (one, another)));
        let faults = match self.rng.random_range(0..10) {
            0 | 1 => vec![self.separate()],
            2 => vec![self.harness.cut_one_way(&own, &other)],
            3 => pairs.map(|(one, another)| self.harness.hold(one, another)).collect(),
            4 | 5 => {
                let latency = draw_ms(&mut self.rng, 20..300);
                pairs.map(|(one, another)| self.harness.slow_link(one, another, latency)).collect()
            }
            6 => {
                self.switch_off(side);
                side.nodes().for_each(|id| self.harness.start_in(id, lasts / 4));
                Vec::new()
            }
            _ => Vec::new(),
        };
        faults.into_iter().for_each(|fault| self.harness.repair_in(fault, lasts));
    }

    /// Ends the process of a partition's leader in either cluster, now and then. It starts again within seconds.
    fn kill_a_leader(&mut self) -> Result<(), Failure> {
        let side = self.any_side();
        let leaders =
            self.partitions().iter().filter_map(|tp| Some(self.leader(side, tp)?.0)).collect::<Vec<_>>();
        if let Some(id) = leaders.into_iter().choose(&mut self.rng).filter(|_| self.rng.random_bool(0.7)) {
            take_down(self.harness, &[id], StopKind::draw(&mut self.rng))?;
            self.harness.start_in(id, draw_ms(&mut self.rng, 100..3_000));
        }
        Ok(())
    }

    /// Cuts the network between the clusters until the fault is repaired.
    fn separate(&mut self) -> FaultId {
        self.harness.cut(&hosts(Side::Old.nodes()), &hosts(Side::New.nodes()))
    }

    /// Cuts the power of a whole cluster. Its nodes stay down until they are started.
    fn switch_off(&mut self, side: Side) {
        for id in side.nodes() {
            match self.harness.world.node(id).is_up() {
                true => self.harness.lose_power(id, UnsyncedData::Random),
                false => self.harness.start_in(id, Duration::MAX),
            }
        }
    }

    fn any_side(&mut self) -> Side {
        if self.rng.random_bool(0.5) { Side::Old } else { Side::New }
    }
}

/// Queries.
impl ClusterPair<'_, '_> {
    fn now_us(&self) -> u64 {
        self.harness.world.now_us()
    }

    fn note(&self, what: std::fmt::Arguments<'_>) {
        self.harness.world.trace().note("operator", what);
    }

    /// Addresses of a cluster's nodes with this port.
    fn addresses(side: Side, port: u16) -> Vec<String> {
        hosts(side.nodes()).into_iter().map(|host| format!("{host}:{port}")).collect()
    }

    /// The newest metadata of a cluster.
    fn image(&self, side: Side) -> Arc<ImageView> {
        self.ledger.borrow().cluster(side).image.clone()
    }

    fn partitions(&self) -> Vec<Tp> {
        let topics = self.harness.plan.topics.iter();
        topics
            .flat_map(|topic| (0..topic.settings.partitions).map(|number| Tp::new(&*topic.name, number)))
            .collect()
    }

    /// The agreed leader of a partition with its replica, if it runs and already leads.
    fn leader(&self, side: Side, tp: &Tp) -> Option<(u64, &ReplicaView)> {
        let agreed = self.image(side).partitions.get(tp)?.clone();
        let replica = self.harness.replica(agreed.leader?, tp)?;
        (replica.role == Role::Leader { epoch: agreed.leader_epoch }).then_some((agreed.leader?, replica))
    }

    /// Whether the copy fetches its records. Otherwise they are written to it, as in the migration back.
    fn is_pulled(&self) -> bool {
        self.kind == LinkKind::Mirror || self.open == Side::Old
    }

    /// The cluster whose nodes do the copying.
    fn copying_side(&self) -> Side {
        if self.is_pulled() { self.open.other() } else { self.open }
    }

    /// Whether the history has the records of this topic.
    fn is_recorded(&self, topic: &str) -> bool {
        if self.billing.is_some() { topic == PURCHASES } else { !queues::is_of_queue(topic) }
    }

    /// Whether this cluster has a link.
    fn is_linked(&self, side: Side) -> bool {
        self.kind == LinkKind::Mirror || side == Side::New
    }

    /// Writes the links and the queues of both clusters into the trace.
    fn describe(&self) {
        let trace = self.harness.world.trace();
        for side in Side::BOTH {
            let image = self.image(side);
            trace.note("state", format_args!("{side}: {:?}", image.links));
            for ((group, tp), progress) in image.queues.iter() {
                trace.note("state", format_args!("{side}: {group} in {tp} {progress:?}"));
            }
        }
    }
}
