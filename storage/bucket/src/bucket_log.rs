//! A partition's log as the bucket alone shows it, for a restore and for the recovery of metadata.

use crate::{Entry, ListedObject, ObjectName, PartitionDir};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use strandline_record::{LeaderEpoch, Offset, RunName};

/// An object, and the part of it that belongs to the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectSpan {
    /// The run of the object.
    pub run: RunName,
    /// Its name.
    pub name: ObjectName,
    /// Its size.
    pub bytes: u64,
    /// The end of the object, or the base of a later run that replaces the rest.
    pub end: Offset,
}

/// The objects that make up a partition's log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BucketLog {
    /// The newest log start, with the epoch of the leader that wrote it.
    pub start: Option<(LeaderEpoch, Offset)>,
    /// The spans that end above that start, by offset. They do not overlap, but there may be gaps.
    pub spans: Vec<ObjectSpan>,
}

impl BucketLog {
    /// Evaluates a listing of `dir`, and ignores foreign paths in it.
    ///
    /// A run begins at the agreed remote end. So the records of earlier runs beyond its base were never agreed, or were
    /// removed by a rewind.
    pub fn of(dir: &PartitionDir, listing: &[ListedObject]) -> BucketLog {
        BucketLog::until(dir, listing, None)
    }

    /// Like [`BucketLog::of`], for the log as it was while `last` was its last run.
    pub fn until(dir: &PartitionDir, listing: &[ListedObject], last: Option<RunName>) -> BucketLog {
        let mut start = None;
        let mut abandoned = BTreeSet::new();
        let mut runs = BTreeMap::<RunName, Vec<(ObjectName, u64)>>::new();
        for ListedObject { path, bytes } in listing {
            match dir.parse(path) {
                Some(Entry::Object(run, name)) => runs.entry(run).or_default().push((name, *bytes)),
                Some(Entry::Start(epoch, offset)) => start = start.max(Some((epoch, offset))),
                Some(Entry::Abandoned(run)) => abandoned.extend([run]),
                Some(Entry::Ended) | None => {}
            }
        }
        // An abandoned history consists of the runs before the fork, and the marked ones.
        let fork = abandoned.first().filter(|_| last.is_some_and(|last| abandoned.contains(&last)));
        runs.retain(|run, _| {
            let belongs = match fork {
                Some(fork) => run.epoch < fork.epoch || abandoned.contains(run),
                None => !abandoned.contains(run),
            };
            belongs && last.is_none_or(|last| *run <= last)
        });
        let mut spans = Vec::new();
        for (run, objects) in runs {
            spans.extend(chain(objects).into_iter().map(|(name, bytes)| ObjectSpan {
                run,
                name,
                bytes,
                end: name.end,
            }));
        }
        let mut limit = Offset(i64::MAX);
        for run in spans.chunk_by_mut(|a, b| a.run == b.run).rev() {
            for span in run.iter_mut().rev() {
                span.end = span.end.min(limit);
                limit = limit.min(span.name.base);
            }
            limit = limit.min(run[0].run.base);
        }
        spans.retain(|span| span.end > span.name.base && start.is_none_or(|(_, start)| span.end > start));
        BucketLog { start, spans }
    }
}

/// Orders the objects of one run, given with their sizes, so that both bases and ends rise. It leaves out those that
/// add no offset: a lost object may come back after it was replaced.
pub fn chain(mut objects: Vec<(ObjectName, u64)>) -> Vec<(ObjectName, u64)> {
    objects.sort_unstable_by_key(|(name, bytes)| (name.base, Reverse((name.end, *bytes)), *name));
    objects.dedup_by(|next, kept| next.0.end <= kept.0.end);
    objects
}
