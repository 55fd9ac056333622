//! Timeouts of idle connections.
//!
//! hyper has one timeout for the head of a request, which also runs between requests. Proxies keep idle
//! connections open for a minute and more. If the gateway closed them first, a proxy could send its next
//! request on a closed connection, and its client would see a 502. So the timeout is long until the first
//! byte of a request head arrives, and short from then on.

use crate::throttled_connection::ReadControl;
use futures::future::BoxFuture;
use hyper::rt::{Sleep, Timer};
use parking_lot::Mutex;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use strandline_limits::{CloseReason, ConnectionPressure};
use tokio::time::Instant;

/// Shortest idle timeout; longer than the 60 s for which load balancers keep idle connections. It applies when
/// connections run out, and where clients must log in, which they do with each request.
pub(crate) const IDLE_MIN: Duration = Duration::from_secs(75);

/// The timer of one connection, which hyper uses for the head timeout.
pub(crate) struct HeadTimer {
    control: ReadControl,
    pressure: ConnectionPressure,
    /// Time from the first to the last byte of a request head.
    limit: Duration,
}

struct HeadSleep {
    control: ReadControl,
    limit: Duration,
    has_begun: bool,
    /// In a mutex only because hyper wants a timer that is `Sync`.
    late: Mutex<BoxFuture<'static, CloseReason>>,
}

impl HeadTimer {
    pub(crate) fn new(control: ReadControl, pressure: ConnectionPressure, limit: Duration) -> Self {
        HeadTimer { control, pressure, limit }
    }
}

impl Timer for HeadTimer {
    fn sleep(&self, idle: Duration) -> Pin<Box<dyn Sleep>> {
        self.control.wait_for_head();
        Box::pin(HeadSleep {
            control: self.control.clone(),
            limit: self.limit,
            has_begun: false,
            late: Mutex::new(Box::pin(self.pressure.clone().silence(IDLE_MIN, idle))),
        })
    }

    /// hyper calls this when it begins to wait for a request head.
    fn sleep_until(&self, deadline: std::time::Instant) -> Pin<Box<dyn Sleep>> {
        self.sleep(deadline.saturating_duration_since(self.now()))
    }

    fn now(&self) -> std::time::Instant {
        Instant::now().into()
    }
}

impl Sleep for HeadSleep {}

impl Future for HeadSleep {
    type Output = ();

    /// hyper polls this after each read that did not complete the head.
    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = self.get_mut();
        let late = this.late.get_mut();
        if !this.has_begun && this.control.head_has_begun() {
            this.has_begun = true;
            let limit = tokio::time::sleep(this.limit);
            *late = Box::pin(async move {
                limit.await;
                CloseReason::SlowRequest
            });
        }
        let reason = ready!(late.as_mut().poll(cx));
        // A future must not be polled after its end.
        *late = Box::pin(std::future::ready(reason));
        this.control.disconnect().order(reason);
        Poll::Ready(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use tokio::sync::Semaphore;

    const LIMIT: Duration = Duration::from_secs(15);
    const IDLE: Duration = Duration::from_secs(600);

    #[tokio::test(start_paused = true)]
    async fn idle_connections_stay_open_while_there_are_enough_but_a_request_head_must_arrive_quickly() {
        let control = ReadControl::default();
        let slots = Arc::new(Semaphore::new(1));
        let timer = HeadTimer::new(control.clone(), ConnectionPressure::new(slots.clone(), 1), LIMIT);
        let began = Instant::now();
        timer.sleep(IDLE).await;
        assert_eq!(began.elapsed(), IDLE);
        // The next request head begins after a minute and never ends.
        let began = Instant::now();
        let mut head = timer.sleep(IDLE);
        let minute = Duration::from_secs(60);
        assert!(tokio::time::timeout(minute, &mut head).await.is_err());
        control.heard();
        head.await;
        assert_eq!(began.elapsed(), minute + LIMIT);

        let _last = slots.try_acquire().unwrap();
        let began = Instant::now();
        timer.sleep(IDLE).await;
        assert_eq!(began.elapsed(), IDLE_MIN);
    }
}
