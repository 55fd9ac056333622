//! Keeps the store in step with a log that a link has cut, as `mirror rejoin` does.
//!
//! The other cluster has never counted the cut events, so this store must not either. After any other truncation the
//! store may have the last trace of acknowledged events, and keeps them.

use crate::pipeline::Ingest;
use crate::store::{Source, Store};
use std::ops::Range;
use std::sync::atomic::Ordering;
use strandline_client::links::LinkState;
use strandline_client::{Error, OffsetSpec, TopicPartition};

/// The remedy for a cut that a gateway cannot follow by itself.
const REMEDY: &str = "stop this cluster's gateways and delete their stores, after you have read \
                                 the manual's page operate/mirroring, schemas and ingested events";

impl Ingest {
    /// Drops the events at `offsets`, which the log has lost, if a link has cut them. The caller rewinds the store
    /// afterwards, so an interrupted call is repeated.
    pub(crate) async fn drop_cut_events(
        &self,
        store: &dyn Store,
        partition: &TopicPartition,
        source: Source,
        offsets: Range<i64>,
    ) -> Result<(), String> {
        match self.is_cut_by_link(partition, offsets.start).await {
            Ok(true) => {}
            Err(error) if error.is_retriable() => return Err(error.to_string()),
            // The gateway may not see links, or the nodes have none.
            Ok(false) | Err(_) => return Ok(()),
        }
        // The reported point may be too early, and records before the log start offset cannot be read again.
        let starts = self.client.admin().list_offsets(vec![(partition.clone(), OffsetSpec::Earliest)]).await;
        let start =
            starts.map_err(|error| error.to_string())?.get(partition).and_then(|listed| listed.offset);
        let offsets = offsets.start.max(start.unwrap_or(0))..offsets.end;
        tracing::warn!(%partition, ?offsets, "a link has cut the log; dropping its events from the ingest store");
        let remaining = store.drop_tail(source, offsets).await.map_err(|error| error.to_string())?;
        if remaining > 0 {
            tracing::error!(%partition, remaining, "the store still counts events that a link has cut; {REMEDY}");
            self.counts_cut_events.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    async fn is_cut_by_link(&self, partition: &TopicPartition, offset: i64) -> Result<bool, Error> {
        let links = self.client.admin().links();
        for link in links.list().await? {
            let Some(topic) = link.topics.iter().find(|topic| *topic.name == *partition.topic) else {
                continue;
            };
            if topic.state != LinkState::Open {
                return Ok(true);
            }
            // A switch may have opened the topic since the cut.
            let lost = links.lost("").await?.ranges;
            return Ok(lost
                .iter()
                .any(|range| range.partition == *partition && range.first_offset == offset));
        }
        Ok(false)
    }

    /// Says how a cut has left the store different from that of the other cluster, if that is known.
    pub(crate) fn cut_problem(&self) -> Option<String> {
        let counts_cut_events = self.counts_cut_events.load(Ordering::Relaxed);
        counts_cut_events.then(|| format!("the store still counts events that a link has cut; {REMEDY}"))
    }
}
