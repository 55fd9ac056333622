//! The task that watches a member's subscription. It finds the topics that match a pattern, and reports named topics
//! that cannot be read: the group assigns no partitions of those, so no fetch would fail.

use super::group_state::Pattern;
use super::shared::SharedState;
use crate::error::{Error, Result};
use crate::health::RETRIES_RECENT;
use crate::metadata::TopicDescription;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use strandline_wire::v1;
use tokio::time::{Instant, sleep};

/// Interval between requests for the list of topics, or for topics that are missing.
const PERIOD: Duration = Duration::from_secs(4);

pub(super) async fn watch(shared: Arc<SharedState>) {
    loop {
        let pattern = shared.group.pattern();
        let watching = async {
            match &pattern {
                Some(pattern) => follow_pattern(&shared, pattern).await,
                None => check_names(&shared).await,
            }
        };
        tokio::select! {
            biased;
            () = shared.group.resubscribed.notified() => shared.state.lock().reported = None,
            never = watching => match never {},
        }
    }
}

async fn follow_pattern(shared: &SharedState, pattern: &Pattern) -> Infallible {
    let admin = shared.client.admin();
    // The topics that have existed ever since the subscription.
    let mut original: Option<BTreeSet<String>> = None;
    loop {
        match admin.list_topics().await {
            Ok(all) => {
                let matching = all.iter().filter(|topic| pattern(&topic.name));
                let topics: BTreeSet<String> = matching.map(|topic| topic.name.to_string()).collect();
                let original = original.get_or_insert_with(|| topics.clone());
                original.retain(|topic| topics.contains(topic));
                shared.group.matched(pattern, topics.difference(original).cloned().collect(), topics);
            }
            Err(error) => shared.report(error.context("find the topics of the subscription")),
        }
        sleep(PERIOD.min(shared.client.inner.options.metadata_max_age)).await;
    }
}

async fn check_names(shared: &SharedState) -> Infallible {
    let inner = &shared.client.inner;
    let topics = shared.group.subscription();
    let unknown =
        || topics.iter().filter(|topic| inner.partitions_of(topic) == 0).cloned().collect::<Vec<_>>();
    let mut metadata = inner.metadata_version();
    loop {
        let missing = unknown();
        if missing.is_empty() {
            metadata.changed().await.expect("the client outlives its consumers");
            continue;
        }
        let Err(error) = describe(shared, missing.clone()).await else {
            sleep(RETRIES_RECENT).await;
            continue;
        };
        // The error stays the client's retry cause between two requests.
        let error = error.context("subscribe");
        let next = Instant::now() + PERIOD;
        while Instant::now() < next && unknown() == missing {
            shared.report(error.clone());
            sleep(RETRIES_RECENT / 2).await;
        }
    }
}

/// Returns the error of a topic that cannot be described; a final one if there is any.
async fn describe(shared: &SharedState, topics: Vec<String>) -> Result<()> {
    let response =
        shared.client.inner.fetch_metadata(&v1::MetadataRequest { topics, ..Default::default() }).await?;
    let errors = response.topics.iter().filter_map(|topic| TopicDescription::parse(topic).err());
    errors.min_by_key(Error::is_retriable).map_or(Ok(()), Err)
}
