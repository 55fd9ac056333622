//! A member's work in other partitions, as far as the saved progress shows it.

use super::queue::Queue;
use super::{Receive, Shares};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::Image;
use strandline_metadata::share::{OpenState, SavedLock};
use strandline_record::TopicPartition;
use tokio::time::Instant;

/// A backlog that has moved within this time ends a wait at once.
const FRESH: Duration = Duration::from_millis(10);
/// Otherwise a fetch waits for this part of the time since the move.
const WAIT_RATIO: u32 = 4;
/// The wait that each further member adds. It bounds the empty fetches of a group, whatever its size.
const WAIT_PER_MEMBER: Duration = Duration::from_millis(1);
/// The first pause between two looks at the image. Each further one doubles the time.
const LOOK_PAUSE: Duration = Duration::from_millis(1);
/// Number of the newest open ranges that are searched for a waiting record.
const RANGES_SEARCHED: usize = 16;

/// For each group, the Raft index of the last save of a backlog at another node, and when this node saw it.
#[derive(Default)]
pub(super) struct Backlogs(Mutex<BTreeMap<Arc<str>, (u64, Instant)>>);

impl Backlogs {
    pub fn forget_deleted(&self, image: &Image) {
        self.0.lock().retain(|group, _| image.share_group(group).is_some());
    }
}

impl Shares {
    /// Completes when a fetch without records should end, because its client asks one node at a time and
    /// another node has a backlog.
    pub(super) async fn work_is_elsewhere(&self, request: &Receive) {
        if !request.takes_turns || self.common.context.image().counted_brokers().count() < 2 {
            return std::future::pending().await;
        }
        let began = Instant::now();
        if self.wait_beside_backlog(request).is_some_and(|(stillness, _)| !stillness.is_zero()) {
            // A follower learns of the last save only with the next one, or with a heartbeat.
            _ = Box::pin(self.common.context.metadata.linearize()).await;
        }
        loop {
            let wait =
                self.wait_beside_backlog(request).map_or(Duration::MAX, |(still, crowd)| still + crowd);
            let waited = began.elapsed();
            if waited >= wait {
                return;
            }
            tokio::time::sleep(waited.min(wait - waited).max(LOOK_PAUSE)).await;
        }
    }

    /// If another node has a backlog, returns the wait for the time since it moved, and that for the members.
    fn wait_beside_backlog(&self, request: &Receive) -> Option<(Duration, Duration)> {
        let image = self.common.context.image();
        let wall_ms = self.common.context.clock.wall_ms();
        let members = &image.share_group(&request.group)?.members;
        let topics = &members.get(request.member.as_ref()?)?.topics;
        // A leader keeps one record of a backlog open, and each acknowledgement saves it.
        let waits =
            |it: &OpenState| it.lock.is_none() && it.dead.is_none() && it.not_before_ms <= Some(wall_ms);
        let backlogs = image.progress.of_group(&request.group).filter(|(tp, progress)| {
            progress.open().rev().take(RANGES_SEARCHED).any(|(_, state)| waits(state))
                && !self.leads(&image, *tp)
                && image.topics.get(&tp.topic).is_some_and(|topic| topics.contains(&topic.name))
        });
        let newest = (backlogs.map(|(_, progress)| progress.changed).max()?, Instant::now());
        let mut known = self.backlogs.0.lock();
        let seen = known.entry(request.group.clone()).or_insert(newest);
        if newest.0 > seen.0 {
            *seen = newest;
        }
        let others = members.len() as u32 - 1;
        Some((seen.1.elapsed().saturating_sub(FRESH) / WAIT_RATIO, WAIT_PER_MEMBER * others))
    }

    /// Whether the metadata has a lock of this member in a partition.
    pub fn has_saved_lock(&self, group: &str, member: &str, tp: TopicPartition) -> bool {
        let image = self.common.context.image();
        image.share_progress(group, tp).is_some_and(|progress| progress.locks_of(member).next().is_some())
    }

    /// If a member holds records from an earlier term of this node, returns those of their partitions that it
    /// leads again.
    pub fn returned_partitions(&self, group: &str, member: &str) -> Option<Vec<TopicPartition>> {
        let image = self.common.context.image();
        let own = self.common.context.id;
        let mut held = image.inherited_locks(group, member);
        held.retain(|(_, node)| *node == own);
        (!held.is_empty())
            .then(|| held.iter().map(|(tp, _)| *tp).filter(|tp| self.leads(&image, *tp)).collect())
    }

    /// The partitions of a member that this node leads.
    pub fn led_for(&self, group: &str, member: &str) -> Vec<TopicPartition> {
        let image = self.common.context.image();
        let Some(member) = image.share_group(group).and_then(|it| it.members.get(member)) else {
            return Vec::new();
        };
        let led = image.progress.of_group(group).map(|(tp, _)| tp).filter(|tp| self.leads(&image, *tp));
        led.filter(|tp| image.topics.get(&tp.topic).is_some_and(|it| member.topics.contains(&it.name)))
            .collect()
    }
}

/// The first other partition of the queue's group in which a member holds a suspect.
pub(super) fn other_suspect(queue: &Queue, member: &str) -> Option<TopicPartition> {
    let image = queue.common.context.image();
    let wall_ms = queue.common.now().wall_ms;
    let rules = queue.inspect(|core| core.rules());
    // A partition without a leader keeps its locks beyond their time.
    let is_suspect = |lock: &SavedLock| rules.is_suspect(lock.delivery) && lock.until_ms > wall_ms;
    let mut others = image.progress.of_group(&queue.group).filter(|(tp, _)| *tp != queue.partition.tp());
    others.find(|(_, progress)| progress.locks_of(member).any(is_suspect)).map(|(tp, _)| tp)
}
