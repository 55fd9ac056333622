//! Deduplication against a model, with random appends, truncations, restarts and changes of leader.

use crate::common::{NOW, Node};
use crate::dedup::{EPOCH, WINDOW, batch, open, records, repeats};
use proptest::prelude::*;
use std::collections::BTreeMap;
use strandline_effort::quick_or_whole;
use strandline_record::{Compression, LeaderEpoch, Offset};
use strandline_storage::disk::SimDisk;

#[derive(Clone, Debug)]
enum Step {
    Append(Vec<u8>, bool),
    Wait(i64),
    Truncate(u8),
    Fail,
    Save,
    Reopen(bool),
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(quick_or_whole(40, 150)))]
    /// Of each key the log accepts one record per window, and every reported duplicate refers to an existing
    /// record.
    #[test]
    fn one_record_of_each_key_in_a_window(steps in prop::collection::vec(prop_oneof![
        8 => (prop::collection::vec(0..12u8, 1..6), any::<bool>()).prop_map(|(keys, counted)| Step::Append(keys, counted)),
        2 => (0..WINDOW / 2).prop_map(Step::Wait),
        1 => (0..12u8).prop_map(Step::Truncate),
        1 => Just(Step::Fail),
        3 => Just(Step::Save),
        1 => any::<bool>().prop_map(Step::Reopen),
    ], 1..60)) {
        let mut node = Node::open(&SimDisk::new(1));
        let mut log = open(&node, 0);
        let mut now = NOW;
        let mut producer = (1, 0);
        // Newest record of each key, and the time of its append.
        let mut newest: BTreeMap<u8, (i64, i64)> = BTreeMap::new();
        let mut times: BTreeMap<i64, (u8, i64)> = BTreeMap::new();
        for step in steps {
            match step {
                Step::Append(keys, counted) => {
                    let names: Vec<String> = keys.iter().map(|key| format!("k{key}")).collect();
                    let names: Vec<&str> = names.iter().map(String::as_str).collect();
                    let stamp = counted.then_some(producer);
                    let bytes = batch(&names, stamp, Compression::None);
                    let end = log.log_end();
                    let appended = log.check_and_append(&bytes, EPOCH, now).unwrap();
                    if counted {
                        producer.1 += keys.len() as i32;
                    }
                    node.run();
                    let told: BTreeMap<i32, i64> = repeats(&appended).into_iter().collect();
                    for (n, key) in keys.iter().enumerate() {
                        let offset = end.get() + n as i64;
                        match told.get(&(n as i32)) {
                            Some(first) => prop_assert_eq!(newest.get(key).map(|(at, _)| at), Some(first)),
                            None => {
                                if let Some((at, time)) = newest.get(key) {
                                    prop_assert!(now - time >= WINDOW, "{key} is at {at} since {time}, now {now}");
                                }
                                newest.insert(*key, (offset, now));
                                times.insert(offset, (*key, now));
                            }
                        }
                    }
                }
                Step::Wait(ms) => now += ms,
                Step::Truncate(back) => {
                    let end = (log.log_end().get() - i64::from(back)).max(0);
                    let end = log.truncate_to(Offset(end)).unwrap().get();
                    times.retain(|offset, _| *offset < end);
                    newest.clear();
                    newest.extend(times.iter().map(|(offset, (key, time))| (*key, (*offset, *time))));
                    // The producer's batches may be gone.
                    producer = (producer.0 + 1, 0);
                }
                Step::Fail => {
                    let bytes = batch(&["k1", "never"], Some((producer.0, producer.1 + 5)), Compression::None);
                    if producer.1 > 0 {
                        prop_assert!(log.check_and_append(&bytes, EPOCH, now).is_err());
                    }
                }
                Step::Save => {
                    log.save_keys().unwrap();
                }
                Step::Reopen(power_loss) => {
                    node.run();
                    drop(log);
                    let disk = if power_loss { node.power_loss() } else { node.kill() };
                    node = Node::open_at(&disk, now);
                    log = open(&node, 0);
                    while !log.catch_up_dedup(500, now).unwrap() {}
                    // All records of a segment count as old as its newest append, so keys may be known for
                    // longer; that is not checked.
                }
            }
            let expected: Vec<(i64, String)> = times.iter().map(|(offset, (key, _))| (*offset, format!("k{key}"))).collect();
            prop_assert_eq!(records(&log), expected);
        }
    }
}

#[derive(Clone, Debug)]
enum ReplicaStep {
    Append(Vec<u8>),
    /// The follower fetches this many bytes at most, but at least a batch.
    Fetch(usize),
    Wait(i64),
    /// The follower becomes the leader with the records it has; the old leader truncates the others.
    HandOver,
    Save,
    /// The follower restarts and reads its keys in pieces.
    Restart,
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(quick_or_whole(40, 150)))]
    /// Two replicas lead in turns. The leader knows every key of its log, although it looked up none as a
    /// follower.
    #[test]
    fn a_key_is_accepted_once_whichever_replica_leads(steps in prop::collection::vec(prop_oneof![
        8 => prop::collection::vec(0..12u8, 1..6).prop_map(ReplicaStep::Append),
        6 => (1..400usize).prop_map(ReplicaStep::Fetch),
        1 => (0..WINDOW / 2).prop_map(ReplicaStep::Wait),
        3 => Just(ReplicaStep::HandOver),
        2 => Just(ReplicaStep::Save),
        1 => Just(ReplicaStep::Restart),
    ], 1..80)) {
        let mut nodes = [Node::open(&SimDisk::new(1)), Node::open(&SimDisk::new(2))];
        let mut logs = [open(&nodes[0], 0), open(&nodes[1], 0)];
        let mut now = NOW;
        let mut leader = 0;
        let mut epoch = 1;
        // Records in the leader's log by offset: key and time of the first append.
        let mut held: BTreeMap<i64, (u8, i64)> = BTreeMap::new();
        for step in steps {
            let follower = 1 - leader;
            match step {
                ReplicaStep::Append(keys) => {
                    let names: Vec<String> = keys.iter().map(|key| format!("k{key}")).collect();
                    let names: Vec<&str> = names.iter().map(String::as_str).collect();
                    let end = logs[leader].log_end().get();
                    let bytes = batch(&names, None, Compression::None);
                    let appended = logs[leader].check_and_append(&bytes, LeaderEpoch(epoch), now).unwrap();
                    let told: BTreeMap<i32, i64> = repeats(&appended).into_iter().collect();
                    for (n, key) in keys.iter().enumerate() {
                        let newest = held.iter().rfind(|(_, (other, _))| other == key).map(|(at, (_, time))| (*at, *time));
                        match told.get(&(n as i32)) {
                            Some(first) => prop_assert_eq!(newest.map(|(at, _)| at), Some(*first)),
                            None => {
                                prop_assert!(newest.is_none_or(|(_, time)| now - time >= WINDOW), "{key}: {newest:?}, now {now}");
                                held.insert(end + n as i64, (*key, now));
                            }
                        }
                    }
                }
                ReplicaStep::Fetch(bytes) => {
                    let from = logs[follower].log_end();
                    let end = logs[leader].log_end();
                    if from < end {
                        let read = logs[leader].read(from, bytes, true, end).unwrap();
                        logs[follower].append_as_follower(&read.bytes, now, &[]).unwrap();
                    }
                }
                ReplicaStep::Wait(ms) => now += ms,
                ReplicaStep::HandOver => {
                    let end = logs[follower].log_end();
                    logs[leader].truncate_to(end).unwrap();
                    held.retain(|offset, _| *offset < end.get());
                    (leader, epoch) = (follower, epoch + 1);
                }
                ReplicaStep::Save => {
                    for log in &logs {
                        log.save_keys().unwrap();
                    }
                }
                ReplicaStep::Restart => {
                    // No handle to the old log may be left when its store is opened again.
                    let node = std::mem::replace(&mut nodes[follower], Node::open(&SimDisk::new(3)));
                    logs[follower] = nodes[follower].log(0);
                    nodes[follower] = Node::open_at(&node.kill(), now);
                    logs[follower] = open(&nodes[follower], 0);
                    while !logs[follower].catch_up_dedup(100, now).unwrap() {}
                }
            }
            nodes.iter().for_each(Node::run);
        }
        let expected: Vec<(i64, String)> = held.iter().map(|(offset, (key, _))| (*offset, format!("k{key}"))).collect();
        prop_assert_eq!(records(&logs[leader]), expected);
    }
}
