//! Aggregates of processed events, and the periods for which they are kept.

use super::super::normalise::{Amount, Event};
use std::collections::BTreeMap;

/// Aggregate of a set of events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bucket {
    /// Number of events.
    pub count: u64,
    /// Exact sum of the amounts.
    pub sum: Amount,
    /// Smallest amount; `None` if there are no events.
    pub min: Option<Amount>,
    /// Largest amount; `None` if there are no events.
    pub max: Option<Amount>,
}

impl Default for Bucket {
    fn default() -> Self {
        Bucket { count: 0, sum: Amount::zero(), min: None, max: None }
    }
}

impl Bucket {
    /// The aggregate of one event.
    pub(super) fn one(amount: &Amount) -> Self {
        Bucket { count: 1, sum: amount.clone(), min: Some(amount.clone()), max: Some(amount.clone()) }
    }

    /// Merges another aggregate into this one. The order of merges does not matter.
    pub(crate) fn merge(&mut self, other: &Bucket) {
        self.count += other.count;
        self.sum.add(&other.sum);
        if let Some(least) = &other.min
            && self.min.as_ref().is_none_or(|min| least < min)
        {
            self.min = Some(least.clone());
        }
        if let Some(greatest) = &other.max
            && self.max.as_ref().is_none_or(|max| greatest > max)
        {
            self.max = Some(greatest.clone());
        }
    }
}

/// Length of the period of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Level {
    Minute,
    Hour,
    Day,
    /// 32 days: a year is eleven or twelve of them.
    Month,
    /// All of time: one bucket.
    Forever,
}

impl Level {
    /// All levels, from the shortest.
    pub(super) const ALL: [Level; 5] = [Level::Minute, Level::Hour, Level::Day, Level::Month, Level::Forever];

    /// Length in milliseconds; `None` for [`Level::Forever`].
    pub(super) fn length_ms(self) -> Option<i64> {
        match self {
            Level::Minute => Some(60_000),
            Level::Hour => Some(3_600_000),
            Level::Day => Some(86_400_000),
            Level::Month => Some(32 * 86_400_000),
            Level::Forever => None,
        }
    }

    /// First millisecond of the bucket that contains `time_ms`.
    pub(super) fn start_of(self, time_ms: i64) -> i64 {
        self.length_ms().map_or(0, |length| time_ms.div_euclid(length) * length)
    }

    /// Number of the level in the stores.
    pub(super) fn number(self) -> i16 {
        self as i16
    }
}

/// Key of a bucket. The order of keys determines the order in which transactions lock buckets.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BucketKey<'a> {
    pub(super) level: Level,
    pub(super) start_ms: i64,
    pub(super) client: &'a str,
    pub(super) metric: &'a str,
}

impl<'a> BucketKey<'a> {
    /// The shortest bucket that contains an event.
    pub(super) fn of(event: &'a Event) -> Self {
        let start_ms = Level::Minute.start_of(event.time_ms);
        BucketKey { level: Level::Minute, start_ms, client: &event.client, metric: &event.metric }
    }

    /// The bucket of a longer level that contains this one.
    fn within(&self, level: Level) -> Self {
        BucketKey { level, start_ms: level.start_of(self.start_ms), ..*self }
    }
}

/// Aggregates events into the buckets of all levels. Only the shortest are computed from events, each longer
/// one from those within it.
pub(super) fn buckets_of<'a>(events: impl Iterator<Item = &'a Event>) -> BTreeMap<BucketKey<'a>, Bucket> {
    let mut shorter: BTreeMap<BucketKey<'a>, Bucket> = BTreeMap::new();
    for event in events {
        shorter.entry(BucketKey::of(event)).or_default().merge(&Bucket::one(&event.amount));
    }
    let mut all = BTreeMap::new();
    for level in &Level::ALL[1..] {
        let mut longer: BTreeMap<BucketKey<'a>, Bucket> = BTreeMap::new();
        for (key, bucket) in &shorter {
            longer.entry(key.within(*level)).or_default().merge(bucket);
        }
        all.append(&mut shorter);
        shorter = longer;
    }
    all.append(&mut shorter);
    all
}
