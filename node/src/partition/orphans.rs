//! Logs that a node finds in its data directory at a start, although the metadata gives it no such replica.
//!
//! ```text
//!   the metadata                                            the log
//!   does not know the partition ──────────────────────────▶ moves to orphaned/ (hazard 20)
//!   knows another history of it ──────────────────────────▶ moves to orphaned/: it may be the only copy of records
//!   has the partition on other nodes, enough in sync ─────▶ is deleted, as it is on a node that runs
//!   has it on other nodes, too few in sync or no leader ──▶ stays until there are enough
//! ```

use crate::context::Context;
use std::collections::BTreeSet;
use std::path::Path;
use strandline_metadata::{Delta, Image, TopicSettings};
use strandline_record::{LeaderEpoch, TopicPartition};
use strandline_storage::disk::Disk;

/// The logs about which nothing has been decided yet; `None` before the first image.
#[derive(Debug, Default)]
pub struct Orphans(Option<BTreeSet<TopicPartition>>);

#[derive(Debug, PartialEq, Eq)]
enum OrphanAction {
    SetAside,
    Delete,
    Wait,
}

impl Orphans {
    /// Deletes such logs, or moves them aside. Must see each image before partitions are started with it.
    pub fn settle(&mut self, context: &Context, image: &Image, delta: &Delta) {
        let store = &context.store;
        let is_mine =
            |tp: TopicPartition| image.partition(tp).is_some_and(|p| p.replicas.contains(&context.id));
        let is_first = self.0.is_none();
        let found =
            self.0.get_or_insert_with(|| store.logs().into_iter().filter(|tp| !is_mine(*tp)).collect());
        found.retain(|&tp| {
            if !(is_first || delta.full || delta.partitions.contains(&tp) || delta.topics.contains(&tp.topic)) {
                return true;
            }
            let Some(log) = store.get(tp) else { return false };
            match action_for(image, tp, log.last_epoch()) {
                // A replica that is added again begins empty: compaction has kept no tombstones for this log.
                OrphanAction::Wait if !is_mine(tp) => return true,
                OrphanAction::Delete => {
                    tracing::info!(partition = %tp, "the replica has moved away while this node was down; deleting its log");
                    store.delete_log(tp);
                }
                OrphanAction::SetAside | OrphanAction::Wait => {
                    tracing::warn!(partition = %tp, "the metadata does not list this log; moving it to orphaned/");
                    store.quarantine_log(tp);
                }
            }
            false
        });
    }
}

/// Returns the size of the files that were set aside in a data directory, as far as they can be listed. Waits for the disk.
pub fn bytes(disk: &dyn Disk, data_dir: &Path) -> u64 {
    let list = |dir: &Path| disk.read_dir(dir).unwrap_or_default();
    // The second is used if the logs have their own file system.
    let places = ["orphaned", "logs/orphaned"].map(|place| data_dir.join(place));
    let logs = places.iter().flat_map(|place| list(place)).filter(|entry| entry.is_dir);
    logs.flat_map(|log| list(&log.path)).map(|file| file.len).sum()
}

/// Decides about a log whose last record is of `last_epoch`.
fn action_for(image: &Image, tp: TopicPartition, last_epoch: Option<LeaderEpoch>) -> OrphanAction {
    let (Some(partition), Some(topic)) = (image.partition(tp), image.topics.get(&tp.topic)) else {
        return OrphanAction::SetAside;
    };
    // An unclean election, or a recovery of the cluster, may have given up records that this log has.
    if last_epoch.is_some_and(|last| !(partition.unclean_epoch..=partition.leader_epoch).contains(&last)) {
        return OrphanAction::SetAside;
    }
    let settings =
        TopicSettings::from_configs(&image.agreed_configs(topic), image.counted_replicas(tp, partition));
    match partition.leader.is_some() && partition.isr.len() >= settings.min_insync_replicas {
        true => OrphanAction::Delete,
        false => OrphanAction::Wait,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use strandline_metadata::command::tp;
    use strandline_metadata::{Partition, Topic};
    use strandline_record::{BrokerId, TopicId};

    #[test]
    fn a_log_is_deleted_only_if_enough_other_replicas_have_its_records() {
        let id = TopicId(uuid::Uuid::nil());
        let mut image = Image::default();
        assert_eq!(action_for(&image, tp(id, 0), None), OrphanAction::SetAside);
        let topic =
            Topic { id, name: "t".into(), partitions: 1, configs: Default::default(), created_at_ms: 0 };
        image.topics.insert_mut(id, Arc::new(topic));
        let mut found = |isr: &[u64], last_epoch: i32| {
            let partition = Partition {
                replicas: [1, 2, 3].map(BrokerId).into(),
                leader: isr.first().copied().map(BrokerId),
                leader_epoch: LeaderEpoch(7),
                partition_epoch: Default::default(),
                isr: isr.iter().copied().map(BrokerId).collect(),
                elr: Default::default(),
                unclean_epoch: LeaderEpoch(4),
                reassignment: None,
                damage_reports: Default::default(),
            };
            image.partitions.insert_mut(tp(id, 0), Arc::new(partition));
            action_for(&image, tp(id, 0), Some(LeaderEpoch(last_epoch)))
        };
        assert_eq!([found(&[1, 2], 4), found(&[1, 2, 3], 7)], [OrphanAction::Delete, OrphanAction::Delete]);
        assert_eq!([found(&[1], 5), found(&[], 5)], [OrphanAction::Wait, OrphanAction::Wait]);
        assert_eq!(found(&[1, 2, 3], 3), OrphanAction::SetAside, "it is from before an unclean election");
        assert_eq!(found(&[1, 2, 3], 8), OrphanAction::SetAside, "it is newer than the metadata");
    }
}
