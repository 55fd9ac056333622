//! Tasks that run as long as the node: applying metadata, time-outs, and maintenance of the logs.

use crate::context::Context;
use crate::env::clock::every;
use crate::group::Groups;
use crate::health::delays::Sampler;
use crate::link::Links;
use crate::membership::lifecycle::holds_registration;
use crate::partition::broker::Broker;
use crate::partition::orphans::Orphans;
use crate::share::Shares;
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::version::SEGMENT_COMMITS_SINCE;

/// Interval between checks of time-outs: lagging replicas, produce requests past their deadline, group
/// sessions.
const TICK: Duration = Duration::from_millis(100);
/// Shortest interval between saves of the high watermarks.
const SAVE_HIGH_WATERMARKS_MS: u64 = 5_000;
/// Interval between checks whether maintenance is due.
const MAINTENANCE: Duration = Duration::from_secs(1);

/// Applies every change of the metadata to partitions, groups, queues and links, until the node stops.
pub async fn follow_metadata(
    context: Arc<Context>,
    broker: Arc<Broker>,
    groups: Arc<Groups>,
    shares: Arc<Shares>,
    links: Arc<Links>,
) {
    let mut images = context.raft.images().with_markers();
    let mut orphans = Orphans::default();
    let mut first = Some(context.image());
    // The first image that is applied, and the first after a skipped one, may differ in everything.
    let mut needs_full = true;
    let mut applied = context.image();
    let mut retries = every(TICK);
    loop {
        let (image, mut delta) = if let Some(image) = first.take() {
            (image, strandline_metadata::Delta::default())
        } else {
            tokio::select! {
                biased;
                () = context.stopping.cancelled() => return,
                // First, because images may arrive without a pause.
                _ = retries.tick(), if broker.has_unopened() => {
                    broker.retry_unopened(&applied);
                    continue;
                }
                changed = images.changed() => changed,
            }
        };
        if !holds_registration(&context, &image) {
            needs_full = true;
            continue;
        }
        delta.full |= needs_full;
        needs_full = false;
        if image.metadata_version >= SEGMENT_COMMITS_SINCE {
            // From now on no node returns to a release that could not read such a journal.
            context.store.allow_segment_commits();
        }
        broker.apply(&image, &delta, &mut orphans);
        groups.apply(&image, &delta);
        shares.apply(&image, &delta);
        links.apply(&image, &delta);
        applied = image;
    }
}

/// Handles the time-outs of partitions and groups, and samples the node's delays.
pub async fn tick(context: Arc<Context>, broker: Arc<Broker>, groups: Arc<Groups>) {
    let mut interval = every(TICK);
    let mut delays = Sampler::new(TICK, context.now_ms());
    while context.unless_stopping(interval.tick()).await.is_some() {
        delays.tick(&context);
        broker.tick(context.now_ms());
        groups.tick();
    }
}

/// Disconnects consumers that have stopped reading a response.
pub async fn watch_consumers(context: Arc<Context>) {
    context.unless_stopping(context.responses.watch(context.config.connections_max_idle)).await;
}

/// Loads the end of each log after a start or a truncation, and creates the directory of a new one. Otherwise the
/// first append would wait for the disk. One log is loaded at a time, so that reader threads stay free for clients.
pub async fn read_log_ends(context: Arc<Context>, broker: Arc<Broker>) {
    while let Some(unloaded) = context.unless_stopping(broker.schedule().unloaded()).await {
        for partition in unloaded.into_iter().filter_map(|tp| broker.partition(tp)) {
            let preparing = async {
                partition.prepare_append().await;
                partition.create_directory().await;
            };
            if context.unless_stopping(preparing).await.is_none() {
                return;
            }
        }
    }
}

/// Runs retention, time-based segment rolls and disk space checks, and repeats reads that failed.
pub async fn maintain(context: Arc<Context>, broker: Arc<Broker>) {
    let mut interval = every(MAINTENANCE);
    let retention_every = context.config.log_retention_check_interval.as_millis() as u64;
    let mut retained_at = 0;
    let mut saved_at = 0;
    while context.unless_stopping(interval.tick()).await.is_some() {
        let now_ms = context.now_ms();
        context.store.set_uptime(Duration::from_millis(now_ms));
        context.store.set_time(context.clock.known_ms());
        // While the disk is full, only retention and a check of the free space make it writable again.
        let full = context.store.is_full();
        if full || now_ms.saturating_sub(retained_at) >= retention_every {
            retained_at = now_ms;
            let store = context.store.clone();
            let roles = broker.clone();
            let clock_ms = context.clock.trusted_ms();
            let leads = move |tp| roles.partition(tp).is_some_and(|partition| partition.leads());
            let deletions = read_until_stopped(&context, move || store.maintain(clock_ms, leads)).await;
            for deletion in deletions.into_iter().flatten() {
                if let Some(partition) = broker.partition(deletion.tp) {
                    partition.report_retention(&deletion);
                }
            }
            for partition in broker.partitions() {
                partition.log_start_may_have_moved();
                partition.check_tiers();
            }
        }
        if now_ms.saturating_sub(saved_at) >= SAVE_HIGH_WATERMARKS_MS && broker.schedule().take_unsaved() {
            saved_at = now_ms;
            let broker = broker.clone();
            read_until_stopped(&context, move || broker.save_high_watermarks()).await;
        }
        if context.store.suspect_logs().is_empty() {
            continue;
        }
        let store = context.store.clone();
        let changed = read_until_stopped(&context, move || store.recheck_suspect_logs()).await;
        for partition in changed.into_iter().flatten().filter_map(|tp| broker.partition(tp)) {
            partition.check_for_damage();
        }
    }
}

/// Runs work on a reader thread. The node's stop does not wait for it.
pub(super) async fn read_until_stopped<T: Send + 'static>(
    context: &Context,
    read: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    context.unless_stopping(context.reads.run(read)).await.flatten()
}
