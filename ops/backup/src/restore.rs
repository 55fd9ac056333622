//! Restores a backup.

use super::format::{BatchReader, GroupBackup, Manifest, TopicBackup};
use super::state::CheckedState;
use super::{Options, Pass, Progress, Report, adopt, plan, queues, retention, roles, targets, tiered};
use crate::directory::Directory;
use crate::failure::{Cause, Failure};
use crate::ingest::IngestHold;
use crate::source::Source;
use futures::future::LocalBoxFuture;
use std::cell::Cell;
use std::time::Duration;
use strandline_bucket::Bucket;
use strandline_client::{
    Admin, Client, Error, ErrorKind, NewTopic, OffsetAndMetadata, TopicPartition, shell,
};
use strandline_metadata::inventory::StateKind;

/// Offsets that are committed with one request.
const COMMITS_AT_ONCE: usize = 1000;
/// Keys that a cluster sets on new topics if its nodes have other defaults.
pub(crate) const SET_BY_CLUSTER: [&str; 2] = ["min.insync.replicas", "flush"];

/// Creates the topics of a backup with their records, and adds everything else that it has to the cluster.
#[inline(never)]
pub fn restore<'a>(
    client: &'a Client,
    directory: &'a dyn Directory,
    options: &'a Options,
    progress: &'a dyn Fn(Progress<'_>),
) -> LocalBoxFuture<'a, Result<Report, Failure>> {
    Box::pin(run(client, directory, None, options, progress))
}

/// Like [`restore()`], with the records that the old cluster's bucket has of the backup's tiered topics. `patience`:
/// how long a failed call to the bucket is repeated.
#[inline(never)]
pub fn restore_with_bucket<'a>(
    client: &'a Client,
    directory: &'a dyn Directory,
    bucket: &'a dyn Bucket,
    options: &'a Options,
    patience: Duration,
    progress: &'a dyn Fn(Progress<'_>),
) -> LocalBoxFuture<'a, Result<Report, Failure>> {
    Box::pin(async move {
        let has_warned = &Cell::new(false);
        run(client, directory, Some(Source { bucket, patience, progress, has_warned }), options, progress)
            .await
    })
}

async fn run(
    client: &Client,
    directory: &dyn Directory,
    source: Option<Source<'_>>,
    options: &Options,
    progress: &dyn Fn(Progress<'_>),
) -> Result<Report, Failure> {
    let admin = &client.admin();
    let mut manifest = Manifest::read(directory)?;
    let mut hold = IngestHold::for_backup(&mut manifest);
    let whole = format!("the backup {}", directory.path().display());
    manifest.topics = options.choose(manifest.topics, |topic| &topic.name, &whole)?;
    if let Some(new_name) = &options.new_name {
        targets::rename(&mut manifest.topics, new_name)?;
        // The groups go on with the original topic.
        manifest.groups.clear();
        manifest.queues.clear();
        manifest.lacking.clear();
    }
    let is_whole = options.topics.is_empty() && options.new_name.is_none();
    if !is_whole {
        manifest.quotas.clear();
        manifest.settings.clear();
        manifest.schemas = None;
        let of_queues = [StateKind::GroupSettings, StateKind::ShareProgress].map(StateKind::name);
        manifest.lacking.retain(|kind| of_queues.contains(&kind.as_str()));
        manifest.access = Default::default();
    }
    if options.no_passwords {
        manifest.access.passwords_sha256 = None;
        // A backup that has the names of the users can lack only their passwords.
        manifest.lacking.retain(|kind| kind != StateKind::Users.name() || manifest.access.users.is_empty());
    }
    for group in &mut manifest.groups {
        group.offsets.retain(|offset| manifest.topics.iter().any(|topic| topic.name == offset.topic));
    }
    manifest.groups.retain(|group| !group.offsets.is_empty());
    // Everything is checked before anything is changed.
    verify(&manifest, directory, progress).await?;
    admin.quotas().await.map_err(failed)?;
    let plan = match source {
        Some(source) => plan::with_bucket(source, &mut manifest, is_whole).await?,
        None => adopt::without_bucket(client, &mut manifest).await?,
    };
    queues::select(&mut manifest.queues, &manifest.topics, options);
    let warn = |warnings: &[String]| {
        warnings.iter().for_each(|warning| progress(Progress::Warning(warning)));
    };
    let mut warnings = warn_of_missing(&manifest);
    warnings.extend(plan.remarks.iter().chain(&plan.losses).cloned());
    let is_new = |topic: &TopicBackup| !plan.adopted.contains_key(&topic.name);
    let new = manifest.topics.iter_mut().filter(|it| is_new(it)).collect();
    warnings.extend(tiered::drop_tiering_without_bucket(admin, new).await);
    let targets = targets::find(admin, &manifest.topics, &plan).await?;
    progress(Progress::Compared(&targets));
    let mut command =
        format!("strandline cluster restore {}", shell::word(&directory.path().to_string_lossy()));
    if source.is_some() || manifest.topics.iter().any(TopicBackup::needs_bucket) {
        command += " --from-bucket LOCATION";
    }
    targets::must_be_free(&targets, &command, &options.topics)?;
    must_have_no_members(admin, &manifest.groups).await?;
    let state = CheckedState::new(client, directory, &manifest).await?;
    warnings.extend(queues::prepare(admin, &mut manifest, options).await?);
    warn(&warnings);
    let missing = targets::missing(&manifest.topics, &targets);
    validate_topics(admin, &missing).await?;
    if options.dry_run {
        let of_retention = retention::warn_of_exceeded(client, &manifest.topics, directory, &plan).await?;
        warn(&of_retention);
        warnings.extend(of_retention);
        let of_roles = roles::warn_of_old_cluster(admin, &manifest.access.roles).await?;
        warn(&of_roles);
        warnings.extend(of_roles);
        return Ok(Report::new(manifest, warnings));
    }
    progress(Progress::Changing);
    let of_ingest = hold.begin(admin, &manifest.topics).await?;
    warn(&of_ingest);
    warnings.extend(of_ingest);
    create_topics(admin, &missing).await?;
    let mut report = Report::new(manifest, warnings);
    report.lacking.extend((!plan.losses.is_empty()).then(|| StateKind::Records.name()));
    let restored = state.restore(client, directory, &plan, &hold, &mut report, progress).await;
    restored.map_err(|failure| targets::incomplete(failure, &targets))?;
    Ok(report)
}

/// Fails if the cluster would refuse one of the topics.
pub(crate) async fn validate_topics(admin: &Admin, topics: &[&TopicBackup]) -> Result<(), Failure> {
    for topic in topics {
        admin.create_topic(new_topic(topic).validate_only()).await?;
    }
    Ok(())
}

pub(crate) async fn create_topics(admin: &Admin, topics: &[&TopicBackup]) -> Result<(), Failure> {
    for topic in topics {
        admin.create_topic(new_topic(topic)).await?;
    }
    Ok(())
}

/// Converts an error of a call that older nodes do not know.
pub(crate) fn failed(error: Error) -> Failure {
    let old = *error.kind() == ErrorKind::Protocol;
    let failure = Failure::from(error);
    if old { failure.hint("all nodes must run this release first: upgrade them") } else { failure }
}

async fn verify(
    manifest: &Manifest,
    directory: &dyn Directory,
    progress: &dyn Fn(Progress<'_>),
) -> Result<(), Failure> {
    let total = manifest.topics.iter().map(|topic| topic.partitions.len()).sum::<usize>();
    progress(Progress::Began(Pass::Verify, total));
    for topic in &manifest.topics {
        for (number, partition) in topic.partitions.iter().enumerate() {
            BatchReader::open(directory, topic.saved_name(), number, partition)?.verify(partition).await?;
            let tp = TopicPartition::new(topic.name.as_str(), number as i32);
            progress(Progress::Partition(Pass::Verify, &tp, partition.bytes));
        }
    }
    progress(Progress::Ended);
    Ok(())
}

/// Only a group without members takes offsets from others.
async fn must_have_no_members(admin: &Admin, groups: &[GroupBackup]) -> Result<(), Failure> {
    let known = admin.list_groups().await?;
    let busy = known.iter().find(|known| {
        !matches!(known.state.as_str(), "Empty" | "Dead") && groups.iter().any(|g| g.group == known.group)
    });
    match busy {
        None => Ok(()),
        Some(group) => {
            let message = format!("group {} has members; nothing was restored", group.group);
            Err(Failure::new(Cause::Refused, message)
                .hint("stop the group's consumers until the restore has ended"))
        }
    }
}

/// Warns of partitions whose records the backup does not have.
fn warn_of_missing(manifest: &Manifest) -> Vec<String> {
    let missing = manifest.missing().map(|(partition, why)| {
        format!(
            "{partition} is restored without records that could not be read for the backup: {why}; reset the groups \
             of applications that write to it, or they skip the input of those records"
        )
    });
    missing.collect()
}

/// Warns of restored topics that should have fewer replicas than in the old cluster.
pub(crate) async fn warn_of_fewer_replicas(
    admin: &Admin,
    topics: &[TopicBackup],
) -> Result<Vec<String>, Failure> {
    let replication = admin.replication(&[]).await?;
    let warning = |topic: &TopicBackup| {
        let name = &topic.name;
        let wanted = topic.replication_factor;
        let known = replication.get(name)?;
        let has = known.intended.iter().copied().min().filter(|has| i64::from(*has) < i64::from(wanted))?;
        let remedy = match known.awaited {
            Some(_) => "it gets the others when nodes join".to_owned(),
            // The topic was there before, or the cluster's metadata version cannot record the number.
            None => format!(
                "when there are enough nodes, run `strandline topic alter {name} --replication {wanted}`"
            ),
        };
        Some(format!("topic {name} has {has} replicas instead of {wanted}; {remedy}"))
    };
    Ok(topics.iter().filter_map(warning).collect())
}

pub(crate) fn new_topic(topic: &TopicBackup) -> NewTopic {
    let new = NewTopic::new(&topic.name)
        .partitions(topic.partitions.len() as i32)
        .replication_factor(topic.most_replicas())
        .may_grow();
    topic.configs.iter().fold(new, |new, (key, value)| new.config(key, value))
}

/// Restores the committed offsets.
pub(crate) async fn commit(admin: &Admin, manifest: &Manifest) -> Result<(), Failure> {
    for group in &manifest.groups {
        for offsets in group.offsets.chunks(COMMITS_AT_ONCE) {
            let offsets = offsets.iter().map(|committed| {
                // Without the leader epoch, which was that of another log.
                let position = OffsetAndMetadata {
                    metadata: committed.metadata.clone(),
                    ..OffsetAndMetadata::new(committed.offset)
                };
                (TopicPartition::new(committed.topic.as_str(), committed.partition), position)
            });
            admin.set_group_offsets(&group.group, offsets.collect()).await?;
        }
    }
    Ok(())
}
