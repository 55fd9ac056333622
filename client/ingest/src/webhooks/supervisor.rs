//! Keeps the outbox and this gateway's tasks in line with the rules, and decides which gateway delivers.
//!
//! The gateways that are able to call a webhook form a consumer group on the outbox, which has one partition. The
//! member that is assigned this partition delivers. The group stores no offsets.

use super::LocalWebhook;
use super::delivery::{Delivery, Webhook};
use super::outbox::TOPIC;
use super::roster::Roster;
use super::sender::{Sender, system_lookup};
use super::threshold;
use crate::pipeline::{Ingest, Stage};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::{AutoOffsetReset, ConsumerHandle, Error};
use strandline_gateway::extension::run_schema_work;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// Interval between reads of the outbox.
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
/// Pause after an error.
const RESTART_DELAY: Duration = Duration::from_secs(2);
/// Interval between looks at the assignment of the group.
const ASSIGNMENT_INTERVAL: Duration = Duration::from_millis(200);
/// Time that a task gets to save its progress and leave its group.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The task of a webhook that this gateway is able to call.
struct Task {
    stop: CancellationToken,
    handle: AbortOnDropHandle<()>,
}

/// Runs the webhooks of the cluster's rules until `stop`.
pub(crate) async fn run(ingest: Arc<Ingest>, stop: CancellationToken) {
    let mut tasks = BTreeMap::new();
    stop.run_until_cancelled(supervise(&ingest, &mut tasks)).await;
    end(tasks.into_values().collect()).await;
}

async fn supervise(ingest: &Arc<Ingest>, tasks: &mut BTreeMap<String, Task>) {
    let mut revisions = ingest.watch_rules();
    let mut roster = Roster::default();
    let mut last_error = None;
    loop {
        revisions.mark_unchanged();
        let error = reconcile(ingest, &mut roster, tasks).await.err();
        let is_needed = !revisions.borrow().document.webhooks.is_empty();
        if let Some(error) = error.as_ref().filter(|_| is_needed && error != last_error) {
            tracing::warn!(%error, "could not set up the webhooks; trying again");
        }
        last_error = error;
        let pause = match (is_needed || !ingest.webhooks.outbox.names().is_empty(), &last_error) {
            // Without webhooks, nothing is read until the rules change.
            (false, _) => Duration::MAX,
            (true, None) => REFRESH_INTERVAL,
            (true, Some(_)) => RESTART_DELAY,
        };
        let _ = tokio::time::timeout(pause, revisions.changed()).await;
    }
}

async fn reconcile(
    ingest: &Arc<Ingest>,
    roster: &mut Roster,
    tasks: &mut BTreeMap<String, Task>,
) -> Result<(), String> {
    let rules = ingest.in_force().await.map_err(|error| error.to_string())?;
    // A restore may bring the rules before the topics that the store waits for.
    let is_waiting = matches!(ingest.stage(), Stage::Waiting(_))
        || (rules.revision > 0
            && ingest.topics.restore_marker.exists().await.map_err(|error| error.to_string())?);
    if is_waiting || (rules.revision > 0 && ingest.topics.are_copies().await?) {
        ingest.webhooks.local.lock().clear();
        end(std::mem::take(tasks).into_values().collect()).await;
        return Ok(());
    }
    if rules.revision != roster.revision || !rules.document.webhooks.iter().eq(roster.rules()) {
        let history = ingest.cluster_rules.history().await.map_err(|error| error.to_string())?;
        *roster = run_schema_work(async { Roster::of(&history, rules.revision) }).await;
    }
    // A task that has ended by itself has panicked.
    let is_current = |name: &String, local: &LocalWebhook| {
        roster.entries.contains(&local.entry)
            && !tasks.get(name).is_some_and(|task| task.handle.is_finished())
    };
    let local = &ingest.webhooks.local;
    local.lock().retain(|name, local| is_current(name, local));
    let outdated: Vec<String> =
        tasks.keys().filter(|name| !local.lock().contains_key(*name)).cloned().collect();
    end(outdated.iter().filter_map(|name| tasks.remove(name)).collect()).await;
    roster.register(&ingest.webhooks.outbox).await.map_err(|error| error.to_string())?;
    for entry in &roster.entries {
        let rule = &entry.rule;
        let is_registered = ingest.webhooks.outbox.inspect(&rule.name, |state| state.registration.is_some());
        if !is_registered || local.lock().contains_key(&rule.name) {
            continue;
        }
        let mut own = LocalWebhook { entry: entry.clone(), obstacle: None, attempts: Arc::default() };
        match Sender::new(rule, &ingest.config.webhooks, system_lookup()) {
            Ok(sender) => {
                let ingest = ingest.clone();
                let attempts = own.attempts.clone();
                let changed_ms = entry.changed_ms;
                let webhook = Arc::new(Webhook { ingest, rule: rule.clone(), changed_ms, sender, attempts });
                let stop = CancellationToken::new();
                let handle = AbortOnDropHandle::new(tokio::spawn(serve(webhook, stop.clone())));
                tasks.insert(rule.name.clone(), Task { stop, handle });
            }
            Err(why) => {
                tracing::warn!(webhook = rule.name, "this gateway does not call the webhook: {why}");
                own.obstacle = Some(why);
            }
        }
        local.lock().insert(rule.name.clone(), own);
    }
    Ok(())
}

async fn end(tasks: Vec<Task>) {
    tasks.iter().for_each(|task| task.stop.cancel());
    let ended = futures::future::join_all(tasks.into_iter().map(|task| task.handle));
    let _ = tokio::time::timeout(STOP_TIMEOUT, ended).await;
}

/// Takes part in the webhook's group until `stop`, and joins it again after errors.
async fn serve(webhook: Arc<Webhook>, stop: CancellationToken) {
    while let Err(error) = take_part(&webhook, &stop).await {
        tracing::warn!(webhook = webhook.rule.name, %error, "left the group of a webhook; joining it again");
        if stop.run_until_cancelled(tokio::time::sleep(RESTART_DELAY)).await.is_none() {
            return;
        }
    }
}

async fn take_part(webhook: &Arc<Webhook>, stop: &CancellationToken) -> Result<(), Error> {
    let ingest = &webhook.ingest;
    let group = format!("{}.webhook.{}", ingest.config.group, webhook.rule.name);
    let builder = ingest.client.consumer().group(group).auto_commit(false);
    let mut member = builder.auto_offset_reset(AutoOffsetReset::Latest).build()?;
    member.subscribe([TOPIC])?;
    let handle = member.handle();
    // A member takes part in rebalances only while it asks for records.
    let attend = async {
        loop {
            if let Err(error) = member.poll(usize::MAX, RESTART_DELAY).await {
                return error;
            }
        }
    };
    tokio::select! {
        biased;
        () = deliver_when_assigned(webhook, &handle, stop) => {}
        error = attend => return Err(error),
    }
    let _ = member.close().await;
    Ok(())
}

async fn deliver_when_assigned(webhook: &Arc<Webhook>, member: &ConsumerHandle, stop: &CancellationToken) {
    let until_assigned = |is_assigned: bool| async move {
        while member.assignment().is_empty() == is_assigned && !stop.is_cancelled() {
            stop.run_until_cancelled(tokio::time::sleep(ASSIGNMENT_INTERVAL)).await;
        }
    };
    loop {
        until_assigned(true).await;
        if stop.is_cancelled() {
            return;
        }
        let deliver = async { Delivery::open(webhook).await?.run(until_assigned(false)).await };
        let ended = tokio::select! {
            biased;
            ended = deliver => ended,
            never = threshold::watch(webhook) => never,
        };
        if let Err(error) = ended {
            tracing::warn!(webhook = webhook.rule.name, %error, "the deliveries of a webhook failed; restarting them");
            stop.run_until_cancelled(tokio::time::sleep(RESTART_DELAY)).await;
        }
    }
}
