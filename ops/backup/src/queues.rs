//! Settings of groups, and the progress of share groups with delivery counts and times.

use crate::failure::{Cause, Failure};
use crate::format::{Manifest, TopicBackup};
use crate::{Options, SettingsChange, count};
use bytes::Bytes;
use futures::stream::{self, StreamExt};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use strandline_client::{Admin, Error, ErrorCode, Reason, TopicPartition};
use strandline_metadata::inventory::StateKind;
use strandline_metadata::share::{SharePosition, validate_group_configs};
use strandline_record::Offset;

/// Groups that are asked for at the same time.
const REQUESTS_AT_ONCE: usize = 16;

/// A group id with settings, progress or both.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueBackup {
    pub group: String,
    /// Settings that were set explicitly.
    pub configs: BTreeMap<String, String>,
    pub partitions: Vec<ProgressBackup>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgressBackup {
    pub topic: String,
    pub partition: i32,
    /// The names of its fields are part of the format.
    pub position: SharePosition,
}

/// For each kind of state, a call that the user may not make.
pub(crate) type AccessErrors = BTreeMap<StateKind, Error>;

/// Reads all groups that the backup may need. Call it after the topics are listed, so that a new partition
/// has its progress, and before their ends are read, so that the backup has the letters of finished dead
/// records.
pub(crate) async fn read(
    admin: &Admin,
    options: &Options,
) -> Result<(Vec<QueueBackup>, AccessErrors), Failure> {
    let mut listed = match admin.list_queues().await {
        Err(error) if error.reason() == Some(Reason::Unsupported) => return Ok(Default::default()),
        listed => listed?,
    };
    let mut groups = BTreeSet::new();
    if options.topics.is_empty() {
        groups.extend(admin.list_group_configs().await?.into_keys());
    } else {
        listed.retain(|queue| queue.topics.iter().any(|topic| options.topics.contains(topic)));
    }
    let with_progress: &BTreeSet<_> = &listed.into_iter().map(|queue| queue.group).collect();
    groups.extend(with_progress.iter().cloned());
    let calls = stream::iter(groups).map(|group| async move {
        let partitions =
            if with_progress.contains(&group) { export(admin, &group).await } else { Ok(BTreeMap::new()) };
        (own_configs(admin, &group).await, partitions, group)
    });
    let mut calls = calls.buffered(REQUESTS_AT_ONCE);
    let mut queues = Vec::new();
    let mut denied = AccessErrors::new();
    while let Some((configs, partitions, group)) = calls.next().await {
        let configs = unless_denied(configs, StateKind::GroupSettings, &mut denied)?;
        let partitions = unless_denied(partitions, StateKind::ShareProgress, &mut denied)?;
        let partitions = partitions.into_iter().map(ProgressBackup::decode).collect::<Result<_, _>>()?;
        queues.push(QueueBackup { group, configs, partitions });
    }
    Ok((queues, denied))
}

fn unless_denied<T: Default>(
    read: Result<T, Error>,
    kind: StateKind,
    denied: &mut AccessErrors,
) -> Result<T, Error> {
    match read {
        Err(error) if error.is_access_denied() => {
            denied.insert(kind, error);
            Ok(T::default())
        }
        read => read,
    }
}

async fn own_configs(admin: &Admin, group: &str) -> Result<BTreeMap<String, String>, Error> {
    let own = admin.group_configs(group).await?.into_iter().filter(|config| !config.is_default);
    Ok(own.map(|config| (config.name, config.value.unwrap_or_default())).collect())
}

async fn export(admin: &Admin, group: &str) -> Result<BTreeMap<TopicPartition, Bytes>, Error> {
    match admin.export_queue(group).await {
        Err(error) if error.code() == Some(ErrorCode::GroupNotFound) => Ok(BTreeMap::new()),
        exported => exported,
    }
}

/// Keeps the progress in these topics, up to the ends of their copies. Progress beyond an end would count the
/// next records as finished.
pub(crate) fn select(queues: &mut Vec<QueueBackup>, topics: &[TopicBackup], options: &Options) {
    let topics: BTreeMap<_, _> = topics.iter().map(|topic| (&topic.name, &topic.partitions)).collect();
    let cut = |saved: ProgressBackup| {
        let end = topics.get(&saved.topic)?.get(usize::try_from(saved.partition).ok()?)?.end;
        Some(ProgressBackup { position: saved.position.cut(Offset(end)), ..saved })
    };
    queues.retain_mut(|queue| {
        queue.partitions = queue.partitions.drain(..).filter_map(cut).collect();
        !queue.partitions.is_empty() || (options.topics.is_empty() && !queue.configs.is_empty())
    });
}

impl QueueBackup {
    /// Checks what the cluster would refuse in the middle of a restore.
    pub(crate) fn check(&self) -> Result<(), String> {
        let configs = self.configs.iter().map(|(key, value)| (key.as_str().into(), value.as_str().into()));
        validate_group_configs(&configs.collect())
            .map_err(|refusal| refusal.to_string())
            .and_then(|()| self.partitions.iter().try_for_each(|saved| saved.position.check()))
            .map_err(|fault| format!("group {:?}: {fault}", self.group))
    }
}

/// Checks that the cluster can take the groups. A restore of some topics leaves the settings of a group that
/// has some, because they apply to its other topics too. Returns warnings about those.
pub(crate) async fn prepare(
    admin: &Admin,
    manifest: &mut Manifest,
    options: &Options,
) -> Result<Vec<String>, Failure> {
    check_types(admin, manifest).await?;
    let mut warnings = Vec::new();
    for QueueBackup { group, configs, .. } in &mut manifest.queues {
        // The empty change fails without the permission, or before `cluster upgrade`.
        let probed = admin.alter_group_configs(group, BTreeMap::new(), Vec::new()).await;
        probed.map_err(|error| Failure::from(error).context("nothing was restored"))?;
        let present = own_configs(admin, group).await?;
        if !options.topics.is_empty() && !present.is_empty() && present != *configs {
            warnings.push(format!("group {group:?} keeps its settings, which differ from the backup's"));
            *configs = present;
        }
    }
    Ok(warnings)
}

async fn check_types(admin: &Admin, manifest: &Manifest) -> Result<(), Failure> {
    let refused = |group: &str, why: &str, hint: &str| {
        Err(Failure::new(Cause::Refused, format_args!("group {group} {why}; nothing was restored"))
            .hint(hint))
    };
    let shares = match admin.list_queues().await {
        Err(error) if error.reason() == Some(Reason::Unsupported) => Vec::new(),
        listed => listed?,
    };
    let with_progress = manifest.queues.iter().filter(|queue| !queue.partitions.is_empty());
    let with_progress: BTreeSet<_> = with_progress.map(|queue| &queue.group).collect();
    let with_offsets: BTreeSet<_> = manifest.groups.iter().map(|group| &group.group).collect();
    if let Some(busy) = shares.iter().find(|known| known.members > 0 && with_progress.contains(&known.group))
    {
        return refused(&busy.group, "has members", "stop the group's workers until the restore has ended");
    }
    let consumers = admin.list_groups().await?;
    let other = consumers.iter().map(|known| &known.group).find(|id| with_progress.contains(id));
    match other.or_else(|| shares.iter().map(|known| &known.group).find(|id| with_offsets.contains(id))) {
        Some(id) => refused(id, "has another type here than in the backup", "delete the group first"),
        None => Ok(()),
    }
}

/// Gives the groups exactly the backup's settings, and reads them again. Returns warnings about differences.
pub(crate) async fn restore_settings(admin: &Admin, queues: &[QueueBackup]) -> Result<Vec<String>, Failure> {
    let mut lacks = Vec::new();
    for QueueBackup { group, configs, .. } in queues.iter().filter(|queue| !queue.configs.is_empty()) {
        let change = SettingsChange::between(&own_configs(admin, group).await?, configs);
        admin.alter_group_configs(group, configs.clone(), change.unset).await?;
        if own_configs(admin, group).await? != *configs {
            lacks.push(format!("the settings of group {group:?} differ from the backup's"));
        }
    }
    Ok(lacks)
}

/// Restores the progress, and reads it again. Returns warnings about progress that has advanced since, and
/// about progress that is missing or behind.
pub(crate) async fn restore_progress(
    admin: &Admin,
    queues: &[QueueBackup],
) -> Result<(Vec<String>, Vec<String>), Failure> {
    let mut remarks = Vec::new();
    let mut lacks = Vec::new();
    for QueueBackup { group, partitions, .. } in queues.iter().filter(|queue| !queue.partitions.is_empty()) {
        let encoded = partitions.iter().map(|saved| (saved.tp(), saved.position.encode().into()));
        admin.import_queue(group, encoded.collect()).await?;
        let found = export(admin, group).await?;
        let mut advanced = Vec::new();
        let mut behind = Vec::new();
        for saved in partitions {
            match found.get(&saved.tp()).map(|bytes| SharePosition::decode(bytes)) {
                Some(Ok(found)) if found == saved.position => {}
                Some(Ok(found)) if may_follow(&found, &saved.position) => advanced.push(saved.tp()),
                _ => behind.push(saved.tp()),
            }
        }
        let warning = |what: &str, all: Vec<TopicPartition>| {
            let first = all.first()?;
            let partitions = count(all.len(), "partition");
            Some(format!("the progress of group {group:?} {what} in {partitions}, such as {first}"))
        };
        remarks.extend(warning("has already advanced through workers, dead letters or retention", advanced));
        lacks.extend(warning("is missing or behind the backup's", behind));
    }
    Ok((remarks, lacks))
}

/// Whether work on the queue can lead from `saved` to `found`: no cursor and no delivery count has gone back.
fn may_follow(found: &SharePosition, saved: &SharePosition) -> bool {
    let keeps_counts = found.open.iter().all(|(range, state)| {
        let from = saved.open.partition_point(|(before, _)| before.end <= range.start);
        let mut overlapping = saved.open[from..].iter().take_while(|(before, _)| before.start < range.end);
        overlapping.all(|(_, before)| before.count() <= state.count())
    });
    let found = found.cursor;
    let saved = saved.cursor;
    keeps_counts && found.first == saved.first && found.next >= saved.next && found.due >= saved.due
}

impl ProgressBackup {
    fn decode((tp, bytes): (TopicPartition, Bytes)) -> Result<Self, Failure> {
        let position = SharePosition::decode(&bytes).map_err(|fault| {
            Failure::new(Cause::Other, format_args!("cannot read the progress of a group in {tp}: {fault}"))
        })?;
        Ok(ProgressBackup { topic: tp.topic.to_string(), partition: tp.partition, position })
    }

    fn tp(&self) -> TopicPartition {
        TopicPartition::new(self.topic.as_str(), self.partition)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_metadata::share::OpenState;

    #[test]
    fn progress_with_a_lower_cursor_or_delivery_count_does_not_follow_from_the_backup() {
        let progress = |next, deliveries| {
            let mut position = SharePosition::at(Offset(0));
            position.cursor.next = Offset(next);
            position.open.push((Offset(2)..Offset(4), OpenState { deliveries, ..OpenState::default() }));
            position
        };
        let found = [progress(9, 2), progress(8, 3), progress(7, 2), progress(9, 1)];
        assert_eq!(found.map(|found| may_follow(&found, &progress(8, 2))), [true, true, false, false]);
    }
}
