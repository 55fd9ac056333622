//! The views and operations that the HTTP routes and the command line share. They work on the copy in memory, so
//! callers [refresh](Outbox::refresh) it first.

use super::super::message::Message;
use super::super::rule::{Threshold, Trigger, WebhookRule};
use super::{Key, MAX_DEAD, MAX_PENDING, Outbox, Undelivered, WebhookState, add_message, remove_message};
use crate::normalise::format_time;
use crate::record::EVENTS;
use crate::tenant::Tenant;
use futures::future::BoxFuture;
use serde::Serialize;
use serde_json::Value;
use std::cmp::Reverse;
use strandline_client::{Error, OffsetSpec, TopicPartition};
use utoipa::ToSchema;

/// Age at which the progress of a webhook shows that no gateway delivers, in milliseconds.
const IDLE_AFTER_MS: i64 = 90_000;

/// The condition of a webhook.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum WebhookStatus {
    /// A gateway delivers, and its latest attempt succeeded.
    Ok,
    /// The latest attempt failed.
    Failing,
    /// The receiver has answered 410. Nothing is sent until the webhook is resumed or gets another URL.
    Gone,
    /// No gateway delivers.
    Idle,
}

/// A webhook with the state of its deliveries.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[schema(as = Webhook)]
#[serde(rename_all = "camelCase")]
pub struct WebhookDocument {
    /// Name in the rules.
    pub name: String,
    /// The tenant whose events are reported; null for all.
    #[schema(value_type = Option<String>, required = true)]
    pub tenant: Option<Tenant>,
    /// `rejected`, `failed`, `threshold`.
    #[schema(value_type = Vec<String>)]
    pub on: Vec<Trigger>,
    /// The limit, as in the rules.
    #[schema(value_type = Option<Object>, required = true)]
    pub threshold: Option<Threshold>,
    /// Tenants for which the limit is exceeded now.
    #[schema(value_type = Vec<String>)]
    pub exceeded: Vec<Tenant>,
    /// Number of messages that wait for an attempt.
    pub pending: usize,
    /// Number of messages in the dead end.
    pub dead: usize,
    /// Scheme, host and port of the URL. The rest may contain a token and is not shown.
    #[schema(required = true)]
    pub receiver: Option<String>,
    /// The condition.
    #[schema(required = true)]
    pub status: Option<WebhookStatus>,
    /// The error of the latest attempt, or why this gateway cannot deliver.
    #[schema(required = true)]
    pub error: Option<String>,
    /// Number of delivered messages. It is approximate after a gateway has crashed.
    #[schema(required = true)]
    pub delivered: Option<u64>,
    /// Time of the latest delivery.
    #[schema(required = true)]
    pub delivered_at: Option<String>,
    /// Number of records of rejected and failed events that wait in their topics; only for operators.
    #[schema(required = true)]
    pub backlog: Option<u64>,
}

/// The place of an undelivered message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[schema(as = WebhookMessageState)]
#[serde(rename_all = "lowercase")]
pub enum MessageState {
    /// It waits for an attempt.
    Pending,
    /// It is in the dead end.
    Dead,
}

/// An undelivered message.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[schema(as = WebhookMessage)]
#[serde(rename_all = "camelCase")]
pub struct MessageDocument {
    /// Its `webhook-id`.
    pub id: String,
    /// Its type, such as `event.rejected`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The tenant that it is about.
    #[schema(value_type = String)]
    pub tenant: Tenant,
    /// Its place.
    pub state: MessageState,
    /// Time of what it reports.
    pub created_at: String,
    /// Number of failed attempts since it was created or retried by a user.
    pub attempts: u32,
    /// The error of the latest attempt.
    #[schema(required = true)]
    pub error: Option<String>,
    /// Time of the next attempt, at the earliest.
    #[schema(required = true)]
    pub due_at: Option<String>,
    /// The body, if one message was asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>, nullable = false)]
    pub body: Option<Value>,
}

/// Some messages of one webhook.
#[derive(Clone, Copy, Debug)]
pub struct Selection<'a> {
    /// Name of the webhook.
    pub webhook: &'a str,
    /// Only the messages of this tenant.
    pub tenant: Option<&'a Tenant>,
    /// Only the message with this id.
    pub id: Option<&'a str>,
}

impl Selection<'_> {
    fn of(self, state: &WebhookState) -> impl Iterator<Item = (&String, &Undelivered)> {
        state.messages.iter().filter(move |(id, message)| {
            self.id.is_none_or(|wanted| wanted == *id) && self.tenant.is_none_or(|own| *own == message.tenant)
        })
    }
}

impl Undelivered {
    fn state(&self) -> MessageState {
        if self.due_ms.is_some() { MessageState::Pending } else { MessageState::Dead }
    }

    fn document(&self, id: &str) -> MessageDocument {
        MessageDocument {
            id: id.to_owned(),
            kind: self.kind.clone(),
            tenant: self.tenant.clone(),
            state: self.state(),
            created_at: format_time(self.created_ms),
            attempts: self.attempts,
            error: self.error.clone(),
            due_at: self.due_ms.map(|due_ms| format_time(due_ms.max(self.changed_ms))),
            body: None,
        }
    }
}

impl WebhookState {
    /// Whether the rule's receiver has responded with 410.
    pub(in crate::webhooks) fn is_gone(&self, rule: &WebhookRule) -> bool {
        self.gone.as_ref().is_some_and(|gone| gone.url_digest == rule.url_digest())
    }

    pub(in crate::webhooks) fn status(&self, rule: &WebhookRule, wall_ms: i64) -> WebhookStatus {
        match self
            .own_progress()
            .filter(|progress| wall_ms.saturating_sub(progress.written_ms) < IDLE_AFTER_MS)
        {
            _ if self.is_gone(rule) => WebhookStatus::Gone,
            None => WebhookStatus::Idle,
            Some(progress) if progress.error.is_some() => WebhookStatus::Failing,
            Some(_) => WebhookStatus::Ok,
        }
    }
}

impl Outbox {
    /// Describes a webhook without its backlog. With a `tenant`, only that tenant's messages count.
    pub fn describe(&self, rule: &WebhookRule, tenant: Option<&Tenant>) -> WebhookDocument {
        self.inspect(&rule.name, |state| {
            let count = |wanted| {
                let messages = Selection { webhook: &rule.name, tenant, id: None }.of(state);
                messages.filter(|(_, message)| message.state() == wanted).count()
            };
            let exceeded = state.alarms.iter().filter(|(_, alarm)| alarm.is_exceeded()).map(|(of, _)| of);
            let exceeded =
                exceeded.filter(|of| rule.threshold.is_some() && tenant.is_none_or(|own| own == *of));
            let progress = state.own_progress();
            WebhookDocument {
                name: rule.name.clone(),
                tenant: rule.tenant.clone(),
                on: rule.on.clone(),
                threshold: rule.threshold.clone(),
                exceeded: exceeded.cloned().collect(),
                pending: count(MessageState::Pending),
                dead: count(MessageState::Dead),
                receiver: rule.address().ok().map(|url| url.origin().ascii_serialization()),
                status: Some(state.status(rule, self.client.now_ms())),
                error: progress.and_then(|progress| progress.error.clone()),
                delivered: Some(progress.map_or(0, |progress| progress.delivered)),
                delivered_at: progress.and_then(|progress| progress.delivered_ms).map(format_time),
                backlog: None,
            }
        })
    }

    /// Number of records of rejected and failed events that a webhook has yet to pass; `None` if it is unknown.
    #[inline(never)]
    pub fn backlog<'a>(&'a self, webhook: &'a str) -> BoxFuture<'a, Option<u64>> {
        Box::pin(async move {
            let cursors = self.inspect(webhook, |state| Some(state.own_progress()?.cursors.clone()))?;
            let mut positions = Vec::new();
            for (topic, cursor) in cursors.into_iter().filter(|(topic, _)| topic != EVENTS) {
                positions.extend(
                    (0..).map(|partition| TopicPartition::new(&*topic, partition)).zip(cursor.offsets),
                );
            }
            let wanted: Vec<_> =
                positions.iter().map(|(partition, _)| (partition.clone(), OffsetSpec::Latest)).collect();
            let ends = self.client.admin().list_offsets(wanted).await.ok()?;
            let behind = |(partition, next): &(TopicPartition, i64)| {
                Some(u64::try_from(ends.get(partition)?.offset?.saturating_sub(*next)).unwrap_or(0))
            };
            positions.iter().map(behind).sum()
        })
    }

    /// Lists messages, newest first. Returns their number, and at most `limit` of them after the first `skip`.
    pub fn list(
        &self,
        selection: Selection<'_>,
        place: MessageState,
        skip: usize,
        limit: usize,
    ) -> (usize, Vec<MessageDocument>) {
        self.inspect(selection.webhook, |state| {
            let mut found: Vec<_> =
                selection.of(state).filter(|(_, message)| message.state() == place).collect();
            found.sort_by_key(|(_, message)| Reverse(message.created_ms));
            let page = found.iter().skip(skip).take(limit).map(|(id, message)| message.document(id));
            (found.len(), page.collect())
        })
    }

    /// The first selected message, with its body.
    ///
    /// # Errors
    /// If the cluster cannot be reached.
    #[inline(never)]
    pub fn show<'a>(
        &'a self,
        selection: Selection<'a>,
    ) -> BoxFuture<'a, Result<Option<MessageDocument>, Error>> {
        Box::pin(async move {
            let first =
                |state: &WebhookState| selection.of(state).next().map(|(id, message)| message.document(id));
            let Some(document) = self.inspect(selection.webhook, first) else { return Ok(None) };
            let body = self.body(selection.webhook, &document.id).await?;
            Ok(Some(MessageDocument {
                body: body.and_then(|body| serde_json::from_slice(&body).ok()),
                ..document
            }))
        })
    }

    /// Gives the selected messages of the dead-letter queue all their attempts again, and returns their number.
    ///
    /// # Errors
    /// If writing failed. Repeating the call is harmless.
    #[inline(never)]
    pub fn retry<'a>(&'a self, selection: Selection<'a>) -> BoxFuture<'a, Result<usize, Error>> {
        Box::pin(async move {
            let dead = self.dead(selection);
            let wall_ms = self.client.now_ms();
            let records = dead.iter().map(|(id, message)| {
                let again =
                    Undelivered { attempts: 0, changed_ms: wall_ms, due_ms: Some(0), ..message.clone() };
                Key::Message(id).set(selection.webhook, &again)
            });
            self.write(records.collect::<Vec<_>>()).await.map(|()| dead.len())
        })
    }

    /// Removes the selected messages from the dead-letter queue without delivering them, and returns their number.
    ///
    /// # Errors
    /// If writing failed. Repeating the call is harmless.
    #[inline(never)]
    pub fn discard<'a>(&'a self, selection: Selection<'a>) -> BoxFuture<'a, Result<usize, Error>> {
        Box::pin(async move {
            let dead = self.dead(selection);
            let records = dead.iter().flat_map(|(id, _)| remove_message(selection.webhook, id));
            self.write(records.collect::<Vec<_>>()).await.map(|()| dead.len())
        })
    }

    fn dead(&self, selection: Selection<'_>) -> Vec<(String, Undelivered)> {
        self.inspect(selection.webhook, |state| {
            let dead = selection.of(state).filter(|(_, message)| message.state() == MessageState::Dead);
            dead.map(|(id, message)| (id.clone(), message.clone())).take(2 * MAX_DEAD).collect()
        })
    }

    /// Lets a webhook send again after its receiver has responded with 410. Returns whether it was stopped.
    ///
    /// # Errors
    /// If writing failed. Repeating the call is harmless.
    #[inline(never)]
    pub fn resume<'a>(&'a self, rule: &'a WebhookRule) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move {
            let is_gone = self.inspect(&rule.name, |state| state.is_gone(rule));
            self.write(is_gone.then(|| Key::Gone.remove(&rule.name))).await.map(|()| is_gone)
        })
    }

    /// Adds a message of the type `webhook.test` and returns its id. The inner error says why it was not added.
    ///
    /// # Errors
    /// If writing failed.
    #[inline(never)]
    pub fn send_test<'a>(
        &'a self,
        rule: &'a WebhookRule,
    ) -> BoxFuture<'a, Result<Result<String, &'static str>, Error>> {
        Box::pin(async move {
            match self.inspect(&rule.name, |state| (state.registration, state.pending.len())) {
                (None, _) => return Ok(Err("no gateway has set up the webhook yet")),
                (_, MAX_PENDING..) => return Ok(Err("too many messages of the webhook wait for an attempt")),
                _ => {}
            }
            let tenant = rule.tenant.clone().unwrap_or_default();
            let message = Message::test(&rule.name, &tenant, self.client.fork_seed(), self.client.now_ms());
            self.write(add_message(&rule.name, &message, &Undelivered::new(&message))).await?;
            Ok(Ok(message.id))
        })
    }
}
