//! Refuses the changes that a switch of mirrors would undo. The mirror reads the primary's state for the last time after
//! the primary's topics have closed.

use crate::error::ServeError;
use strandline_metadata::Image;
use strandline_metadata::links::{LinkKind, LinkRole, LinkState};
use strandline_record::TopicId;

/// Checks that the settings and partitions of a topic may change.
pub fn check_topic(image: &Image, id: TopicId) -> Result<(), ServeError> {
    match image.links.of_topic(id) {
        Some((link, topic)) if link.kind == LinkKind::Strandline && topic.state == LinkState::Returning => {
            Err(ServeError::LinkRefused(format!(
                "a switch of link '{}' is under way, and would undo this change; make it in the primary when \
                 `strandline mirror switch` has succeeded",
                link.name
            )))
        }
        _ => Ok(()),
    }
}

/// Checks that users, access rules and quotas may change.
pub fn check_cluster(image: &Image) -> Result<(), ServeError> {
    let primaries = image.links.iter().filter(|link| image.links.role(&link.name) == Some(LinkRole::Primary));
    primaries
        .flat_map(|link| image.links.topics_of(&link.name))
        .try_for_each(|(id, _)| check_topic(image, id))
}
