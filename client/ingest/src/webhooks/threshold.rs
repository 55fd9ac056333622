//! Watches the share of bad events of each tenant, on the gateway that is responsible for the webhook. The state is
//! in the outbox, so the next gateway does not report the same change again.
//!
//! A window is evaluated only when the store has all of its events. With more than 10 s of lag, that happens at most
//! once a minute.

use super::delivery::Webhook;
use super::message::{Crossing, Message};
use super::outbox::{Alarm, Key, MAX_ALARMS, MAX_PENDING, Undelivered, add_message};
use super::rule::{Measure, Threshold};
use crate::pipeline::Stage;
use crate::progress::Progress;
use crate::store::{Source, Totals};
use crate::tenant::Tenant;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

/// Interval between evaluations.
const INTERVAL: Duration = Duration::from_secs(2);
/// Lag of the store from which on only whole minutes are evaluated.
const MAX_LAG: Duration = Duration::from_secs(10);
const MINUTE_MS: i64 = 60_000;
/// Time after a recovery in which a limit is not reported as exceeded, so that a share close to it causes at most
/// two messages a minute.
const QUIET_MS: i64 = MINUTE_MS;

impl Threshold {
    /// The arrival times that count: the current minute and [`minutes`](Self::minutes) whole ones before it.
    fn window(&self, wall_ms: i64) -> Range<i64> {
        let minute = wall_ms.div_euclid(MINUTE_MS);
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
    fn next(&self, alarm: Alarm, (count, total): (u64, u64), wall_ms: i64) -> Option<Alarm> {
        let is_above = self.percent.is_exceeded_by(count, total);
        let changes = match alarm.is_exceeded() {
            true => !is_above,
            false => {
                is_above && total >= self.min_events && wall_ms.saturating_sub(alarm.changed_ms) >= QUIET_MS
            }
        };
        changes.then(|| Alarm { sequence: alarm.sequence.wrapping_add(1), changed_ms: wall_ms })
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

/// Waits until the store has all records that the log has now. `ends` looks up the end offsets; `None` if it fails.
async fn catch_up<F>(progress: &Progress, ends: impl Fn() -> F) -> Option<()>
where
    F: Future<Output = Option<BTreeMap<Source, i64>>>,
{
    let mut wanted = ends().await?;
    wanted.retain(|_, end| *end > 0);
    while let Some((source, end)) = wanted.pop_first() {
        while tokio::time::timeout(INTERVAL, progress.reach(source, end)).await.is_err() {
            // The topic may have been truncated or deleted.
            if ends().await?.get(&source).is_none_or(|now| *now < end) {
                return None;
            }
        }
    }
    Some(())
}

async fn evaluate(webhook: &Webhook, threshold: &Threshold) -> Result<(), String> {
    let ingest = &webhook.ingest;
    let rule = &webhook.rule;
    let Stage::Open(store) = ingest.stage() else { return Ok(()) };
    // An empty window in a store that lacks events is no recovery. And a store that lags gets the few rejected events
    // sooner than the many others, which is no alarm.
    let window = threshold.window(ingest.client.now_ms());
    let ends = move || async move {
        let topics = ingest.topics.get().await.ok()??;
        ingest.topics.ends(&topics).await
    };
    let caught_up = match tokio::time::timeout(MAX_LAG, catch_up(&ingest.progress, ends)).await {
        Ok(caught_up) => caught_up,
        Err(_) => {
            let rest_ms = (window.end - ingest.client.now_ms()).clamp(0, MINUTE_MS);
            tokio::time::sleep(Duration::from_millis(rest_ms.unsigned_abs())).await;
            catch_up(&ingest.progress, ends).await
        }
    };
    caught_up.ok_or("the ends of the topics are unknown")?;
    let is_complete = || ingest.store_is_up() == Some(true) && ingest.progress.missing_records() == 0;
    if !is_complete() {
        return Ok(());
    }
    let wall_ms = ingest.client.now_ms();
    let totals = store.tenant_totals(Some(window)).await.map_err(|error| error.to_string())?;
    // The store may have been emptied meanwhile, also by another gateway.
    ingest.progress.refresh(&*store).await.map_err(|error| error.to_string())?;
    if !is_complete() {
        return Ok(());
    }
    webhook.outbox().refresh().await.map_err(|error| error.to_string())?;
    let records = webhook.outbox().inspect(&rule.name, |state| {
        let mut records = Vec::new();
        let Some(registration) = state.registration else { return records };
        let mut pending = state.pending.len();
        let mut alarms = state.alarms.len();
        let tenants: BTreeSet<&Tenant> = totals.keys().chain(state.alarms.keys()).collect();
        for tenant in tenants {
            let known = state.alarms.get(tenant).copied();
            if !rule.covers(tenant) {
                records.extend(known.map(|_| Key::Alarm(tenant.as_str()).remove(&rule.name)));
                continue;
            }
            let (count, total) = threshold.measure(totals.get(tenant).copied().unwrap_or_default());
            let Some(alarm) = threshold.next(known.unwrap_or_default(), (count, total), wall_ms) else {
                continue;
            };
            // Messages about events stop at `MAX_PENDING`, which leaves room for these.
            if pending >= 2 * MAX_PENDING || (known.is_none() && alarms >= MAX_ALARMS) {
                continue;
            }
            (pending, alarms) = (pending + 1, alarms + usize::from(known.is_none()));
            let since_ms = registration.since_ms;
            let sequence = alarm.sequence;
            let crossing = Crossing { threshold, tenant, since_ms, sequence, count, total };
            let message = Message::crossing(&rule.name, &crossing, wall_ms);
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
        let threshold = Threshold::default();
        let mut alarm = Alarm::default();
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

    #[tokio::test]
    async fn an_evaluation_waits_for_the_store_but_not_for_empty_or_deleted_partitions() {
        let source = |partition| Source { topic_id: [0; 16], partition };
        let ends = BTreeMap::from([(source(0), 0), (source(1), 5), (source(2), 900)]);
        let progress = Progress::default();
        progress.advance([(source(1), 5), (source(2), 100)]);
        let once = std::cell::Cell::new(Some(ends.clone()));
        assert_eq!(
            catch_up(&progress, || std::future::ready(Some(once.take().unwrap_or_default()))).await,
            None
        );
        let mut waiting = std::pin::pin!(catch_up(&progress, || std::future::ready(Some(ends.clone()))));
        assert!(tokio::time::timeout(Duration::from_millis(10), &mut waiting).await.is_err());
        progress.advance([(source(2), 900)]);
        assert_eq!(waiting.await, Some(()));
    }

    #[test]
    fn the_window_has_whole_minutes_and_includes_the_present() {
        assert_eq!(Threshold::default().window(10 * MINUTE_MS + 1), 5 * MINUTE_MS..11 * MINUTE_MS);
    }
}
