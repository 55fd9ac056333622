//! The progress of share groups in a node's metadata.

use super::named;
use crate::history::Tp;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use strandline_metadata::Image;
use strandline_metadata::share::OpenState;

/// The progress of one group in one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ProgressView {
    /// The lowest offset that the group has not read.
    pub next: i64,
    /// The unfinished records below it, with the number of their deliveries that have ended.
    pub open: Vec<(Range<i64>, u32)>,
    /// Whether further records below it wait for their time.
    pub has_delayed: bool,
}

impl ProgressView {
    pub fn is_open(&self, offset: i64) -> bool {
        self.open.iter().any(|(range, _)| range.contains(&offset))
    }

    /// Whether a record is finished, unless it waits for its time.
    pub fn has_passed(&self, offset: i64) -> bool {
        offset < self.next && !self.is_open(offset)
    }
}

pub(super) fn view_of(image: &Image) -> BTreeMap<(Arc<str>, Tp), ProgressView> {
    let views = image.progress.iter().filter_map(|(group, tp, progress)| {
        let unfinished = progress.open().filter(|(_, state)| **state != OpenState::FINISHED_EARLY);
        let open = unfinished.map(|(at, state)| (at.start.0..at.end.0, state.count().into()));
        let next = progress.cursor.next.0;
        let has_delayed = progress.cursor.delayed_from.is_some();
        Some(((group.clone(), named(image, tp)?), ProgressView { next, open: open.collect(), has_delayed }))
    });
    views.collect()
}
