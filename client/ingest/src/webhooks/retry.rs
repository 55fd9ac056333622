//! Decides when to call a receiver: the schedule of one message, and the throttle for all messages of a webhook.
//!
//! Both delays double. Random jitter shortens the delay of a message by up to half.

use super::config::WebhooksConfig;
use super::outbox::Undelivered;
use super::sender::{Cause, Failure};
use rand::rngs::StdRng;
use std::time::Duration;
use strandline_client::backoff::{Backoff, BackoffPolicy};
use tokio::time::Instant;

/// Maximum number of concurrent calls of one webhook.
const MAX_CALLS: usize = 16;
/// Pauses while a receiver is unavailable, unless the retry delays of messages are shorter.
const PAUSE: BackoffPolicy =
    BackoffPolicy { first: Duration::from_millis(500), max: Duration::from_secs(30) };

/// The state of a message after an attempt has failed. While the dead-letter queue has no room, retries go on.
pub(super) fn after_failure(
    before: Undelivered,
    failure: &Failure,
    config: &WebhooksConfig,
    dead_letter_queue_has_room: bool,
    wall_ms: i64,
    rng: &mut StdRng,
) -> Undelivered {
    let attempts = before.attempts.saturating_add(1);
    let mut backoff = Backoff::new(config.backoff());
    let delay = (0..attempts.min(config.attempts)).map(|_| backoff.next(rng)).last().unwrap_or_default();
    let delay = match failure.cause {
        // The whole webhook is stopped. The message is sent as soon as it is resumed.
        Cause::Gone => Some(Duration::ZERO),
        _ if attempts >= config.attempts && dead_letter_queue_has_room => None,
        _ => Some(delay.max(failure.retry_after.unwrap_or_default())),
    };
    Undelivered {
        attempts,
        error: Some(failure.error.clone()),
        changed_ms: wall_ms,
        due_ms: delay.map(|delay| wall_ms + delay.as_millis() as i64),
        ..before
    }
}

/// Limits the calls of one webhook. An unavailable receiver gets one call at a time with growing pauses, so a
/// backlog stays in the log and does not use up the attempts of its messages.
pub(super) struct Throttle {
    calls: usize,
    paused_until: Instant,
    pauses: Backoff,
}

impl Throttle {
    pub(super) fn new(config: &WebhooksConfig, now: Instant) -> Throttle {
        let limit = config.backoff();
        let pauses = BackoffPolicy { first: PAUSE.first.min(limit.first), max: PAUSE.max.min(limit.max) };
        Throttle { calls: 1, paused_until: now, pauses: Backoff::new(pauses) }
    }

    /// Number of calls that may be running.
    pub(super) fn calls(&self, now: Instant) -> usize {
        if now < self.paused_until { 0 } else { self.calls }
    }

    /// Takes the result of a call into account.
    pub(super) fn observe(&mut self, result: &Result<(), Failure>, now: Instant, rng: &mut StdRng) {
        let is_paused = now < self.paused_until;
        match result {
            Err(Failure { cause: Cause::Unavailable, retry_after, .. }) => {
                // Calls that fail together count as one failure.
                let own = if is_paused { Duration::ZERO } else { self.pauses.next(rng) };
                self.paused_until = self.paused_until.max(now + own.max(retry_after.unwrap_or_default()));
                self.calls = 1;
            }
            _ if is_paused => {}
            Err(_) => self.pauses.reset(),
            Ok(()) => {
                self.pauses.reset();
                self.calls = MAX_CALLS.min(self.calls + 1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::message::Message;
    use super::*;
    use crate::tenant::Tenant;
    use rand::SeedableRng;

    fn failure(cause: Cause, retry_after_s: Option<u64>) -> Failure {
        Failure { cause, error: "no".into(), retry_after: retry_after_s.map(Duration::from_secs) }
    }

    #[test]
    fn a_message_is_retried_for_about_a_day_and_then_goes_to_the_dead_letter_queue_if_that_has_room() {
        let config = WebhooksConfig::default();
        let mut rng = StdRng::seed_from_u64(1);
        let mut state = Undelivered::new(&Message::test("a", &Tenant::default(), 0, 0));
        let refused = failure(Cause::Refused, None);
        let first = after_failure(state.clone(), &refused, &config, true, 0, &mut rng);
        assert!((2_500..=5_000).contains(&first.due_ms.unwrap()));
        let slowed = failure(Cause::Unavailable, Some(60));
        assert_eq!(after_failure(state.clone(), &slowed, &config, true, 0, &mut rng).due_ms, Some(60_000));
        while let Some(wall_ms) = state.due_ms {
            state = after_failure(state, &refused, &config, true, wall_ms, &mut rng);
        }
        assert_eq!(state.attempts, 20);
        assert!((17..=34).contains(&(state.changed_ms / 3_600_000)), "{state:?}");
        assert!(after_failure(state, &refused, &config, false, 0, &mut rng).due_ms.is_some());
    }

    #[test]
    fn only_an_unavailable_receiver_pauses_the_other_messages() {
        let now = Instant::now();
        let mut rng = StdRng::seed_from_u64(1);
        let mut throttle = Throttle::new(&WebhooksConfig::default(), now);
        (0..100).for_each(|_| throttle.observe(&Ok(()), now, &mut rng));
        throttle.observe(&Err(failure(Cause::Refused, None)), now, &mut rng);
        assert_eq!(throttle.calls(now), MAX_CALLS);
        (0..MAX_CALLS).for_each(|_| throttle.observe(&Err(failure(Cause::Unavailable, None)), now, &mut rng));
        assert_eq!((throttle.calls(now), throttle.calls(now + PAUSE.first)), (0, 1));
        throttle.observe(&Err(failure(Cause::Unavailable, Some(90))), now, &mut rng);
        throttle.observe(&Ok(()), now, &mut rng);
        let after = |seconds| throttle.calls(now + Duration::from_secs(seconds));
        assert_eq!((after(89), after(90)), (0, 1));
    }
}
