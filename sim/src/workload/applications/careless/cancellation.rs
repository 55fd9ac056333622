//! Callers that stop polling a future at one of its `await`s.

use rand::RngExt;
use rand::rngs::StdRng;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Longest wait for the wake-ups that lead to the drawn number of polls.
const POLLING_MAX: Duration = Duration::from_millis(500);

/// The point at which a caller gives up a future.
#[derive(Clone, Copy, Debug)]
pub struct Cancellation {
    /// At least 1.
    polls: u32,
    /// Time between the last poll and the drop. A response may arrive in it, and is then never read.
    idle: Duration,
}

impl Cancellation {
    pub fn draw(rng: &mut StdRng) -> Cancellation {
        // Most calls end within a few polls.
        let most = if rng.random_bool(0.7) { 2 } else { 8 };
        let polls = rng.random_range(1..=most);
        let idle_ms = if rng.random_bool(0.5) { 0 } else { rng.random_range(1..200) };
        Cancellation { polls, idle: Duration::from_millis(idle_ms) }
    }

    /// Polls a future up to this point, and leaves it to the caller. Returns `None` if it has not ended.
    pub async fn poll<F: Future + ?Sized>(self, mut future: Pin<&mut F>) -> Option<F::Output> {
        let mut left = self.polls;
        let polling = poll_fn(|cx| {
            left -= 1;
            match future.as_mut().poll(cx) {
                Poll::Ready(output) => Poll::Ready(Some(output)),
                Poll::Pending if left == 0 => Poll::Ready(None),
                Poll::Pending => Poll::Pending,
            }
        });
        timeout(POLLING_MAX, polling).await.ok().flatten()
    }

    /// Polls a future up to this point, and drops it. Returns `None` if it has not ended.
    pub async fn apply<F: Future>(self, future: F) -> Option<F::Output> {
        let mut future = pin!(future);
        let output = self.poll(future.as_mut()).await;
        if output.is_none() && !self.idle.is_zero() {
            sleep(self.idle).await;
        }
        output
    }
}

/// Awaits half of the futures, and gives the others up at a drawn point. Returns `None` if the future has not ended.
pub async fn maybe_cancel<F: Future>(rng: &mut StdRng, future: F) -> Option<F::Output> {
    if rng.random_bool(0.5) { Some(future.await) } else { Cancellation::draw(rng).apply(future).await }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_future_is_dropped_at_the_await_that_its_last_poll_reaches() {
        for polls in 1..=4 {
            let mut reached = 0;
            let three_awaits = async {
                for _ in 0..3 {
                    reached += 1;
                    sleep(Duration::from_millis(10)).await;
                }
            };
            let output = Cancellation { polls, idle: Duration::from_secs(1) }.apply(three_awaits).await;
            assert_eq!((reached, output.is_some()), (polls.min(3), polls == 4));
        }
    }
}
