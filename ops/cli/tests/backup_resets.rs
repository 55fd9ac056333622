//! The negative offset that kafkajs commits to reset a group, in a backup.

use crate::common::{Dev, GUARD, wait_for};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{GroupId, OffsetCommitRequest, TopicName};
use serde_json::Value;
use std::io::{Read, Write};
use std::net::TcpStream;
use strandline_kafka::frame;

const VERSION: i16 = 7;

/// Returns whether the node has accepted the commit.
fn commit_reset(port: u16) -> bool {
    let partition = OffsetCommitRequestPartition::default().with_committed_offset(-2);
    let topic = OffsetCommitRequestTopic::default()
        .with_name(TopicName("orders".into()))
        .with_partitions(vec![partition]);
    let request =
        OffsetCommitRequest::default().with_group_id(GroupId("billing".into())).with_topics(vec![topic]);
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(GUARD)).unwrap();
    stream.write_all(&frame::encode(1, VERSION, &"test".into(), &request).unwrap()).unwrap();
    let mut length = [0; 4];
    stream.read_exact(&mut length).unwrap();
    let mut bytes = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut bytes).unwrap();
    let (_, response) = frame::decode::<OffsetCommitRequest>(VERSION, bytes.into()).unwrap();
    response.topics[0].partitions[0].error_code == 0
}

#[test]
fn a_reset_to_the_start_is_saved_as_the_log_start_offset() {
    let dev = Dev::start(1);
    dev.ok(&["topic", "create", "orders", "--partitions", "1"]);
    dev.cli().produce_ok(&["orders"], "first\nsecond\n");
    wait_for("the commit", || commit_reset(dev.grpc_port + 2));
    let backup = dev.dir.path().join("backup");
    dev.ok(&["cluster", "backup", backup.to_str().unwrap()]);
    let manifest: Value =
        serde_json::from_slice(&std::fs::read(backup.join("manifest.json")).unwrap()).unwrap();
    assert_eq!(manifest["groups"][0]["offsets"][0]["offset"], 0, "{manifest}");
}
