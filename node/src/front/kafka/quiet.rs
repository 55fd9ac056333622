//! The pause of a connection after a long poll that has found nothing.
//!
//! Its consumer repeats the request at once, and waking a thread for that request costs more than serving it. So the
//! request stays in the socket until the next shared time, at which the node reads those of many consumers.
//!
//! A change of a polled partition ends the pause, so new records do not wait for it. So do a request that is
//! larger than the poll, and the end of the connection. Any other request, such as a seek or a small write,
//! waits for at most one slot (32 ms), on a connection where it might have waited for a whole poll.

use super::call::Call;
use super::encoded_response::EncodedResponse;
use super::frame::{FrameError, Frames, LENGTH_BYTES};
use super::repeated_fetch::RepeatedFetch;
use crate::env::DeferReads;
use crate::partition::FetchWaiter;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncRead;
use tokio::time::Instant;

/// Shortest poll after which a connection pauses. It is the default of `fetch.max.wait.ms`.
const POLL_MIN: Duration = Duration::from_millis(500);

/// A long poll that has waited for its whole time, and whose response has no records.
pub struct QuietPoll {
    /// Still registered with the poll's partitions.
    waiter: Arc<FetchWaiter>,
    max_wait: Duration,
    repeated: Option<RepeatedFetch>,
}

impl QuietPoll {
    /// Returns `None` if the poll is too short for a pause.
    pub fn new(max_wait: Duration, waiter: &Arc<FetchWaiter>) -> Option<Self> {
        (max_wait >= POLL_MIN).then(|| QuietPoll { waiter: waiter.clone(), max_wait, repeated: None })
    }

    /// Lets [`QuietPoll::repeat`] serve the next request, if it is the same.
    pub fn expect(&mut self, repeated: RepeatedFetch) {
        self.repeated = Some(repeated);
    }

    /// Serves the connection's next request if it repeats this poll, with the same result. It may wait even if it then
    /// returns `None`.
    pub async fn repeat(&mut self, call: &Call) -> Option<EncodedResponse> {
        let repeated = self.repeated.as_mut()?;
        let epoch = repeated.next_epoch(call)?;
        repeated.respond(call, epoch, self.max_wait, &self.waiter).await
    }

    /// Begins the pause after a poll of `frame_bytes`, and returns the wait for its end. Call it before the response is
    /// written, because the next request may follow at once.
    pub fn pause<R: AsyncRead + DeferReads + Unpin>(
        &self,
        frames: &mut Frames<R>,
        frame_bytes: usize,
        until: Instant,
    ) -> impl Future<Output = Result<(), FrameError>> {
        let pauses = frames.is_empty();
        if pauses {
            frames.set_low_water_mark(LENGTH_BYTES + frame_bytes + 1);
        }
        async move {
            if !pauses {
                return Ok(());
            }
            tokio::select! {
                biased;
                () = tokio::time::sleep_until(until) => {}
                // The session's next request may already wait, on another connection.
                () = self.waiter.woken() => self.waiter.wake(),
                read = frames.read_some() => {
                    read?;
                }
            }
            frames.set_low_water_mark(1);
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::front::receiving::Budget;
    use futures::FutureExt;
    use parking_lot::Mutex;
    use std::io;
    use std::pin::Pin;
    use std::task::{Context, Poll};
    use tokio::io::ReadBuf;

    const PAUSE: Duration = Duration::from_millis(32);

    /// A connection without bytes, which records its low-water marks.
    struct SilentSocket(Arc<Mutex<Vec<usize>>>);

    impl AsyncRead for SilentSocket {
        fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, _: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
            Poll::Pending
        }
    }

    impl DeferReads for SilentSocket {
        fn set_low_water_mark(&mut self, bytes: usize) {
            self.0.lock().push(bytes);
        }
    }

    /// Returns the time of the pause after a poll, and the marks that it has set.
    async fn pause(waiter: &Arc<FetchWaiter>, frame_bytes: usize) -> (Duration, Vec<usize>) {
        let marks = Arc::new(Mutex::default());
        let mut frames =
            Frames::new(SilentSocket(marks.clone()), 100, Budget::new(1 << 20, Default::default()));
        let began = Instant::now();
        let poll = QuietPoll::new(POLL_MIN, waiter).unwrap();
        poll.pause(&mut frames, frame_bytes, began + PAUSE).await.unwrap();
        (began.elapsed(), marks.lock().clone())
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_long_poll_is_followed_by_a_pause() {
        let waiter = FetchWaiter::new();
        assert_eq!(pause(&waiter, 60).await, (PAUSE, vec![65, 1]));
        assert!(QuietPoll::new(POLL_MIN / 2, &waiter).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_ends_the_pause_and_still_wakes_the_next_poll() {
        let waiter = FetchWaiter::new();
        let change = async {
            tokio::time::sleep(PAUSE / 2).await;
            waiter.wake();
        };
        let (paused, ()) = tokio::join!(pause(&waiter, 60), change);
        assert_eq!(paused, (PAUSE / 2, vec![65, 1]));
        assert!(waiter.woken().now_or_never().is_some());
    }
}
