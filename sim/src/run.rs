//! One run: draws a cluster and its clients from the seed, injects faults, heals the cluster, checks that it
//! recovers, and lets the oracle judge.
//!
//! ```text
//!   form ─▶ topics ─▶ clients ─▶ faults … ─▶ heal ─▶ converge (I19) ─▶ clients end ─▶ all is read back ─▶ finish
//! ```

use crate::conditions::{self, Condition};
use crate::faults::plan::{self, PlannedFault, Scope};
use crate::faults::{FaultCounters, FaultKind, damage};
use crate::harness::Harness;
use crate::harness::schedule::Schedule;
use crate::history::queues::{Decision, Protocol, QueueStep};
use crate::history::registry::RegistryResponse;
use crate::history::transactions::TransactionStep;
use crate::history::{AccessDecision, Event, EventKind, Outcome};
use crate::invariants;
use crate::invariants::i19_liveness::identical;
use crate::linked;
use crate::pace::Pace;
use crate::run_plan::draw_run_plan;
use crate::scenarios::{self, Scenario};
use crate::seeds::Seed;
use crate::trace::Trace;
use crate::watch::Watcher;
use crate::workload::http;
use crate::world::Failure;
use std::time::Duration;

/// Input of a run. Everything else follows from it.
#[derive(Clone, Debug)]
pub struct RunOptions {
    pub seed: u64,
    /// Name of a scenario; `None` explores freely.
    pub scenario: Option<String>,
    /// Simulated length of an exploration's phase with faults; recovery comes on top. Scenarios set their own
    /// length.
    pub faulty_for: Duration,
    pub trace: Trace,
    /// Time limit for recovery after the last fault, and again for serving every client.
    pub recovers_within: Duration,
    /// Uses the dense pace of scenarios instead of the one drawn from the seed.
    pub dense: bool,
    /// For shrinking: upper bounds on the nodes, clients and faults drawn from the seed.
    pub limits: Limits,
}

impl RunOptions {
    /// The conditions that this run draws, each with the seed for its choices.
    fn conditions(&self) -> Vec<(&'static Condition, Seed)> {
        let is_usual =
            self.scenario.is_none() && !self.dense && self.limits.nodes >= conditions::FEWEST_NODES;
        if !is_usual || self.faulty_for < conditions::SHORTEST_EXPLORATION {
            return Vec::new();
        }
        conditions::all_of(self.seed).into_iter().map(|it| (it, Seed::new(self.seed).fork(it.name))).collect()
    }
}

/// Upper bounds on what a seed draws. Values within the bounds are drawn exactly as without limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    pub nodes: usize,
    pub clients: usize,
    /// Only the first this many faults happen.
    pub faults: usize,
    /// Whether Kafka clients drawn by the seed take part.
    pub kafka: bool,
    /// Whether transactional clients take part. `None`: the seed decides.
    pub transactions: Option<bool>,
}

impl Default for Limits {
    fn default() -> Self {
        Limits { nodes: usize::MAX, clients: usize::MAX, faults: usize::MAX, kafka: true, transactions: None }
    }
}

/// Result of a run.
#[derive(Clone, Debug)]
pub struct RunReport {
    pub failure: Option<Failure>,
    /// Simulated time at the end, in microseconds.
    pub ended_us: u64,
    pub faults: FaultCounters,
    pub work: WorkCounters,
    pub recovery: Recovery,
    /// Hash of the trace, and its number of lines.
    pub trace: (u64, u64),
}

/// Recovery times after the last fault, in simulated microseconds: the longest of the run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Recovery {
    /// Until every partition had a leader.
    pub leaders_us: u64,
    /// Until every node was back and every replica in sync.
    pub whole_us: u64,
}

impl Recovery {
    pub fn slowest(&mut self, other: Recovery) {
        self.leaders_us = self.leaders_us.max(other.leaders_us);
        self.whole_us = self.whole_us.max(other.whole_us);
    }
}

/// Work done by the clients. A run in which nothing was acknowledged tests nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WorkCounters {
    pub sent: u64,
    /// Acknowledgements. A record of a topic with `dedup.key` gets one each time it is sent.
    pub acknowledged: u64,
    pub failed: u64,
    pub unknown: u64,
    pub read: u64,
    pub commits: u64,
    pub rebalances: u64,
    /// The part done by clients of the Kafka listener.
    pub kafka_acknowledged: u64,
    pub kafka_read: u64,
    pub kafka_commits: u64,
    pub kafka_rebalances: u64,
    /// The part done by clients of a gateway.
    pub http_acknowledged: u64,
    pub http_read: u64,
    /// Acknowledged changes of guests and their rules, and requests that were served to guests or refused.
    pub access_changes: u64,
    pub access_served: u64,
    pub access_refused: u64,
    /// Acknowledged registrations, reads and deletions of schemas, and records refused for their schema id.
    pub schemas_registered: u64,
    pub schemas_read: u64,
    pub schemas_deleted: u64,
    pub schema_ids_refused: u64,
    /// Transactions by the end that their client knows. A commit that fails is *refused*.
    pub transactions_committed: u64,
    pub transactions_aborted: u64,
    pub transactions_refused: u64,
    pub transactions_unknown: u64,
    pub transactions_abandoned: u64,
    /// Requests that were sent after the end of their transaction.
    pub transactions_late: u64,
    /// Records that readers of committed records got, and those that the copier sent on.
    pub committed_read: u64,
    pub copied: u64,
    /// Acknowledged records of a queue, and their deliveries by protocol.
    pub jobs_written: u64,
    pub jobs_sdk: u64,
    pub jobs_kafka: u64,
    pub jobs_http: u64,
    /// The decisions of workers, by their outcome.
    pub jobs_accepted: u64,
    pub jobs_released: u64,
    pub jobs_rejected: u64,
    pub locks_renewed: u64,
    pub decisions_refused: u64,
    pub decisions_unknown: u64,
    /// Requests of the nodes to the bucket, and completed lookups by time in tiered topics.
    pub bucket_puts: u64,
    pub bucket_gets: u64,
    pub bucket_deletes: u64,
    pub lookups: u64,
}

impl WorkCounters {
    /// `front`: name of the client, if it does not use the SDK.
    pub fn count(&mut self, event: &Event, front: Option<&str>) {
        if front.is_some_and(|client| client.starts_with(http::NAME)) {
            match &event.kind {
                EventKind::Sent { outcome: Outcome::Acknowledged(_), .. } => self.http_acknowledged += 1,
                EventKind::Read { .. } => self.http_read += 1,
                _ => {}
            }
        } else if front.is_some() {
            match &event.kind {
                EventKind::Sent { outcome: Outcome::Acknowledged(_), .. } => self.kafka_acknowledged += 1,
                EventKind::Read { .. } => self.kafka_read += 1,
                EventKind::Committed { outcome: Outcome::Acknowledged(()), .. } => self.kafka_commits += 1,
                EventKind::Assigned { .. } => self.kafka_rebalances += 1,
                _ => {}
            }
        }
        match &event.kind {
            EventKind::Send { .. } => self.sent += 1,
            EventKind::Sent { outcome: Outcome::Acknowledged(_), .. } => self.acknowledged += 1,
            EventKind::Sent { outcome: Outcome::Failed(_), .. } => self.failed += 1,
            EventKind::Sent { outcome: Outcome::Unknown(_), .. } => self.unknown += 1,
            EventKind::Read { .. } => self.read += 1,
            EventKind::Committed { outcome: Outcome::Acknowledged(()), .. } => self.commits += 1,
            EventKind::Assigned { .. } => self.rebalances += 1,
            EventKind::Probed { .. } => self.lookups += 1,
            EventKind::AccessChanged { outcome: Outcome::Acknowledged(()), .. } => self.access_changes += 1,
            EventKind::AccessAnswer { answer: response, .. } => match response {
                AccessDecision::Served => self.access_served += 1,
                AccessDecision::LoginRefused(_) | AccessDecision::Denied(_) => self.access_refused += 1,
                AccessDecision::Unknown(_) => {}
            },
            EventKind::RegistryAnswer { outcome: Outcome::Acknowledged(response), .. } => match response {
                RegistryResponse::Registered(_) => self.schemas_registered += 1,
                RegistryResponse::Found(_) | RegistryResponse::NotFound(_) => self.schemas_read += 1,
                RegistryResponse::Deleted(_) => self.schemas_deleted += 1,
                RegistryResponse::InvalidRecord(_) => self.schema_ids_refused += 1,
                RegistryResponse::Done => {}
            },
            EventKind::Queue { step, .. } => match step {
                QueueStep::Written { .. } => self.jobs_written += 1,
                QueueStep::Received { protocol: Protocol::Kafka, .. } => self.jobs_kafka += 1,
                QueueStep::Received { protocol: Protocol::Http, .. } => self.jobs_http += 1,
                QueueStep::Received { .. } => self.jobs_sdk += 1,
                QueueStep::Acknowledged { decision, outcome, .. } => match (outcome, decision) {
                    (Outcome::Failed(_), _) => self.decisions_refused += 1,
                    (Outcome::Unknown(_), _) => self.decisions_unknown += 1,
                    (_, Decision::Accept) => self.jobs_accepted += 1,
                    (_, Decision::Release { .. }) => self.jobs_released += 1,
                    (_, Decision::Reject) => self.jobs_rejected += 1,
                    (_, Decision::Renew) => self.locks_renewed += 1,
                },
                _ => {}
            },
            EventKind::Transactional { step, .. } => match step {
                TransactionStep::Ended { commit: false, .. } => self.transactions_aborted += 1,
                TransactionStep::Ended { outcome: Outcome::Acknowledged(()), .. } => {
                    self.transactions_committed += 1
                }
                TransactionStep::Ended { outcome: Outcome::Failed(_), .. } => self.transactions_refused += 1,
                TransactionStep::Ended { outcome: Outcome::Unknown(_), .. } => self.transactions_unknown += 1,
                TransactionStep::Abandoned { .. } => self.transactions_abandoned += 1,
                TransactionStep::Late { .. } => self.transactions_late += 1,
                TransactionStep::Read { records, .. } => self.committed_read += records.len() as u64,
                TransactionStep::Write { copy_of: Some(_), .. } => self.copied += 1,
                _ => {}
            },
            _ => {}
        }
    }
}

/// Runs a seed from start to end.
pub fn run(options: RunOptions, watcher: &mut dyn Watcher) -> RunReport {
    let seed = Seed::new(options.seed);
    let scenario = match options.scenario.as_deref().map(|name| (name, scenarios::named(name))) {
        None => None,
        Some((_, Some(scenario))) => Some(scenario),
        Some((name, None)) => panic!("there is no scenario {name:?}"),
    };
    let mut plan = draw_run_plan(seed.fork("cast"), options.limits);
    if let Some(scenario) = scenario {
        // Scenario scripts rely on their own clients.
        (plan.kafka, plan.http, plan.access, plan.registry) = (None, None, None, None);
        plan.transactions = None;
        plan.balance_delay = None;
        plan.commit_mode = strandline_storage::CommitMode::Measured;
        (scenario.setup)(&mut plan);
    }
    let conditions = options.conditions();
    for (condition, seed) in &conditions {
        options.trace.note("run", format_args!("condition: {}", condition.name));
        (condition.setup)(&mut plan, *seed);
    }
    if scenario.is_none() && conditions.iter().all(|(condition, _)| condition.allows_damage()) {
        damage::setup(&mut plan, seed.fork("damage"), !conditions.is_empty());
    }
    if !plan.releases.is_empty() {
        // Transactions need the newest metadata version.
        plan.transactions = None;
    }
    // Two clusters at the dense pace would take minutes.
    if scenario.is_some() && plan.linked.is_none() || options.dense {
        plan.pace = Pace::DENSE;
    }
    let mut harness = Harness::new(seed, options.trace.clone(), plan, options.recovers_within, watcher);
    let failure = whole(&mut harness, &options, scenario).err();
    if let Some(failure) = &failure {
        if matches!(failure, Failure::Safety(_)) {
            harness.describe();
        }
        options.trace.note("run", format_args!("{failure}"));
    }
    let calls = harness.world.bucket().map(|bucket| bucket.counts()).unwrap_or_default();
    RunReport {
        failure,
        ended_us: harness.world.now_us(),
        faults: harness.injector.counters().clone(),
        work: WorkCounters {
            bucket_puts: calls.puts,
            bucket_gets: calls.gets,
            bucket_deletes: calls.deletes,
            ..harness.work
        },
        recovery: harness.recovery,
        trace: options.trace.hash(),
    }
}

/// Once nobody writes, followers learn the last high watermark, and nodes the last metadata index, within
/// this time.
const LEVELLING: Duration = Duration::from_secs(30);
/// Time after the last fault from which the doctor's findings must be true.
const FINDINGS_TRUE_AFTER: Duration = Duration::from_secs(60);
/// Time in which a finding ends after its cause, if the recovery has taken most of that minute.
const FINDINGS_END_WITHIN: Duration = Duration::from_secs(15);

fn whole(
    harness: &mut Harness<'_>,
    options: &RunOptions,
    scenario: Option<&'static Scenario>,
) -> Result<(), Failure> {
    if let Some(plan) = harness.plan.linked {
        let faults = if scenario.is_some() { Vec::new() } else { draw_faults(harness, options) };
        return linked::run(harness, plan, options, faults);
    }
    if harness.plan.has_applications {
        // Applications do not write their reads and commits into the history.
        let oracle = invariants::of_nodes_and_bucket(false, harness.world.bucket());
        harness.world.replace_oracle(oracle);
        harness.form()?;
        harness.make_topics()?;
        let checks = match scenario {
            Some(scenario) => (scenario.script)(harness).map(|()| Vec::new())?,
            None => explore(harness, options)?,
        };
        harness.heal();
        harness.converge()?;
        return finish(harness, checks);
    }
    harness.form()?;
    harness.make_topics()?;
    harness.start_clients();
    harness.serve_first_guests()?;
    let checks = match scenario {
        Some(scenario) => scenario.run(harness).map(|()| Vec::new())?,
        None => {
            harness.auditor.poll_verdict(true);
            explore(harness, options)?
        }
    };
    harness.heal();
    let healed_us = harness.world.now_us();
    harness.converge()?;
    // More work without faults: all of it must succeed.
    harness.work_undisturbed()?;
    harness.stop.set();
    harness.let_clients_end()?;
    harness.refused_none()?;
    harness.await_repairs()?;
    invariants::i17_integrity::no_needless_repair(&harness.world).map_err(Failure::Safety)?;
    harness.read_back()?;
    harness.finish_transactions()?;
    harness.until(LEVELLING, "the replicas are not identical", |harness| identical(harness.world.views()))?;
    harness.auditor.poll_verdict(false);
    if scenario.is_none() {
        let passed = Duration::from_micros(harness.world.now_us() - healed_us);
        harness.await_true_findings(FINDINGS_TRUE_AFTER.saturating_sub(passed).max(FINDINGS_END_WITHIN))?;
    }
    finish(harness, checks)
}

/// A condition whose script has run, with its seed and the state that the script has left.
type PendingCheck = (&'static Condition, Seed, Option<Box<dyn std::any::Any>>);

fn finish(harness: &mut Harness<'_>, checks: Vec<PendingCheck>) -> Result<(), Failure> {
    for (condition, seed, state) in checks {
        harness.of_condition = state;
        (condition.check)(harness, seed)?;
    }
    if harness.plan.has_applications && harness.plan.tiering.is_some() {
        conditions::tiering::await_uploads(harness)?;
    }
    (harness.final_check)(harness)?;
    harness.world.finish()
}

fn draw_faults(harness: &Harness<'_>, options: &RunOptions) -> Vec<PlannedFault> {
    let scope = Scope { faulty_us: options.faulty_for.as_micros() as u64, nodes: harness.plan.nodes };
    let mut faults = plan::draw(Seed::new(options.seed).fork("faults"), scope);
    damage::add_faults(&harness.plan, Seed::new(options.seed).fork("damage faults"), scope, &mut faults);
    faults.truncate(options.limits.faults);
    if harness.plan.has_queues {
        // Delays and backoffs wait for as long as no majority of the clocks agrees.
        let mut has_jumped = false;
        faults
            .retain(|fault| fault.kind != FaultKind::ClockJump || !std::mem::replace(&mut has_jumped, true));
    } else if harness.plan.has_applications {
        // A loss of records is a final error for a consumer, and a change of members expects its topics to stay.
        faults.retain(|fault| !fault.kind.destroys() && fault.kind != FaultKind::Membership);
    }
    faults
}

/// The phase with faults of an exploration.
fn explore(harness: &mut Harness<'_>, options: &RunOptions) -> Result<Vec<PendingCheck>, Failure> {
    let begun = harness.world.now_us();
    if let Some(damage_scope) = harness.plan.damage {
        harness.injector.allow_damage(damage_scope);
    }
    harness.schedule = Schedule::new(begun, draw_faults(harness, options));
    let mut checks = Vec::new();
    for (condition, seed) in options.conditions() {
        // Applications have replaced the topics on which that script works. Their own are tiered.
        if harness.plan.has_applications && condition.name == conditions::tiering::TIERING.name {
            harness.disturb_bucket();
            continue;
        }
        (condition.script)(harness, seed)?;
        checks.push((condition, seed, harness.of_condition.take()));
    }
    while harness.world.now_us() < begun + options.faulty_for.as_micros() as u64 {
        harness.step()?;
    }
    Ok(checks)
}
