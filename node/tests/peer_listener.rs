//! Invalid connections to the peer listener, with their bytes written out.

use crate::common::{channel, client, cluster};
use bytes::Bytes;
use prost::Message;
use strandline_testbed::{block_on, net};
use strandline_wire::peer::peer_client::PeerClient;
use strandline_wire::peer::replica_data_partition::Outcome;
use strandline_wire::peer::{ProbeRequest, ReplicaData, ReplicaFetch, ReplicaFetchPartition};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

const PREFACE: &[u8] = b"SLREPL\0\x01";

fn frame(head: &impl Message) -> Vec<u8> {
    let head = head.encode_to_vec();
    [&(head.len() as u32).to_be_bytes()[..], &[0; 4], &head].concat()
}

async fn receive(stream: &mut DuplexStream) -> ReplicaData {
    let head = stream.read_u32().await.unwrap();
    let body = stream.read_u32().await.unwrap();
    let mut bytes = vec![0; (head + body) as usize];
    stream.read_exact(&mut bytes).await.unwrap();
    ReplicaData::decode(&bytes[..head as usize]).unwrap()
}

/// Whether the other side has closed the connection and there is nothing left to read.
async fn is_closed(stream: &mut DuplexStream) -> bool {
    // A reset counts too: the node may not have read everything.
    !matches!(stream.read(&mut [0; 1]).await, Ok(1..))
}

#[test]
fn invalid_replication_streams_are_refused_without_affecting_others() {
    let mut nodes = cluster(1, 6);
    nodes[0].start();
    let addr = nodes[0].config.listen_peer.to_string();
    block_on(async {
        client(&nodes[0], 1).await;
        // A silent connection must not block the others.
        let _silent = net::connect(&addr).unwrap();
        let open = |bytes: Vec<u8>| {
            let addr = addr.clone();
            async move {
                let mut stream = net::connect(&addr).unwrap();
                stream.write_all(PREFACE).await.unwrap();
                stream.write_all(&bytes).await.unwrap();
                stream
            }
        };

        let mut peer = PeerClient::new(channel(&addr));
        let probed =
            peer.probe(ProbeRequest { broker_id: 9, ..Default::default() }).await.unwrap().into_inner();
        let cluster_id = probed.cluster_id;

        let elsewhere = ReplicaFetch { cluster_id: "elsewhere".to_owned(), ..Default::default() };
        let mut stranger = open(frame(&elsewhere)).await;
        let refusal = receive(&mut stranger).await.refusal;
        assert!(refusal.contains(&cluster_id) && refusal.contains("elsewhere"), "{refusal}");
        assert!(is_closed(&mut stranger).await);

        let right = ReplicaFetch { broker_id: 9, broker_epoch: 1, cluster_id, ..Default::default() };
        let mut misdirected = open(frame(&ReplicaFetch { leader_id: Some(2), ..right.clone() })).await;
        assert_eq!(receive(&mut misdirected).await.refusal, "this is node 1, not node 2");
        assert!(is_closed(&mut misdirected).await);

        for wrong in [
            vec![0xff; 8],                                               // longer than any frame
            [&[0, 0, 0, 0, 0, 0, 0, 1, 7], &frame(&right)[..]].concat(), // a request with a body
            [&[0, 0, 0, 2, 0, 0, 0, 0], &[0xff; 2][..]].concat(),        // not a message
        ] {
            assert!(is_closed(&mut open(wrong.clone()).await).await, "{wrong:?} was taken");
        }

        // A valid stream is opened, and learns that the partition does not exist.
        let mut follower = open(frame(&right)).await;
        assert_eq!(receive(&mut follower).await, ReplicaData::default());
        let partition = ReplicaFetchPartition {
            topic_id: Bytes::from_static(&[7; 16]),
            partition: 3,
            leader_epoch: 5,
            number: 11,
            ..Default::default()
        };
        let fetch = ReplicaFetch { partitions: vec![partition], ..right.clone() };
        follower.write_all(&frame(&fetch)).await.unwrap();
        let response = receive(&mut follower).await.partitions.remove(0);
        assert_eq!((response.partition, response.leader_epoch, response.number), (3, 5, 11));
        assert_eq!(response.outcome(), Outcome::NotLeader);

        // A new registration needs a new stream.
        follower.write_all(&frame(&ReplicaFetch { broker_epoch: 2, ..right })).await.unwrap();
        assert!(is_closed(&mut follower).await);
    });
}
