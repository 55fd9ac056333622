//! The methods of `Admin` for share groups.

use super::*;
use strandline_metadata::MetadataVersion;

#[test]
fn a_group_is_created_configured_copied_reset_and_deleted() {
    let fixture = QueueFixture::new(3, 1, &[], &[ORDERED]);
    block_on(async {
        let admin = fixture.client.admin();
        assert_eq!(admin.list_group_configs().await.unwrap(), [("g".to_owned(), map(&[ORDERED]))].into());
        refused(admin.describe_queue("g").await, Reason::GroupNotFound, "group g");
        refused(
            fixture.configure(&[("share.ordering", "value")]).await,
            Reason::InvalidConfig,
            "share.ordering",
        );
        let earliest = ("share.auto.offset.reset", "earliest");
        admin.create_queue("g", map(&[("share.ordering", "none"), earliest])).await.unwrap();
        let set = admin.group_configs("g").await.unwrap().into_iter().filter(|config| !config.is_default);
        assert_eq!(
            BTreeMap::from_iter(set.map(|config| (config.name, config.value.unwrap()))),
            map(&[ORDERED, earliest])
        );

        fixture.send(["a", "b", "c"].map(record)).await;
        let held = fixture.receive(2, SECOND).await;
        fixture.acknowledge(&held[0], Outcome::Release).await.unwrap();
        fixture.acknowledge(&held[1], Outcome::Accept).await.unwrap();
        let garbage = [(first_partition(), "garbage".into())].into();
        refused(admin.import_queue("copy", garbage).await, Reason::InvalidRequest, "t-0");
        admin.import_queue("copy", admin.export_queue("g").await.unwrap()).await.unwrap();
        let copied =
            fixture.client.receive("t", "copy", ReceiveOptions::default().max_records(9)).await.unwrap();
        assert_eq!((values(&copied), copied[0].deliveries), (vec!["a", "c"], 2));

        admin.reset_queue("g", [(first_partition(), 1)].into()).await.unwrap();
        sleep(100 * MS).await;
        assert_eq!(values(&fixture.drain().await), ["b", "c"]);
        admin.delete_queue_offsets("g", vec!["t".into()]).await.unwrap();
        sleep(2 * SECOND).await;
        assert_eq!(admin.describe_queue("g").await.unwrap().partitions, []);
        admin.delete_queue("g").await.unwrap();
        sleep(100 * MS).await;
        refused(fixture.acknowledge(&held[0], Outcome::Accept).await, Reason::StaleReceipt, "group g");
        let listed = admin.list_queues().await.unwrap();
        assert!(listed.len() == 1 && listed[0].group == "copy" && listed[0].topics == ["t"], "{listed:?}");
    });
}

#[test]
fn opening_a_queue_fails_for_a_consumer_group_an_invalid_name_and_a_missing_topic() {
    let fixture = QueueFixture::new(1, 1, &[], &[]);
    block_on(async {
        let admin = fixture.client.admin();
        let commit = |group| admin.set_group_offsets(group, [(first_partition(), 0.into())].into());
        commit("consumers").await.unwrap();
        refused(
            fixture.client.queue("t", "consumers").await,
            Reason::InconsistentGroupProtocol,
            "consumer group",
        );
        refused(fixture.client.queue("missing", "g").await, Reason::UnknownTopicOrPartition, "missing");
        assert!(!fixture.client.queue("t", "").await.unwrap_err().is_retriable());
        assert_eq!(admin.list_queues().await.unwrap(), []);
        fixture.queue().await;
        refused(commit("g").await, Reason::InconsistentGroupProtocol, "share group");
    });
}

#[test]
fn a_cluster_with_an_older_metadata_version_asks_for_the_upgrade() {
    let mut nodes = cluster(1, 62);
    nodes[0].metadata_version_max = MetadataVersion::V9;
    let fixture = QueueFixture::on(nodes, 1, &[], &[]);
    block_on(async {
        refused(fixture.client.queue("t", "g").await, Reason::Unsupported, "cluster upgrade");
        refused(fixture.configure(&[ORDERED]).await, Reason::Unsupported, "cluster upgrade");
    });
}
