//! The links in a node's metadata.

use super::named;
use crate::history::Tp;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_metadata::Image;
use strandline_metadata::links::LinkState;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct LinksView {
    /// The topics that belong to a link.
    pub topics: BTreeMap<Arc<str>, Direction>,
    /// The agreed cuts that a leader may still have to make: the leader epoch that began with each, and its offset.
    pub rewinds: BTreeMap<Tp, (i32, i64)>,
}

/// The state of a linked topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Direction {
    Copying,
    Closing,
    Open,
    Returning,
}

pub(super) fn view_of(image: &Image) -> LinksView {
    let topics = image.links.topics.iter().filter_map(|(id, linked)| {
        let direction = match linked.state {
            LinkState::Copying => Direction::Copying,
            LinkState::Closing => Direction::Closing,
            LinkState::Open => Direction::Open,
            LinkState::Returning => Direction::Returning,
        };
        Some((image.topics.get(id)?.name.clone(), direction))
    });
    let rewinds = image.links.rewinds.iter();
    let rewinds =
        rewinds.filter_map(|(tp, cut)| Some((named(image, *tp)?, (cut.leader_epoch.0, cut.offset.0))));
    LinksView { topics: topics.collect(), rewinds: rewinds.collect() }
}
