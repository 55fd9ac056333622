//! The requests of a worker, in each protocol.

use super::TOPIC;
use crate::history::queues::{Decision, Delivery};
use crate::history::{Outcome, Tp};
use crate::workload::http::request::{GatewayConnection, RequestError};
use crate::workload::kafka::ShareConsumer;
use crate::workload::outcome_of;
use crate::workload::produce::attempt_of;
use hyper::{Method, StatusCode};
use serde_json::{Value, json};
use std::time::Duration;
use strandline_client::Client;
use strandline_client::queue::{self, Receipt, ReceiveOptions};

pub const REASON: &str = "the job is invalid";

pub enum Transport {
    Sdk(Client),
    Http(Box<GatewayConnection>),
    Kafka(Box<ShareConsumer>),
}

/// Identifies a delivery in a worker's acknowledgement.
#[derive(Clone, Debug)]
pub enum AcknowledgeHandle {
    Receipt(Receipt),
    /// `fetch` is the number of the request that got the record.
    Member {
        offset: i64,
        fetch: u64,
    },
}

pub fn delivery_of(receipt: &Receipt, value: Option<&[u8]>, count: u32) -> Delivery {
    Delivery {
        tp: Tp::new(TOPIC, receipt.partition()),
        offset: receipt.offset(),
        attempt: value.and_then(attempt_of),
        count,
        leader_epoch: Some(receipt.leader_epoch()),
    }
}

pub fn outcome_of_sdk(result: strandline_client::Result<()>) -> Outcome<()> {
    result.map_or_else(|error| outcome_of(&error), Outcome::Acknowledged)
}

impl Transport {
    pub async fn receive(
        &mut self,
        group: &str,
        most: usize,
        wait: Duration,
    ) -> Result<Vec<(Delivery, AcknowledgeHandle)>, String> {
        match self {
            Transport::Sdk(client) => {
                let options = ReceiveOptions::default().max_records(most).max_wait(wait);
                let locked =
                    client.receive(TOPIC, group, options).await.map_err(|error| error.to_string())?;
                let all = locked.into_iter().map(|it| {
                    let delivery = delivery_of(&it.receipt, it.record.value.as_deref(), it.deliveries);
                    (delivery, AcknowledgeHandle::Receipt(it.receipt))
                });
                Ok(all.collect())
            }
            Transport::Http(gateway) => {
                let path =
                    format!("/v1/queues/{TOPIC}/{group}/receive?max={most}&wait_ms={}", wait.as_millis());
                match gateway.call(Method::POST, path, None).await {
                    Ok((StatusCode::OK, page)) => {
                        Ok(page["events"].as_array().expect("it has events").iter().map(event_of).collect())
                    }
                    failure => Err(format!("{failure:?}")),
                }
            }
            Transport::Kafka(consumer) => {
                let (fetch, deliveries) = consumer.fetch(most, wait).await?;
                let with_handle =
                    |it: Delivery| (it.clone(), AcknowledgeHandle::Member { offset: it.offset, fetch });
                Ok(deliveries.into_iter().map(with_handle).collect())
            }
        }
    }

    /// Whether an acknowledgement could only mean this delivery.
    pub fn can_name(&self, handle: &AcknowledgeHandle) -> bool {
        match (self, handle) {
            (Transport::Kafka(consumer), AcknowledgeHandle::Member { offset, fetch }) => {
                consumer.last_fetch_of(*offset) == Some(*fetch)
            }
            _ => true,
        }
    }

    /// Returns the outcome of each decision.
    pub async fn acknowledge(
        &mut self,
        group: &str,
        decisions: &[(AcknowledgeHandle, Decision)],
    ) -> Vec<Outcome<()>> {
        let mut receipts = Vec::new();
        let mut offsets = std::collections::BTreeMap::new();
        for (handle, decision) in decisions.iter().cloned() {
            match handle {
                AcknowledgeHandle::Receipt(receipt) => receipts.push((receipt, decision)),
                AcknowledgeHandle::Member { offset, .. } => _ = offsets.insert(offset, decision),
            }
        }
        let of_all = match self {
            Transport::Sdk(client) => {
                let outcomes = receipts.into_iter().map(|(receipt, it)| (receipt, for_sdk(it))).collect();
                return client
                    .acknowledge(TOPIC, group, outcomes)
                    .await
                    .into_iter()
                    .map(outcome_of_sdk)
                    .collect();
            }
            Transport::Http(gateway) => {
                let body = json!({ "acknowledgements": receipts.iter().map(for_http).collect::<Vec<_>>() });
                let path = format!("/v1/queues/{TOPIC}/{group}/acknowledge");
                match gateway.call(Method::POST, path, Some(body)).await {
                    Ok((StatusCode::OK, _)) => Outcome::Acknowledged(()),
                    Ok((_, problem)) => match problem["results"].as_array() {
                        Some(results) => return results.iter().map(outcome_of_result).collect(),
                        None => outcome_of_problem(&problem),
                    },
                    Err(RequestError::NotSent(why)) => Outcome::Failed(why),
                    Err(RequestError::NoResponse(why)) => Outcome::Unknown(why),
                }
            }
            Transport::Kafka(consumer) => consumer.acknowledge(offsets).await,
        };
        vec![of_all; decisions.len()]
    }
}

fn for_sdk(decision: Decision) -> queue::Outcome {
    match decision {
        Decision::Accept => queue::Outcome::Accept,
        Decision::Release { delay_ms: None } => queue::Outcome::Release,
        Decision::Release { delay_ms: Some(ms) } => queue::Outcome::ReleaseAfter(Duration::from_millis(ms)),
        Decision::Reject => queue::Outcome::Reject(REASON.to_owned()),
        Decision::Renew => queue::Outcome::Renew,
    }
}

fn for_http((receipt, decision): &(Receipt, Decision)) -> Value {
    let mut item = match decision {
        Decision::Accept => json!({ "outcome": "accept" }),
        Decision::Release { delay_ms: None } => json!({ "outcome": "release" }),
        Decision::Release { delay_ms: Some(ms) } => json!({ "outcome": "release", "delayMs": ms }),
        Decision::Reject => json!({ "outcome": "reject", "reason": REASON }),
        Decision::Renew => json!({ "outcome": "renew" }),
    };
    item["receipt"] = receipt.to_string().into();
    item
}

fn event_of(event: &Value) -> (Delivery, AcknowledgeHandle) {
    let receipt: Receipt =
        event["receipt"].as_str().and_then(|it| it.parse().ok()).expect("it has a receipt");
    let count = event["deliveryCount"].as_u64().expect("it has a count") as u32;
    (
        delivery_of(&receipt, event["value"].as_str().map(str::as_bytes), count),
        AcknowledgeHandle::Receipt(receipt),
    )
}

fn outcome_of_result(result: &Value) -> Outcome<()> {
    if result["acknowledged"] == true {
        Outcome::Acknowledged(())
    } else {
        outcome_of_problem(&result["problem"])
    }
}

fn outcome_of_problem(problem: &Value) -> Outcome<()> {
    let text = problem.to_string();
    if problem["may_have_happened"] == true { Outcome::Unknown(text) } else { Outcome::Failed(text) }
}
