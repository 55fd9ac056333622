//! Watches the share of bad events of each tenant, on the gateway that is responsible for the webhook. The state is
//! in the outbox, so the next gateway does not report the same change again.

use super::delivery::Webhook;
use super::message::{Crossing, Message};
use super::outbox::{Alarm, Key, MAX_ALARMS, MAX_PENDING, Undelivered, add_message};
use super::rule::{Measure, Threshold};
use crate::pipeline::Stage;
use crate::store::Totals;
use crate::tenant::Tenant;
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

/// Interval between evaluations.
const INTERVAL: Duration = Duration::from_secs(2);
const MINUTE_MS: i64 = 60_000;
/// Time after a recovery in which a limit is not reported as exceeded, so that a share close to it causes at most
/// two messages a minute.
const QUIET_MS: i64 = MINUTE_MS;

impl Threshold {
    /// The arrival times that count: the current minute and [`minutes`](Self::minutes) whole ones before it.
    fn window(&self, now_ms: i64) -> Range<i64> {
        let minute = now_ms.div_euclid(MINUTE_MS);
        (minute - i64::from(self.minutes)) * MINUTE_MS..(minute + 1) * MINUTE_MS
    }

    /// Numbers of bad events and of all events. Duplicates do not count.
    fn measure(&self, totals: Totals) -> (u64, u64) {
        let count = match self.of {
            Measure::Rejected => totals.rejected,
            Measure::Failed => totals.failed,
        };
        (count, totals.processed + totals.rejected + totals.failed)
    }

    /// The next state, if it differs. Too few events do not raise an alarm, but do not end one either.
    fn next(&self, alarm: Alarm, (count, total): (u64, u64), now_ms: i64) -> Option<Alarm> {
        let is_above = self.percent.is_exceeded_by(count, total);
        let changes = match alarm.is_exceeded() {
            true => !is_above,
            false => {
                is_above && total >= self.min_events && now_ms.saturating_sub(alarm.changed_ms) >= QUIET_MS
            }
        };
        changes.then(|| Alarm { sequence: alarm.sequence.wrapping_add(1), changed_ms: now_ms })
    }
}

/// Evaluates the threshold of a webhook, if it has one. Never returns.
pub(super) async fn watch(webhook: &Webhook) -> ! {
    loop {
        tokio::time::sleep(INTERVAL).await;
        if let Some(threshold) = &webhook.rule.threshold
            && let Err(error) = evaluate(webhook, threshold).await
        {
            tracing::debug!(webhook = webhook.rule.name, %error, "could not evaluate a threshold");
        }
    }
}

async fn evaluate(webhook: &Webhook, threshold: &Threshold) -> Result<(), String> {
    let (ingest, rule) = (&webhook.ingest, &webhook.rule);
    let Stage::Open(store) = ingest.stage() else { return Ok(()) };
    // An empty window in a store that lacks events is no recovery.
    if ingest.store_is_up() != Some(true) || ingest.progress.missing_records() > 0 {
        return Ok(());
    }
    let now_ms = ingest.client.now_ms();
    let totals =
        store.tenant_totals(Some(threshold.window(now_ms))).await.map_err(|error| error.to_string())?;
    webhook.outbox().refresh().await.map_err(|error| error.to_string())?;
    let records = webhook.outbox().inspect(&rule.name, |state| {
        let mut records = Vec::new();
        let Some(registration) = state.registration else { return records };
        let (mut pending, mut alarms) = (state.pending.len(), state.alarms.len());
        let tenants: BTreeSet<&Tenant> = totals.keys().chain(state.alarms.keys()).collect();
        for tenant in tenants {
            let known = state.alarms.get(tenant).copied();
            if !rule.covers(tenant) {
                records.extend(known.map(|_| Key::Alarm(tenant.as_str()).remove(&rule.name)));
                continue;
            }
            let (count, total) = threshold.measure(totals.get(tenant).copied().unwrap_or_default());
            let Some(alarm) = threshold.next(known.unwrap_or_default(), (count, total), now_ms) else {
                continue;
            };
            // Messages about events stop at `MAX_PENDING`, which leaves room for these.
            if pending >= 2 * MAX_PENDING || (known.is_none() && alarms >= MAX_ALARMS) {
                continue;
            }
            (pending, alarms) = (pending + 1, alarms + usize::from(known.is_none()));
            let (since_ms, sequence) = (registration.since_ms, alarm.sequence);
            let crossing = Crossing { threshold, tenant, since_ms, sequence, count, total };
            let message = Message::crossing(&rule.name, &crossing, now_ms);
            records.extend(add_message(&rule.name, &message, &Undelivered::new(&message)));
            records.push(Key::Alarm(tenant.as_str()).set(&rule.name, &alarm));
        }
        records
    });
    webhook.outbox().write(records).await.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_reported_once_when_exceeded_and_once_at_recovery() {
        let (threshold, mut alarm) = (Threshold::default(), Alarm::default());
        for (second, count, total, sequence, why) in [
            (100, 50, 99, 0, "too few events"),
            (101, 1, 100, 0, "1 % is not more than 1 %"),
            (102, 2, 101, 1, "exceeded"),
            (103, 90, 200, 1, "still exceeded"),
            (104, 5, 5, 1, "few events, but all are bad"),
            (105, 0, 0, 2, "the bad events have left the window"),
            (164, 50, 100, 2, "too soon after the recovery"),
            (165, 50, 100, 3, "exceeded again"),
        ] {
            alarm = threshold.next(alarm, (count, total), second * 1000).unwrap_or(alarm);
            assert_eq!(alarm.sequence, sequence, "{why}");
        }
    }

    #[test]
    fn the_window_has_whole_minutes_and_includes_the_present() {
        assert_eq!(Threshold::default().window(10 * MINUTE_MS + 1), 5 * MINUTE_MS..11 * MINUTE_MS);
    }
}
