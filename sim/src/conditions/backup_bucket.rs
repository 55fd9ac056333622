//! The bucket that belongs to a backup in a run with tiered topics.

use crate::history::Tp;
use crate::invariants::Check;
use crate::invariants::i28_backup::broken;
use std::ops::Range;
use strandline_backup::format::{Manifest, PartitionBackup};
use strandline_bucket::{Entry, PartitionDir};
use strandline_testbed::bucket::SimBucket;

/// Returns the bucket as it would stay if the cluster were lost at the end of a backup, without later records.
pub(super) fn freeze(bucket: &SimBucket, manifest: &Manifest, live_dirs: &[String]) -> SimBucket {
    // The objects of an ended tier go within seconds here, and within a day elsewhere.
    let frozen = bucket.copy(|path| !live_dirs.iter().any(|dir| path.starts_with(dir.as_str())));
    for path in frozen.record_paths() {
        let Some(dir) = PartitionDir::of(&path) else { continue };
        let end = saved(manifest, &dir).map_or(0, |partition| partition.end);
        if matches!(dir.parse(&path), Some(Entry::Object(_, name)) if name.base.get() >= end) {
            frozen.remove(&path);
        }
    }
    frozen
}

fn saved<'a>(manifest: &'a Manifest, dir: &PartitionDir) -> Option<&'a PartitionBackup> {
    let topic = manifest.topics.iter().find(|topic| topic.id == Some(dir.tp.topic.to_string()))?;
    topic.partitions.get(dir.tp.partition.get() as usize)
}

/// Returns the newest log start that the bucket has for a partition, or 0.
pub(super) fn log_start(bucket: &SimBucket, manifest: &Manifest, tp: &Tp) -> i64 {
    let id = manifest.topics.iter().find(|topic| *topic.name == *tp.topic).and_then(|topic| topic.id.clone());
    let start = |path: &String| {
        let dir = PartitionDir::of(path)?;
        let Entry::Start(epoch, start) = dir.parse(path)? else { return None };
        let is_own = dir.tp.partition.get() == tp.partition && id == Some(dir.tp.topic.to_string());
        is_own.then_some((epoch, start))
    };
    bucket.paths().iter().filter_map(start).max().map_or(0, |(_, start)| start.get())
}

/// Checks that the bucket contains each offset that the backup has left out, unless it has expired.
pub(super) fn check_complete(bucket: &SimBucket, manifest: &Manifest) -> Check {
    let entry = |path: &String| PartitionDir::of(path).and_then(|dir| Some((dir.tp, dir.parse(path)?)));
    let entries: Vec<_> = bucket.paths().iter().filter_map(entry).collect();
    for topic in &manifest.topics {
        for (number, partition) in (0_i32..).zip(&topic.partitions).filter(|(_, it)| it.missing.is_none()) {
            let own = entries
                .iter()
                .filter(|(tp, _)| tp.partition.get() == number && topic.id == Some(tp.topic.to_string()));
            let covered = own.map(|(_, entry)| match entry {
                Entry::Object(_, name) => name.base.get()..name.end.get(),
                Entry::Start(_, start) => 0..start.get(),
                Entry::Abandoned(_) | Entry::Ended => 0..0,
            });
            let covered: Vec<Range<i64>> = covered.collect();
            let mut left_out = partition.first_offset()..partition.start;
            if let Some(offset) = left_out.find(|offset| !covered.iter().any(|it| it.contains(offset))) {
                let name = &topic.name;
                return broken(format!(
                    "neither a complete backup nor its bucket has offset {offset} of {name}-{number}"
                ));
            }
        }
    }
    Ok(())
}
