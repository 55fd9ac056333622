//! The facts about disks with which replicas are placed, for plans that an administrator asks for on any node. The
//! controller has the same facts from heartbeats.

use super::wording::count;
use super::{Controller, log_ends, operations};
use crate::context::disk::size;
use crate::error::ServeError;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use strandline_core::controller::restoration::{self, BrokerConditions};
use strandline_core::controller::space::Space;
use strandline_core::disk::CALM_MS;
use strandline_metadata::{Command, Image};
use strandline_record::{BrokerId, TopicPartition};
use strandline_wire::v1::{DiskHealth, DiskReport};
use tokio::time::Instant;

/// Time for which facts are used again by commands that ask for progress.
const FRESH: Duration = Duration::from_secs(3);

/// The latest facts, for requests that come several times a second.
#[derive(Debug, Default)]
pub struct LatestConditions(tokio::sync::Mutex<Option<(Instant, Arc<BrokerConditions>)>>);

impl Controller {
    /// Asks the nodes for the room on their disks and for the sizes of all partitions that have a leader.
    pub(super) async fn conditions(&self, image: &Image) -> BrokerConditions {
        let disks = self.disks(image).await;
        let sizes = self.sizes(image).await;
        conditions_of(image, &disks, &sizes)
    }

    /// Like [`Controller::conditions`], but some seconds old.
    pub(super) async fn recent_conditions(&self, image: &Image) -> Arc<BrokerConditions> {
        let mut latest = self.latest_conditions.0.lock().await;
        if let Some((at, conditions)) = &*latest
            && at.elapsed() < FRESH
        {
            return conditions.clone();
        }
        let conditions = Arc::new(self.conditions(image).await);
        *latest = Some((Instant::now(), conditions.clone()));
        conditions
    }

    /// Sizes of the logs of leaders and of new replicas.
    pub(super) async fn sizes(&self, image: &Image) -> BTreeMap<(TopicPartition, BrokerId), u64> {
        let mut asked = BTreeMap::<BrokerId, Vec<TopicPartition>>::new();
        for (tp, partition) in image.partitions.iter() {
            for id in image.new_replicas(*tp).chain(partition.leader) {
                asked.entry(id).or_default().push(*tp);
            }
        }
        let sizes = log_ends::ask_sizes(&self.context, image, &asked).await;
        sizes.into_iter().map(|(log, size)| (log, size.bytes)).collect()
    }
}

impl Controller {
    /// Refuses the removal of a node if no disk has room for its replicas. One that has begun continues.
    pub async fn check_removal(&self, id: BrokerId) -> Result<(), ServeError> {
        self.context.metadata.linearize().await?;
        let image = self.context.image();
        if image.broker(id).is_none_or(|broker| broker.draining) {
            return Ok(());
        }
        let trial = operations::try_out(&image, &Command::SetDraining { id, draining: true })?;
        let conditions = self.conditions(&image).await;
        let planned = self.plan(move || restoration::plan_drain(&trial, &conditions, id)).await?;
        match planned.without_room {
            0 => Ok(()),
            without_room => Err(no_room(id, without_room)),
        }
    }

    /// Refuses copies that a person orders if a disk has no room for them. A broker that holds the partition already needs
    /// none.
    pub(super) async fn check_room(
        &self,
        image: &Image,
        mut copies: Vec<(TopicPartition, BrokerId)>,
    ) -> Result<(), ServeError> {
        copies.retain(|(tp, id)| {
            image.partition(*tp).is_some_and(|partition| !partition.replicas.contains(id))
        });
        if copies.is_empty() {
            return Ok(());
        }
        let conditions = self.recent_conditions(image).await;
        let mut needed = BTreeMap::<BrokerId, u64>::new();
        for (tp, id) in copies {
            *needed.entry(id).or_default() += conditions.space.size(tp);
        }
        for (id, bytes) in needed {
            if let Some(room) = conditions.space.room(id).filter(|room| bytes > *room) {
                return Err(ServeError::InvalidRequest(format!(
                    "the disk of node {id} has no room: {} must be copied there, and it can take {}; free space, or choose \
                     another node",
                    size(bytes),
                    size(room)
                )));
            }
            // The controller would cancel the order, however small the copy is.
            if conditions.full.contains(&id) {
                return Err(ServeError::InvalidRequest(format!(
                    "node {id} takes no copies: its disk is nearly full or does not respond, or was so within the last {} s; \
                     wait until `strandline cluster status` shows no problem with its disk, or choose another node",
                    CALM_MS / 1000
                )));
            }
        }
        Ok(())
    }
}

/// Judges disks as the controller does.
fn conditions_of(
    image: &Image,
    disks: &BTreeMap<BrokerId, (DiskReport, Option<u64>)>,
    sizes: &BTreeMap<(TopicPartition, BrokerId), u64>,
) -> BrokerConditions {
    let mut conditions = BrokerConditions::of(image);
    for (id, (disk, room)) in disks {
        // A newer release may know more that is wrong with a disk, so the number counts and not its meaning.
        let health = DiskHealth::try_from(disk.health).unwrap_or(DiskHealth::DiskSlow);
        if health != DiskHealth::DiskHealthy {
            conditions.ineligible.insert(*id);
        }
        let is_full =
            matches!(health, DiskHealth::DiskNearlyFull | DiskHealth::DiskFull | DiskHealth::DiskStalled);
        if is_full || health == DiskHealth::DiskSlow && *room == Some(0) {
            conditions.full.insert(*id);
        }
        if health == DiskHealth::DiskFull {
            conditions.refusing.insert(*id);
        }
    }
    let room = disks.iter().filter_map(|(id, (_, room))| Some((*id, (*room)?))).collect();
    let moving = image.partitions.iter().filter(|(_, partition)| partition.reassignment.is_some());
    let moving = moving.map(|(tp, _)| *tp).chain(image.new_replicas.keys().copied());
    let moving: BTreeSet<TopicPartition> = moving.collect();
    BrokerConditions { space: Space::new(image, room, sizes, moving), ..conditions }
}

/// The refusal of a command that moves all replicas off a node.
pub(super) fn no_room(id: BrokerId, replicas: usize) -> ServeError {
    ServeError::InvalidRequest(format!(
        "no disk has room for {} of node {id}. Add a node, free space, or shorten the retention of large \
         topics; `strandline cluster drain {id} --leaders-only` hands over only the leadership",
        count(replicas, "replica")
    ))
}
