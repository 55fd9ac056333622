//! The fetch that a quiet consumer repeats: it names no partition, and differs from the last one only in its session's
//! epoch. If no partition changes during its wait, it gets the last response again, without being decoded.
//!
//! Invariant: the session is as the last request of this connection left it, with all partitions settled. Any request
//! on another connection would have used up the epoch.

use super::api::NONE;
use super::call::Call;
use super::encoded_response::{EncodedResponse, Piece};
use super::frame::LENGTH_BYTES;
use crate::partition::FetchWaiter;
use crate::service::FetchWait;
use bytes::BytesMut;
use std::ops::Range;
use std::time::Duration;

/// From this version on, a request does not begin with a replica id.
const REPLICA_STATE: i16 = 15;
/// Position of the correlation id in a response.
const CORRELATION: Range<usize> = LENGTH_BYTES..LENGTH_BYTES + 4;

/// A request without partitions, and its response without partitions.
pub struct RepeatedFetch {
    version: i16,
    /// The body of the last request.
    request: Box<[u8]>,
    response: Box<[u8]>,
    session: i32,
    /// The `Image::access_changed_at` for which the partitions were settled.
    access_changed_at: u64,
}

impl RepeatedFetch {
    /// Keeps the request of `call` and its response.
    pub fn new(call: &Call, response: &EncodedResponse, session: i32, access_changed_at: u64) -> Self {
        RepeatedFetch {
            version: call.version,
            request: call.body().into(),
            response: response.pieces().filter_map(Piece::in_memory).flatten().copied().collect(),
            session,
            access_changed_at,
        }
    }

    /// Returns the epoch of a request that repeats this one with the next epoch, under the same access rules.
    pub fn next_epoch(&self, call: &Call) -> Option<i32> {
        if call.version != self.version || call.context().image().access_changed_at != self.access_changed_at
        {
            return None;
        }
        let (head, last_epoch, tail) = split_at_epoch(&self.request, self.version)?;
        let epoch = last_epoch.checked_add(1)?;
        (split_at_epoch(call.body(), self.version)? == (head, epoch, tail)).then_some(epoch)
    }

    /// Waits as the request asks. Returns `None` if it must be served like any other, because a partition or the session
    /// has changed.
    pub async fn respond(
        &mut self,
        call: &Call,
        epoch: i32,
        max_wait: Duration,
        waiter: &FetchWaiter,
    ) -> Option<EncodedResponse> {
        let context = call.context();
        let deadline = context.clock.shared_deadline(max_wait.min(FetchWait::MAX_WAIT));
        if tokio::time::timeout_at(deadline, waiter.woken()).await.is_ok() {
            // The request that has the session now may be one of another connection.
            waiter.wake();
            return None;
        }
        if !call.front.sessions.lock().repeat(self.session, epoch, context.now_ms()) {
            return None;
        }
        call.connection.referrals.note_codes([NONE]);
        self.request.copy_from_slice(call.body());
        let mut response = BytesMut::from(&self.response[..]);
        response[CORRELATION].copy_from_slice(&call.correlation().to_be_bytes());
        Some(EncodedResponse::new(response, Vec::new()))
    }
}

/// Splits the body of a request into its session's epoch, and the bytes before and after it.
fn split_at_epoch(body: &[u8], version: i16) -> Option<(&[u8], i32, &[u8])> {
    // The epoch follows the maximum wait, two sizes, the isolation level and the session's id.
    let position = if version >= REPLICA_STATE { 17 } else { 21 };
    let (head, rest) = body.split_at_checked(position)?;
    let (epoch, tail) = rest.split_first_chunk()?;
    Some((head, i32::from_be_bytes(*epoch), tail))
}

#[cfg(test)]
mod tests {
    use super::*;
    use kafka_protocol::messages::FetchRequest;
    use kafka_protocol::protocol::Encodable;

    #[test]
    fn the_epoch_is_found_in_every_version_with_sessions() {
        for version in 7..=18 {
            let mut body = BytesMut::new();
            FetchRequest::default().with_session_epoch(0x0102_0304).encode(&mut body, version).unwrap();
            assert_eq!(split_at_epoch(&body, version).unwrap().1, 0x0102_0304, "version {version}");
        }
    }
}
