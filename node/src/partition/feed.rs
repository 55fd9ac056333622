//! The leader's side of one follower's replication stream: its outstanding request and reads from disk for
//! it.

use crate::partition::replica::ReplicaSession;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_record::{BrokerId, Offset};
use strandline_storage::ReadError;
use tokio::sync::OwnedSemaphorePermit;

/// State of one follower on its replication stream.
pub struct Feed {
    pub session: Arc<ReplicaSession>,
    pub outstanding: Option<OutstandingFetch>,
    /// Whether the last request asked for records that were visible when the response before it was sent.
    /// Newer ones do not count, since a busy log always has some.
    pub lags: bool,
    /// The request for which data is read from disk, and the state of that read.
    cold: Option<(OutstandingFetch, ColdRead)>,
    /// Offsets sent on this stream. Those sent on an earlier stream may never have arrived.
    pub sent_high_watermark: Offset,
    pub sent_log_start: Offset,
}

type Batches = Result<Vec<Bytes>, ReadError>;

/// State of a read from disk.
pub enum ColdRead {
    UnderWay,
    /// The result, with the permit that limits the reads of one stream.
    Done(Batches, OwnedSemaphorePermit),
}

impl Feed {
    fn new(session: Arc<ReplicaSession>) -> Self {
        Feed {
            session,
            outstanding: None,
            lags: true,
            cold: None,
            sent_high_watermark: Offset::ZERO,
            sent_log_start: Offset::ZERO,
        }
    }

    /// Notes a request. `high_watermark` is that of the leader.
    pub fn requested(&mut self, request: OutstandingFetch, high_watermark: Offset) {
        // Nothing was sent on a new stream.
        let visible =
            if self.sent_high_watermark > Offset::ZERO { self.sent_high_watermark } else { high_watermark };
        self.lags = request.from < visible;
        self.outstanding = Some(request);
    }

    /// Takes the finished read for this request, or says that it is under way. Drops a read for an older
    /// request.
    pub fn take_cold(&mut self, request: OutstandingFetch) -> Option<ColdRead> {
        match self.cold.take_if(|(of, read)| *of != request || matches!(read, ColdRead::Done(..))) {
            Some((of, read)) => (of == request).then_some(read),
            None => self.cold.as_ref().map(|_| ColdRead::UnderWay),
        }
    }

    /// Notes that the disk is read for this request. Returns `false` if that was already the case.
    pub fn begin_cold(&mut self, request: OutstandingFetch) -> bool {
        let is_new = self.cold.as_ref().is_none_or(|(of, _)| *of != request);
        if is_new {
            self.cold = Some((request, ColdRead::UnderWay));
        }
        is_new
    }

    /// Stores the result of a read, unless the follower has sent another request since.
    pub fn end_cold(&mut self, request: OutstandingFetch, batches: Batches, place: OwnedSemaphorePermit) {
        if let Some((of, cold)) = &mut self.cold
            && *of == request
        {
            *cold = ColdRead::Done(batches, place);
        }
    }

    /// Returns the follower's state on this stream. A newer stream starts with fresh state; `None` means that
    /// this stream is older than the follower's current one, so its messages no longer count.
    pub fn on<'a>(
        feeds: &'a mut BTreeMap<BrokerId, Feed>,
        session: &Arc<ReplicaSession>,
    ) -> Option<&'a mut Feed> {
        let feed = feeds.entry(session.broker).or_insert_with(|| Feed::new(session.clone()));
        if feed.session.number < session.number {
            *feed = Feed::new(session.clone());
        }
        Arc::ptr_eq(&feed.session, session).then_some(feed)
    }

    /// Whether the follower has a request outstanding and has not been sent these offsets yet.
    pub fn has_unsent_offsets(&self, high_watermark: Offset, log_start: Offset) -> bool {
        self.outstanding.is_some()
            && (self.sent_high_watermark < high_watermark || self.sent_log_start < log_start)
    }
}

/// A follower's request without a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutstandingFetch {
    pub number: u64,
    pub from: Offset,
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_record::BrokerEpoch;

    #[test]
    fn offsets_are_sent_again_on_a_new_stream() {
        let session = || Arc::new(ReplicaSession::new(BrokerId(2), BrokerEpoch(7)));
        let older = session();
        let newer = session();
        let mut feeds = BTreeMap::new();
        let offsets = (Offset(6), Offset(1));
        let outstanding = Some(OutstandingFetch { number: 1, from: Offset(6) });

        let feed = Feed::on(&mut feeds, &older).unwrap();
        assert!(!feed.has_unsent_offsets(offsets.0, offsets.1), "it has not asked");
        feed.outstanding = outstanding;
        assert!(feed.has_unsent_offsets(offsets.0, offsets.1));
        (feed.sent_high_watermark, feed.sent_log_start) = offsets;
        assert!(!Feed::on(&mut feeds, &older).unwrap().has_unsent_offsets(offsets.0, offsets.1));

        let feed = Feed::on(&mut feeds, &newer).unwrap();
        feed.outstanding = outstanding;
        assert!(
            feed.has_unsent_offsets(offsets.0, offsets.1),
            "what was sent on the older stream may be lost"
        );
        assert!(Feed::on(&mut feeds, &older).is_none(), "a late message of the older stream");
        assert!(Arc::ptr_eq(&feeds[&newer.broker].session, &newer));
    }

    #[test]
    fn a_follower_lags_until_it_has_what_was_visible_at_the_last_response() {
        let mut feed = Feed::new(Arc::new(ReplicaSession::new(BrokerId(2), BrokerEpoch(7))));
        let mut lags = |from, sent: Option<i64>, high_watermark| {
            feed.sent_high_watermark = sent.map_or(feed.sent_high_watermark, Offset);
            feed.requested(OutstandingFetch { number: 1, from: Offset(from) }, Offset(high_watermark));
            feed.lags
        };
        assert!(lags(0, None, 100), "the first request on this stream");
        assert!(lags(40, Some(100), 100));
        assert!(!lags(105, Some(105), 200), "only new records are missing");
        assert!(lags(150, Some(200), 200), "it does not keep up");
    }
}
