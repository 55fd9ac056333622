//! The oracle's state of tiered storage: every object that was ever in the bucket, and which of them are agreed.
//!
//! The faults of the bucket change what nodes get from it, or lose a new object. Of an object's header the
//! oracle reads only the size, at byte 12.

use super::batch::{self, Batch};
use crate::history::Tp;
use crate::observe::{ImageView, RemoteView};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use strandline_testbed::bucket::{SimBucket, Write, has_records};

/// An object with records, as it was first written.
#[derive(Debug)]
pub struct Object {
    pub path: String,
    /// The offsets in its name.
    pub offsets: Range<i64>,
    pub content: Bytes,
    /// The content after the header.
    body: Bytes,
    /// Empty if the body cannot be parsed.
    batches: Vec<Batch>,
}

impl Object {
    fn new(path: &str, content: &Bytes) -> Object {
        let name = path.rsplit('/').next().unwrap_or_default();
        let number = |n| name.split('-').nth(n).and_then(|text| text.parse().ok()).unwrap_or(0);
        let size = content.iter().skip(12).take(4).fold(0, |size, byte| size << 8 | usize::from(*byte));
        let body = content.slice(size.min(content.len())..);
        let batches = batch::parse(&body).unwrap_or_default();
        Object {
            path: path.to_owned(),
            offsets: number(0)..number(1),
            content: content.clone(),
            body,
            batches,
        }
    }

    /// The object without its batches from `end` on.
    fn cut(&self, end: i64) -> Object {
        let mut object = Object::new(&self.path, &self.content);
        object.offsets.end = end;
        object.batches.retain(|batch| batch.last < end);
        object
    }

    /// The path of its run.
    pub fn run(&self) -> &str {
        self.path.rsplit_once('/').map_or("", |(run, _)| run)
    }

    /// The batches, each with its bytes.
    pub fn batches(&self) -> impl Iterator<Item = (&Batch, &[u8])> {
        self.batches.iter().map(|batch| (batch, &self.body[batch.bytes.clone()]))
    }
}

/// A partition that is tiered in the newest metadata.
#[derive(Debug)]
pub struct TieredPartition {
    pub view: Arc<RemoteView>,
    /// The log start, or more if records went when tiering was last disabled.
    pub kept_from: i64,
    /// The agreed objects that end above the log start, by offset.
    pub objects: Vec<Rc<Object>>,
}

impl TieredPartition {
    /// The batches from [`Self::kept_from`] to the remote end.
    pub fn batches(&self) -> impl Iterator<Item = (&Batch, &[u8])> {
        let all = self.objects.iter().flat_map(|object| object.batches());
        all.filter(|(batch, _)| batch.last >= self.kept_from)
    }

    /// Puts the remote batches before the bytes of a replica that starts at `local_start`.
    pub fn whole_log(&self, local_start: i64, local: &[u8]) -> Vec<u8> {
        let first = local.first_chunk().map_or(local_start, |base| i64::from_be_bytes(*base));
        let remote = self.batches().filter(|(batch, _)| batch.base < first).map(|(_, bytes)| bytes);
        remote.chain([local]).collect::<Vec<_>>().concat()
    }
}

#[derive(Debug, Default)]
pub struct TierLedger {
    /// `None` in a run without tiering.
    pub bucket: Option<SimBucket>,
    /// The cluster has a link: another cluster uses the bucket too, and a rewind may end a run inside an object.
    pub is_linked: bool,
    /// The cluster's directory, once it is known.
    dir: Option<String>,
    /// By path, deleted ones too.
    pub objects: BTreeMap<String, Rc<Object>>,
    /// The objects that were written later for agreed offsets, by path, each with its newest content.
    pub replacements: BTreeMap<String, Rc<Object>>,
    /// The last agreed end of each run.
    agreed_ends: BTreeMap<String, i64>,
    /// The writes of this step.
    pub writes: Vec<Write>,
    pub partitions: BTreeMap<Tp, TieredPartition>,
    /// Partitions whose remote log changed, began or ended in this step.
    pub changed: BTreeSet<Tp>,
    /// The remote end of each partition when its tiering was last disabled.
    pub dropped_below: BTreeMap<Tp, i64>,
    /// The highest remote end of each partition that a link's rewind has lowered.
    pub rewound_from: BTreeMap<Tp, i64>,
}

impl TierLedger {
    /// Records the writes of a step, and the newest metadata if it has changed.
    pub(super) fn observe(&mut self, newer: Option<&ImageView>) {
        let Some(bucket) = &self.bucket else { return };
        self.dir = self.dir.take().or_else(|| newer?.bucket_dir().map(str::to_owned));
        self.writes = match &self.dir {
            _ if !self.is_linked => bucket.take_writes(),
            Some(dir) => bucket.take_writes_below(dir),
            None => Vec::new(),
        };
        self.changed.clear();
        for (tp, view) in newer.iter().flat_map(|image| &image.remote) {
            if self.partitions.get(tp).is_none_or(|known| known.view != *view) {
                self.agreed_ends.extend(view.runs.iter().cloned());
            }
        }
        for Write { path, content } in self.writes.iter().filter(|write| has_records(&write.path)) {
            let Some(object) = content.as_ref().map(|content| Rc::new(Object::new(path, content))) else {
                continue;
            };
            let is_agreed = self.agreed_ends.get(object.run()).is_some_and(|end| object.offsets.end <= *end);
            if is_agreed
                && self.below(object.run()).any(|first| first.offsets.contains(&object.offsets.start))
            {
                self.replacements.insert(path.clone(), object);
            } else {
                self.objects.entry(path.clone()).or_insert(object);
            }
        }
        let Some(image) = newer else { return };
        for (tp, known) in std::mem::take(&mut self.partitions) {
            if image.remote.get(&tp).is_some_and(|view| view.dir == known.view.dir) {
                if image.links.rewinds.contains_key(&tp) && image.remote[&tp].end() < known.view.end() {
                    let highest = self.rewound_from.entry(tp.clone()).or_default();
                    *highest = known.view.end().max(*highest);
                }
                self.partitions.insert(tp, known);
                continue;
            }
            // The last agreement may have come in the same step, so all uploads count.
            let ends = self.below(&known.view.dir).map(|object| object.offsets.end);
            let end = ends.fold(known.kept_from, i64::max);
            self.dropped_below.insert(tp.clone(), end);
            self.changed.insert(tp);
        }
        for (tp, view) in &image.remote {
            if self.partitions.get(tp).is_none_or(|known| known.view != *view) {
                let kept_from = view.log_start.max(self.dropped_below.get(tp).copied().unwrap_or(0));
                let partition = TieredPartition { view: view.clone(), kept_from, objects: self.agreed(view) };
                self.partitions.insert(tp.clone(), partition);
                self.changed.insert(tp.clone());
            }
        }
    }

    fn agreed(&self, view: &RemoteView) -> Vec<Rc<Object>> {
        let mut objects = Vec::new();
        for (run, end) in &view.runs {
            let counts = |it: &&Rc<Object>| it.offsets.start < *end && it.offsets.end > view.log_start;
            objects.extend(self.below(run).filter(counts).map(|object| {
                if self.is_linked && object.offsets.end > *end {
                    Rc::new(object.cut(*end))
                } else {
                    object.clone()
                }
            }));
        }
        objects.sort_by_key(|object| object.offsets.start);
        objects
    }

    /// The objects that a directory has had.
    pub fn below(&self, dir: &str) -> impl Iterator<Item = &Rc<Object>> {
        // `0` is the character after `/`.
        self.objects.range(format!("{dir}/")..format!("{dir}0")).map(|(_, object)| object)
    }

    /// The partitions whose remote log or directory changed in this step.
    pub fn touched(&self) -> impl Iterator<Item = (&Tp, &TieredPartition)> {
        self.partitions.iter().filter(|(tp, partition)| {
            self.changed.contains(tp) || self.writes.iter().any(|it| it.path.starts_with(&partition.view.dir))
        })
    }

    /// The size of an object, or that of its replacements if they are larger.
    pub fn size_max(&self, object: &Object) -> usize {
        let replaces =
            |it: &&Rc<Object>| it.run() == object.run() && object.offsets.contains(&(it.offsets.end - 1));
        object.content.len().max(self.replacements.values().filter(replaces).map(|it| it.content.len()).sum())
    }

    /// Whether a fault has taken the object.
    pub fn is_lost(&self, object: &Object) -> bool {
        self.bucket.iter().flat_map(SimBucket::lost).any(|lost| lost.path == object.path)
    }

    /// The first agreed offset whose object was lost and has no replacement.
    pub fn first_lacking(&self, tiered: &TieredPartition) -> Option<i64> {
        let lost = self.bucket.as_ref()?.lost();
        let mut objects = tiered.objects.iter().filter(|it| lost.iter().any(|lost| lost.path == it.path));
        objects.find_map(|object| self.first_unreplaced(object, tiered.kept_from))
    }

    /// The first offset of an object, from `kept_from` on, that no replacement in the bucket has.
    pub fn first_unreplaced(&self, object: &Object, kept_from: i64) -> Option<i64> {
        let others = self.replacements.values().filter(|it| it.run() == object.run() && self.exists(it));
        let others: Vec<_> = others.collect();
        let mut offsets = object.offsets.start.max(kept_from)..object.offsets.end;
        offsets.find(|offset| !others.iter().any(|other| other.offsets.contains(offset)))
    }

    pub fn exists(&self, object: &Object) -> bool {
        self.bucket.as_ref().is_some_and(|bucket| bucket.object(&object.path).is_some())
    }
}

#[cfg(test)]
mod tests;
