//! Takes an open topic out of a mirror's link when the filters exclude it and it has no copy. A switch would wait for that
//! copy, and the topic would be compared with an unrelated one of its name.

use super::peer::{self, PeerRequest};
use super::{Failure, Round, selects};
use crate::link::control::orders::set_topics;
use std::collections::BTreeMap;
use strandline_metadata::links::{LinkKind, LinkState, LinkTopicChange};

/// Most names in one request.
const NAMES_PER_REQUEST: usize = 1000;

pub(super) async fn release(round: &Round<'_>) -> Result<(), Failure> {
    let link = &*round.link;
    let mut excluded = BTreeMap::new();
    for (topic, linked) in round.topics() {
        if link.kind == LinkKind::Strandline && linked.state == LinkState::Open && !selects(link, &topic.name)
        {
            excluded.insert(topic.name.to_string(), topic.id);
        }
    }
    let names: Vec<String> = excluded.keys().cloned().collect();
    for some in names.chunks(NAMES_PER_REQUEST) {
        let unwanted: Vec<String> =
            peer::ask(round, PeerRequest::Unwanted(some.to_vec())).await?.unwrap_or_default();
        let changes: Vec<_> = unwanted
            .iter()
            .filter_map(|name| Some(LinkTopicChange::new(excluded.remove(name)?, None)))
            .collect();
        for command in set_topics(&round.image, link, changes) {
            round.propose(command).await?;
        }
    }
    Ok(())
}
