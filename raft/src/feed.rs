//! Distribution of metadata images: one publisher (the state machine), and any number of receivers. Each
//! receiver gets the newest image and the merged delta since the image that it saw last.
//!
//! The cost of publishing does not depend on the number of receivers or how far behind they are: the last
//! deltas are kept one by one, and older ones merged into spans. A receiver that has fallen behind into a span gets all
//! of its keys, so a delta may name things that did not change. One that missed more than the spans is told that
//! everything may have changed. A delta is dropped as soon as no receiver needs it, so the history is usually empty.
//!
//! Changes of offsets and transactions wake only the tasks that wait for an index. Their deltas are not kept, except
//! those with markers or additional offsets for the receivers that ask for them.

use crate::change_kind::ChangeKind;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use strandline_metadata::{Delta, Image};
use tokio::sync::watch;

/// Number of deltas kept one by one, and of the deltas in a span.
const KEPT_DELTAS: usize = 256;
/// Most complete spans: half a minute of 2 000 entries a second.
const KEPT_SPANS: usize = 256;
/// Most keys in all spans, which bounds their memory to a few MiB.
const KEPT_KEYS: usize = 65_536;

/// The merged deltas of consecutive versions.
#[derive(Default)]
struct MergedDeltas {
    versions: usize,
    delta: Delta,
}

/// The changes that are reported to one kind of receiver.
#[derive(Default)]
struct History {
    /// Wakes the receivers.
    changed: watch::Sender<()>,
    /// Number of these changes so far.
    version: u64,
    /// Deltas that led to the last versions, the present one included.
    deltas: VecDeque<Delta>,
    /// The versions before those, oldest first.
    spans: VecDeque<MergedDeltas>,
    /// Number of keys in `spans`.
    keys: usize,
    /// The versions at which receivers wait for the next delta, oldest first. Each such receiver holds a clone.
    positions: VecDeque<Arc<u64>>,
}

impl History {
    fn push(&mut self, delta: Delta) {
        self.version += 1;
        self.changed.send_replace(());
        self.deltas.push_back(delta);
        if self.deltas.len() > KEPT_DELTAS {
            self.merge_oldest();
        }
        self.drop_unneeded();
    }

    fn merge_oldest(&mut self) {
        let oldest = self.deltas.pop_front().expect("there are many");
        if self.spans.back().is_none_or(|span| span.versions == KEPT_DELTAS) {
            self.spans.push_back(MergedDeltas::default());
        }
        let span = self.spans.back_mut().expect("added above");
        self.keys -= span.delta.key_count();
        span.versions += 1;
        span.delta.merge(oldest);
        self.keys += span.delta.key_count();
        while self.spans.len() > KEPT_SPANS + 1 || self.keys > KEPT_KEYS {
            self.keys -= self.spans.pop_front().expect("the keys are in spans").delta.key_count();
        }
    }

    /// Returns the present version. The later deltas are kept while the caller holds it, as far as the bounds allow.
    fn position(&mut self) -> Arc<u64> {
        if self.positions.back().is_none_or(|newest| **newest != self.version) {
            self.positions.push_back(Arc::new(self.version));
        }
        self.positions.back().expect("added above").clone()
    }

    fn kept_versions(&self) -> usize {
        self.deltas.len() + self.spans.iter().map(|span| span.versions).sum::<usize>()
    }

    fn drop_unneeded(&mut self) {
        let mut kept = self.kept_versions();
        // A receiver that has missed more than is kept gets a full delta anyway.
        while let Some(oldest) = self.positions.front()
            && (Arc::strong_count(oldest) == 1 || self.version - **oldest > kept as u64)
        {
            self.positions.pop_front();
        }
        let needed = self.positions.front().map_or(0, |oldest| (self.version - **oldest) as usize);
        while let Some(span) = self.spans.front()
            && kept - span.versions >= needed
        {
            kept -= span.versions;
            self.keys -= span.delta.key_count();
            self.spans.pop_front();
        }
        if self.spans.is_empty() {
            self.deltas.drain(..kept - needed);
        }
    }

    /// At least the changes of the last `missed` versions, if they are known.
    fn changes(&self, mut missed: usize) -> Option<Delta> {
        let single = self.deltas.iter().rev().map(|delta| (1, delta));
        let mut newest_first = single.chain(self.spans.iter().rev().map(|span| (span.versions, &span.delta)));
        // Counted first, so that nothing is copied in vain under the lock.
        if missed > KEPT_DELTAS && missed > newest_first.clone().map(|(versions, _)| versions).sum() {
            return None;
        }
        let mut merged = Delta::default();
        while missed > 0 {
            let (versions, delta) = newest_first.next()?;
            merged.merge(delta.clone());
            missed = missed.saturating_sub(versions);
        }
        Some(merged)
    }
}

#[derive(Default)]
struct Feed {
    image: Arc<Image>,
    cluster: History,
    /// The changes in `cluster`, and those of [`ChangeKind::Markers`].
    with_markers: History,
}

impl Feed {
    fn history(&mut self, with_markers: bool) -> &mut History {
        if with_markers { &mut self.with_markers } else { &mut self.cluster }
    }
}

/// Publishes images. Clones share the feed.
#[derive(Clone, Default)]
pub struct ImageFeed {
    feed: Arc<Mutex<Feed>>,
    applied: watch::Sender<()>,
}

impl ImageFeed {
    /// Publishes the next image, which differs from the last one by `delta`. `kind` is that of its commands.
    pub fn publish(&self, image: Arc<Image>, delta: &Delta, kind: ChangeKind) {
        let kind = kind.max(ChangeKind::of_delta(delta));
        let mut feed = self.feed.lock();
        let replaced = std::mem::replace(&mut feed.image, image);
        if kind >= ChangeKind::Markers {
            feed.with_markers.push(delta.clone());
        }
        if kind == ChangeKind::Cluster {
            feed.cluster.push(delta.clone());
        }
        // Every request takes this lock to read the image.
        drop(feed);
        self.applied.send_replace(());
        drop(replaced);
    }

    /// The newest image.
    pub fn image(&self) -> Arc<Image> {
        self.feed.lock().image.clone()
    }

    /// The number of changes that are kept for receivers that have not seen them.
    pub fn kept_changes(&self) -> usize {
        let feed = self.feed.lock();
        feed.cluster.kept_versions().max(feed.with_markers.kept_versions())
    }

    /// Returns a receiver that has seen nothing: its first `changed` returns at once, with a full delta.
    pub fn subscribe(&self) -> ImageReceiver {
        let changed = self.feed.lock().cluster.changed.subscribe();
        let applied = self.applied.subscribe();
        ImageReceiver {
            feed: self.feed.clone(),
            with_markers: false,
            changed,
            applied,
            seen: None,
            position: None,
        }
    }
}

/// Follows the image. Skipped changes are merged, never lost.
///
/// Commits of offsets and the steps of transactions do not count as changes, and deltas need not name them. Each image
/// has them all the same. A clone has seen the same changes as the original.
#[derive(Clone)]
pub struct ImageReceiver {
    feed: Arc<Mutex<Feed>>,
    with_markers: bool,
    changed: watch::Receiver<()>,
    applied: watch::Receiver<()>,
    seen: Option<u64>,
    /// Makes the feed keep the deltas after `seen`.
    position: Option<Arc<u64>>,
}

impl ImageReceiver {
    /// Returns a receiver that has seen nothing, and for which closing transactions and additional offsets count too.
    pub fn with_markers(self) -> Self {
        let changed = self.feed.lock().with_markers.changed.subscribe();
        ImageReceiver { with_markers: true, changed, seen: None, position: None, ..self }
    }

    /// Waits for a change that this receiver has not seen. Never returns once the node has stopped.
    ///
    /// Cancel safe: nothing is lost when the future is dropped.
    pub async fn changed(&mut self) -> (Arc<Image>, Delta) {
        loop {
            if let Some(changed) = self.take() {
                return changed;
            }
            self.changed.changed().await.expect("the sender is part of the feed");
        }
    }

    /// Like [`changed`](Self::changed), for a task that needs no delta. The feed keeps nothing for it, however rarely it asks.
    pub async fn changed_image(&mut self) -> Arc<Image> {
        self.position = None;
        loop {
            self.changed.borrow_and_update();
            if let Some(image) = self.take_image() {
                return image;
            }
            self.changed.changed().await.expect("the sender is part of the feed");
        }
    }

    fn take_image(&mut self) -> Option<Arc<Image>> {
        let mut feed = self.feed.lock();
        let version = Some(feed.history(self.with_markers).version);
        if self.seen == version {
            return None;
        }
        self.seen = version;
        Some(feed.image.clone())
    }

    /// Returns the newest image and the changes that this receiver has not seen, if there are any.
    pub fn take(&mut self) -> Option<(Arc<Image>, Delta)> {
        let mut feed = self.feed.lock();
        let history = feed.history(self.with_markers);
        self.changed.borrow_and_update();
        let full = Delta { full: true, ..Delta::default() };
        let delta = match self.seen {
            None => full,
            Some(seen) if seen == history.version => return None,
            Some(seen) => history.changes((history.version - seen) as usize).unwrap_or(full),
        };
        self.seen = Some(history.version);
        self.position = Some(history.position());
        history.drop_unneeded();
        Some((feed.image.clone(), delta))
    }

    /// The newest image. Does not count as seeing it.
    pub fn image(&self) -> Arc<Image> {
        self.feed.lock().image.clone()
    }

    /// The newest image, unless it has a change that this receiver has not seen.
    pub fn image_if_unchanged(&self) -> Option<Arc<Image>> {
        let mut feed = self.feed.lock();
        (self.seen == Some(feed.history(self.with_markers).version)).then(|| feed.image.clone())
    }

    /// Waits until the image has applied Raft entry `index`, whatever it changes, and returns that image. Does not
    /// affect what `changed` returns next.
    pub async fn wait_applied(&self, index: u64) -> Arc<Image> {
        let mut applied = self.applied.clone();
        loop {
            applied.borrow_and_update();
            let image = self.image();
            if image.index >= index {
                return image;
            }
            drop(image);
            if applied.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_metadata::command::tp;
    use strandline_record::{BrokerId, TopicId};

    fn at(index: u64) -> Arc<Image> {
        Arc::new(Image { index, ..Image::default() })
    }

    fn brokers(ids: std::ops::Range<u64>) -> Delta {
        Delta { brokers: ids.map(BrokerId).collect(), ..Delta::default() }
    }

    #[test]
    fn missed_deltas_are_merged() {
        let feed = ImageFeed::default();
        let mut receiver = feed.subscribe();
        assert!(receiver.take().unwrap().1.full, "it has seen nothing");
        assert_eq!(receiver.take(), None);
        feed.publish(at(1), &brokers(1..2), ChangeKind::Cluster);
        feed.publish(at(2), &brokers(2..4), ChangeKind::Cluster);
        let mut late = receiver.clone();
        assert_eq!(receiver.take(), Some((at(2), brokers(1..4))));
        assert_eq!(receiver.take(), None);
        for index in 3..3 + KEPT_DELTAS as u64 {
            feed.publish(at(index), &brokers(index..index + 1), ChangeKind::Cluster);
        }
        let (image, delta) = receiver.take().unwrap();
        assert_eq!(
            (image.index, delta.full, delta.brokers.len()),
            (2 + KEPT_DELTAS as u64, false, KEPT_DELTAS)
        );
        assert_eq!(late.take().unwrap().1, brokers(1..3 + KEPT_DELTAS as u64));
        assert!(feed.subscribe().take().unwrap().1.full);
    }

    #[test]
    fn a_receiver_is_told_only_of_its_kinds_of_changes() {
        let feed = ImageFeed::default();
        let mut plain = feed.subscribe();
        let mut with_markers = feed.subscribe().with_markers();
        assert!(plain.take().is_some() && with_markers.take().is_some());
        let mut offsets = Delta::default();
        offsets.offsets.add(&"g".into(), [tp(TopicId(uuid::Uuid::nil()), 0)]);
        feed.publish(at(1), &offsets, ChangeKind::Offsets);
        assert_eq!((plain.take(), with_markers.take()), (None, None));
        assert_eq!(plain.image_if_unchanged(), Some(at(1)));

        let mut closing = Delta::default();
        closing.transactions.closing.insert(tp(TopicId(uuid::Uuid::nil()), 0));
        feed.publish(at(2), &closing, ChangeKind::Transactions);
        assert_eq!(with_markers.image_if_unchanged(), None);
        assert_eq!((plain.take(), with_markers.take()), (None, Some((at(2), closing))));

        let mut added = offsets.clone();
        added.offsets.has_additions = true;
        feed.publish(at(2), &added, ChangeKind::Offsets);
        assert_eq!((plain.take(), with_markers.take()), (None, Some((at(2), added))));

        // Either the commands or the delta may show that more has changed.
        for (delta, kind) in [(offsets, ChangeKind::Cluster), (brokers(1..2), ChangeKind::Offsets)] {
            feed.publish(at(3), &delta, kind);
            let expected = Some((at(3), delta));
            assert_eq!((plain.take(), with_markers.take()), (expected.clone(), expected));
        }
    }

    #[test]
    fn a_slow_receiver_gets_all_that_it_missed_and_at_most_a_span_more() {
        let feed = ImageFeed::default();
        let mut receivers = Vec::new();
        let end = 4 * KEPT_DELTAS as u64 + 7;
        for index in 0..end {
            let mut receiver = feed.subscribe();
            receiver.take();
            receivers.push(receiver);
            feed.publish(at(index), &brokers(index..index + 1), ChangeKind::Cluster);
        }
        for (first, mut receiver) in (0..).zip(receivers) {
            let delta = receiver.take().unwrap().1;
            let from = delta.brokers.first().unwrap().0;
            assert!(from <= first && first < from + KEPT_DELTAS as u64, "{first}: from {from}");
            assert_eq!(delta, brokers(from..end));
        }
    }

    #[test]
    fn a_delta_is_kept_only_while_a_receiver_needs_it() {
        let feed = ImageFeed::default();
        let mut fast = feed.subscribe();
        fast.take();
        let mut slow = fast.clone();
        let ending = fast.clone();
        let end = 3 * KEPT_DELTAS as u64;
        for index in 0..end {
            feed.publish(at(index), &brokers(index..index + 1), ChangeKind::Cluster);
            fast.take();
        }
        assert_eq!(slow.take().unwrap().1, brokers(0..end));
        assert_eq!(feed.kept_changes(), 3 * KEPT_DELTAS);

        drop(ending);
        feed.publish(at(end), &brokers(1..2), ChangeKind::Cluster);
        fast.take();
        assert_eq!(feed.kept_changes(), 1);
        assert_eq!(slow.take().unwrap().1, brokers(1..2));
        assert_eq!(feed.kept_changes(), 0);
        let history = &feed.feed.lock().cluster;
        assert_eq!((history.keys, history.positions.len()), (0, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_kept_for_a_receiver_that_wants_only_images() {
        let feed = ImageFeed::default();
        let mut receiver = feed.subscribe();
        receiver.changed_image().await;
        let unchanged =
            tokio::time::timeout(std::time::Duration::from_secs(1), receiver.changed_image()).await;
        assert!(unchanged.is_err());

        feed.publish(at(1), &brokers(1..2), ChangeKind::Cluster);
        assert_eq!(feed.kept_changes(), 0);
        assert_eq!(receiver.changed_image().await, at(1));
        feed.publish(at(2), &brokers(2..3), ChangeKind::Cluster);
        assert!(receiver.take().unwrap().1.full, "the delta is gone");
    }

    #[test]
    fn too_many_missed_versions_or_keys_become_a_full_delta() {
        for (versions, keys) in [((KEPT_SPANS + 2) * KEPT_DELTAS + 1, 0), (4 * KEPT_DELTAS, 128)] {
            let feed = ImageFeed::default();
            let mut receiver = feed.subscribe();
            receiver.take();
            let image = at(1);
            for version in 0..versions as u64 {
                feed.publish(
                    image.clone(),
                    &brokers(version * keys..(version + 1) * keys),
                    ChangeKind::Cluster,
                );
            }
            assert_eq!(feed.kept_changes(), 0, "the rest is of no use to the receiver");
            assert!(receiver.take().unwrap().1.full, "{versions} versions of {keys} keys");
            assert!(feed.feed.lock().cluster.keys <= KEPT_KEYS);
        }
    }
}
