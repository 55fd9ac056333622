//! Migrations from a service that tells less than Kafka: no replicas, sizes or retention, and no groups without members.

use crate::common::linked::{Side, on_two_clusters};
use crate::common::sdk;
use crate::link_groups::{JOIN, ROUNDS, await_offset, fill, link, wire};
use crate::linked_clients::{beat, commit, committed};
use bytes::{Buf, Bytes, BytesMut};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use strandline_kafka::requests::text;
use strandline_testbed::net;
use strandline_wire::v1;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::sleep;

const PROXY: &str = "proxy:1";
const BEHIND_PROXY: &str = "broker:1";

/// Puts a proxy in front of a cluster of one node. It hides the groups while the returned flag is set.
fn hide_metadata(source: &Side, hides_groups: bool) -> Arc<AtomicBool> {
    let mut listener = net::listen(PROXY).unwrap();
    net::lead_to(&source.node().kafka(), PROXY);
    net::lead_to(BEHIND_PROXY, &source.node().kafka());
    let hides_groups = Arc::new(AtomicBool::new(hides_groups));
    let shared = hides_groups.clone();
    tokio::spawn(async move {
        loop {
            tokio::spawn(relay(listener.accept().await, shared.clone()));
        }
    });
    hides_groups
}

async fn relay(mut client: DuplexStream, hides_groups: Arc<AtomicBool>) -> io::Result<()> {
    let mut broker = net::connect(BEHIND_PROXY)?;
    loop {
        let mut request = read_frame(&mut client).await?;
        write_frame(&mut broker, &request).await?;
        let key = ApiKey::try_from(request.get_i16()).unwrap();
        let response = read_frame(&mut broker).await?;
        let response = censor(key, request.get_i16(), response, hides_groups.load(Ordering::Relaxed));
        write_frame(&mut client, &response).await?;
    }
}

fn censor(key: ApiKey, version: i16, frame: Bytes, hides_groups: bool) -> Bytes {
    match key {
        ApiKey::Metadata => edit::<MetadataResponse>(frame, version, |response| {
            for partition in response.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
                partition.replica_nodes.clear();
            }
        }),
        ApiKey::DescribeConfigs => edit::<DescribeConfigsResponse>(frame, version, |response| {
            for result in &mut response.results {
                result.configs.retain(|config| !config.name.starts_with("retention."));
            }
        }),
        ApiKey::DescribeLogDirs => edit::<DescribeLogDirsResponse>(frame, version, |it| it.results.clear()),
        ApiKey::ListGroups if hides_groups => {
            edit::<ListGroupsResponse>(frame, version, |it| it.groups.clear())
        }
        // A link uses the version with `groups` only to ask for all offsets.
        ApiKey::OffsetFetch if hides_groups => edit::<OffsetFetchResponse>(frame, version, |response| {
            response.groups.iter_mut().for_each(|group| group.topics.clear());
        }),
        _ => frame,
    }
}

fn edit<T: Decodable + Encodable + HeaderVersion>(
    mut frame: Bytes,
    version: i16,
    change: fn(&mut T),
) -> Bytes {
    let header = ResponseHeader::decode(&mut frame, T::header_version(version)).unwrap();
    let mut response = T::decode(&mut frame, version).unwrap();
    change(&mut response);
    let mut edited = BytesMut::new();
    header.encode(&mut edited, T::header_version(version)).unwrap();
    response.encode(&mut edited, version).unwrap();
    edited.freeze()
}

async fn read_frame(stream: &mut DuplexStream) -> io::Result<Bytes> {
    let mut frame = vec![0; stream.read_u32().await? as usize];
    stream.read_exact(&mut frame).await?;
    Ok(frame.into())
}

async fn write_frame(stream: &mut DuplexStream, frame: &[u8]) -> io::Result<()> {
    stream.write_u32(frame.len() as u32).await?;
    stream.write_all(frame).await
}

async fn check(target: &Side, source: &Side) -> v1::LinkCheck {
    let request = v1::CheckLinkRequest { settings: Some(source.as_source()) };
    target.links().await.check_link(request).await.unwrap().into_inner().check.unwrap()
}

#[test]
fn a_hidden_group_keeps_its_offset_and_a_deleted_group_loses_it() {
    on_two_clusters(1, 1, async |target, source| {
        fill(source).await;
        let hides_groups = hide_metadata(source, false);
        commit(&mut wire(source).await, 5).await;
        link(target, source).await;
        await_offset(target, 5).await;
        hides_groups.store(true, Ordering::Relaxed);
        commit(&mut wire(source).await, 6).await;
        sleep(ROUNDS).await;
        assert_eq!(committed(&mut wire(target).await).await, Some(6));

        let delete = DeleteGroupsRequest::default().with_groups_names(vec![GroupId(text("g"))]);
        assert_eq!(wire(source).await.ask(2, &delete).await.results[0].error_code, 0);
        sleep(ROUNDS).await;
        assert_eq!(committed(&mut wire(target).await).await, None);
    });
}

#[test]
fn a_group_that_was_never_listed_gets_its_offset_when_it_arrives() {
    on_two_clusters(1, 1, async |target, source| {
        fill(source).await;
        commit(&mut wire(source).await, 5).await;
        hide_metadata(source, true);
        link(target, source).await;
        let mut member = wire(target).await;
        assert_eq!(beat(&mut member, JOIN).await, 0);
        assert_eq!(committed(&mut member).await, Some(5));
    });
}

#[test]
fn a_group_that_was_never_listed_is_copied_if_the_link_names_it() {
    on_two_clusters(1, 1, async |target, source| {
        fill(source).await;
        commit(&mut wire(source).await, 5).await;
        hide_metadata(source, true);
        let groups = Some(v1::LinkFilter { include: vec!["g".into()], ..Default::default() });
        target.start_link(v1::LinkSettings { groups, ..source.as_source() }).await;
        await_offset(target, 5).await;
    });
}

#[test]
fn values_that_the_source_does_not_tell_are_named_and_become_safe_ones() {
    on_two_clusters(3, 1, async |target, source| {
        fill(source).await;
        source.create_topic("compacted", 1, &[("cleanup.policy", "compact")]).await;
        let told = check(target, source).await;
        assert!(told.findings.iter().any(|finding| finding.kind == "few-replicas"), "{told:?}");
        assert!(told.duration_ms.is_some());

        hide_metadata(source, false);
        let untold = check(target, source).await;
        for kind in ["unknown-replicas", "hidden-groups", "unknown-retention", "unknown-size", "deleted-keys"]
        {
            assert!(untold.findings.iter().any(|finding| finding.kind == kind), "{kind}: {untold:?}");
        }
        assert_eq!(untold.duration_ms, None);
        link(target, source).await;
        sleep(ROUNDS).await;
        let copy = sdk(&target.node().grpc()).admin().describe_topic("t").await.unwrap();
        assert_eq!(copy.partitions[0].replicas.len(), 3);
        assert_eq!(copy.configs["retention.ms"], "-1");
    });
}
