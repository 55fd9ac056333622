//! Metadata from a broker that is cut off from its cluster. It looks complete, but may lack topics and partitions that
//! the other brokers have created since. Such a broker marks each response, and the client uses the response only if
//! no other broker gives a better one.

use crate::client::Client;
use crate::inner::Inner;
use futures::stream::{FuturesUnordered, StreamExt};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use strandline_wire::v1;
use tokio::time::Instant;

/// Time that the other brokers get for a better response. They are asked at once, because most may be unreachable.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(1);
/// Time after a search without success in which no further one begins. The last running broker of a cluster still
/// serves reads, and each lookup there would wait for the others.
const SEARCH_PAUSE: Duration = Duration::from_secs(5);

/// A function that shows a warning to the user.
pub(crate) type Warn = Arc<dyn Fn(&str) + Send + Sync>;

/// The broker whose unconfirmed metadata the client uses.
pub(crate) struct UnconfirmedBroker {
    address: Arc<str>,
    /// End of the last search for a better response.
    searched_at: Instant,
}

impl UnconfirmedBroker {
    fn warning(&self) -> String {
        format!(
            "the node at {} is cut off from the majority of its cluster, and no other node has newer metadata or can be \
             reached; topics and partitions that were created since then are missing",
            self.address
        )
    }
}

impl Inner {
    /// Returns the response of a broker that is not cut off, in place of the `unconfirmed` one from `address`. Without
    /// such a broker, returns the newest unconfirmed response. The brokers in `failed` are not asked again.
    pub(crate) async fn best_response(
        &self,
        request: &v1::MetadataRequest,
        address: &Arc<str>,
        unconfirmed: v1::MetadataResponse,
        failed: &[Arc<str>],
    ) -> v1::MetadataResponse {
        if self.has_just_searched() {
            return unconfirmed;
        }
        // The list of brokers is old too: one that is fenced there may be back, and an address may belong to another
        // cluster by now.
        self.pool.expect_cluster(&unconfirmed.cluster_id);
        let mut others = BTreeSet::from_iter(self.candidates());
        others.extend(unconfirmed.brokers.iter().map(|broker| Arc::from(broker.grpc.as_str())));
        others.retain(|other| !other.is_empty() && other != address && !failed.contains(other));

        let timeout = SEARCH_TIMEOUT.min(self.options.operation_timeout / 2);
        let mut responses = FuturesUnordered::new();
        for other in &others {
            responses.push(self.ask_for_metadata(other, request, timeout));
        }
        let mut newest = unconfirmed;
        while let Some(response) = responses.next().await {
            let Ok(response) = response else { continue };
            if response.cluster_id != newest.cluster_id || response.metadata_index < newest.metadata_index {
                continue;
            }
            if !response.unconfirmed {
                self.doubt(address);
                return response;
            }
            newest = response;
        }
        self.note_failed_search(address);
        newest
    }

    fn has_just_searched(&self) -> bool {
        let unconfirmed = self.health.unconfirmed.lock();
        unconfirmed.as_ref().is_some_and(|unconfirmed| unconfirmed.searched_at.elapsed() < SEARCH_PAUSE)
    }

    fn note_failed_search(&self, address: &Arc<str>) {
        let unconfirmed = UnconfirmedBroker { address: address.clone(), searched_at: Instant::now() };
        let warning = unconfirmed.warning();
        let earlier = self.health.unconfirmed.lock().replace(unconfirmed);
        if earlier.is_none() {
            tracing::warn!("{warning}");
        }
    }

    /// Notes whether the response that the client has just applied is confirmed, and warns the user if it is not.
    pub(crate) fn note_confirmation(&self, request: &v1::MetadataRequest, response: &v1::MetadataResponse) {
        if !response.unconfirmed {
            *self.health.unconfirmed.lock() = None;
            return;
        }
        let is_about_topics = request.all_topics || !request.topics.is_empty();
        if is_about_topics
            && let Some(warn) = &self.options.on_unconfirmed_topics
            && let Some(warning) = self.unconfirmed_metadata()
        {
            warn(&warning);
        }
    }

    fn unconfirmed_metadata(&self) -> Option<String> {
        self.health.unconfirmed.lock().as_ref().map(UnconfirmedBroker::warning)
    }
}

impl Client {
    /// Returns a warning if the client's latest metadata is from a broker that is cut off from its cluster, because no
    /// other broker responded. Lists of topics and partitions may then be incomplete. A program that must cover all
    /// partitions calls this after [`Admin::describe_topic`](crate::Admin::describe_topic).
    pub fn unconfirmed_metadata(&self) -> Option<String> {
        self.inner.unconfirmed_metadata()
    }
}
