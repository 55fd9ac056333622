//! Lasting conditions of this node that need an operator: a full disk, an unresponsive peer, a wrong clock.
//! `cluster doctor`, the dashboard and the metrics show them while they last.
//!
//! Code that notices a condition calls [`Problems::set`] each time, and [`Problems::clear`] once it is over.
//! The log gets one line when it begins, and one when it has ended, with how long it lasted and how often it
//! was reported. A condition that comes back within [`QUIET_PERIOD`] has not ended, so one that comes and goes does
//! not fill the log.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Time for which a condition must be absent before it counts as over.
pub const QUIET_PERIOD: Duration = Duration::from_secs(10);
/// Maximum conditions that are kept. Less urgent ones beyond that are dropped.
const MAX: usize = 64;
/// Maximum length of a text, in characters.
const MAX_TEXT: usize = 1000;

/// Kinds of conditions, most urgent first. A key is its kind, or `kind:subject`, such as `peer:3`; other kinds
/// come last.
const KINDS: [&str; 9] =
    ["identity", "disk", "majority", "partition", "replica", "files", "peer", "clock", "certificate"];

/// The lasting conditions of a node.
#[derive(Debug, Default)]
pub struct Problems {
    known: Mutex<BTreeMap<Key, Condition>>,
    /// Wakes [`Problems::run`] when a condition was cleared.
    cleared: Notify,
}

/// Rank of the kind, then the key itself.
type Key = (usize, String);

#[derive(Debug)]
struct Condition {
    text: String,
    since: Instant,
    /// Times that it was reported.
    times: u64,
    /// When it was cleared, unless it was reported again since.
    cleared: Option<Instant>,
    /// Whether [`Problems::texts`] lists it.
    listed: bool,
}

fn key_of(key: &str) -> Key {
    let kind = key.split(':').next().unwrap_or_default();
    (KINDS.iter().position(|known| *known == kind).unwrap_or(KINDS.len()), key.to_owned())
}

/// The part of a text that says what is wrong, without what to do.
fn what(text: &str) -> &str {
    let end = [". ", "; "].iter().filter_map(|end| text.find(end)).min();
    &text[..end.unwrap_or(text.len())]
}

impl Problems {
    /// Reports that the condition `key` holds. `text` says what is wrong, with the values, then what to do. A
    /// change of the text alone is not logged: a change that deserves its own line gets its own key.
    pub fn set(&self, key: &str, text: impl Into<String>) {
        self.report(key, text.into(), true);
    }

    /// Like [`Problems::set`], for a condition that another field of the node's report has: it is logged, but
    /// [`Problems::texts`] leaves it out.
    pub fn set_unlisted(&self, key: &str, text: impl Into<String>) {
        self.report(key, text.into(), false);
    }

    fn report(&self, key: &str, mut text: String, listed: bool) {
        let key = key_of(key);
        if let Some((end, _)) = text.char_indices().nth(MAX_TEXT) {
            text.truncate(end);
        }
        let mut known = self.known.lock();
        if let Some(condition) = known.get_mut(&key) {
            condition.text = text;
            condition.times += 1;
            condition.cleared = None;
            return;
        }
        if known.len() >= MAX {
            if known.last_key_value().is_some_and(|(last, _)| *last < key) {
                return;
            }
            known.pop_last();
        }
        tracing::warn!("{text}");
        known.insert(key, Condition { text, since: Instant::now(), times: 1, cleared: None, listed });
    }

    /// Reports that the condition `key` does not hold, or no longer holds.
    pub fn clear(&self, key: &str) {
        let mut known = self.known.lock();
        if known.is_empty() {
            return;
        }
        if let Some(condition) = known.get_mut(&key_of(key))
            && condition.cleared.is_none()
        {
            condition.cleared = Some(Instant::now());
            self.cleared.notify_one();
        }
    }

    /// Texts of the conditions that hold now, most urgent first.
    pub fn texts(&self) -> Vec<String> {
        let known = self.known.lock();
        let held = known.values().filter(|condition| condition.listed && condition.cleared.is_none());
        held.map(|condition| condition.text.clone()).collect()
    }

    /// Removes and logs conditions that have been absent for [`QUIET_PERIOD`]. Returns when the next one is due.
    fn settle(&self) -> Option<Instant> {
        let now = Instant::now();
        let mut known = self.known.lock();
        known.retain(|_, condition| match condition.cleared {
            Some(cleared) if cleared + QUIET_PERIOD <= now => {
                let lasted = cleared.duration_since(condition.since).as_secs_f64();
                tracing::info!(
                    lasted_s = (lasted * 10.0).round() / 10.0,
                    times = condition.times,
                    "over: {}",
                    what(&condition.text)
                );
                false
            }
            _ => true,
        });
        known.values().filter_map(|condition| condition.cleared).min().map(|cleared| cleared + QUIET_PERIOD)
    }

    /// Logs the ends of conditions until the node stops.
    pub async fn run(&self, stopping: &CancellationToken) {
        loop {
            let due = self.settle();
            let wait = async {
                match due {
                    Some(due) => tokio::time::sleep_until(due).await,
                    None => self.cleared.notified().await,
                }
            };
            tokio::select! {
                biased;
                () = stopping.cancelled() => return,
                () = wait => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_condition_that_comes_and_goes_is_one_condition() {
        let problems = Problems::default();
        for _ in 0..5 {
            problems.set("peer:3", "node 3 does not respond");
            tokio::time::advance(QUIET_PERIOD / 2).await;
            problems.clear("peer:3");
            assert_eq!(problems.texts(), [""; 0]);
            tokio::time::advance(QUIET_PERIOD / 2).await;
            assert!(problems.settle().is_some());
        }
        assert_eq!(problems.known.lock().values().next().unwrap().times, 5);
        tokio::time::advance(QUIET_PERIOD / 2).await;
        assert_eq!(problems.settle(), None);
        assert!(problems.known.lock().is_empty());
    }

    #[test]
    fn the_end_of_a_condition_is_logged_without_advice() {
        assert_eq!(
            what("the disk is full: 1.5 GB free; free space. Or not"),
            "the disk is full: 1.5 GB free"
        );
        assert_eq!(what("node 3 is silent"), "node 3 is silent");
    }

    #[tokio::test]
    async fn the_most_urgent_conditions_come_first_and_are_kept() {
        let problems = Problems::default();
        problems.set("peer:3", "a peer");
        problems.set("else", "something else");
        problems.set("disk", "the disk");
        problems.set("disk", "the disk, still");
        assert_eq!(problems.texts(), ["the disk, still", "a peer", "something else"]);
        for number in 0..2 * MAX {
            problems.set(&format!("replica:{number:03}"), "x".repeat(2 * MAX_TEXT));
        }
        let texts = problems.texts();
        assert_eq!((texts.len(), texts[0].as_str(), texts[1].len()), (MAX, "the disk, still", MAX_TEXT));
    }
}
