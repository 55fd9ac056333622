//! The progress of this node's part of each link. The tasks that copy write it; status, metrics and the task that
//! changes the states of topics read it. It is kept in memory only.
//!
//! Times are those of `Context::now_ms`.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use strandline_metadata::Image;
use strandline_metadata::links::LinkState;
use strandline_record::{BrokerId, LeaderEpoch, Offset, TopicPartition};

/// Most groups of one link that a node reports.
const GROUPS_MAX: usize = 100_000;
/// Most problems of one link.
const PROBLEMS_MAX: usize = 64;

/// The progress of a partition that this node leads. The *copy* is the local log while the topic pulls, and the remote
/// log otherwise.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// In this leader epoch, the two logs were compared and found equal as far as both reach, and nothing has put that
    /// in doubt since. A topic changes its direction only while this holds.
    pub joined: bool,
    /// The remote high watermark, as last seen or acknowledged.
    pub remote_end: Option<Offset>,
    /// The copy has acknowledged every record that the other side had acknowledged at this time. Negative for a time
    /// before this process started.
    pub complete_at_ms: Option<i64>,
    /// Reason why the partition needs an operator.
    pub stopped: Option<String>,
    /// Reason why it makes no progress for now.
    pub waiting: Option<String>,
    /// Records that the latest verification has compared.
    pub verified: u64,
}

/// A group that this node coordinates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupProgress {
    pub local_members: u32,
    pub remote_members: Option<u32>,
    /// Time at which its offsets were last known to be copied.
    pub synced_at_ms: Option<u64>,
    /// Reason why its offsets are not copied.
    pub problem: Option<String>,
}

/// Counters of one link since this process started.
#[derive(Debug, Default)]
pub struct Counters {
    /// Bytes copied from the remote cluster.
    pub bytes_in: AtomicU64,
    /// Bytes copied back.
    pub bytes_out: AtomicU64,
    /// Offsets cut locally by rewinds, including those of markers and aborted records.
    pub cut_records: AtomicU64,
    /// Offsets deleted before they were copied, in either direction.
    pub missed_records: AtomicU64,
    /// Records that others wrote to the remote cluster after the cutover.
    pub stray_writes: AtomicU64,
}

struct Entry {
    epoch: LeaderEpoch,
    pulls: bool,
    progress: Progress,
}

#[derive(Default)]
struct LinkProgress {
    counters: Arc<Counters>,
    groups: BTreeMap<Arc<str>, GroupProgress>,
    problems: BTreeMap<String, String>,
    writers: BTreeMap<TopicPartition, Vec<String>>,
}

/// The progress, counters and problems of each link on this node.
#[derive(Default)]
pub struct ProgressTracker {
    partitions: Mutex<BTreeMap<TopicPartition, Entry>>,
    links: Mutex<BTreeMap<Arc<str>, LinkProgress>>,
}

impl ProgressTracker {
    /// Changes the progress of a partition that this node leads in `epoch`, in which its topic has `state`. A writer of
    /// an earlier epoch is ignored.
    pub fn update(
        &self,
        tp: TopicPartition,
        epoch: LeaderEpoch,
        state: LinkState,
        change: impl FnOnce(&mut Progress),
    ) {
        let mut partitions = self.partitions.lock();
        let pulls = state.pulls();
        let entry = partitions.entry(tp).or_insert(Entry { epoch, pulls, progress: Progress::default() });
        if entry.epoch < epoch {
            *entry = Entry { epoch, pulls, progress: entry.inherited(pulls) };
        }
        if entry.epoch == epoch {
            change(&mut entry.progress);
        }
    }

    /// Returns the progress of a partition in this epoch and state.
    pub fn progress(&self, tp: TopicPartition, epoch: LeaderEpoch, state: LinkState) -> Progress {
        match self.partitions.lock().get(&tp) {
            Some(entry) if entry.epoch == epoch => entry.progress.clone(),
            Some(entry) => entry.inherited(state.pulls()),
            None => Progress::default(),
        }
    }

    /// Returns the counters of a link. Keep the handle on a hot path.
    pub fn counters(&self, link: &Arc<str>) -> Arc<Counters> {
        self.links.lock().entry(link.clone()).or_default().counters.clone()
    }

    /// Replaces the groups of a link that this node coordinates.
    pub fn set_groups(&self, link: &Arc<str>, groups: impl IntoIterator<Item = (Arc<str>, GroupProgress)>) {
        let groups = groups.into_iter().take(GROUPS_MAX).collect();
        self.links.lock().entry(link.clone()).or_default().groups = groups;
    }

    /// Returns the groups of a link that this node coordinates.
    pub fn groups(&self, link: &str) -> BTreeMap<Arc<str>, GroupProgress> {
        self.links.lock().get(link).map(|of| of.groups.clone()).unwrap_or_default()
    }

    /// Replaces the producers that still write to the remote cluster, by closing partition.
    pub fn set_writers(&self, link: &Arc<str>, writers: BTreeMap<TopicPartition, Vec<String>>) {
        self.links.lock().entry(link.clone()).or_default().writers = writers;
    }

    /// Returns the producers that still write to the remote cluster. Only the metadata leader knows them.
    pub fn writers(&self, link: &str) -> BTreeMap<TopicPartition, Vec<String>> {
        self.links.lock().get(link).map(|of| of.writers.clone()).unwrap_or_default()
    }

    /// Sets or clears (`None`) a condition of the whole link, and logs it when it begins. `key` names its source, such
    /// as "catalog" or "broker 3".
    pub fn set_problem(&self, link: &Arc<str>, key: &str, problem: Option<String>) {
        let mut links = self.links.lock();
        let problems = &mut links.entry(link.clone()).or_default().problems;
        match (problem, problems.contains_key(key)) {
            (None, _) => drop(problems.remove(key)),
            (Some(_), false) if problems.len() >= PROBLEMS_MAX => {}
            (Some(problem), is_known) => {
                if !is_known {
                    tracing::warn!(%link, "{problem}");
                }
                problems.insert(key.to_owned(), problem);
            }
        }
    }

    /// Returns the conditions of a link.
    pub fn problems(&self, link: &str) -> Vec<String> {
        self.links.lock().get(link).map(|of| of.problems.values().cloned().collect()).unwrap_or_default()
    }

    /// Forgets links that have ended, and partitions that have left their link or that another node leads.
    pub(super) fn sweep(&self, image: &Image, own: BrokerId) {
        self.links.lock().retain(|name, _| image.links.get(name).is_some());
        self.partitions.lock().retain(|tp, entry| {
            let is_own = |partition: &strandline_metadata::Partition| {
                partition.leader == Some(own) || partition.leader_epoch < entry.epoch
            };
            image.links.topic(tp.topic).is_some() && image.partition(*tp).is_some_and(|state| is_own(state))
        });
    }
}

impl Entry {
    /// The part of the progress that still holds in a later epoch, so that the lag stays known while the other side is
    /// unreachable.
    fn inherited(&self, pulls: bool) -> Progress {
        let Progress { remote_end, complete_at_ms, verified, .. } = self.progress;
        match self.pulls == pulls {
            true => Progress { remote_end, complete_at_ms, verified, ..Progress::default() },
            false => Progress { verified, ..Progress::default() },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_record::{PartitionId, TopicId};

    #[test]
    fn a_new_epoch_keeps_the_lag_but_must_join_again() {
        let tp = TopicPartition { topic: TopicId(uuid::Uuid::nil()), partition: PartitionId(0) };
        let tracker = ProgressTracker::default();
        let join = |progress: &mut Progress| (progress.joined, progress.complete_at_ms) = (true, Some(7));
        tracker.update(tp, LeaderEpoch(1), LinkState::Copying, join);
        tracker.update(tp, LeaderEpoch(2), LinkState::Closing, |_| {});
        tracker.update(tp, LeaderEpoch(1), LinkState::Copying, join);
        let closing = tracker.progress(tp, LeaderEpoch(2), LinkState::Closing);
        assert_eq!((closing.joined, closing.complete_at_ms), (false, Some(7)));
        assert_eq!(tracker.progress(tp, LeaderEpoch(3), LinkState::Open), Progress::default());
    }
}
