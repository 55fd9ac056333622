//! One deadline for all steps of a call.
//!
//! A call that looks a topic up and then asks its leader must not get the timeout twice. It runs its steps in
//! [`Inner::operation`], and each retry loop takes its limit from [`Inner::deadline`]. The loops end by themselves, so
//! their errors keep the last cause and say whether the call may have taken effect.

use crate::inner::Inner;
use tokio::time::Instant;

tokio::task_local! {
    static DEADLINE: Instant;
}

impl Inner {
    /// Returns the deadline of a step that begins now.
    pub(crate) fn deadline(&self) -> Instant {
        let own = Instant::now() + self.options.operation_timeout;
        DEADLINE.try_with(|outer| own.min(*outer)).unwrap_or(own)
    }

    /// Runs steps that share one operation timeout.
    pub(crate) fn operation<F: Future>(&self, steps: F) -> impl Future<Output = F::Output> + use<F> {
        until(self.deadline(), steps)
    }
}

/// Runs steps whose retries end at `deadline`.
pub(crate) fn until<F: Future>(deadline: Instant, steps: F) -> impl Future<Output = F::Output> {
    DEADLINE.scope(deadline, steps)
}
