//! Repeatedly reads committed offsets and log ends, so that the oracle notices when they go back. Now and
//! then deletes old records.

use super::{Signal, outcome_of, tp_of};
use crate::history::{EventKind, Outcome, Tp};
use crate::pace::Pace;
use crate::world::ClientWorld;
use rand::RngExt;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::{OffsetSpec, TopicPartition};

#[derive(Clone, Debug)]
pub struct WatcherPlan {
    pub bootstrap: String,
    pub groups: Vec<String>,
    pub topics: Vec<(String, i32)>,
    /// Topics from which old records are deleted now and then.
    pub deletes_from: Vec<(String, i32)>,
    pub pace: Pace,
}

pub async fn watch(world: ClientWorld, plan: WatcherPlan, stop: Signal) {
    let mut rng = world.seed.fork("watcher").rng();
    let session = world.recorder.new_session();
    let client = world.sdk(&plan.bootstrap).build().expect("the plan's options are usable");
    let all: Vec<TopicPartition> = plan
        .topics
        .iter()
        .flat_map(|(topic, count)| (0..*count).map(|n| TopicPartition::new(topic.as_str(), n)))
        .collect();
    while !stop.is_set() {
        for group in &plan.groups {
            let asked_us = world.recorder.now_us();
            match client.admin().group_offsets(group).await {
                Ok(offsets) => {
                    for tp in &all {
                        let offset = offsets.get(tp).map(|committed| committed.position.offset);
                        let kind = EventKind::OffsetRead {
                            session,
                            group: Arc::from(group.as_str()),
                            tp: tp_of(tp),
                            offset,
                            asked_us,
                        };
                        world.recorder.record(&world.name, kind);
                    }
                }
                Err(error) => {
                    world.recorder.note(&world.name, format_args!("offsets of {group}: {error}"));
                }
            }
        }
        let tp = all[rng.random_range(0..all.len())].clone();
        let asked_us = world.recorder.now_us();
        let latest = rng.random_bool(0.7);
        let spec = if latest { OffsetSpec::Latest } else { OffsetSpec::Earliest };
        match client.admin().list_offsets([(tp.clone(), spec)]).await {
            Ok(listed) => {
                let offset = listed[&tp].offset.unwrap_or(0);
                world.recorder.record(
                    &world.name,
                    EventKind::EndRead { session, tp: tp_of(&tp), latest, offset, asked_us },
                );
            }
            Err(error) => world.recorder.note(&world.name, format_args!("offset of {tp}: {error}")),
        }
        if !plan.deletes_from.is_empty() && rng.random_bool(0.05) {
            let (topic, count) = &plan.deletes_from[rng.random_range(0..plan.deletes_from.len())];
            let tp = TopicPartition::new(topic.as_str(), rng.random_range(0..*count));
            delete_some(&world, session, &client, &tp, 0..50, &mut rng).await;
        }
        tokio::time::sleep(plan.pace.pause(Duration::from_millis(rng.random_range(50..400)))).await;
    }
    world.recorder.record(&world.name, EventKind::Gone { session });
}

/// Deletes the oldest part of the log. Its share is drawn from `percent`.
pub(super) async fn delete_some(
    world: &ClientWorld,
    session: crate::history::Session,
    client: &strandline_client::Client,
    tp: &TopicPartition,
    percent: std::ops::Range<i64>,
    rng: &mut rand::rngs::StdRng,
) {
    let admin = client.admin();
    let both = [(tp.clone(), OffsetSpec::Earliest), (tp.clone(), OffsetSpec::Latest)];
    let mut places = Vec::new();
    for one in both {
        match admin.list_offsets([one]).await {
            Ok(listed) => places.push(listed[tp].offset.unwrap_or(0)),
            Err(_) => return,
        }
    }
    let before = places[0] + (places[1] - places[0]).max(0) * rng.random_range(percent) / 100;
    delete_before(world, session, client, tp, before).await;
}

/// Deletes the records below an offset, and records the call in the history.
pub(crate) async fn delete_before(
    world: &ClientWorld,
    session: crate::history::Session,
    client: &strandline_client::Client,
    tp: &TopicPartition,
    before: i64,
) {
    let delete = world.recorder.new_call();
    let tp_named: Tp = tp_of(tp);
    world.recorder.record(&world.name, EventKind::DeleteRecords { session, delete, tp: tp_named, before });
    let outcome = match client.admin().delete_records(tp, Some(before)).await {
        Ok(start) => Outcome::Acknowledged(start),
        Err(error) => outcome_of(&error),
    };
    world.recorder.record(&world.name, EventKind::DeletedRecords { session, delete, outcome });
}
