//! The topics of the ingest pipeline in a copy. They are consistent only as a set: the rules say what the events mean,
//! and the ledger lists the events that exist only in the archive.
//!
//! Invariant: from before a restore creates such a topic until all are complete, the topic `ingest.restoring` exists.
//! Gateways neither read nor write the topics meanwhile (`client/ingest/src/copies/restore.rs`).

use crate::failure::{Cause, Failure};
use crate::format::{Manifest, TopicBackup};
use crate::{Options, compare};
use std::collections::BTreeSet;
use std::time::Duration;
use strandline_client::links::{LinkSettings, LinkState, LinkStatus, LinkTopic};
use strandline_client::{Admin, Error, ErrorCode, NewTopic, TopicDescription};
use strandline_metadata::links::NameFilter;

const MARKER: &str = "ingest.restoring";
const EVENTS: &str = "ingest.events";
const RULES: &str = "ingest.rules";
const LEDGER: &str = "ingest.archive";
/// The topics, each after those that it depends on.
const TOPICS: [&str; 7] =
    [LEDGER, "ingest.webhooks", "ingest.resubmitted", RULES, "ingest.dlq", "ingest.rejected", EVENTS];
/// The topics without which sums are wrong.
const ESSENTIAL: [&str; 3] = [EVENTS, RULES, LEDGER];
/// Time for a gateway with an open store to notice the marker: three of its looks.
const NOTICE: Duration = Duration::from_secs(3);

/// Whether the ingest pipeline creates and configures this topic itself.
pub fn is_ingest_topic(name: &str) -> bool {
    name == MARKER || TOPICS.contains(&name)
}

/// Names the state of the ingest pipeline that a copy lacks, if it has the topics `copied` and not those `left_out`.
pub fn ingest_warnings(copied: &[&str], left_out: &[&str]) -> Vec<String> {
    let mut warnings = Vec::new();
    if copied.contains(&LEDGER) {
        warnings.push(
            "the files of the ingest archive are not copied; gateways that use this copy need them \
             ([ingest.archive] in ingest.config), or they refuse queries"
                .to_owned(),
        );
    }
    if copied.contains(&EVENTS) {
        for topic in ESSENTIAL.iter().filter(|topic| left_out.contains(topic)) {
            warnings.push(format!(
                "the copy lacks all or part of {topic}, so its sums of ingested events may differ"
            ));
        }
    }
    if copied.contains(&MARKER) {
        warnings.push(format!("the ingest topics are those of an unfinished restore, as {MARKER} shows"));
    }
    warnings
}

/// The topics that `options` selects for a backup. The marker goes with the events, or their restore would look complete.
pub(crate) fn choose_with_marker(
    options: &Options,
    all: Vec<TopicDescription>,
) -> Result<Vec<TopicDescription>, Failure> {
    let mut options = options.clone();
    let is_unfinished = all.iter().any(|topic| &*topic.name == MARKER);
    if is_unfinished && options.topics.iter().any(|name| name.as_str() == EVENTS) {
        options.topics.push(MARKER.to_owned());
    }
    options.choose(all, |topic| &topic.name, "the cluster")
}

/// The [warnings](ingest_warnings) for a backup of `topics`.
pub(crate) async fn warn_of_backup(admin: &Admin, topics: &[TopicBackup]) -> Result<Vec<String>, Failure> {
    let copied = names(topics);
    if !copied.iter().any(|name| TOPICS.contains(name)) {
        return Ok(Vec::new());
    }
    let existing = existing_topics(admin).await?;
    let left_out: Vec<_> =
        existing.iter().map(String::as_str).filter(|name| !copied.contains(name)).collect();
    Ok(ingest_warnings(&copied, &left_out))
}

/// Checks a new mirror. It does not get the marker, so its gateways would read unfinished topics as complete.
///
/// # Errors
/// If the link selects the events, and the primary shows the marker.
pub async fn refuse_unfinished_primary(primary: &Admin, link: &LinkSettings) -> Result<(), Failure> {
    let filter = NameFilter {
        include: link.topics.include.iter().map(|pattern| pattern.as_str().into()).collect(),
        exclude: link.topics.exclude.iter().map(|pattern| pattern.as_str().into()).collect(),
    };
    // A failed lookup is left to the calls that start the mirror.
    let topics = primary.list_topics().await.unwrap_or_default();
    let is_unfinished = topics.iter().any(|topic| &*topic.name == MARKER);
    if !is_unfinished || !filter.matches(EVENTS) {
        return Ok(());
    }
    let message = format!(
        "the primary's ingest topics are those of an unfinished restore, as {MARKER} shows; nothing was started"
    );
    Err(Failure::new(Cause::Refused, message)
        .hint("complete that restore, or add --exclude-topic 'ingest.*'"))
}

/// Creates the marker if a link has copied events, but nothing of their rules or their ledger. Call it before the link
/// is given up, which ends the gateways' own wait. Returns a warning; no failure here may prevent a failover.
pub async fn hold_unfinished_mirror(admin: &Admin, link: &LinkStatus) -> Option<String> {
    let copy = |name| link.topic(name).filter(|topic| topic.state == LinkState::Copying);
    let has_events = copy(EVENTS)?.partitions.iter().any(|partition| partition.high_watermark > 0);
    let missing = [RULES, LEDGER].into_iter().find(|name| copy(*name).is_some_and(was_never_copied))?;
    if !has_events {
        return None;
    }
    if let Err(error) = create_marker(admin, 1).await {
        return Some(format!(
            "gateways will read the events without {missing}, which was never copied: {error}"
        ));
    }
    tokio::time::sleep(NOTICE).await;
    Some(format!(
        "gateways refuse events and queries, because {missing} was never copied; restore it from a backup, or accept \
         the ingest topics as they are with `strandline topic delete {MARKER}`"
    ))
}

fn was_never_copied(topic: &LinkTopic) -> bool {
    let Some(partition) = topic.partitions.first() else { return false };
    partition.leader.is_some() && partition.high_watermark == 0 && partition.records_behind != Some(0)
}

/// The step of a restore in which a topic is filled. The order protects readers that do not see the marker, such as a
/// mirror of the restored cluster.
pub(crate) fn fill_step(topic: &str) -> usize {
    TOPICS.iter().position(|name| *name == topic).unwrap_or(TOPICS.len())
}

/// Keeps the gateways waiting during one restore.
#[derive(Default)]
pub(crate) struct IngestHold {
    /// The pipeline's topics in the backup, selected or not. `None` for a restore from a bucket alone.
    saved: Option<Vec<TopicBackup>>,
    /// Whether the backup was taken during a restore.
    was_unfinished: bool,
    /// Whether the marker exists.
    is_held: bool,
    /// The topics that must be complete before the marker is deleted.
    required: BTreeSet<&'static str>,
}

impl IngestHold {
    /// Notes the pipeline's topics of a whole backup, and takes the marker out of it.
    pub(crate) fn for_backup(manifest: &mut Manifest) -> Self {
        let was_unfinished = manifest.topics.iter().any(|topic| topic.name == MARKER);
        manifest.topics.retain(|topic| topic.name != MARKER);
        let saved = manifest.topics.iter().filter(|topic| TOPICS.contains(&topic.name.as_str()));
        IngestHold { saved: Some(saved.cloned().collect()), was_unfinished, ..IngestHold::default() }
    }

    /// Creates the marker, if one of the restored topics belongs to the pipeline. Returns warnings.
    pub(crate) async fn begin(
        &mut self,
        admin: &Admin,
        topics: &[TopicBackup],
    ) -> Result<Vec<String>, Failure> {
        let Some(first) = topics.iter().find(|topic| TOPICS.contains(&topic.name.as_str())) else {
            return Ok(Vec::new());
        };
        let restored = names(topics);
        let mut warnings = ingest_warnings(&restored, &[]);
        let existing = existing_topics(admin).await?;
        let is_repeated = existing.contains(MARKER);
        if restored.contains(&EVENTS) || (is_repeated && existing.contains(EVENTS)) {
            self.required.extend(ESSENTIAL);
        }
        if is_repeated {
            self.required.extend(TOPICS.into_iter().filter(|name| existing.contains(*name)));
        } else if let Err(error) = create_marker(admin, first.most_replicas()).await {
            if !error.is_access_denied() {
                return Err(error.into());
            }
            warnings.push(format!(
                "gateways may serve partial sums until you restart them after the restore, because this user may not \
                 create and delete the topic {MARKER}"
            ));
            return Ok(warnings);
        }
        self.is_held = true;
        if !is_repeated && TOPICS.iter().any(|name| existing.contains(*name)) {
            tokio::time::sleep(NOTICE).await;
        }
        Ok(warnings)
    }

    /// Deletes the marker if the topics are complete, and returns a warning otherwise. `restored` are the topics as this
    /// restore has filled them. `lacks_remote`: whether records of tiered topics may be missing.
    pub(crate) async fn end(
        &self,
        admin: &Admin,
        restored: &[TopicBackup],
        lacks_remote: bool,
    ) -> Result<Option<String>, Failure> {
        if !self.is_held {
            return Ok(None);
        }
        if let Some(lack) = self.lack(admin, restored, lacks_remote).await? {
            return Ok(Some(format!(
                "gateways refuse events and queries, because {lack}; restore the rest, or accept the ingest topics as \
                 they are with `strandline topic delete {MARKER}`"
            )));
        }
        delete_marker(admin).await?;
        Ok(None)
    }

    async fn lack(
        &self,
        admin: &Admin,
        restored: &[TopicBackup],
        lacks_remote: bool,
    ) -> Result<Option<String>, Failure> {
        if self.required.is_empty() {
            return Ok(None);
        }
        let Some(saved) = &self.saved else {
            return Ok(Some("a bucket may lack the ingest rules and the newest events".to_owned()));
        };
        if self.was_unfinished {
            return Ok(Some("the backup was taken during another restore".to_owned()));
        }
        let existing = existing_topics(admin).await?;
        if existing.contains(EVENTS) && !names(saved).contains(&EVENTS) {
            return Ok(Some(format!("this backup cannot show that {EVENTS} is complete")));
        }
        let mut incomplete = Vec::new();
        for topic in saved.iter().filter(|topic| self.required.contains(topic.name.as_str())) {
            let topic = restored.iter().find(|filled| filled.name == topic.name).unwrap_or(topic);
            let has_gaps = lacks_remote && topic.in_bucket;
            if has_gaps || !existing.contains(&topic.name) || !is_complete(admin, topic).await? {
                incomplete.push(topic.name.as_str());
            }
        }
        Ok((!incomplete.is_empty()).then(|| format!("records of {} are missing", incomplete.join(", "))))
    }
}

async fn is_complete(admin: &Admin, topic: &TopicBackup) -> Result<bool, Failure> {
    let mut manifest = Manifest::new(0, String::new());
    manifest.topics.push(topic.clone());
    if manifest.missing().next().is_some() {
        return Ok(false);
    }
    Ok(compare::records(admin, &manifest).await?.is_empty())
}

async fn create_marker(admin: &Admin, replicas: i32) -> Result<(), Error> {
    // A user who could not delete the marker must not create it.
    delete_marker(admin).await?;
    let marker = NewTopic::new(MARKER).partitions(1).replication_factor(replicas).may_grow();
    admin.create_topic(marker).await.map(drop)
}

async fn delete_marker(admin: &Admin) -> Result<(), Error> {
    match admin.delete_topic(MARKER).await {
        Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => Ok(()),
        deleted => deleted,
    }
}

async fn existing_topics(admin: &Admin) -> Result<BTreeSet<String>, Error> {
    Ok(admin.list_confirmed_topics().await?.iter().map(|topic| topic.name.to_string()).collect())
}

fn names(topics: &[TopicBackup]) -> Vec<&str> {
    topics.iter().map(|topic| topic.name.as_str()).collect()
}
