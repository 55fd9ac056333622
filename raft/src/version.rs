//! Agreement on the metadata version. During an upgrade, nodes of several versions form one cluster, and a
//! command that one of them does not know would stop that node.
//!
//! The leader asks every member for the newest version it supports, and proposes the oldest of these.
//! Proposals that need a newer version than the agreed one wait.
//!
//! A member need not respond if it has been fenced for a while and has neither a vote nor a replica. Otherwise one dead
//! machine would prevent every upgrade. If it returns with an older release, it stops, which the cluster does not feel.
//! Each node times these [`Absences`] itself, because the upgrade may be the one that introduces the states of brokers.

use crate::handle::{Inner, RaftHandle};
use crate::network::TrafficClass;
use crate::proposal_queue::{Dispatch, Outcome, encode_commands};
use crate::proto::MetadataVersionRequest;
use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::{Command, MetadataVersion};
use strandline_record::{BrokerEpoch, BrokerId};
use tokio::time::Instant;

/// Interval at which a node checks whether it leads and may ask the members.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Pause before the members are asked again, since an operator must first upgrade or start one of them.
const ASK_INTERVAL: Duration = Duration::from_secs(2);
const VERSION_DEADLINE: Duration = Duration::from_secs(3);
/// Time for the members of a new cluster to start their Raft. A majority can elect a leader before the others respond.
const FORMING_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for which a member without a vote and a replica may only be restarting, if a person orders the upgrade.
const ORDERED_PATIENCE: Duration = Duration::from_secs(60);
/// The same for the automatic upgrade, before which nobody has looked at the cluster.
const AUTOMATIC_PATIENCE: Duration = Duration::from_secs(15 * 60);
/// Interval between two looks at the fenced brokers.
const ABSENCE_INTERVAL: Duration = Duration::from_secs(1);

/// The reason why the cluster cannot use a newer version.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum UpgradeBlocker {
    #[error(
        "node {0} does not respond; start it, or run `strandline cluster replace-node {0}` if it is lost"
    )]
    Silent(u64),
    #[error(
        "node {0} does not respond, and may only be restarting; it has no replica and no vote, so it is left out after \
         {1} s. Start it, try again then, or run `strandline cluster remove-node {0}`"
    )]
    RecentlySilent(u64, u64),
    #[error("node {0} knows metadata version {1}; upgrade it")]
    Outdated(u64, MetadataVersion),
}

/// The fenced brokers, each with the time since which this process has seen that registration fenced.
#[derive(Debug, Default)]
pub struct Absences(Mutex<BTreeMap<(BrokerId, BrokerEpoch), Instant>>);

/// Keeps the [`Absences`] up to date until the cluster uses the newest version that this node supports.
pub async fn time_absences(inner: Arc<Inner>) {
    while inner.feed.image().metadata_version < inner.config.metadata_version_max {
        inner.note_absences();
        tokio::time::sleep(ABSENCE_INTERVAL).await;
    }
}

/// Proposes newer metadata versions while this node leads. Returns when the cluster uses the newest one that
/// this node supports.
pub async fn upgrade_automatically(inner: Arc<Inner>) {
    let newest = inner.config.metadata_version_max;
    let mut reported = None;
    loop {
        let image = inner.feed.image();
        let used = image.metadata_version;
        if used >= newest {
            return;
        }
        let mut pause = CHECK_INTERVAL;
        if inner.is_leader() && image.cluster_id.is_some() {
            match common_version(&inner, AUTOMATIC_PATIENCE).await {
                Ok(version) if version > used => {
                    let command = encode_commands(&[Command::SetMetadataVersion { version }]);
                    let deadline = Instant::now() + ASK_INTERVAL;
                    match inner.enqueue(1, command, deadline, Dispatch::AtOnce).await {
                        Outcome::Applied(_) => {
                            tracing::info!(%version, "the cluster uses a new metadata version")
                        }
                        Outcome::NotProposed(why) | Outcome::Unknown(why) => {
                            tracing::debug!(why, "the new metadata version is not agreed yet");
                        }
                    }
                }
                Ok(_) => pause = ASK_INTERVAL,
                Err(why) => {
                    pause = ASK_INTERVAL;
                    if reported.as_ref() != Some(&why) {
                        tracing::info!(%used, %newest, why = why.to_string(), "the cluster keeps its metadata version");
                        reported = Some(why);
                    }
                }
            }
        }
        tokio::time::sleep(pause).await;
    }
}

/// The metadata version that the cluster uses, and the newest one that it could use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MetadataVersions {
    pub used: MetadataVersion,
    pub possible: MetadataVersion,
}

impl RaftHandle {
    /// Returns the version in use, and the newest one that every member supports. A member does not count if it has
    /// been down for a minute and has neither a vote nor a replica.
    ///
    /// # Errors
    /// Names the member that does not respond.
    pub async fn metadata_versions(&self) -> Result<MetadataVersions, String> {
        let used = self.inner().feed.image().metadata_version;
        if used >= self.inner().config.metadata_version_max {
            return Ok(MetadataVersions { used, possible: used });
        }
        let possible = common_version(self.inner(), ORDERED_PATIENCE).await.map_err(|why| why.to_string())?;
        Ok(MetadataVersions { used, possible })
    }

    /// The newest metadata version that every member supports, or the first version if a member does not
    /// respond within 10 s.
    pub async fn common_metadata_version(&self) -> MetadataVersion {
        let deadline = Instant::now() + FORMING_TIMEOUT;
        loop {
            match common_version(self.inner(), AUTOMATIC_PATIENCE).await {
                Err(UpgradeBlocker::Silent(_)) if Instant::now() < deadline => {
                    tokio::time::sleep(CHECK_INTERVAL).await
                }
                found => return found.unwrap_or_default(),
            }
        }
    }
}

/// Returns the newest version that every member supports. The error names the member that does not respond or
/// must be upgraded. A member without a vote and a replica is left out once it has been down for `patience`.
#[inline(never)]
fn common_version(
    inner: &Inner,
    patience: Duration,
) -> BoxFuture<'_, Result<MetadataVersion, UpgradeBlocker>> {
    Box::pin(async move {
        let mut others = inner.members();
        others.retain(|(member, _)| *member != inner.id);
        // Each machine that is gone takes the whole deadline.
        let questions = others.iter().map(|(member, address)| ask_version(inner, *member, address));
        let responses = futures::future::join_all(questions).await;
        let mut common = inner.config.metadata_version_max;
        for ((member, _), response) in others.into_iter().zip(responses) {
            let Some(known) = response else {
                match inner.idle_absence(member) {
                    Some(absence) if absence >= patience => continue,
                    Some(_) => return Err(UpgradeBlocker::RecentlySilent(member, patience.as_secs())),
                    None => return Err(UpgradeBlocker::Silent(member)),
                }
            };
            common = common.min(known);
            if common <= inner.feed.image().metadata_version {
                return Err(UpgradeBlocker::Outdated(member, known));
            }
        }
        Ok(common)
    })
}

/// Returns the newest version that a member supports; `None` if it does not respond.
async fn ask_version(inner: &Inner, member: u64, address: &str) -> Option<MetadataVersion> {
    let mut client = inner.peers.client(member, address, TrafficClass::Urgent);
    let asking = client.metadata_version(MetadataVersionRequest { to: member });
    match tokio::time::timeout(VERSION_DEADLINE, asking).await.ok()? {
        Ok(reply) => Some(MetadataVersion(reply.into_inner().latest)),
        Err(status) if status.code() == tonic::Code::Unimplemented => Some(MetadataVersion::V1),
        Err(status) => {
            inner.peers.note_failure(member, &status);
            None
        }
    }
}

impl Inner {
    fn note_absences(&self) {
        let image = self.feed.image();
        let mut absences = self.absences.0.lock();
        let before = std::mem::take(&mut *absences);
        for broker in image.brokers.values().filter(|broker| broker.fenced) {
            let registration = (broker.id, broker.epoch);
            absences.insert(registration, before.get(&registration).copied().unwrap_or_else(Instant::now));
        }
    }

    /// Returns the time for which a member has been fenced at least; `None` unless it is fenced and has neither a vote nor
    /// a replica.
    fn idle_absence(&self, member: u64) -> Option<Duration> {
        let image = self.feed.image();
        let broker = image.broker(BrokerId(member)).filter(|broker| broker.fenced)?;
        let has_replica =
            image.partitions.iter().any(|(_, partition)| partition.replicas.contains(&broker.id));
        let metrics = self.raft.server_metrics();
        let has_vote = metrics.borrow_watched().membership_config.voter_ids().any(|voter| voter == member);
        if has_replica || has_vote {
            return None;
        }
        Some(self.absences.0.lock().get(&(broker.id, broker.epoch)).map_or(Duration::ZERO, Instant::elapsed))
    }

    /// All members (voters and learners) with their addresses.
    fn members(&self) -> Vec<(u64, String)> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.nodes().map(|(id, node)| (*id, node.addr.clone())).collect()
    }

    /// Waits until the cluster uses a metadata version that includes all of `commands`.
    ///
    /// # Errors
    /// The cluster does not use such a version within the deadline.
    pub async fn wait_for_version(&self, commands: &[Command], deadline: Instant) -> Result<(), String> {
        let required = commands.iter().map(Command::required_version).max().unwrap_or_default();
        if self.feed.image().metadata_version >= required {
            return Ok(());
        }
        let mut images = self.feed.subscribe();
        let agreed = async { while images.changed().await.0.metadata_version < required {} };
        tokio::time::timeout_at(deadline, agreed).await.map_err(|_| {
            format!(
                "this needs metadata version {required}, but the cluster uses version {}; upgrade and start all nodes",
                self.feed.image().metadata_version
            )
        })
    }
}
