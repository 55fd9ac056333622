//! Shows what other rules would make of the newest events, without writing anything.
//!
//! Each event is judged twice, with the current rules and with the new ones, by the functions that judge events at
//! their arrival. So the report shows the effect of the change alone, and not that of earlier changes.

use super::sample::Sample;
use super::topic::{RulesError, describe};
use super::{Change, ClusterRules, CompiledRevision, changes, losses};
use crate::normalise::{EventId, NormalisedEvent, Rules, RulesVersion, Sender, format_time};
use crate::record::{EVENTS, REJECTED};
use crate::schemas::{CheckedEvent, RECORD_MISMATCH};
use crate::store::{Verdict, Write};
use crate::submit::identify;
use crate::tenant::Tenant;
use futures::future::BoxFuture;
use serde::Serialize;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::Client;
use strandline_gateway::extension::run_schema_work;
use utoipa::ToSchema;

/// Time for reading the events of one topic.
const READ_WITHIN: Duration = Duration::from_secs(5);
/// Maximum number of examples of each effect.
const MAX_EXAMPLES: usize = 5;
/// Maximum length of an example's text, in characters.
const MAX_EXAMPLE_CHARS: usize = 2_000;

/// The result of a dry run. Each event counts in one of `unchanged`, `changed`, `newly_rejected` and `newly_accepted`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = IngestRulesReport)]
pub struct Report {
    /// The keys of the rules that differ.
    pub changes: Vec<Change>,
    /// A sentence for each deletion, such as that of a webhook with its undelivered messages.
    pub losses: Vec<String>,
    /// Number of events that were tried: up to 1 000 of each of the topics of accepted and rejected events.
    pub events: u64,
    /// Whether some partitions were not read in time.
    pub partial: bool,
    /// Events with the same fields and identity, and events that are rejected either way.
    pub unchanged: u64,
    /// Events that get other fields or another identity.
    pub changed: u64,
    /// Number of changed events by the field that differs.
    #[schema(value_type = BTreeMap<String, u64>)]
    pub fields: BTreeMap<&'static str, u64>,
    /// Changed events that would count again if they were sent again.
    pub new_identity: u64,
    /// Events that only the current rules accept.
    pub newly_rejected: u64,
    /// Events that only the new rules accept.
    pub newly_accepted: u64,
    /// The newest events of each effect.
    pub examples: Vec<Example>,
}

/// The effect of a change on one event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = IngestRulesEffect)]
pub enum Effect {
    /// It gets other fields or another identity.
    Changed,
    /// Only the current rules accept it.
    NewlyRejected,
    /// Only the new rules accept it.
    NewlyAccepted,
}

/// An event on which the change has an effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[schema(as = IngestRulesExample)]
pub struct Example {
    /// The effect.
    pub effect: Effect,
    /// The event as it was sent, cut after 2 000 characters.
    pub original: String,
    /// The result of the current rules: `tenant`, `clientId`, `metric`, `amount`, `timestamp` and `id`, or `reason`.
    #[schema(value_type = BTreeMap<String, String>)]
    pub before: BTreeMap<&'static str, String>,
    /// The result of the new rules.
    #[schema(value_type = BTreeMap<String, String>)]
    pub after: BTreeMap<&'static str, String>,
}

/// An accepted event, or the reason for its rejection.
type Judgement = Result<(EventId, NormalisedEvent), String>;

/// Tries `new` on the newest events.
///
/// # Errors
/// If the rules are invalid, the topics cannot be read, or a schema that `new` names is not available.
#[inline(never)]
pub fn run(
    client: &Client,
    current: ClusterRules,
    new: ClusterRules,
) -> BoxFuture<'_, Result<Report, RulesError>> {
    Box::pin(async move {
        let losses = losses(client, &current, &new).await;
        let mut report = Report { changes: changes(&current, &new), losses, ..Report::default() };
        let compile = async {
            Ok::<_, String>((
                CompiledRevision::new(0, current, client)?,
                CompiledRevision::new(0, new, client)?,
            ))
        };
        let (current, new) = run_schema_work(compile).await.map_err(RulesError::Invalid)?;
        let Some(accepted) = describe(client, EVENTS, false).await? else { return Ok(report) };
        let version = RulesVersion::of_events(client, &accepted).await.map_err(RulesError::Unavailable)?;
        let rejected = describe(client, REJECTED, false).await?;
        let mut events = Vec::new();
        for topic in [Some(&accepted), rejected.as_ref()].into_iter().flatten() {
            let mut sample = Sample::default();
            match tokio::time::timeout(READ_WITHIN, sample.read(client, topic, current.rules_of(version)))
                .await
            {
                Ok(read) => read?,
                Err(_) => report.partial = true,
            }
            events.extend(sample.into_events());
        }
        // Rejected records of other topics are no events.
        events.retain(|event| !matches!(&event.verdict, Verdict::Rejected { reason, .. } if reason.starts_with(RECORD_MISMATCH)));
        report.compare(&events, &current, &new, version).await?;
        Ok(report)
    })
}

impl Report {
    async fn compare(
        &mut self,
        events: &[Write],
        current: &CompiledRevision,
        new: &CompiledRevision,
        version: RulesVersion,
    ) -> Result<(), RulesError> {
        let (texts, [before, after]) = run_schema_work(async {
            let senders: Vec<Sender> =
                events.iter().map(|event| sender_of(event, current.rules_of(version))).collect();
            let judge = |rules: &CompiledRevision| -> Vec<CheckedEvent> {
                let one = |(event, sender): (&Write, &Sender)| {
                    identify(
                        rules.rules_of(version),
                        text_of(event),
                        event.received_ms,
                        sender,
                        None,
                        String::new,
                    )
                    .1
                };
                events.iter().zip(&senders).map(one).collect()
            };
            // The rules reject text that is not JSON, so no schema sees its substitute.
            let texts =
                events.iter().map(|event| serde_json::from_str(text_of(event)).unwrap_or(RawValue::NULL));
            (texts.collect::<Vec<&RawValue>>(), [judge(current), judge(new)])
        })
        .await;
        // A schema that has vanished may be the reason for the change. Then its past decisions stand in for it.
        let old_mismatches = current.schema_checks.mismatches(&texts, &before).await.unwrap_or_else(|_| {
            let reason = |(at, event): (usize, &Write)| match &event.verdict {
                Verdict::Rejected { reason, .. } => Some((at, reason.strip_prefix(MISMATCH)?.to_owned())),
                _ => None,
            };
            events.iter().enumerate().filter_map(reason).collect()
        });
        let new_mismatches = new.schema_checks.mismatches(&texts, &after).await;
        let new_mismatches = new_mismatches.map_err(|error| RulesError::Unavailable(error.to_string()))?;
        let before = judgements(before, old_mismatches);
        let after = judgements(after, new_mismatches);
        for ((event, before), after) in events.iter().zip(&before).zip(&after) {
            self.add(text_of(event), before, after);
        }
        Ok(())
    }

    fn add(&mut self, text: &str, before: &Judgement, after: &Judgement) {
        self.events += 1;
        let old = fields_of(before);
        let new = fields_of(after);
        let (effect, count) = match (before, after) {
            (Ok(_), Err(_)) => (Effect::NewlyRejected, &mut self.newly_rejected),
            (Err(_), Ok(_)) => (Effect::NewlyAccepted, &mut self.newly_accepted),
            (Ok((old_id, found)), Ok((new_id, _))) if old != new => {
                for (field, _) in
                    old.iter().filter(|(field, value)| **field != "id" && new.get(*field) != Some(*value))
                {
                    *self.fields.entry(*field).or_default() += 1;
                }
                // An event without a time and an id counts again under any rules.
                self.new_identity += u64::from(old_id != new_id && (found.has_time || found.is_undated));
                (Effect::Changed, &mut self.changed)
            }
            _ => {
                self.unchanged += 1;
                return;
            }
        };
        *count += 1;
        if *count <= MAX_EXAMPLES as u64 {
            let original = text.chars().take(MAX_EXAMPLE_CHARS).collect();
            self.examples.push(Example { effect, original, before: old, after: new });
        }
    }
}

/// The beginning of the reason for which a schema rejects an event.
const MISMATCH: &str = "schema_mismatch: ";

fn text_of(event: &Write) -> &str {
    event.original.as_deref().unwrap_or_default()
}

/// The sender, which records do not name: an operator if that explains the event's tenant, otherwise the tenant.
fn sender_of(event: &Write, rules: &Rules) -> Sender {
    let operator = Sender { tenant: Tenant::default(), may_name_tenant: true };
    match identify(rules, text_of(event), event.received_ms, &operator, None, String::new).0 == event.tenant {
        true => operator,
        false => Sender { tenant: event.tenant.clone(), may_name_tenant: false },
    }
}

fn judgements(found: Vec<CheckedEvent>, mismatches: Vec<(usize, String)>) -> Vec<Judgement> {
    let judge =
        |(id, found): CheckedEvent| found.map(|found| (id, found)).map_err(|rejection| rejection.to_string());
    let mut all: Vec<Judgement> = found.into_iter().map(judge).collect();
    for (at, detail) in mismatches {
        all[at] = Err(format!("{MISMATCH}{detail}"));
    }
    all
}

fn fields_of(judgement: &Judgement) -> BTreeMap<&'static str, String> {
    match judgement {
        Ok((id, NormalisedEvent { tenant, event, .. })) => BTreeMap::from([
            ("tenant", tenant.to_string()),
            ("clientId", event.client.clone()),
            ("metric", event.metric.clone()),
            ("amount", event.amount.to_string()),
            ("timestamp", format_time(event.time_ms)),
            ("id", id.to_string()),
        ]),
        Err(reason) => BTreeMap::from([("reason", reason.clone())]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use futures::FutureExt;
    use std::io::ErrorKind;
    use std::sync::Arc;
    use strandline_client::ConsumerRecord;

    async fn report(new: &str, texts: &[&str]) -> Report {
        let refuse = Arc::new(|_| async { Err(ErrorKind::ConnectionRefused.into()) }.boxed());
        let client = Client::builder().bootstrap("node:7070").connector(refuse).build().unwrap();
        let [current, new] =
            ["", new].map(|text| CompiledRevision::new(0, toml::from_str(text).unwrap(), &client).unwrap());
        let event = |text: &&str| {
            let record = ConsumerRecord {
                topic: EVENTS.into(),
                partition: 0,
                offset: 0,
                timestamp_ms: 1_000,
                leader_epoch: 0,
                key: None,
                value: Some(Bytes::from(text.to_string())),
                headers: Vec::new(),
            };
            crate::record::read(&record, current.rules_of(RulesVersion::LATEST))
        };
        let events: Vec<Write> = texts.iter().map(event).collect();
        let mut report = Report::default();
        report.compare(&events, &current, &new, RulesVersion::LATEST).await.unwrap();
        report
    }

    const TEXTS: [&str; 8] = [
        r#"{"client":"a","metric":"m","amount":1,"ts":0}"#,
        r#"{"client":"a","metric":"m","amount":"1.200","ts":0}"#,
        r#"{"client":"a","metric":"m","amount":"1.200"}"#,
        r#"{"client":"a","metric":"m","amount":1,"ts":0,"order_id":7}"#,
        r#"{"client":"a","metric":"m","amount":1,"ts":0,"org":"acme"}"#,
        r#"{"metric":"m","amount":1,"ts":0}"#,
        r#"{"client":"a","metric":"m","amount":1,"date":"01/02/2024"}"#,
        "not JSON",
    ];

    #[tokio::test]
    async fn the_same_rules_change_nothing() {
        assert_eq!(report("", &TEXTS).await, Report { events: 8, unchanged: 8, ..Report::default() });
    }

    #[tokio::test]
    async fn each_event_counts_for_its_effect() {
        let new = "tenants.field = \"org\"\n[rules]\ndecimal_comma = true\nid_fields = []\ndefault_client = \"\"\n\
                   time_formats = [\"%d/%m/%Y\"]";
        let found = report(new, &TEXTS).await;
        assert_eq!(
            [found.unchanged, found.changed, found.newly_rejected, found.newly_accepted],
            [2, 4, 1, 1]
        );
        assert_eq!(found.fields, BTreeMap::from([("amount", 2), ("tenant", 1)]));
        assert_eq!(found.new_identity, 3, "the event without a time is a new one anyway");
        let first = &found.examples[0];
        assert_eq!(
            [&first.original, &first.before["amount"], &first.after["amount"]],
            [TEXTS[1], "1.2", "1200"]
        );
        let many = report(new, &[TEXTS[5]; 9]).await;
        assert_eq!((many.newly_rejected, many.examples.len()), (9, MAX_EXAMPLES));
    }
}
