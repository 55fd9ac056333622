//! Groups of [workers](crate::workload::applications::worker) replace the usual clients, while their topics grow and are
//! created again. I42 checks the run. The [careless programs](super::careless) work beside them, on topics of
//! their own.

use super::Condition;
use super::careless::{ALL_CLIENTS, CarelessClients};
use super::common::{before_faults, draw_ms};
use super::shell::{SETTLING, Shell, read_logs, retry_without_faults, run_calm, settle};
use crate::harness::Harness;
use crate::harness::controls::hosts;
use crate::history::{Attempt, Tp};
use crate::invariants::i28_backup::{Log, guarantees};
use crate::invariants::i42_applications::Applications;
use crate::invariants::i65_independent_callers::Health;
use crate::seeds::Seed;
use crate::workload::Signal;
use crate::workload::applications::Deployment;
use crate::workload::applications::careless;
use crate::workload::applications::jobs::{self, DRAFTS, JOBS};
use crate::workload::applications::worker::Style;
use crate::world::Failure;
use rand::seq::SliceRandom;
use std::collections::BTreeMap;
use std::time::Duration;

const GROUPS: usize = 3;
const MEMBERS: usize = 2;
/// The clients that change the topics or write to them.
const WRITERS: [&str; 3] = ["administrator", "producer-jobs", "producer-drafts"];
/// Time in which a cluster without faults shows a record that was sent without an acknowledgement.
const ARRIVES_WITHIN: Duration = Duration::from_secs(3);

pub const APPLICATIONS: Condition = Condition {
    name: "applications",
    about: "programs use the SDK as the manual shows, or carelessly, while topics grow and are created again",
    setup: |plan, _| plan.use_applications([jobs::topics(), careless::topics(3)].concat()),
    script,
    check,
};

fn styles(seed: Seed) -> Vec<Style> {
    let mut styles = Style::ALL;
    styles.shuffle(&mut seed.fork("styles").rng());
    styles[..GROUPS].to_vec()
}

fn script(harness: &mut Harness<'_>, seed: Seed) -> Result<(), Failure> {
    let mut rng = seed.rng();
    let oracle = Applications::default();
    let world = &mut harness.world;
    world.add_invariant(Box::new(oracle.clone()));
    let writers = Deployment { bootstrap: world.bootstrap(), stop: Signal::default(), oracle };
    let programs =
        [jobs::administrator(&writers), jobs::producer(&writers, JOBS), jobs::producer(&writers, DRAFTS)];
    WRITERS.into_iter().zip(programs).for_each(|(name, program)| world.add_client(name, program));
    let workers = Deployment { stop: harness.stop.clone(), ..writers.clone() };
    let mut names = Vec::new();
    for (style, number) in styles(seed).into_iter().flat_map(|style| (0..MEMBERS).map(move |n| (style, n))) {
        let name = format!("{}-{number}", style.group());
        world.add_client(&name, style.software(&workers, harness.plan.assignor));
        names.push(name);
    }
    let careless = CarelessClients::start(harness, &writers.oracle, ALL_CLIENTS);
    // Under heavy faults, groups do little and few changes of topics succeed.
    before_faults(harness, |harness| harness.run_for(draw_ms(&mut rng, 8_000..20_000)))?;
    careless.oracle.set_health(Health::Faulty);
    harness.of_condition = Some(Box::new((writers, careless)));
    // The usual faults rarely cut a client off for longer than its session.
    names.shuffle(&mut rng);
    for name in names.into_iter().take(2) {
        harness.run_for(draw_ms(&mut rng, 4_000..12_000))?;
        let cut = harness.cut(&[name], &hosts(harness.world.node_ids()));
        harness.repair_in(cut, draw_ms(&mut rng, 5_000..16_000));
    }
    Ok(())
}

fn check(harness: &mut Harness<'_>, seed: Seed) -> Result<(), Failure> {
    let kept =
        harness.of_condition.take().and_then(|kept| kept.downcast::<(Deployment, CarelessClients)>().ok());
    let (Deployment { stop, oracle, .. }, careless) = *kept.expect("the script has left them");
    careless.oracle.set_health(Health::Healed);
    stop.set();
    harness.until(SETTLING, "the writers did not end", |harness| {
        let running = WRITERS.into_iter().find(|name| harness.world.client_is_running(name));
        running.map_or(Ok(()), |name| Err(format!("{name} still runs")))
    })?;
    careless.finish(harness)?;
    let logs = write_last_records(harness, &oracle)?;
    for (tp, guarantees) in guarantees(&harness.history) {
        if let Some((offset, attempt)) = guarantees.first_missing(&logs[&tp]) {
            oracle
                .report(format!("{attempt:?} was acknowledged at offset {offset} of {tp}, and is not there"));
        }
    }
    let mut due = Vec::new();
    for style in styles(seed) {
        for (tp, log) in logs.iter().filter(|(tp, _)| style.topics().contains(&&*tp.topic)) {
            due.extend(
                log.records.iter().filter_map(|(at, one)| Some((style.group(), tp, at, one.attempt?))),
            );
        }
    }
    harness.until(SETTLING, "the groups did not process all records", |_| {
        while due.pop_if(|(group, _, _, attempt)| oracle.has_processed(group, *attempt)).is_some() {}
        due.last()
            .map_or(Ok(()), |(group, tp, at, _)| Err(format!("group {group} lacks offset {at} of {tp}")))
    })?;
    harness.stop.set();
    harness.let_clients_end()?;
    settle(harness)
}

/// Writes to each partition of the workers without acknowledgements, and returns the final logs.
fn write_last_records(
    harness: &mut Harness<'_>,
    oracle: &Applications,
) -> Result<BTreeMap<Tp, Log>, Failure> {
    let shell = Shell::open(harness, "importer");
    retry_without_faults(harness, "a topic cannot be created", |harness| {
        run_calm(harness, &shell, async |client| jobs::create_drafts(&client, 2).await)
    })?;
    harness.converge()?;
    let before = harness.agreed();
    let recorder = harness.world.recorder().clone();
    let partitions = before.partitions.keys().filter(|tp| [JOBS, DRAFTS].contains(&&*tp.topic));
    let records: Vec<(Tp, Attempt)> = partitions.map(|tp| (tp.clone(), recorder.new_attempt())).collect();
    retry_without_faults(harness, "records cannot be sent", |harness| {
        let records = records.clone();
        run_calm(harness, &shell, async move |client| jobs::send_and_close(client, records).await)
    })?;
    harness.run_for(ARRIVES_WITHIN)?;
    let logs = read_logs(harness, &shell)?;
    for (tp, attempt) in records {
        // A connection that a fault has silenced may still hold the high watermark back.
        let leader = harness.leader_of(&tp).and_then(|leader| harness.replica(leader, &tp));
        let is_steady = harness.agreed().partitions == before.partitions
            && leader.is_some_and(|leader| leader.log_end == logs[&tp].bounds.end);
        if is_steady && logs[&tp].records.values().all(|record| record.attempt != Some(attempt)) {
            oracle
                .report(format!("a producer was closed without faults, and {attempt:?} did not reach {tp}"));
        }
    }
    Ok(logs)
}
