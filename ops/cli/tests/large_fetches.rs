//! Kafka responses whose batches go from the page cache of a real node to a real socket.

use crate::common::{GUARD, SingleNode, free_ports, wait_for};
use kafka_protocol::messages::{FetchRequest, ProduceRequest};
use kafka_protocol::protocol::Request;
use std::io::{Read, Write};
use std::net::TcpStream;
use strandline_kafka::frame;
use strandline_kafka::requests::{fetch, produce, produced};
use strandline_record::{BatchBuilder, BatchIter, BatchLimits, validate_batch};

const VERSION: i16 = 9;
/// Together they are more than the buffers of a connection take.
const BATCHES: u8 = 12;

fn send<Q: Request>(stream: &mut TcpStream, request: &Q) {
    stream.write_all(&frame::encode(1, VERSION, &"test".into(), request).unwrap()).unwrap();
}

fn receive<Q: Request>(stream: &mut TcpStream) -> Q::Response {
    let mut length = [0; 4];
    stream.read_exact(&mut length).unwrap();
    let mut bytes = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut bytes).unwrap();
    frame::decode::<Q>(VERSION, bytes.into()).unwrap().1
}

fn count_pipes(node: &SingleNode) -> usize {
    let descriptors = std::fs::read_dir(format!("/proc/{}/fd", node.pid())).unwrap();
    let targets = descriptors.flatten().filter_map(|entry| std::fs::read_link(entry.path()).ok());
    targets.filter(|target| target.to_string_lossy().starts_with("pipe:")).count()
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs splice")]
fn a_late_reader_gets_intact_batches_of_a_topic_that_was_deleted_meanwhile() {
    let kafka = format!("127.0.0.1:{}", free_ports(1));
    // Pages of a file system in memory are not pinned.
    let on_disk = tempfile::tempdir().unwrap();
    let node = SingleNode::start_in(on_disk, &["--listen-kafka", &kafka, "--tail-cache-bytes", "0"]);
    node.cli.ok(&["topic", "create", "t", "--partitions", "1"]);
    wait_for("the Kafka listener", || TcpStream::connect(&kafka).is_ok());
    let mut stream = TcpStream::connect(&kafka).unwrap();
    stream.set_read_timeout(Some(GUARD)).unwrap();
    for number in 1..=BATCHES {
        let mut builder = BatchBuilder::default();
        builder.append(-1, None, Some(&vec![number; 900_000]), &[]);
        let request = produce("t", 0, -1, builder.build());
        wait_for("the leader to take a batch", || {
            send(&mut stream, &request);
            produced(&receive::<ProduceRequest>(&mut stream)).unwrap().error_code == 0
        });
    }

    let idle_pipes = count_pipes(&node);
    let mut request = fetch("t", 0, 0).with_max_bytes(50 << 20);
    request.topics[0].partitions[0].partition_max_bytes = 50 << 20;
    send(&mut stream, &request);
    assert_eq!(stream.peek(&mut [0]).unwrap(), 1);
    assert!(count_pipes(&node) > idle_pipes, "the rest of the response is pinned");
    node.cli.ok(&["topic", "delete", "t"]);

    let response = receive::<FetchRequest>(&mut stream);
    let mut offsets = Vec::new();
    for batch in BatchIter::new(response.responses[0].partitions[0].records.as_ref().unwrap()) {
        let header = validate_batch(batch.unwrap().1, BatchLimits::log(usize::MAX)).unwrap();
        offsets.push(header.base_offset().get());
    }
    assert_eq!(offsets, Vec::from_iter(0..i64::from(BATCHES)));
    wait_for("the pipes to close", || count_pipes(&node) == idle_pipes);
}
