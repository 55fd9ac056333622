//! The background task of a gateway that has an archive. In each round it restores, archives, trims the log, and lets
//! its store drop details. Every gateway runs it; where two write the same chunk, one of them commits.
//!
//! Rounds run every minute, and details are dropped every hour; both happen more often with a short retention. At its
//! start, a gateway tests its access by writing and deleting an empty file.

use super::ArchiveError;
use super::catalog::{Catalog, Restore};
use super::copy::{self, Log, SLICE, Schedule};
use super::erase::Eraser;
use super::files::Files;
use super::retention::RetentionRules;
use super::row::Row;
use super::trim::{TrimOutcome, Trimmer};
use crate::pipeline::{Ingest, Stage};
use crate::store::{Batch, Expiry, Source, Status, Store};
use futures::FutureExt;
use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Interval between looks at the rules and the ledger, and the shortest between two idle rounds.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Longest interval between two rounds.
const MAX_INTERVAL: Duration = Duration::from_secs(60);
/// Interval after which a round that had a problem is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Longest interval between two passes that drop details. A pass also looks at all old events that stay.
const MAX_EXPIRY_INTERVAL: Duration = Duration::from_secs(3_600);
/// Number of steps in which a tenant's details are dropped in one round.
const MAX_EXPIRY_STEPS: usize = 100;
/// Number of problems that a report lists.
const MAX_PROBLEMS: usize = 20;

/// Outcome of the last round.
#[derive(Clone, Debug, Default)]
pub(crate) struct Report {
    /// Descriptions of the failures.
    pub(crate) problems: Vec<String>,
    /// Why data that is due is kept.
    pub(crate) notes: Vec<String>,
    /// Numbers of events of the restores that this gateway has carried out, by their ids.
    pub(crate) restored: BTreeMap<String, u64>,
    /// Number of rounds that had a problem.
    pub(crate) failed_rounds: u64,
}

/// Runs until `stop`. It may be interrupted anywhere.
pub(crate) async fn run(ingest: Arc<Ingest>, stop: CancellationToken) {
    if ingest.archive.files.is_some() {
        stop.run_until_cancelled(rounds(&ingest)).await;
    }
}

async fn rounds(ingest: &Ingest) {
    let archive = &ingest.archive;
    let mut next_round = Instant::now();
    let mut next_expiry = None;
    let mut seen = None;
    let mut eraser = Eraser::default();
    let mut is_writable = false;
    loop {
        tokio::time::sleep_until(next_round.min(Instant::now() + POLL_INTERVAL)).await;
        let (stage @ (Stage::Open(_) | Stage::Idle), Ok(rules)) = (ingest.stage(), ingest.in_force().await)
        else {
            next_round = Instant::now() + POLL_INTERVAL;
            continue;
        };
        let Stage::Open(store) = stage else {
            if Instant::now() >= next_round {
                let problems =
                    Vec::from_iter(probe(ingest, &mut is_writable).await.err().map(|why| why.to_string()));
                publish(ingest, problems, Vec::new());
                next_round = Instant::now() + RETRY_INTERVAL;
            }
            continue;
        };
        let synced = archive.ledger.sync().await;
        let retention = &rules.document.retention;
        let ledger =
            archive.ledger.with(|catalog| (catalog.archive.is_some(), catalog.restores.last().cloned()));
        let now = Some((rules.revision, ledger, ingest.cluster_rules.known_removals().all().count()));
        if Instant::now() < next_round && now == seen {
            continue;
        }
        if std::mem::replace(&mut seen, now) != seen {
            next_expiry = None;
        }
        let wall_ms = ingest.client.now_ms();
        let mut round = Round {
            ingest,
            store,
            retention,
            wall_ms,
            next_expiry: &mut next_expiry,
            problems: Vec::new(),
            notes: Vec::new(),
            more: false,
        };
        let ended = match synced {
            Ok(_) => AssertUnwindSafe(round.run(&mut eraser, &mut is_writable)).catch_unwind().await,
            Err(error) => Ok(Err(error)),
        };
        match ended {
            Ok(Ok(())) => {}
            Ok(Err(error)) => round.problems.push(error.to_string()),
            Err(_) => round.problems.push("internal error: the task of the archive panicked".into()),
        }
        next_round = Instant::now() + round.pause();
        publish(ingest, round.problems, round.notes);
    }
}

/// Tries a write until one has worked. The first chunk may be due only after months.
async fn probe(ingest: &Ingest, is_writable: &mut bool) -> Result<(), ArchiveError> {
    if !*is_writable {
        ingest.archive.files().await?.probe(ingest.archive.nonce()).await?;
        *is_writable = true;
    }
    Ok(())
}

fn publish(ingest: &Ingest, mut problems: Vec<String>, mut notes: Vec<String>) {
    for list in [&mut problems, &mut notes] {
        list.truncate(MAX_PROBLEMS);
        list.sort();
    }
    ingest.archive.report.send_modify(|report| {
        for problem in problems.iter().filter(|problem| !report.problems.contains(problem)) {
            tracing::warn!(%problem, "the archive of events has a problem");
        }
        report.failed_rounds += u64::from(!problems.is_empty());
        (report.problems, report.notes) = (problems, notes);
    });
}

struct Round<'a> {
    ingest: &'a Ingest,
    store: Arc<dyn Store>,
    retention: &'a RetentionRules,
    wall_ms: i64,
    /// Earliest time of the next pass that drops details.
    next_expiry: &'a mut Option<Instant>,
    problems: Vec<String>,
    notes: Vec<String>,
    /// Whether there may be more to do at once.
    more: bool,
}

impl Round<'_> {
    fn shortest(&self) -> Option<Duration> {
        self.retention.shortest().ms().map(|ms| Duration::from_millis(ms.unsigned_abs()))
    }

    fn pause(&self) -> Duration {
        let quarter = self.shortest().map(|period| period / 4);
        let longest = if self.problems.is_empty() { MAX_INTERVAL } else { RETRY_INTERVAL };
        if self.more { Duration::ZERO } else { quarter.unwrap_or(longest).clamp(POLL_INTERVAL, longest) }
    }

    async fn run(&mut self, eraser: &mut Eraser, is_writable: &mut bool) -> Result<(), ArchiveError> {
        let archive = &self.ingest.archive;
        let files = archive.files().await?;
        let restores = archive.ledger.with(|catalog| catalog.active_restores(self.wall_ms));
        archive.report.send_modify(|report| {
            report.restored.retain(|id, _| restores.iter().any(|restore| restore.id == *id));
        });
        for restore in &restores {
            if archive.report.borrow().restored.contains_key(&restore.id) {
                continue;
            }
            match self.restore(files, restore).await {
                Ok(events) => {
                    archive
                        .report
                        .send_modify(|report| _ = report.restored.insert(restore.id.clone(), events));
                }
                Err(error) => self.problems.push(format!("restore {}: {error}", restore.id)),
            }
        }
        if self.ingest.topics.are_copies().await.map_err(ArchiveError::Unavailable)? {
            self.notes.push("the topics are copies of another cluster's, whose gateways archive them".into());
            return Ok(());
        }
        self.problems.extend(probe(self.ingest, is_writable).await.err().map(|why| why.to_string()));
        match eraser.step(archive, files, &self.ingest.cluster_rules.known_removals()).await {
            Ok(more) => self.more |= more,
            Err(error) => self.problems.push(format!("cannot delete the files of an erased tenant: {error}")),
        }
        let Some(period_ms) = self.retention.shortest().ms() else { return self.adopt(files).await };
        let archived = self.archive_logs(files, Schedule { wall_ms: self.wall_ms, period_ms }).await?;
        self.expire(archived, &restores).await?;
        files.sweep().await
    }

    /// Fills the ledger again if it was deleted. The log may have been trimmed under earlier rules.
    async fn adopt(&mut self, files: &Files) -> Result<(), ArchiveError> {
        let Some(topics) = self.ingest.topics.get().await? else { return Ok(()) };
        let sources: Vec<Source> = topics.partitions().map(|(_, source)| source).collect();
        for source in sources {
            self.more |= self.ingest.archive.adopt(files, source).await?;
        }
        Ok(())
    }

    /// The sources whose last chunk the files do not have. A copy of the archive has its id, but may be older.
    async fn lacking(&mut self, files: &Files, sources: Vec<Source>) -> Result<Vec<Source>, ArchiveError> {
        let mut lacking = Vec::new();
        for source in sources {
            let Some(last) = self.ingest.archive.ledger.with(|catalog| catalog.last(source)) else {
                continue;
            };
            match files.entries(&last).await {
                Ok(_) => {}
                Err(error @ ArchiveError::Damaged(_)) => {
                    self.problems.push(format!("{}-{}: {error}", last.span.topic, source.partition));
                    lacking.push(source);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(lacking)
    }

    /// Takes one step in every log. Returns the offsets below which the store may drop details.
    async fn archive_logs(
        &mut self,
        files: &Files,
        schedule: Schedule,
    ) -> Result<BTreeMap<Source, i64>, ArchiveError> {
        let ingest = self.ingest;
        let archive = &self.ingest.archive;
        let Some(topics) = ingest.topics.get().await? else { return Ok(BTreeMap::new()) };
        let processed = self.store.offsets().await?;
        let mut partitions: Vec<_> = topics.partitions().collect();
        // Gateways that begin in different places rarely write the same chunk.
        let first = (archive.nonce() % partitions.len().max(1) as u64) as usize;
        partitions.rotate_left(first);
        let mut trimmer = Trimmer { ingest, retention: self.retention, wall_ms: self.wall_ms, groups: None };
        let mut archived = archive.ledger.with(Catalog::ends);
        let sources = archived.keys().copied().collect();
        let lacking = self.lacking(files, sources).await?;
        archived.retain(|source, _| !lacking.contains(source));
        partitions.retain(|(_, source)| !lacking.contains(source));
        for (partition, source) in partitions {
            let log = Log { client: &ingest.client, partition, source };
            let processed = processed.get(&source).copied().unwrap_or(0);
            if let Err(error) = self.step(&log, processed, schedule, &mut trimmer).await {
                self.problems.push(format!("{}: {error}", log.partition));
                archived.remove(&source);
            }
        }
        Ok(archived)
    }

    async fn step(
        &mut self,
        log: &Log<'_>,
        processed: i64,
        schedule: Schedule,
        trimmer: &mut Trimmer<'_>,
    ) -> Result<(), ArchiveError> {
        let ledger = &self.ingest.archive.ledger;
        let source = log.source;
        let start = log.check(ledger.with(|catalog| catalog.last(source)).as_deref()).await?;
        self.more |= copy::next_chunk(self.ingest, &*self.store, log, (start, processed), schedule).await?;
        match trimmer.step(log, start).await? {
            TrimOutcome::Nothing => {}
            TrimOutcome::OneChunk => self.more = true,
            TrimOutcome::HeldBy(reader) => self.notes.push(format!(
                "{}: the log keeps archived records until {reader} has read them or is deleted",
                log.partition
            )),
        }
        Ok(())
    }

    async fn expire(
        &mut self,
        archived: BTreeMap<Source, i64>,
        restores: &[Restore],
    ) -> Result<(), ArchiveError> {
        if archived.is_empty() || self.next_expiry.is_some_and(|next| Instant::now() < next) {
            return Ok(());
        }
        let gap_ends = self.ingest.archive.ledger.with(Catalog::gap_ends);
        let mut is_done = true;
        for tenant in self.ingest.archive.ledger.with(|catalog| catalog.tenants.clone()) {
            let Some(period_ms) = self.retention.of(&tenant).ms() else { continue };
            let except =
                restores.iter().filter(|restore| restore.tenant == tenant).map(Restore::range).collect();
            let expiry = Expiry {
                tenant,
                before_ms: self.wall_ms - period_ms,
                archived: archived.clone(),
                gap_ends: gap_ends.clone(),
                except,
            };
            let mut more = true;
            for _ in 0..MAX_EXPIRY_STEPS {
                more = more && self.store.expire(expiry.clone()).await?;
            }
            is_done &= !more;
        }
        self.more |= !is_done;
        let pause =
            self.shortest().map_or(MAX_EXPIRY_INTERVAL, |period| (period / 24).min(MAX_EXPIRY_INTERVAL));
        *self.next_expiry = is_done.then(|| Instant::now() + pause);
        Ok(())
    }

    /// Brings the events of a restore back into the store, and returns their number. It is harmless to repeat.
    async fn restore(&self, files: &Files, restore: &Restore) -> Result<u64, ArchiveError> {
        let range = restore.range();
        let mut events = 0;
        for chunk in self.ingest.archive.ledger.with(|catalog| catalog.chunks_of(&restore.tenant, &range)) {
            let entry = files.entries(&chunk).await?.into_iter().find(|file| file.tenant == restore.tenant);
            let Some(entry) = entry.filter(|file| file.times.overlaps(&range)) else { continue };
            let mut rows = files.read(entry, Ok).await?;
            rows.retain(|row| range.contains(&row.event.time_ms));
            // A failed event does not expire, and has another row once it is redriven.
            let counts = |row: &&Row| Status::parse(&row.event.status).is_some_and(|is| is != Status::Failed);
            events += rows.iter().filter(counts).count() as u64;
            let span = &chunk.span;
            for slice in rows.chunks(SLICE) {
                let records: Result<Vec<_>, _> = slice.iter().map(Row::to_record).collect();
                let records = records.map_err(ArchiveError::Damaged)?;
                let writes = copy::writes_of(self.ingest, span.source(), &records).await?;
                let source = span.source();
                let topic = span.topic.as_str().into();
                let batch =
                    Batch { source, topic, from: span.from, next: span.next, epoch: span.epoch, writes };
                self.store.restore(Arc::new([batch])).await?;
            }
        }
        Ok(events)
    }
}
