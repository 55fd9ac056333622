//! Previews of operations that delete or skip records, for the command line, HTTP and the dashboard.
//!
//! A preview only reads. Within an HTTP request, it shows only what the caller may see ([`CallerChecks`]). A damaged
//! topic must be deletable too, so a figure that is not known in time is null and no error.

mod caller;
mod compaction;
mod groups;
mod notes;
mod settings;
mod shift;
pub mod usage;

pub use caller::CallerChecks;
pub use groups::{PartitionReset, Reset, delete_group, move_group, reset_group};
pub use notes::notes;
pub use settings::{SettingChange, change_settings, meaning};
pub use shift::shift_group;
pub use usage::{Offsets, TopicReader};

use futures::future::{BoxFuture, join_all};
use serde::Serialize;
use strandline_client::{Admin, Error, Isolation, OffsetSpec, TopicDescription, TopicPartition};
use usage::{LogOffsets, distance};
use utoipa::ToSchema;

/// Partitions that are purged at once.
const CONCURRENCY: usize = 32;

/// The consequences of an operation that was not carried out.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Preview {
    /// Always true.
    pub dry_run: bool,
    /// Records that the operation would delete, counted by their offsets; null if they could not be counted.
    #[schema(required = true)]
    pub deleted: Option<i64>,
    /// Records of the topic, or the unread ones of a group; null if they were not counted.
    #[schema(required = true)]
    pub records: Option<i64>,
    /// A sentence for each way in which records or offsets are lost, now or later.
    pub losses: Vec<String>,
    /// Sentences about dangers to future records.
    pub risks: Vec<String>,
    /// Reasons why the effect may differ from the expected one.
    pub notes: Vec<String>,
    /// Settings that get another value.
    pub changes: Vec<SettingChange>,
    /// Groups that read the topic, if records are lost.
    pub groups: Vec<TopicReader>,
    /// False if there may be other such groups.
    pub groups_complete: bool,
}

impl Preview {
    fn harmless() -> Preview {
        Preview {
            dry_run: true,
            deleted: Some(0),
            records: None,
            losses: Vec::new(),
            risks: Vec::new(),
            notes: Vec::new(),
            changes: Vec::new(),
            groups: Vec::new(),
            groups_complete: true,
        }
    }

    /// Counts the records below `cuts`, and those of them that each group has not read.
    async fn count(
        &mut self,
        admin: &Admin,
        checks: CallerChecks,
        topic: &TopicDescription,
        log: Option<&LogOffsets>,
        cuts: Option<&Offsets>,
    ) {
        self.records = log.map(LogOffsets::records);
        self.deleted = log.zip(cuts).map(|(log, cuts)| distance(&log.starts, cuts));
        (self.groups, self.groups_complete) = usage::readers(admin, checks, &topic.name, log, cuts).await;
        if topic.configs.get("cleanup.policy").is_some_and(|policy| policy.contains("compact"))
            || topic.configs.get("dedup.key").is_some_and(|key| key != "none")
        {
            self.notes
                .push("The numbers include offsets that compaction or deduplication left empty.".to_owned());
        }
    }
}

/// Previews the deletion of a topic. Fails if it does not exist.
pub fn delete_topic<'a>(
    admin: &'a Admin,
    checks: CallerChecks,
    name: &'a str,
) -> BoxFuture<'a, Result<Preview, Error>> {
    Box::pin(async move {
        let topic = admin.describe_topic(name).await?;
        let log = LogOffsets::of(admin, &topic).await;
        let mut preview = Preview::harmless();
        preview.count(admin, checks, &topic, log.as_ref(), log.as_ref().map(|log| &log.ends)).await;
        preview.losses.push(format!(
            "Deletes {} in {}{}, the topic's settings, and the offsets of all groups in it.",
            records(preview.records),
            plural(topic.partitions.len() as i64, "partition"),
            if topic.is_tiered() { " and in the bucket" } else { "" },
        ));
        Ok(preview)
    })
}

/// A deletion of the oldest records of some partitions. Preview and deletion use the same offsets.
#[derive(Debug)]
pub struct Purge {
    admin: Admin,
    log: LogOffsets,
    cuts: Offsets,
}

impl Purge {
    /// Looks up the offsets. `before` is the first record that stays.
    pub async fn plan(
        admin: &Admin,
        partitions: &[TopicPartition],
        before: OffsetSpec,
    ) -> Result<Purge, Error> {
        let admin = admin.with_isolation(Isolation::Uncommitted);
        let (log, cuts) = LogOffsets::around(&admin, partitions, before).await?;
        Ok(Purge { admin, log, cuts })
    }

    /// The new log start offsets.
    pub fn cuts(&self) -> &Offsets {
        &self.cuts
    }

    /// Previews the deletion.
    pub fn preview<'a>(
        &'a self,
        checks: CallerChecks,
        topic: &'a str,
    ) -> BoxFuture<'a, Result<Preview, Error>> {
        Box::pin(async move {
            let topic = self.admin.describe_topic(topic).await?;
            let mut preview = Preview::harmless();
            preview.count(&self.admin, checks, &topic, Some(&self.log), Some(&self.cuts)).await;
            let partitions = plural(self.cuts.len() as i64, "partition");
            preview
                .losses
                .push(format!("Deletes {} in {partitions}.", part(preview.deleted, preview.records)));
            Ok(preview)
        })
    }

    /// Deletes the records. Returns their number, and the error that ended the work early.
    pub async fn run(&self) -> (i64, Option<Error>) {
        let cuts: Vec<_> = self.cuts.iter().collect();
        let mut deleted = 0;
        let mut failure = None;
        for some in cuts.chunks(CONCURRENCY) {
            let requests: Vec<_> =
                some.iter().map(|(tp, cut)| self.admin.delete_records(tp, Some(**cut))).collect();
            for ((tp, _), response) in some.iter().zip(join_all(requests).await) {
                match response {
                    Ok(start) => deleted += start - self.log.starts[*tp],
                    Err(error) => failure = failure.or(Some(error)),
                }
            }
            if failure.is_some() {
                break;
            }
        }
        (deleted, failure)
    }
}

fn plural(count: i64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn records(count: Option<i64>) -> String {
    count.map_or_else(|| "an unknown number of records".to_owned(), |count| plural(count, "record"))
}

/// Formats `70 of 100 records`.
fn part(some: Option<i64>, all: Option<i64>) -> String {
    match (some, all) {
        (Some(some), Some(_)) => format!("{some} of {}", records(all)),
        (None, Some(_)) => format!("an unknown part of {}", records(all)),
        (_, None) => records(None),
    }
}

/// Formats milliseconds in the largest unit that divides them.
fn duration(ms: i64) -> String {
    let units = [(86_400_000, "day"), (3_600_000, "hour"), (60_000, "minute"), (1_000, "second")];
    let (size, unit) =
        units.into_iter().find(|(size, _)| ms >= *size && ms % size == 0).unwrap_or((1, "millisecond"));
    plural(ms / size, unit)
}

/// Formats bytes in the largest unit that divides them.
fn size(bytes: i64) -> String {
    let units: [(i64, &str); 6] = [
        (1 << 30, "GiB"),
        (1_000_000_000, "GB"),
        (1 << 20, "MiB"),
        (1_000_000, "MB"),
        (1 << 10, "KiB"),
        (1_000, "kB"),
    ];
    let unit = units.into_iter().find(|(size, _)| bytes >= *size && bytes % size == 0);
    unit.map_or_else(|| plural(bytes, "byte"), |(size, unit)| format!("{} {unit}", bytes / size))
}
