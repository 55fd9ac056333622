//! An operator takes backups while the usual faults happen, and interrupts some. After the run's own checks all
//! disks are lost, and one of the backups is restored into a new cluster on the same machines: with faults, with
//! nodes that are down or join later, interrupted and repeated. I28 compares the two clusters.
//!
//! With tiered topics, most backups leave out the uploaded records, and the restore reads the bucket too.

use super::shell::{self, SETTLING, Shell, Terms, read_logs, retry_without_faults, run_calm, settle};
use super::{Condition, backup_bucket};
use crate::faults::FaultKind;
use crate::faults::plan::{self, Scope};
use crate::harness::Harness;
use crate::harness::schedule::Schedule;
use crate::history::Tp;
use crate::invariants::i19_liveness::converged;
use crate::invariants::i28_backup::{
    Log, MetadataStates, OriginalPartition, broken, check_missing, guarantees,
};
use crate::run_plan::RunPlan;
use crate::seeds::Seed;
use crate::workload::tiers::SWITCHED;
use crate::workload::{access, tp_of};
use crate::world::Failure;
use rand::RngExt;
use rand::rngs::StdRng;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use strandline_backup::format::{Manifest, PartitionBackup};
use strandline_backup::{Cause, MemoryDirectory, Options, Progress};
use strandline_client::{Client, Error, ErrorKind, Quota, QuotaName};
use strandline_testbed::bucket::{Faults, SimBucket};

pub const BACKUP: Condition = Condition {
    name: "backup",
    about: "backups during the faults, and a restore into a new cluster with everything compared",
    setup,
    script,
    check,
};

/// Time for which a fault that has ended may still delay a request, because connections have to time out.
const AFTERMATH_US: u64 = 30_000_000;

/// A backup that reported success.
pub(crate) struct Backup {
    pub(super) begun_us: u64,
    directory: MemoryDirectory,
    manifest: Manifest,
    states: MetadataStates,
    /// The bucket at the end of the backup, in a run with tiering.
    bucket: Option<SimBucket>,
}

impl Backup {
    /// Whether the backup lists no partition as missing.
    pub(super) fn is_whole(&self) -> bool {
        self.manifest.missing().next().is_none()
    }

    /// The offsets of a partition, unless the backup names it as missing.
    pub(super) fn bounds(&self, tp: &Tp) -> Option<Range<i64>> {
        match self.saved(tp) {
            Some(partition) => partition.missing.is_none().then_some(partition.first_offset()..partition.end),
            None => Some(0..0),
        }
    }

    fn saved(&self, tp: &Tp) -> Option<&PartitionBackup> {
        let topic = self.manifest.topics.iter().find(|topic| *topic.name == *tp.topic)?;
        topic.partitions.get(tp.partition as usize)
    }

    fn is_tiered(&self, tp: &Tp) -> bool {
        self.manifest.topics.iter().any(|topic| *topic.name == *tp.topic && topic.id.is_some())
    }

    /// The number of dead letters that the new cluster writes to this partition. It writes one for each open job that
    /// is dead, or whose record is not in `logs`.
    fn letters_owed(&self, tp: &Tp, logs: &BTreeMap<Tp, Log>) -> i64 {
        let queues =
            self.manifest.queues.iter().filter(|queue| tp.topic.strip_prefix("dlq.") == Some(&queue.group));
        let mut owed = 0;
        for saved in queues.flat_map(|queue| &queue.partitions) {
            let jobs = &logs[&Tp::new(saved.topic.clone(), saved.partition)].records;
            for (offsets, state) in &saved.position.open {
                let dies = |offset: &i64| state.dead.is_some() || !jobs.contains_key(offset);
                owed += (offsets.start.0..offsets.end.0).filter(dies).count() as i64;
            }
        }
        owed
    }

    /// The largest offset that a group has committed for a partition.
    pub(super) fn committed(&self, tp: &Tp) -> i64 {
        let offsets = self.manifest.groups.iter().flat_map(|group| &group.offsets);
        let offsets = offsets.filter(|one| *one.topic == *tp.topic && one.partition == tp.partition);
        offsets.map(|one| one.offset).max().unwrap_or(0)
    }
}

fn setup(plan: &mut RunPlan, seed: Seed) {
    if seed.fork("setup").rng().random_bool(0.5) {
        let topic = &mut plan.topics[0];
        topic.configs.push(("min.insync.replicas".to_owned(), topic.settings.min_insync.to_string()));
    }
}

fn script(harness: &mut Harness<'_>, seed: Seed) -> Result<(), Failure> {
    let mut rng = seed.fork("script").rng();
    let shell = Shell::open(harness, "backup");
    let mut backups = Vec::new();
    let mut states = MetadataStates::default();
    let until_us = harness.world.now_us() + rng.random_range(15_000_000..50_000_000);
    states.observe(harness.world.views());
    while harness.world.now_us() < until_us {
        if rng.random_bool(0.3) {
            let terms = Terms::draw(&mut rng);
            let number = rng.random_range(1..100);
            let command = async move |client| change_limits(client, number).await;
            shell.run(harness, terms, |harness| states.observe(harness.world.views()), command)?;
        }
        harness.wait(Duration::from_millis(rng.random_range(0..8_000)), |harness| {
            states.observe(harness.world.views());
            false
        })?;
        backups.extend(back_up(harness, &shell, Terms::draw(&mut rng), &mut states)?);
    }
    harness.of_condition = Some(Box::new(backups));
    Ok(())
}

/// Sets a quota and a setting that do not slow any client down.
async fn change_limits(client: Client, number: u64) -> Result<(), Error> {
    let client_id = Some(QuotaName::Named(format!("importer-{}", number % 3)));
    let limits = [("producer_byte_rate".to_owned(), number << 20)].into();
    client.admin().set_quota(&Quota { user: None, client_id, limits }).await?;
    let setting = ("replica.copy.bytes.per.second".to_owned(), format!("{number}MiB"));
    client.admin().alter_node_settings(None, [setting], []).await
}

/// Takes a backup, and returns it if it reports success.
pub(super) fn back_up(
    harness: &mut Harness<'_>,
    shell: &Shell,
    terms: Terms,
    states: &mut MetadataStates,
) -> Result<Option<Backup>, Failure> {
    let begun_us = harness.world.now_us();
    let directory = MemoryDirectory::default();
    let files = directory.clone();
    let options = Options { no_remote: Seed::new(begun_us).rng().random_bool(0.8), ..Options::default() };
    let command = async move |client: Client| {
        let is_copying = Cell::new(false);
        let progress = |progress: Progress<'_>| is_copying.set(!matches!(progress, Progress::Ended));
        let result = strandline_backup::create(&client, &files, &options, terms.patience, &progress).await;
        result.map_err(|failure| (failure, is_copying.get()))
    };
    states.restart();
    let before = leaders_and_starts(harness);
    harness.world.trace().note("backup", format_args!("a backup begins: {terms:?}"));
    let why = match shell.run(harness, terms, |harness| states.observe(harness.world.views()), command)? {
        Some(Ok(report)) => {
            let after = leaders_and_starts(harness);
            for (tp, why) in report.manifest.missing() {
                let tp = tp_of(&tp);
                let has_changed = !before.contains_key(&tp) || before.get(&tp) != after.get(&tp);
                let was_disturbed =
                    has_changed || terms.latency.is_some() || has_trouble(harness, &tp, begun_us);
                check_missing(&tp, why, was_disturbed).map_err(Failure::Safety)?;
            }
            let details =
                format!("{} partitions missing, {:?}", report.manifest.missing().count(), report.warnings);
            harness.injector.record_condition(&harness.world, FaultKind::Backup, &details);
            let newest = harness.world.views().values().max_by_key(|view| view.image.index);
            let live: Vec<String> =
                newest.iter().flat_map(|view| view.image.remote.values()).map(|it| it.dir.clone()).collect();
            let bucket = harness.world.bucket().map(|it| backup_bucket::freeze(it, &report.manifest, &live));
            if let Some(bucket) = &bucket {
                backup_bucket::check_complete(bucket, &report.manifest).map_err(Failure::Safety)?;
                bucket.set_faults(Faults { errors: 0.02, ..Faults::default() });
            }
            return Ok(Some(Backup {
                bucket,
                begun_us,
                directory,
                manifest: report.manifest,
                states: states.clone(),
            }));
        }
        Some(Err((failure, was_copying))) => {
            let is_unreachable = match &failure.cause {
                Cause::Cluster(error) => matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::Connection),
                cause => matches!(cause, Cause::Unreachable),
            };
            if was_copying && is_unreachable {
                broken(format!("one partition cost the whole backup: {}", failure.message))
                    .map_err(Failure::Safety)?;
            }
            failure.message
        }
        None => "interrupted".to_owned(),
    };
    harness.world.trace().note("backup", format_args!("no backup: {why}"));
    if Manifest::read(&directory).is_ok() {
        broken(format!("a backup that failed looks complete: {why}")).map_err(Failure::Safety)?;
    }
    Ok(None)
}

/// The leader epoch of each partition that has a leader, and the start of the leader's log.
fn leaders_and_starts(harness: &Harness<'_>) -> BTreeMap<Tp, (i32, i64)> {
    let mut all = BTreeMap::new();
    let agreed = harness.agreed();
    for (tp, partition) in &agreed.partitions {
        if let Some(leader) = harness.leader_of(tp).and_then(|id| harness.replica(id, tp)) {
            let start = agreed.remote.get(tp).map_or(leader.log_start, |remote| remote.log_start);
            all.insert(tp.clone(), (partition.leader_epoch, start));
        }
    }
    all
}

/// Whether a fault, damage or an open transaction may have kept a backup from reading this partition.
fn has_trouble(harness: &Harness<'_>, tp: &Tp, begun_us: u64) -> bool {
    let world = &harness.world;
    let has_transactions = harness.plan.has_applications
        || harness.plan.all_topics().iter().all(|topic| *topic.name != *tp.topic);
    has_transactions
        || harness.bucket_faults.is_some()
        || harness.fault_history.has_fault_since(begun_us.saturating_sub(AFTERMATH_US))
        || world.node_ids().into_iter().any(|id| world.copies().has_lost_batches(id, tp))
}

fn check(harness: &mut Harness<'_>, seed: Seed) -> Result<(), Failure> {
    let mut rng = seed.fork("check").rng();
    let backups = harness.of_condition.take().and_then(|kept| kept.downcast::<Vec<Backup>>().ok());
    let mut backups = *backups.expect("the script has left them");
    let shell = Shell::open(harness, "restore");
    backups.push(back_up_calmly(harness, &shell)?);
    let originals = originals(harness, &shell)?;
    for (backup, original) in backups.iter().flat_map(|one| originals.iter().map(move |other| (one, other))) {
        if let Some(bounds) = backup.bounds(&original.tp) {
            original
                .check_backup(backup.begun_us, &bounds, backup.committed(&original.tp))
                .map_err(Failure::Safety)?;
        }
    }
    let backup = backups.swap_remove(rng.random_range(0..backups.len()));
    harness.world.trace().note("restore", format_args!("the backup of {} µs is restored", backup.begun_us));
    harness.world.dismiss_oracle()?;
    form_new_cluster(harness, &mut rng)?;
    restore(harness, &shell, &backup, seed, &mut rng)?;
    compare(harness, &shell, &backup, &originals)
}

/// Takes a backup of all partitions from a cluster without faults.
pub(crate) fn back_up_calmly(harness: &mut Harness<'_>, shell: &Shell) -> Result<Backup, Failure> {
    let mut states = MetadataStates::default();
    states.observe(harness.world.views());
    retry_without_faults(harness, "no backup has all partitions", |harness| {
        Ok(back_up(harness, shell, Terms::CALM, &mut states)?
            .filter(Backup::is_whole)
            .ok_or_else(String::new))
    })
}

/// The partitions of the first cluster.
pub(crate) fn originals(harness: &mut Harness<'_>, shell: &Shell) -> Result<Vec<OriginalPartition>, Failure> {
    let logs = read_logs(harness, shell)?;
    let mut guarantees = guarantees(&harness.history);
    let topics = harness.plan.all_topics();
    let original = |(tp, log): (Tp, Log)| {
        // The end of tiering deletes the records that only the bucket has.
        if *tp.topic == *SWITCHED {
            guarantees.entry(tp.clone()).or_default().allow_deletion(log.bounds.start);
        }
        let settings = topics.iter().find(|topic| *topic.name == *tp.topic)?.settings;
        let doubtful = harness.world.doubtful(&tp).unwrap_or_default();
        Some(OriginalPartition {
            settings,
            guarantees: guarantees.remove(&tp).unwrap_or_default(),
            log,
            doubtful,
            tp,
        })
    };
    Ok(logs.into_iter().filter_map(original).collect())
}

/// Replaces all disks. Some nodes of the new cluster may be down until the next [`Harness::heal`].
pub(crate) fn form_new_cluster(harness: &mut Harness<'_>, rng: &mut StdRng) -> Result<(), Failure> {
    // A client that has ended could still be restarted by a fault.
    for name in harness.world.client_names().iter().filter(|name| &***name != "restore") {
        harness.world.crash_client(name);
    }
    let nodes = if rng.random_bool(0.5) { harness.plan.nodes } else { harness.plan.nodes.min(3) };
    for new in harness.plan.node_configs() {
        let id = new.node_id.0;
        harness.world.crash(id);
        harness.world.wipe(id);
        harness.world.configure(id, |config| {
            (config.form_cluster, config.join) = (new.form_cluster, new.join);
            config.replica_copy_bytes_per_second = 32 << 20;
        });
        harness.start_in(id, Duration::from_secs(if id <= nodes as u64 { 0 } else { 3_600 }));
    }
    harness
        .until(SETTLING, "the new cluster did not form", |harness| converged(harness.world.views(), nodes))?;
    if rng.random_bool(0.5) {
        let id = rng.random_range(1..=nodes as u64);
        harness.crash(id);
        let is_fenced =
            |harness: &Harness<'_>| harness.agreed().brokers.get(&id).is_some_and(|one| one.fenced);
        harness.wait(Duration::from_millis(rng.random_range(0..20_000)), is_fenced)?;
    }
    Ok(())
}

/// Restores until that succeeds: up to twice with faults, then without.
pub(super) fn restore(
    harness: &mut Harness<'_>,
    shell: &Shell,
    backup: &Backup,
    seed: Seed,
    rng: &mut StdRng,
) -> Result<(), Failure> {
    for round in 0..2 {
        // Without the deletion, the restore must either refuse or complete what is there.
        if round > 0 && rng.random_bool(0.5) {
            retry_without_faults(harness, "the topics cannot be deleted", |harness| {
                run_calm(harness, shell, shell::delete_topics)
            })?;
        }
        if rng.random_bool(0.6) {
            let mut faults =
                plan::draw(seed.nth(round), Scope { faulty_us: 6_000_000, nodes: harness.plan.nodes });
            // The oracle no longer follows damage, and the admin client is gone.
            use FaultKind::{Membership, Operation, ReadError};
            faults.retain(|one| {
                !one.kind.destroys() && !matches!(one.kind, Membership | Operation | ReadError)
            });
            harness.schedule = Schedule::new(harness.world.now_us(), faults);
            harness.run_for(Duration::from_millis(rng.random_range(0..2_000)))?;
        }
        if try_restore(harness, shell, backup, Terms::draw(rng))?.is_ok() {
            return Ok(());
        }
    }
    retry_without_faults(harness, "no restore succeeds", |harness| {
        match run_calm(harness, shell, shell::delete_topics)? {
            Ok(()) => try_restore(harness, shell, backup, Terms::CALM),
            failed => Ok(failed),
        }
    })
}

/// Runs one restore, then ends all faults and waits for the cluster to recover.
pub(crate) fn try_restore(
    harness: &mut Harness<'_>,
    shell: &Shell,
    backup: &Backup,
    terms: Terms,
) -> Result<Result<(), String>, Failure> {
    let files = backup.directory.clone();
    let bucket = backup.bucket.clone();
    let command = async move |client: Client| {
        let options = &Options::default();
        match &bucket {
            Some(bucket) => {
                strandline_backup::restore_with_bucket(
                    &client,
                    &files,
                    bucket,
                    options,
                    terms.patience,
                    &|_| {},
                )
                .await
            }
            None => strandline_backup::restore(&client, &files, options, &|_| {}).await,
        }
    };
    harness.world.trace().note("restore", format_args!("a restore begins: {terms:?}"));
    let result = match shell.run(harness, terms, |_| {}, command)? {
        Some(Ok(report)) if !report.lacking.is_empty() => Err(format!("incomplete: {:?}", report.warnings)),
        Some(result) => result.map(|report| report.warnings).map_err(|failure| failure.message),
        None => Err("interrupted".to_owned()),
    };
    harness.injector.record_condition(&harness.world, FaultKind::Restore, &format!("{result:?}"));
    settle(harness)?;
    Ok(result.map(drop))
}

/// Compares the restored cluster with the backup and with the first cluster (I28).
pub(crate) fn compare(
    harness: &mut Harness<'_>,
    shell: &Shell,
    backup: &Backup,
    originals: &[OriginalPartition],
) -> Result<(), Failure> {
    let logs = read_logs(harness, shell)?;
    // The new cluster has its own administrator.
    let mut excused = vec![format!("user {}", access::administrator().user)];
    for (tp, log) in &logs {
        let bounds = backup.bounds(tp);
        let partition = harness.partition(tp);
        excused.extend(bounds.is_none().then(|| format!("offset of {tp} ")));
        let original = originals.iter().find(|original| original.tp == *tp);
        let Some(original) = original else { continue };
        let Some(bounds) = bounds.filter(|_| partition.unclean_epoch == 0) else {
            compare_part(backup, original, log)?;
            continue;
        };
        let log = &mut log.clone();
        if (1..=backup.letters_owed(tp, &logs)).contains(&(log.bounds.end - bounds.end)) {
            log.records.retain(|offset, _| *offset < bounds.end);
            log.bounds.end = bounds.end;
        }
        let may_start_lower = partition.leader_epoch > 0;
        // The bucket knows of the deletions during the backup, and its last object may reach further.
        let latest = if backup.is_tiered(tp) { &original.log.bounds } else { &bounds };
        let latest_end = latest.end.max(if original.doubtful.is_empty() { 0 } else { original.doubtful.end });
        let latest_end = if backup.is_tiered(tp) { latest_end } else { bounds.end };
        if !(bounds.end..=latest_end).contains(&log.bounds.end)
            || log.bounds.start < bounds.start && !may_start_lower
            || log.bounds.start > bounds.start.max(latest.start)
        {
            broken(format!("{tp} was restored with the offsets {:?} instead of {bounds:?}", log.bounds))
                .map_err(Failure::Safety)?;
        }
        // Records that were written after the backup's end and then deleted are in neither source.
        let kept = backup.bucket.as_ref().map_or(0, |it| backup_bucket::log_start(it, &backup.manifest, tp));
        original.check_records(kept.min(latest.start).max(bounds.end), log).map_err(Failure::Safety)?;
        log.bounds.end = bounds.end;
        original.check_records(bounds.start, log).map_err(Failure::Safety)?;
    }
    let newest = harness.world.views().values().max_by_key(|view| view.image.index);
    let facts = newest.expect("all nodes run").facts();
    for topic in &backup.manifest.topics {
        let fact = format!("retention.bytes of topic {}", topic.name);
        let limit = |value: Option<&String>| value.map(|value| value.parse().unwrap_or(u64::MAX));
        let limits = limit(topic.configs.get("retention.bytes")).zip(limit(facts.get(&fact)));
        excused.extend(limits.is_some_and(|(old, new)| old < new).then_some(fact));
    }
    backup.states.check(&facts, &excused).map_err(Failure::Safety)
}

/// Compares the records of a partition that the backup names as missing, or that the new cluster may have cut since.
fn compare_part(backup: &Backup, original: &OriginalPartition, restored: &Log) -> Result<(), Failure> {
    let Some(saved) = backup.saved(&original.tp) else { return Ok(()) };
    let mut log = restored.clone();
    log.records.retain(|offset, _| *offset < saved.end);
    log.bounds.end = log.bounds.end.min(saved.end);
    let mut gaps: Vec<Range<i64>> = saved.gaps.iter().map(|gap| gap.offsets.clone()).collect();
    // Compaction may have removed a record in favour of one beyond the end.
    gaps.push(log.bounds.end..i64::MAX);
    original.check_records_except(saved.start, &log, &gaps).map_err(Failure::Safety)
}
