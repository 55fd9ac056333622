//! An operator takes backups under the [billing application](crate::workload::applications::billing), which nearly always
//! has an open transaction. I41 checks each complete one. In the end one is restored, and the application goes on there.

use super::Condition;
use super::backup::{Backup, back_up, form_new_cluster, restore};
use super::common::draw_ms;
use super::shell::{SETTLING, Shell, Terms, retry_without_faults, run_calm, settle};
use crate::harness::Harness;
use crate::invariants::i28_backup::MetadataStates;
use crate::invariants::i41_results::ApplicationState;
use crate::seeds::Seed;
use crate::workload::applications::billing::{self, Billing, Program};
use crate::world::Failure;
use rand::RngExt;
use std::rc::Rc;

/// Backups that are begun while faults go on.
const BACKUPS: usize = 3;
/// Suffix of the application's host names before the restore.
const FIRST: &str = "first";

pub const RESTORED_APPLICATION: Condition = Condition {
    name: "restored-application",
    about: "backups of an exactly-once application with schemas and open transactions, which goes on after a restore",
    setup: |plan, _| plan.use_applications(billing::topics()),
    script,
    check,
};

fn deploy(harness: &mut Harness<'_>, billing: &Rc<Billing>, cluster: &str) {
    harness.world.add_invariant(Box::new(billing.oracle.clone()));
    for program in [Program::Seller, Program::Biller, Program::Sink] {
        let software = program.software(billing.clone(), harness.world.bootstrap(), harness.stop.clone());
        harness.world.add_client(&format!("{}-{cluster}", program.name()), software);
    }
}

fn script(harness: &mut Harness<'_>, seed: Seed) -> Result<(), Failure> {
    let mut rng = seed.fork("script").rng();
    let mut backups = Vec::<Backup>::new();
    let billing = Rc::new(Billing { uses_schemas: true, ..Billing::default() });
    deploy(harness, &billing, FIRST);
    let shell = Shell::open(harness, "backup");
    for _ in 0..BACKUPS {
        harness.run_for(draw_ms(&mut rng, 2_000..7_000))?;
        backups.extend(back_up(harness, &shell, Terms::draw(&mut rng), &mut MetadataStates::default())?);
    }
    harness.of_condition = Some(Box::new((billing, backups)));
    Ok(())
}

fn check(harness: &mut Harness<'_>, seed: Seed) -> Result<(), Failure> {
    let kept =
        harness.of_condition.take().and_then(|kept| kept.downcast::<(Rc<Billing>, Vec<Backup>)>().ok());
    let (billing, mut backups) = *kept.expect("the script has left them");
    let mut rng = seed.fork("check").rng();
    let shell = Shell::open(harness, "restore");
    let check = |place: &str, state: &ApplicationState| {
        billing.results.borrow().check(place, state).map_err(Failure::Safety)
    };
    work(harness, &shell, &billing)?;
    harness.run_for(draw_ms(&mut rng, 2_000..4_000))?;
    // The sink's transaction is likely to outlast the time limit of the first attempt's calls.
    let mut terms = Terms { patience: draw_ms(&mut rng, 2_000..4_000), ..Terms::CALM };
    backups.retain(Backup::is_whole);
    backups.push(retry_without_faults(harness, "no backup has all partitions", |harness| {
        let backup = back_up(
            harness,
            &shell,
            std::mem::replace(&mut terms, Terms::CALM),
            &mut MetadataStates::default(),
        )?;
        Ok(backup.filter(Backup::is_whole).ok_or_else(String::new))
    })?);
    std::mem::take(&mut harness.stop).set();
    let original = read(harness, &shell, &billing)?;
    check("the first cluster", &original)?;
    for backup in &backups {
        check(&format!("the backup of {} µs", backup.begun_us), &part_in(backup, original.clone()))?;
    }
    let backup = backups.swap_remove(rng.random_range(0..backups.len()));
    harness.until(SETTLING, "the application did not end", |harness| {
        let mut clients = harness.world.client_names().into_iter();
        let running = clients.find(|name| name.ends_with(FIRST) && harness.world.client_is_running(name));
        running.map_or(Ok(()), |name| Err(format!("{name} still runs")))
    })?;
    settle(harness)?;
    harness.world.dismiss_oracle()?;
    form_new_cluster(harness, &mut rng)?;
    restore(harness, &shell, &backup, seed, &mut rng)?;
    let restored = read(harness, &shell, &billing)?;
    check("the restored cluster", &restored)?;
    billing.results.borrow_mut().accept_loss(&restored, u64::MAX);
    deploy(harness, &billing, "restored");
    harness.run_for(draw_ms(&mut rng, 1_000..3_000))?;
    work(harness, &shell, &billing)?;
    check("the restored cluster", &read(harness, &shell, &billing)?)
}

fn read(harness: &mut Harness<'_>, shell: &Shell, billing: &Billing) -> Result<ApplicationState, Failure> {
    billing.is_sink_paused.set(true);
    let state = retry_without_faults(harness, "the logs cannot be read", |harness| {
        run_calm(harness, shell, billing::snapshot)
    });
    billing.is_sink_paused.set(false);
    state
}

/// Waits until the application has processed a new record in each partition.
fn work(harness: &mut Harness<'_>, shell: &Shell, billing: &Billing) -> Result<(), Failure> {
    let ends =
        read(harness, shell, billing)?.inputs.into_iter().map(|(tp, log)| (tp, log.bounds.end + 1)).collect();
    harness.until(SETTLING, "the application does not go on", |harness| {
        billing::reached(&harness.agreed(), &ends)
    })
}

/// The part of a later state that a backup contains, according to its manifest.
fn part_in(backup: &Backup, mut state: ApplicationState) -> ApplicationState {
    for (tp, log) in state.inputs.iter_mut().chain(&mut state.outputs) {
        let bounds = backup.bounds(tp).unwrap_or_default();
        log.records.retain(|offset, _| bounds.contains(offset));
        state.offsets.insert(tp.clone(), backup.committed(tp));
    }
    state
}
