//! Decides when a link has caught up for the first time.

use super::LINK_REMEDY;
use crate::archive::LEDGER;
use crate::cluster_rules::RULES;
use crate::topics::TOPICS;
use std::collections::BTreeMap;
use strandline_client::links::{LinkPartition, LinkState, LinkStatus, LinkTopic};

/// The progress of links towards the ends that the other cluster had when the wait began. Under steady load, a copy
/// never reaches the current ends.
#[derive(Default)]
pub(crate) struct FirstPass {
    ends: BTreeMap<(String, i32), i64>,
}

impl FirstPass {
    /// Says what the pipeline's topics still lack. Returns `None` if they are complete, or are no copies.
    pub(crate) fn lack(&mut self, links: &[LinkStatus]) -> Option<String> {
        let mut incomplete = Vec::new();
        for link in links {
            for topic in link.topics.iter().filter(|topic| is_awaited(topic)) {
                // A link that is still listing may not know the other topics yet.
                let mut is_complete = !link.listing;
                for partition in &topic.partitions {
                    is_complete &= self.has_caught_up(&topic.name, partition);
                }
                if !is_complete {
                    incomplete.push(topic.name.as_str());
                }
            }
        }
        if incomplete.is_empty() {
            return None;
        }
        Some(format!("the link has not copied all of {} yet; {LINK_REMEDY}", incomplete.join(", ")))
    }

    fn has_caught_up(&mut self, topic: &str, partition: &LinkPartition) -> bool {
        let Some(behind) = partition.records_behind else { return false };
        let remote_end = partition.high_watermark.saturating_add_unsigned(behind);
        let first_end = self.ends.entry((topic.to_owned(), partition.partition)).or_insert(remote_end);
        partition.high_watermark >= remote_end.min(*first_end)
    }
}

fn is_awaited(topic: &LinkTopic) -> bool {
    let name = topic.name.as_str();
    is_pulled(topic) && (TOPICS.contains(&name) || name == RULES || name == LEDGER)
}

/// Whether the other cluster may have records of the topic that this one lacks.
pub(super) fn is_pulled(topic: &LinkTopic) -> bool {
    matches!(topic.state, LinkState::Copying | LinkState::Closing)
}
