//! Drives one run step by step: owns its world, injects faults, feeds client events to the checks, and waits
//! for conditions. Explorations and scenarios use the same harness; only the phase with faults differs.

mod access_progress;
mod audit;
pub mod controls;
mod fault_history;
mod lasting_faults;
mod owners;
pub mod progress;
pub mod schedule;
pub mod serving;
mod transactions;

use crate::faults::bucket::BucketFaults;
use crate::faults::fault_log::FaultEvent;
use crate::faults::inject::Injector;
use crate::faults::plan::PlannedFault;
use crate::history::{Attempt, Event, EventKind, Outcome, TopicSettings};
use crate::invariants;
use crate::invariants::Violation;
use crate::invariants::i19_liveness::{self, LeaderWaits, converged, converged_except};
use crate::invariants::i56_served::ClientWaits;
use crate::observe::NodeView;
use crate::run::{Recovery, WorkCounters};
use crate::run_plan::{GROUP, RunPlan};
use crate::seeds::Seed;
use crate::trace::Trace;
use crate::watch::Watcher;
use crate::workload::admin::{AdminCommand, AdminCommands, operate};
use crate::workload::auditor::Auditor;
use crate::workload::http::HttpProcess;
use crate::workload::kafka::KafkaClient;
use crate::workload::read::read_everything;
use crate::workload::{self, Signal, access, group, http, kafka, offsets, produce, read, registry};
use crate::world::{ClientWorld, Failure, World, software};
use access_progress::AccessProgress;
use fault_history::FaultHistory;
use owners::PartitionOwners;
use progress::ReadProgress;
use schedule::Schedule;
use serving::{Predecessor, ServiceProgress};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use strandline_metadata::Image;
use strandline_testbed::bucket::SimBucket;
use transactions::TransactionProgress;

/// Time limit for forming the cluster and for creating its topics.
const FORMING: Duration = Duration::from_secs(30);
/// Time limit for clients to end: a producer's delivery timeout (20 s) and a margin.
const ENDING: Duration = Duration::from_secs(60);
/// Time limit for finding and repairing all damage: two rounds of the slowest scrub.
const REPAIRING: Duration = Duration::from_secs(90);
const READING_BACK: Duration = Duration::from_secs(60);

pub struct Harness<'a> {
    pub world: World,
    pub injector: Injector,
    /// Faults that are still to come.
    pub schedule: Schedule,
    pub bucket_faults: Option<BucketFaults>,
    pub commands: AdminCommands,
    pub(crate) auditor: Auditor,
    /// Set when the clients are to stop.
    pub stop: Signal,
    pub plan: RunPlan,
    pub work: WorkCounters,
    /// All client events so far.
    pub history: Vec<Event>,
    pub(crate) fault_history: FaultHistory,
    /// Slowest recovery so far.
    pub recovery: Recovery,
    /// State that the script of a condition leaves for its check.
    pub of_condition: Option<Box<dyn std::any::Any>>,
    /// A scenario's last step. It runs after the usual checks, so it may end the cluster.
    pub(crate) final_check: fn(&mut Harness<'_>) -> Result<(), Failure>,
    recovers_within: Duration,
    /// Service that SDK clients received since the cluster last converged.
    serving: Option<ServiceProgress>,
    /// The same for clients of the Kafka listener or of the gateway, kept apart so that an SDK client that is
    /// served cannot hide one of these that is not.
    front_serving: Option<(ServiceProgress, ReadProgress)>,
    /// The waits of all clients, while I56 holds.
    client_waits: Option<ClientWaits>,
    /// Requests of guests since the cluster last converged.
    access_progress: AccessProgress,
    transactions: TransactionProgress,
    owners: PartitionOwners,
    watcher: &'a mut dyn Watcher,
}

impl std::fmt::Debug for Harness<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Harness({:?})", self.world)
    }
}

impl Harness<'_> {
    /// `recovers_within`: time limit for recovery after the last fault, until every partition has a leader
    /// and a full ISR; then the same time again until every client is served (I19).
    pub fn new<'a>(
        seed: Seed,
        trace: Trace,
        plan: RunPlan,
        recovers_within: Duration,
        watcher: &'a mut dyn Watcher,
    ) -> Harness<'a> {
        let commands = AdminCommands::default();
        let victim = 1 + seed.fork("victim").value() % plan.nodes as u64;
        let mut world = World::with_step(seed.value(), trace, invariants::all(), plan.pace.step);
        if plan.tiering.is_some() {
            let bucket = SimBucket::new(seed.fork("bucket").value());
            world.replace_oracle(invariants::with_bucket(&bucket));
            world.provide_bucket(bucket);
        }
        Harness {
            world,
            injector: Injector::new(seed, victim, commands.clone()),
            schedule: Schedule::default(),
            bucket_faults: None,
            commands,
            auditor: Auditor::default(),
            stop: Signal::default(),
            plan,
            work: WorkCounters::default(),
            history: Vec::new(),
            fault_history: FaultHistory::default(),
            recovery: Recovery::default(),
            of_condition: None,
            final_check: |_| Ok(()),
            recovers_within,
            serving: None,
            front_serving: None,
            client_waits: None,
            access_progress: AccessProgress::default(),
            transactions: TransactionProgress::default(),
            owners: PartitionOwners::default(),
            watcher,
        }
    }

    /// Injects a planned fault now, or arms it, and returns a description of its target. `None` if no host
    /// can be hit now.
    pub fn inject(&mut self, planned: &PlannedFault) -> Option<String> {
        self.injector.inject(&mut self.world, planned)
    }

    /// Gives the bucket faults until the next [`Harness::heal`], if the run has one.
    pub fn disturb_bucket(&mut self) {
        let now_us = self.world.now_us();
        let seed = self.world.seed().fork("bucket faults").nth(now_us);
        self.bucket_faults =
            self.world.bucket().map(|bucket| BucketFaults::new(bucket.clone(), seed, now_us));
    }

    /// Ends all faults and starts every node that is down.
    pub fn heal(&mut self) {
        self.schedule = Schedule::default();
        if let Some(faults) = self.bucket_faults.take() {
            faults.heal(&mut self.injector, &mut self.world);
        }
        self.injector.heal(&mut self.world);
    }

    pub fn run_for(&mut self, duration: Duration) -> Result<(), Failure> {
        let until = self.world.now_us() + duration.as_micros() as u64;
        while self.world.now_us() < until {
            self.step()?;
        }
        Ok(())
    }

    pub fn step(&mut self) -> Result<(), Failure> {
        self.schedule.inject_due(&mut self.injector, &mut self.world);
        if let Some(faults) = &mut self.bucket_faults {
            faults.tick(&mut self.injector, &mut self.world);
        }
        self.injector.tick(&mut self.world);
        let stepped = self.world.step();
        self.injector.record_triggered(&mut self.world);
        self.report_faults();
        let mut served = Ok(());
        for event in self.world.take_events() {
            served = served.and(self.follow_client_waits(&event));
            let client = self.client_of(&event);
            let is = |prefixes: &[&str]| {
                client.as_deref().is_some_and(|name| prefixes.iter().any(|one| name.starts_with(one)))
            };
            let front = client.clone().filter(|_| is(&[kafka::NAME, http::NAME]));
            self.work.count(&event, front.as_deref());
            self.watcher.event(&event);
            self.owners.follow(&event);
            self.access_progress.follow(&event);
            self.excuse_gap(&event);
            match (&front, &mut self.serving, &mut self.front_serving) {
                _ if is(&[workload::transactions::NAME]) => {
                    self.transactions.follow(client.as_ref().expect("its name is known"), &event.kind);
                }
                // These write records without permission, or with wrong schema ids.
                _ if is(&[access::NAME, registry::NAME]) => {}
                // A prober must not stand in for a reader that is not served.
                _ if is(&[workload::tiers::PROBER]) => {}
                (None, Some(serving), _) => serving.follow(&event),
                (Some(client), _, Some((serving, progress))) => {
                    if !client.starts_with(kafka::INVALID_PRODUCER) {
                        serving.follow(&event);
                    }
                    progress.follow(&event, client);
                }
                _ => {}
            }
            self.history.push(event);
        }
        self.excuse_damage();
        self.watcher.step(&self.world);
        stepped?;
        if let Err(violation) = served {
            self.describe();
            return Err(Failure::Liveness(violation));
        }
        invariants::i17_integrity::no_needless_range(&self.world).map_err(Failure::Safety)
    }

    /// Bit rot may be found only after the cluster converged. A partition without an undamaged copy then
    /// waits for the operator, and records sent to it may run out of time.
    fn excuse_damage(&mut self) {
        let front = self.front_serving.as_mut().map(|(serving, _)| serving);
        let mut serving = self.serving.iter_mut().chain(front).peekable();
        if serving.peek().is_some() {
            let waiting = self.injector.awaiting_operator(&self.world);
            serving.for_each(|serving| serving.excuse(&waiting));
        }
    }

    /// Excuses the unknown outcome of a record whose partition has lost the producer's previous one, see [`serving`].
    fn excuse_gap(&mut self, event: &Event) {
        let EventKind::Sent { attempt, outcome: Outcome::Unknown(_), .. } = &event.kind else { return };
        if self.serving.is_none() || !self.follows_lost_record(*attempt) {
            return;
        }
        let front = self.front_serving.as_mut().map(|(serving, _)| serving);
        for serving in self.serving.iter_mut().chain(front) {
            serving.excuse_record(*attempt);
        }
    }

    fn follows_lost_record(&self, record: Attempt) -> bool {
        let Some(predecessor) = Predecessor::of(record, &self.history) else { return false };
        let Some(doubtful) = self.world.doubtful(&predecessor.tp) else { return false };
        let Some(leader) = self.leader_of(&predecessor.tp) else { return false };
        let Ok(bytes) = self.world.views()[&leader].logs.read(&predecessor.tp) else { return false };
        invariants::batch::parse(&bytes).is_ok_and(|log| predecessor.is_lost(&doubtful, &log))
    }

    fn report_faults(&mut self) {
        for event in self.injector.take_fault_events() {
            self.fault_history.follow(&event);
            match event {
                FaultEvent::Began { fault, at_us, kind, details } => {
                    self.watcher.fault(fault, at_us, kind, &details)
                }
                FaultEvent::Ended { fault, at_us } => self.watcher.fault_is_over(fault, at_us),
            }
        }
    }

    /// Name of the client that this event belongs to. `None` in runs in which all clients use the SDK and are
    /// treated alike.
    fn client_of(&self, event: &Event) -> Option<Arc<str>> {
        let RunPlan { kafka, http, access, registry, transactions, tiering, .. } = &self.plan;
        if kafka.is_none()
            && http.is_none()
            && access.is_none()
            && registry.is_none()
            && transactions.is_none()
            && tiering.is_none()
        {
            return None;
        }
        self.world.recorder().client_of(event.kind.session()?)
    }

    /// Steps until `done` returns `Ok`; after `at_most` fails with its last error as a liveness violation.
    pub fn until(
        &mut self,
        at_most: Duration,
        what: &str,
        mut done: impl FnMut(&mut Self) -> Result<(), String>,
    ) -> Result<(), Failure> {
        let until = self.world.now_us() + at_most.as_micros() as u64;
        loop {
            let missing = match done(self) {
                Ok(()) => return Ok(()),
                Err(missing) => missing,
            };
            if self.world.now_us() >= until {
                self.describe();
                let what = format!("{what} within {} s: {missing}", at_most.as_secs());
                return Err(Failure::Liveness(Violation { invariant: i19_liveness::NAME, what }));
            }
            self.step()?;
        }
    }

    /// Writes the state of every node and partition into the trace, for the report of a failure.
    pub fn describe(&self) {
        let trace = self.world.trace();
        for (id, view) in self.world.views() {
            let raft = view.raft;
            let index = view.image.index;
            let fenced: Vec<u64> =
                view.image.brokers.iter().filter(|(_, broker)| broker.fenced).map(|(id, _)| *id).collect();
            trace.note("state", format_args!("node-{id}: {raft:?}, image {index}, fenced {fenced:?}"));
            for (tp, replica) in &*view.replicas {
                trace.note("state", format_args!("node-{id}: {tp} {replica:?}"));
            }
        }
        if let Some(newest) = self.world.reported_views().max_by_key(|view| view.image.index) {
            for (tp, partition) in &newest.image.partitions {
                trace.note("state", format_args!("agreed: {tp} {partition:?}"));
            }
        }
    }

    pub fn form(&mut self) -> Result<(), Failure> {
        if self.plan.access.is_some() {
            let password = access::administrator().password;
            self.world.provide_file(Path::new(access::PASSWORD_FILE), password.as_bytes());
        }
        for config in self.plan.node_configs() {
            let id = config.node_id.0;
            self.world.add_node(config);
            self.world.node(id).machine().device.set_commit_mode(self.plan.commit_mode);
        }
        for (id, release) in &self.plan.releases {
            self.world.node(*id).install(*release);
        }
        let nodes = self.plan.nodes;
        self.until(FORMING, "the cluster did not form", |harness| converged(harness.world.views(), nodes))
    }

    pub fn make_topics(&mut self) -> Result<(), Failure> {
        if self.plan.access.is_some() {
            self.add_users()?;
        }
        let bootstrap = self.world.bootstrap();
        let commands = self.commands.clone();
        let auditor = self.auditor.clone();
        let code = async move |world: ClientWorld| {
            let operating = operate(world.clone(), bootstrap.clone(), commands.clone());
            futures::future::join(operating, auditor.run(&world, &bootstrap)).await;
        };
        self.world.add_client("admin", software(code));
        if self.plan.access.is_some() {
            self.world.log_in_as(access::ordinary_client());
        }
        for topic in self.plan.created_topics() {
            self.commands.submit(AdminCommand::CreateTopic {
                name: topic.name.clone(),
                partitions: topic.settings.partitions,
                replication: topic.settings.replication as i32,
                configs: topic.configs.clone(),
            });
            let recorder = self.world.recorder().clone();
            recorder
                .record("run", EventKind::Topic { topic: Arc::from(topic.name), settings: topic.settings });
        }
        let wanted: Vec<(String, TopicSettings)> =
            self.plan.created_topics().into_iter().map(|topic| (topic.name, topic.settings)).collect();
        self.until(FORMING, "the topics were not created", |harness| all_made(harness.world.views(), &wanted))
    }

    /// Adds the users of the administrator and of the ordinary clients. The clients that are added next are
    /// the administrator's.
    fn add_users(&mut self) -> Result<(), Failure> {
        let done = Signal::default();
        let setup =
            access::setup(self.world.kafka_bootstrap(), self.plan.transactions.is_some(), done.clone());
        self.world.add_client("access-setup", setup);
        self.until(FORMING, "the first users were not added", |_| match done.is_set() {
            true => Ok(()),
            false => Err("the cluster refuses them".to_owned()),
        })?;
        self.world.log_in_as(access::administrator());
        Ok(())
    }

    pub fn start_clients(&mut self) {
        let bootstrap = self.world.bootstrap();
        let stop = &self.stop;
        for (name, plan) in self.plan.producers(&bootstrap) {
            let stop = stop.clone();
            let code = async move |world| produce::produce(world, plan.clone(), stop.clone()).await;
            self.world.add_client(&name, software(code));
        }
        let topics = self.plan.topic_sizes();
        for number in 0..self.plan.readers {
            let bootstrap = bootstrap.clone();
            let topics = topics.clone();
            let stop = stop.clone();
            let code =
                async move |world| read::follow(world, bootstrap.clone(), topics.clone(), stop.clone()).await;
            self.world.add_client(&format!("reader-{number}"), software(code));
        }
        for (name, plan) in self.plan.members(&bootstrap) {
            let stop = stop.clone();
            let code = async move |world| group::join(world, plan.clone(), stop.clone()).await;
            self.world.add_client(&name, software(code));
        }
        for (name, client) in self.plan.kafka_clients(&self.world.kafka_bootstrap()) {
            self.world.add_client(&name, client.software(stop.clone()));
        }
        for (name, client) in self.plan.http_processes(&bootstrap) {
            self.world.add_client(&name, client.software(stop.clone()));
        }
        let addresses = access::Addresses { grpc: bootstrap.clone(), kafka: self.world.kafka_bootstrap() };
        for (name, client) in self.plan.access_clients(addresses) {
            self.world.add_client(&name, client.software(stop.clone()));
        }
        let of_registry = self.plan.registry.map(|plan| plan.clients(&bootstrap, self.plan.pace, stop));
        let transactional =
            self.plan.transactions.as_ref().map(|plan| plan.clients(&self.world, self.plan.pace, stop));
        for (name, software) in of_registry.into_iter().chain(transactional).flatten() {
            self.world.add_client(&name, software);
        }
        let plan = self.plan.watcher(&bootstrap);
        let stop = stop.clone();
        let code = async move |world| offsets::watch(world, plan.clone(), stop.clone()).await;
        self.world.add_client("watcher", software(code));
    }

    /// Waits until requests of guests are decided, if there are some. Under heavy faults the cluster accepts few
    /// changes, so the first changes are made before the faults.
    pub fn serve_first_guests(&mut self) -> Result<(), Failure> {
        if self.plan.access.is_none() {
            return Ok(());
        }
        self.until(FORMING, "the cluster does not decide about guests", |harness| {
            harness.access_progress.reached()
        })
    }

    pub fn converge(&mut self) -> Result<(), Failure> {
        let healed = self.world.now_us();
        let mut led_after = None;
        let mut waits = LeaderWaits::since(healed);
        let mut delays: BTreeMap<u64, Duration> = BTreeMap::new();
        self.until(self.recovers_within, "the cluster did not recover", |harness| {
            if led_after.is_none()
                && let Some(leaderless) = i19_liveness::leaderless(harness.world.views())
            {
                let now = harness.world.now_us();
                led_after = leaderless.is_empty().then_some(now - healed);
                waits.observe(now, &leaderless, &harness.injector.awaiting_operator(&harness.world));
            }
            delays = harness.delayed_returns();
            harness.has_recovered(&delays.keys().copied().collect())
        })?;
        while let Some(delay) = delays.values().copied().min() {
            delays.retain(|_, other| *other > delay);
            let kept_out: BTreeSet<u64> = delays.keys().copied().collect();
            let passed = Duration::from_micros(self.world.now_us() - healed);
            let left = (self.recovers_within + delay).saturating_sub(passed);
            self.until(left, "a node that was slow did not return", |harness| {
                harness.has_recovered(&kept_out)
            })?;
        }
        let whole_us = self.world.now_us() - healed;
        let leaders_us = led_after.unwrap_or(whole_us);
        self.recovery.slowest(Recovery { leaders_us, whole_us });
        waits.check().map_err(Failure::Liveness)
    }

    /// The marked nodes that faults have made slow repeatedly, each with the time that this adds to its calm time of 10 s.
    /// A relapse that no fault explains adds no time.
    fn delayed_returns(&self) -> BTreeMap<u64, Duration> {
        let mut delays = BTreeMap::new();
        let Some(image) = self.newest_image() else { return delays };
        for (id, slow) in image.slow.iter().filter(|(id, _)| image.is_slow_or_demoted(**id)) {
            let relapses = slow.relapses.min(self.fault_history.hits(id.0).saturating_sub(1));
            if relapses > 0 {
                delays.insert(id.0, Duration::from_secs((10 << relapses.min(4)) - 10));
            }
        }
        delays
    }

    /// The newest metadata of a running node, with the parts that the oracle's views leave out.
    pub(crate) fn newest_image(&self) -> Option<Arc<Image>> {
        let nodes = self.world.node_ids().into_iter().filter_map(|id| self.world.node(id).inspect());
        nodes.map(|node| node.image()).max_by_key(|image| image.index)
    }

    fn has_recovered(&self, kept_out: &BTreeSet<u64>) -> Result<(), String> {
        if !self.injector.operator_is_idle() {
            return Err(
                "the operator has not finished: a node is not back yet, or still kept away".to_owned()
            );
        }
        converged_except(self.world.views(), self.world.node_ids().len(), kept_out)?;
        self.has_intended_replicas()
    }

    /// Checks that the cluster has restored the replicas of every partition automatically.
    fn has_intended_replicas(&self) -> Result<(), String> {
        let topics = self.plan.created_topics();
        let made_with: BTreeMap<&str, usize> =
            topics.iter().map(|topic| (&*topic.name, topic.settings.replication)).collect();
        i19_liveness::restored(&self.agreed(), |tp, count| {
            made_with.get(&*tp.topic).is_none_or(|made_with| count == *made_with)
                || self.commands.has_asked_for(tp, count)
        })
    }

    /// Waits until every client is served again, see [`serving`].
    pub fn work_undisturbed(&mut self) -> Result<(), Failure> {
        let producers = self.plan.producers(&self.world.bootstrap());
        // The first topic must receive records even if no shared producer drew it; a run without writes shows
        // nothing. Runs limited to no clients are exempt.
        let first = (self.plan.producers > 0).then(|| self.plan.topics[0].name.clone());
        let topics: BTreeSet<String> =
            producers.into_iter().map(|(_, plan)| plan.topic).chain(first).collect();
        // One member may own no partition, so only one of them is required to read.
        let members = self.plan.members;
        let readers = self.plan.readers + members.min(1);
        let groups = (members > 0).then(|| GROUP.to_owned()).into_iter().collect();
        let kafka_clients = self.plan.kafka_clients(&self.world.kafka_bootstrap());
        let http = self.plan.http_processes(&self.world.bootstrap());
        let kafka_writes = kafka_clients.iter().filter_map(|(_, client)| KafkaClient::writes_to(client));
        let http_writes = http.iter().filter_map(|(_, client)| HttpProcess::writes_to(client));
        let front_topics = kafka_writes.chain(http_writes).map(str::to_owned).collect();
        let kafka_groups = self.plan.kafka_groups();
        let readers_of_kafka =
            kafka_clients.iter().filter(|(_, client)| client.reads()).map(|(name, _)| name);
        let readers_of_http = http.iter().filter(|(_, client)| client.reads()).map(|(name, _)| name);
        let roles = readers_of_kafka.chain(readers_of_http).map(|name| progress::role_of(name));
        let roles: BTreeSet<&str> = roles.collect();
        self.serving = Some(ServiceProgress::default());
        self.front_serving = Some(Default::default());
        self.access_progress = AccessProgress::default();
        self.transactions.expect(self.world.client_names());
        let before = self.work;
        self.until(self.recovers_within, "some clients are not served again", |harness| {
            let serving = harness.serving.as_ref().expect("it was begun above");
            let (front, progress) = harness.front_serving.as_ref().expect("it was begun above");
            serving.served(&topics, readers, &groups)?;
            front.served(&front_topics, 0, &kafka_groups)?;
            progress.reached(&roles)?;
            harness.transactions.served()?;
            if harness.plan.access.is_some() {
                harness.access_progress.reached()?;
            }
            if harness.plan.registry.is_some() {
                registry::served(&before, &harness.work)?;
            }
            let image = harness.agreed();
            [serving, front].iter().try_for_each(|of| harness.owners.known(of.readers(), &image))
        })
    }

    /// Checks that no record sent since the cluster converged was refused.
    pub fn refused_none(&self) -> Result<(), Failure> {
        let front = self.front_serving.as_ref().map(|(serving, _)| serving);
        let mut all = self.serving.iter().chain(front);
        all.try_for_each(ServiceProgress::refused_none).map_err(|refused| {
            let what = format!("the healed cluster refused a record: {refused}");
            Failure::Liveness(Violation { invariant: i19_liveness::NAME, what })
        })
    }

    pub fn let_clients_end(&mut self) -> Result<(), Failure> {
        self.until(ENDING, "the clients did not end", |harness| {
            let running: Vec<String> = harness
                .world
                .client_names()
                .into_iter()
                .filter(|name| &**name != "admin" && harness.world.client_is_running(name))
                .map(|name| name.to_string())
                .collect();
            match running.is_empty() {
                true => Ok(()),
                false => Err(format!("{} still run", running.join(", "))),
            }
        })
    }

    /// Waits until the copy of every replica is whole (I54).
    pub fn await_repairs(&mut self) -> Result<(), Failure> {
        let until = self.world.now_us() + REPAIRING.as_micros() as u64;
        while let Err(violation) = invariants::i54_whole_copies::whole(&self.world) {
            if self.world.now_us() >= until {
                self.describe();
                return Err(Failure::Liveness(violation));
            }
            self.run_for(Duration::from_millis(500))?;
        }
        Ok(())
    }

    pub fn read_back(&mut self) -> Result<(), Failure> {
        let done = Arc::new(AtomicBool::new(false));
        let topics = self.plan.all_topics().into_iter().map(|topic| (topic.name, topic.settings.partitions));
        let bootstrap = self.world.bootstrap();
        let topics = topics.collect::<Vec<_>>();
        let told = done.clone();
        let code =
            async move |world| read_everything(world, bootstrap.clone(), topics.clone(), told.clone()).await;
        self.world.add_client("judge", software(code));
        self.until(READING_BACK, "the records could not be read back", |_| {
            match done.load(Ordering::Relaxed) {
                true => Ok(()),
                false => Err("the last reader has not read all partitions to their ends".to_owned()),
            }
        })
    }
}

fn all_made(views: &BTreeMap<u64, NodeView>, wanted: &[(String, TopicSettings)]) -> Result<(), String> {
    for (name, settings) in wanted {
        let of_topic = |tp: &&crate::history::Tp| *tp.topic == **name;
        for view in views.values() {
            let known = view.image.partitions.keys().filter(of_topic).count();
            if known != settings.partitions as usize {
                return Err(format!("node {} knows {known} partitions of {name}", view.node));
            }
        }
    }
    converged(views, views.len())
}
