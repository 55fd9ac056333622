//! The remote logs in a node's metadata.

use super::{ImageView, Logs, NodeView, named};
use crate::history::Tp;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_bucket::PartitionDir;
use strandline_metadata::Image;

/// The agreed state of a tiered partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct RemoteView {
    /// The partition's directory in the bucket.
    pub dir: String,
    /// The log start for clients.
    pub log_start: i64,
    /// The directory and the end of each run.
    pub runs: Vec<(String, i64)>,
    /// Leader epochs with their first offsets.
    pub epochs: Vec<(i32, i64)>,
}

impl RemoteView {
    pub fn end(&self) -> i64 {
        self.runs.last().map_or(self.log_start, |(_, end)| *end)
    }
}

impl ImageView {
    /// The cluster's directory in the bucket, if it has a tiered partition.
    pub(crate) fn bucket_dir(&self) -> Option<&str> {
        self.remote.values().next()?.dir.split_inclusive('/').next()
    }
}

impl NodeView {
    /// Bytes that are used or reserved in the node's cache of the bucket.
    pub fn remote_cache_bytes(&self) -> u64 {
        match &self.logs {
            Logs::Live(node, _) => node.remote_cache_bytes(),
            _ => 0,
        }
    }
}

pub(super) fn view_of(
    image: &Image,
    before: Option<&(Arc<Image>, Arc<ImageView>)>,
) -> BTreeMap<Tp, Arc<RemoteView>> {
    let views = image.tiers.logs.iter().filter_map(|(tp, log)| {
        let name = named(image, *tp)?;
        if let Some((seen, view)) = before
            && seen.remote_log(*tp).is_some_and(|old| Arc::ptr_eq(old, log))
            && let Some(old) = view.remote.get(&name)
        {
            return Some((name, old.clone()));
        }
        let dir = PartitionDir { cluster: image.cluster_id?, tp: *tp, tier: log.tier };
        let view = RemoteView {
            dir: dir.path(),
            log_start: log.log_start.0,
            runs: log.runs.iter().map(|run| (dir.run(run.name), run.end.0)).collect(),
            epochs: log.epochs.iter().map(|(epoch, first)| (epoch.0, first.0)).collect(),
        };
        Some((name, Arc::new(view)))
    });
    views.collect()
}
