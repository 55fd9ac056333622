//! A producer that posts one record per request.

use super::request::{GatewayConnection, RequestError};
use crate::history::{Acks, EventKind, Outcome, Tp};
use crate::workload::Signal;
use crate::workload::produce::value_of;
use crate::world::ClientWorld;
use hyper::{Method, StatusCode};
use rand::RngExt;
use serde_json::json;
use std::time::Duration;

/// Behaviour of the producer.
#[derive(Clone, Debug)]
pub struct HttpProducer {
    pub topic: String,
    pub partitions: i32,
    /// Mean pause between two records.
    pub pause: Duration,
    pub value_bytes: usize,
}

pub async fn produce(world: ClientWorld, plan: HttpProducer, stop: Signal) {
    let mut rng = world.seed.fork("producer").rng();
    let session = world.recorder.new_session();
    let mut gateway = GatewayConnection::new(&world);
    let path = format!("/v1/topics/{}/records", plan.topic);
    while !stop.is_set() {
        let attempt = world.recorder.new_attempt();
        let partition = rng.random_range(0..plan.partitions);
        let value = value_of(attempt, rng.random_range(18..=plan.value_bytes));
        let event = json!({
            "partition": partition,
            "key": format!("key-{}", rng.random_range(0..20)),
            "value": String::from_utf8(value).expect("values are text"),
            "valueEncoding": "text",
        });
        let tp = Tp::new(plan.topic.as_str(), partition);
        // The gateway's own producer is idempotent.
        let acks = Acks::All;
        let idempotent = true;
        let sent = EventKind::Send { session, attempt, tp, acks, idempotent, once: true, key: None };
        world.recorder.record(&world.name, sent);
        let outcome = match gateway.call(Method::POST, path.clone(), Some(event)).await {
            Ok((StatusCode::OK, written)) => Outcome::Acknowledged(written["offset"].as_i64()),
            Ok((status, problem)) if problem["may_have_happened"] == true => {
                Outcome::Unknown(format!("{status}: {problem}"))
            }
            Ok((status, problem)) => Outcome::Failed(format!("{status}: {problem}")),
            Err(RequestError::NotSent(why)) => Outcome::Failed(why),
            Err(RequestError::NoResponse(why)) => Outcome::Unknown(why),
        };
        world.recorder.record(&world.name, EventKind::Sent { session, attempt, outcome });
        tokio::time::sleep(plan.pause.mul_f64(rng.random_range(0.0..2.0))).await;
    }
    world.recorder.record(&world.name, EventKind::Gone { session });
}
