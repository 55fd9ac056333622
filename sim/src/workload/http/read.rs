//! A reader that polls each partition from where the last response ended.

use super::request::GatewayConnection;
use crate::history::{EventKind, Session, Tp};
use crate::workload::Signal;
use crate::workload::produce::attempt_of;
use crate::workload::read::checksum_of_parts;
use crate::world::ClientWorld;
use bytes::Bytes;
use hyper::{Method, StatusCode};
use serde_json::Value;
use std::time::Duration;

/// Behaviour of the reader.
#[derive(Clone, Debug)]
pub struct HttpReader {
    pub topic: String,
    pub partitions: i32,
}

/// Pause between two rounds over all partitions.
const PAUSE: Duration = Duration::from_millis(100);

pub async fn follow(world: ClientWorld, plan: HttpReader, stop: Signal) {
    let session = world.recorder.new_session();
    let put = |kind| world.recorder.record(&world.name, kind);
    let mut gateway = GatewayConnection::new(&world);
    let mut places: Vec<(Tp, i64)> =
        (0..plan.partitions).map(|n| (Tp::new(plan.topic.as_str(), n), 0)).collect();
    for (tp, offset) in &places {
        put(EventKind::Position { session, tp: tp.clone(), offset: *offset });
    }
    while !stop.is_set() {
        for (tp, next) in &mut places {
            let path =
                format!("/v1/topics/{}/records?partition={}&offset={next}&max=200", tp.topic, tp.partition);
            match gateway.call(Method::GET, path, None).await {
                Ok((StatusCode::OK, page)) => {
                    let events = page["events"].as_array().expect("an answer has events");
                    events.iter().for_each(|event| put(read_of(session, tp, event)));
                    *next = page["nextOffset"].as_i64().expect("an answer says where to read on");
                }
                Ok((StatusCode::RANGE_NOT_SATISFIABLE, problem)) => {
                    let Some(log_start) = problem["logStartOffset"].as_i64() else { continue };
                    put(EventKind::OutOfRange { session, tp: tp.clone(), position: *next, log_start });
                    *next = log_start;
                    put(EventKind::Position { session, tp: tp.clone(), offset: log_start });
                }
                Ok((status, problem)) => {
                    world.recorder.note(&world.name, format_args!("{status}: {problem}"));
                }
                Err(why) => world.recorder.note(&world.name, format_args!("{why:?}")),
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
    put(EventKind::Gone { session });
}

fn read_of(session: Session, tp: &Tp, event: &Value) -> EventKind {
    let text = |field: &str| event[field].as_str().map(|text| Bytes::copy_from_slice(text.as_bytes()));
    let key = text("key");
    let value = text("value");
    EventKind::Read {
        session,
        tp: tp.clone(),
        offset: event["offset"].as_i64().expect("an event has an offset"),
        // Responses do not contain the leader epoch. The oracle does not need it, because this topic forbids
        // unclean elections.
        leader_epoch: 0,
        attempt: value.as_deref().and_then(attempt_of),
        checksum: checksum_of_parts(&key, &value, &[]),
    }
}
