//! A [work queue](crate::workload::queues) replaces the usual clients, and I43 to I48 check it. After the faults
//! its groups must finish all jobs, and a single waiting worker must get new ones promptly. In some runs,
//! jobs first wait without any worker for longer than committed offsets are kept. Some runs end with a jump of all
//! clocks.
//!
//! In a run with linked clusters, [`crate::linked`] runs the queue instead.

use super::Condition;
use super::common::{before_faults, draw_ms};
use super::shell::{SETTLING, Shell, read_logs, retry_without_faults, run_calm, settle};
use crate::harness::Harness;
use crate::history::queues::{Job, Protocol};
use crate::invariants::Violation;
use crate::invariants::i48_timely_jobs::{self, PROMPT};
use crate::invariants::queue_oracle::QueueOracle;
use crate::observe::ProgressView;
use crate::run_plan::RunPlan;
use crate::seeds::Seed;
use crate::workload::Signal;
use crate::workload::http::{GATEWAY, HttpProcess};
use crate::workload::queues::worker::Workers;
use crate::workload::queues::{QueuePlan, SessionHistory, TopicKind, configs_of, partitions, producer};
use crate::world::Failure;
use rand::RngExt;
use rand::seq::IndexedRandom;
use std::num::NonZeroU32;
use std::time::Duration;

const WORKERS: [(&str, Protocol); 4] = [
    ("worker-jobs", Protocol::SdkJobs),
    ("worker-receipts", Protocol::SdkReceipts),
    ("worker-kafka", Protocol::Kafka),
    ("worker-http", Protocol::Http),
];
const JUDGE: &str = "queue-judge";
const LAST_WORKER: &str = "worker-last";
pub(crate) const WAIT: Duration = Duration::from_secs(2);
/// Long enough that the next request cannot hide a missing wake-up.
const LAST_WAIT: Duration = Duration::from_secs(18);
/// The first jobs may still meet connections that a fault has silenced.
const PROMPT_TRIES: usize = 3;
const LAST_DELAY: Duration = Duration::from_millis(500);
/// Time in which the groups finish their jobs after the faults, besides the error of the clocks. It is well
/// below the minute for which a node may doubt its clock.
pub(crate) const DRAIN: Duration = Duration::from_secs(30);
/// The share of runs with an idle time.
const IDLE_SHARE: f64 = 0.33;
/// The share of runs with a jump of all clocks, among those with delays and right clocks.
const JUMP_SHARE: f64 = 0.5;
/// Longer than the rest of a run, and shorter than that jump.
const LONG_DELAY: Duration = Duration::from_secs(500);
/// Longer than the session of a member and the shortest retention of offsets together.
const IDLE: Duration = Duration::from_secs(75);
pub(crate) const SHORT_SESSION_MS: &str = "6000";

pub const QUEUES: Condition = Condition {
    name: "queues",
    about: "workers of three protocols share jobs, crash, outlast their locks, and acknowledge twice or late",
    setup,
    script,
    check,
};

fn setup(plan: &mut RunPlan, seed: Seed) {
    plan.use_applications(draw(plan, seed).topics());
    plan.has_queues = true;
    plan.overrides.node = |config| config.log_retention_check_interval = Duration::from_secs(1);
    if has_idle_time(seed) {
        plan.overrides.node = |config| {
            config.log_retention_check_interval = Duration::from_secs(1);
            config.offsets_retention_check_interval = Duration::from_secs(2);
            config.offsets_retention_minutes = NonZeroU32::new(1);
        };
    }
}

fn draw(run: &RunPlan, seed: Seed) -> QueuePlan {
    let mut plan = QueuePlan::draw(seed);
    // A topic with delays or compaction cannot be tiered.
    if run.tiering.is_some() {
        plan.has_delays = false;
        if plan.keeping == TopicKind::Compacted {
            plan.keeping = TopicKind::Durable;
        }
    }
    plan
}

fn has_idle_time(seed: Seed) -> bool {
    seed.fork("idle").rng().random_bool(IDLE_SHARE)
}

fn script(harness: &mut Harness<'_>, seed: Seed) -> Result<(), Failure> {
    let mut rng = seed.rng();
    before_faults(harness, |harness| {
        let plan = draw(&harness.plan, seed);
        start(harness, plan)?;
        harness.run_for(draw_ms(&mut rng, 0..3_000))
    })?;
    // Most seeds draw no crashes of clients.
    for _ in 0..3 {
        harness.run_for(draw_ms(&mut rng, 1_000..6_000))?;
        let (name, _) = WORKERS.choose(&mut rng).expect("there are workers");
        if harness.world.client(name).is_up() {
            let crash = harness.crash_client(name);
            harness.repair_in(crash, draw_ms(&mut rng, 100..2_000));
        }
    }
    Ok(())
}

pub(super) fn start(harness: &mut Harness<'_>, plan: QueuePlan) -> Result<(), Failure> {
    harness.world.trace().note("run", format_args!("{plan:?}"));
    let shell = Shell::open(harness, "queue-creator");
    for &group in &plan.groups {
        retry_without_faults(harness, "a share group cannot be created", |harness| {
            run_calm(harness, &shell, async move |client| {
                client.admin().create_queue(group.name, configs_of(&group)).await
            })
        })?;
    }
    let world = &mut harness.world;
    let clocks = world.node_ids().into_iter().map(|id| world.node(id).machine().clock.clone());
    let oracle = QueueOracle::new(plan.groups.clone(), clocks.collect());
    world.add_invariant(Box::new(oracle.clone()));
    let grpc = world.bootstrap();
    let kafka = world.kafka_bootstrap();
    let calm = harness.stop.clone();
    world.add_client("producer", producer::program(plan.clone(), grpc.clone(), false, calm.clone()));
    if plan.has_transactions {
        world.add_client("producer-txn", producer::program(plan.clone(), grpc.clone(), true, calm.clone()));
    }
    let gateway = HttpProcess::Gateway { bootstrap: grpc.clone(), clients_ended: Default::default() };
    world.add_client(GATEWAY, gateway.software(Signal::default()));
    let workers = Workers { plan, grpc, kafka, wait: WAIT, calm };
    for (name, protocol) in WORKERS {
        world.add_client(name, workers.program(protocol));
    }
    harness.of_condition = Some(Box::new((workers, oracle)));
    Ok(())
}

fn check(harness: &mut Harness<'_>, seed: Seed) -> Result<(), Failure> {
    let kept = harness.of_condition.take().and_then(|kept| kept.downcast::<(Workers, QueueOracle)>().ok());
    let (workers, oracle) = *kept.expect("the script has left it");
    harness.stop.set();
    harness.until(SETTLING, "the producers did not end", |harness| {
        let mut names = harness.world.client_names().into_iter();
        let running =
            names.find(|name| name.starts_with("producer") && harness.world.client_is_running(name));
        running.map_or(Ok(()), |name| Err(format!("{name} still runs")))
    })?;
    drain(harness, &workers.plan, &oracle)?;

    WORKERS.iter().for_each(|(name, _)| harness.world.crash_client(name));
    harness.world.crash_client(GATEWAY);
    harness.world.restart_client(GATEWAY);
    let shell = Shell::open(harness, JUDGE);
    if has_idle_time(seed) {
        idle(harness, &shell, &workers.plan)?;
    }
    let (_, protocol) = WORKERS.choose(&mut seed.fork("last").rng()).expect("there are workers");
    harness.world.add_client(LAST_WORKER, Workers { wait: LAST_WAIT, ..workers.clone() }.program(*protocol));
    harness.run_for(Duration::from_secs(1))?;
    let delays = workers.plan.has_delays && oracle.clock_error().is_zero();
    deliver_promptly(harness, &shell, &oracle, delays)?;
    drain(harness, &workers.plan, &oracle)?;

    oracle.check_logs(&read_logs(harness, &shell)?).map_err(Failure::Safety)?;
    let mut rng = seed.fork("jump").rng();
    if delays && rng.random_bool(JUMP_SHARE) {
        jump_all_clocks(harness, &shell, &oracle, rng.random_range(600_000..3_000_000))?;
    }
    harness.world.crash_client(LAST_WORKER);
    settle(harness)
}

/// Sets the clocks of the nodes and the producer forward, as in a virtual machine whose host has slept. New jobs must
/// come after their delay. An older one must wait, because the nodes cannot tell the jump from a mistake.
fn jump_all_clocks(
    harness: &mut Harness<'_>,
    shell: &Shell,
    oracle: &QueueOracle,
    by_ms: i64,
) -> Result<(), Failure> {
    send_jobs(harness, shell, Some(LONG_DELAY))?;
    let now_us = harness.world.now_us();
    for id in harness.world.node_ids() {
        harness.jump_clock(id, by_ms);
    }
    harness.world.client(JUDGE).clock().jump(now_us, by_ms);
    oracle.all_clocks_jumped(now_us, by_ms);
    deliver_promptly(harness, shell, oracle, true)
}

/// Leaves a job in each partition, and lets [`IDLE`] pass.
fn idle(harness: &mut Harness<'_>, shell: &Shell, plan: &QueuePlan) -> Result<(), Failure> {
    harness.world.trace().note("run", format_args!("the queues are idle for {IDLE:?}"));
    for &group in &plan.groups {
        retry_without_faults(harness, "a share group cannot be altered", |harness| {
            run_calm(harness, shell, async move |client| {
                let session = ("share.session.timeout.ms".to_owned(), SHORT_SESSION_MS.to_owned());
                client.admin().alter_group_configs(group.name, [session].into(), Vec::new()).await
            })
        })?;
    }
    // The last requests of the crashed workers would lock the jobs.
    harness.run_for(2 * WAIT)?;
    send_jobs(harness, shell, None)?;
    harness.run_for(IDLE)
}

/// Waits until the metadata shows that each group has finished all records.
fn drain(harness: &mut Harness<'_>, plan: &QueuePlan, oracle: &QueueOracle) -> Result<(), Failure> {
    let within = SETTLING.min(DRAIN + oracle.clock_error());
    let drained = harness.until(within, "the groups did not finish their jobs", |harness| {
        let agreed = harness.agreed();
        for (group, tp) in plan.groups.iter().flat_map(|group| partitions().map(move |tp| (group.name, tp))) {
            let leader = harness.leader_of(&tp).and_then(|leader| harness.replica(leader, &tp));
            let next = leader.ok_or_else(|| format!("{tp} has no leader"))?.log_end;
            let progress = agreed.queues.get(&(group.into(), tp.clone()));
            if progress != Some(&ProgressView { next, ..ProgressView::default() }) {
                return Err(format!("{tp} ends at {next}, and group {group} has {progress:?}"));
            }
        }
        Ok(())
    });
    drained.map_err(|failure| match failure {
        Failure::Liveness(violation) => late(violation.what),
        other => other,
    })
}

/// Sends a job to each partition, and waits for their deliveries. `delays`: the first one has a time.
fn deliver_promptly(
    harness: &mut Harness<'_>,
    shell: &Shell,
    oracle: &QueueOracle,
    delays: bool,
) -> Result<(), Failure> {
    let delay = delays.then_some(LAST_DELAY);
    for _ in 0..PROMPT_TRIES {
        let jobs = send_jobs(harness, shell, delay)?;
        let within = PROMPT + delay.unwrap_or_default();
        if harness.wait(within, |_| jobs.iter().all(|job| oracle.is_delivered(job.attempt)))? {
            return Ok(());
        }
    }
    Err(late(format!(
        "a waiting worker did not get new jobs within {PROMPT:?}, {PROMPT_TRIES} times in a row"
    )))
}

/// Sends a job to each partition, the first one with a `delay`.
fn send_jobs(harness: &mut Harness<'_>, shell: &Shell, delay: Option<Duration>) -> Result<Vec<Job>, Failure> {
    let recorder = harness.world.recorder().clone();
    retry_without_faults(harness, "jobs cannot be sent", |harness| {
        let wall_ms = harness.world.client(JUDGE).clock().read_ms(recorder.now_us());
        let mut due_ms = delay.map(|delay| wall_ms + delay.as_millis() as i64);
        let jobs = Vec::from_iter(partitions().map(|tp| Job {
            attempt: recorder.new_attempt(),
            tp,
            key: Some(0),
            deliver_at_ms: due_ms.take(),
            transaction: None,
        }));
        let history = SessionHistory::new(&recorder, JUDGE);
        run_calm(harness, shell, async move |client| {
            producer::send(client, history, jobs.clone()).await.map(|()| jobs)
        })
    })
}

fn late(what: String) -> Failure {
    Failure::Liveness(Violation { invariant: i48_timely_jobs::NAME, what })
}
