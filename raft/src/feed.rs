//! Distribution of metadata images: one publisher (the state machine), and any number of receivers. Each
//! receiver gets the newest image and the merged delta since the image that it saw last.
//!
//! The cost of publishing does not depend on the number of receivers or how far behind they are: the last
//! deltas are kept one by one, and older ones merged into spans. A receiver that has fallen behind into a span gets all
//! of its keys, so a delta may name things that did not change. One that missed more than the spans is told that
//! everything may have changed.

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
struct Span {
    versions: usize,
    delta: Delta,
}

#[derive(Default)]
struct Feed {
    image: Arc<Image>,
    /// Number of publications so far.
    version: u64,
    /// Deltas that led to the last versions, the present one included.
    deltas: VecDeque<Delta>,
    /// The versions before those, oldest first.
    spans: VecDeque<Span>,
    /// Number of keys in `spans`.
    keys: usize,
}

impl Feed {
    fn push(&mut self, delta: Delta) {
        self.version += 1;
        self.deltas.push_back(delta);
        if self.deltas.len() <= KEPT_DELTAS {
            return;
        }
        let oldest = self.deltas.pop_front().expect("there are many");
        if self.spans.back().is_none_or(|span| span.versions == KEPT_DELTAS) {
            self.spans.push_back(Span::default());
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

/// Publishes images. Clones share the feed.
#[derive(Clone)]
pub struct ImageFeed {
    feed: Arc<Mutex<Feed>>,
    version: watch::Sender<u64>,
}

impl Default for ImageFeed {
    fn default() -> Self {
        ImageFeed { feed: Arc::default(), version: watch::Sender::new(0) }
    }
}

impl ImageFeed {
    /// Publishes the next image, which differs from the last one by `delta`.
    pub fn publish(&self, image: Arc<Image>, delta: Delta) {
        let mut feed = self.feed.lock();
        feed.image = image;
        feed.push(delta);
        self.version.send_replace(feed.version);
    }

    /// The newest image.
    pub fn image(&self) -> Arc<Image> {
        self.feed.lock().image.clone()
    }

    /// Returns a receiver that has seen nothing: its first `changed` returns at once, with a full delta.
    pub fn subscribe(&self) -> ImageReceiver {
        ImageReceiver { feed: self.feed.clone(), version: self.version.subscribe(), seen: None }
    }
}

/// Follows the image. Skipped changes are merged, never lost.
pub struct ImageReceiver {
    feed: Arc<Mutex<Feed>>,
    version: watch::Receiver<u64>,
    seen: Option<u64>,
}

impl ImageReceiver {
    /// Waits for an image that this receiver has not seen. Never returns once the node has stopped.
    ///
    /// Cancel safe: nothing is lost when the future is dropped.
    pub async fn changed(&mut self) -> (Arc<Image>, Delta) {
        loop {
            if let Some(changed) = self.take() {
                return changed;
            }
            if self.version.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Returns the newest image and what changed since the last one seen, if there is a newer one.
    pub fn take(&mut self) -> Option<(Arc<Image>, Delta)> {
        let feed = self.feed.lock();
        self.version.borrow_and_update();
        let full = Delta { full: true, ..Delta::default() };
        let delta = match self.seen {
            None => full,
            Some(seen) if seen == feed.version => return None,
            Some(seen) => feed.changes((feed.version - seen) as usize).unwrap_or(full),
        };
        self.seen = Some(feed.version);
        Some((feed.image.clone(), delta))
    }

    /// The newest image. Does not count as seeing it.
    pub fn image(&self) -> Arc<Image> {
        self.feed.lock().image.clone()
    }

    /// Waits until the image has applied Raft entry `index`, and returns that image. Does not affect what
    /// `changed` returns next.
    pub async fn wait_applied(&self, index: u64) -> Arc<Image> {
        let mut version = self.version.clone();
        loop {
            version.borrow_and_update();
            let image = self.image();
            if image.index >= index {
                return image;
            }
            if version.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}

impl Clone for ImageReceiver {
    /// Returns a receiver that has seen the same images as this one.
    fn clone(&self) -> Self {
        ImageReceiver { feed: self.feed.clone(), version: self.version.clone(), seen: self.seen }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_record::BrokerId;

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
        feed.publish(at(1), brokers(1..2));
        feed.publish(at(2), brokers(2..4));
        let mut late = receiver.clone();
        assert_eq!(receiver.take(), Some((at(2), brokers(1..4))));
        assert_eq!(receiver.take(), None);
        for index in 3..3 + KEPT_DELTAS as u64 {
            feed.publish(at(index), brokers(index..index + 1));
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
    fn a_slow_receiver_gets_all_that_it_missed_and_at_most_a_span_more() {
        let feed = ImageFeed::default();
        let mut receivers = Vec::new();
        let end = 4 * KEPT_DELTAS as u64 + 7;
        for index in 0..end {
            let mut receiver = feed.subscribe();
            receiver.take();
            receivers.push(receiver);
            feed.publish(at(index), brokers(index..index + 1));
        }
        for (first, mut receiver) in (0..).zip(receivers) {
            let delta = receiver.take().unwrap().1;
            let from = delta.brokers.first().unwrap().0;
            assert!(from <= first && first < from + KEPT_DELTAS as u64, "{first}: from {from}");
            assert_eq!(delta, brokers(from..end));
        }
    }

    #[test]
    fn too_many_missed_versions_or_keys_become_a_full_delta() {
        for (versions, keys) in [((KEPT_SPANS + 2) * KEPT_DELTAS + 1, 0), (4 * KEPT_DELTAS, 128)] {
            let feed = ImageFeed::default();
            let mut receiver = feed.subscribe();
            receiver.take();
            let image = at(1);
            for version in 0..versions as u64 {
                feed.publish(image.clone(), brokers(version * keys..(version + 1) * keys));
            }
            assert!(receiver.take().unwrap().1.full, "{versions} versions of {keys} keys");
            assert!(feed.feed.lock().keys <= KEPT_KEYS);
        }
    }
}
