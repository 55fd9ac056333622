//! The placement of new topics.

use crate::common::{Node, client, steady_cluster};
use futures::future::join_all;
use strandline_testbed::block_on;
use strandline_wire::v1::{CreateTopicRequest, MetadataRequest};

#[test]
fn topics_that_are_created_at_the_same_time_have_different_leaders() {
    let mut nodes = steady_cluster(3, 20_270_102);
    nodes.iter_mut().for_each(Node::start);
    block_on(async {
        let mut client = client(&nodes[0], 3).await;
        let topics: Vec<String> = (0..12).map(|number| format!("topic-{number}")).collect();
        // The first two leave one node emptier than the others.
        for names in [&topics[..1], &topics[1..2], &topics[2..]] {
            let creations = names.iter().map(|name| {
                let mut client = client.clone();
                let request = CreateTopicRequest { name: name.clone(), partitions: 1, ..Default::default() };
                async move { client.create_topic(request).await.unwrap().into_inner() }
            });
            for created in join_all(creations).await {
                assert_eq!(created.error, None);
            }
        }
        let request = MetadataRequest { topics, ..Default::default() };
        let mut leads = [0; 3];
        for topic in client.metadata(request).await.unwrap().into_inner().topics {
            leads[topic.partitions[0].replicas[0] as usize - 1] += 1;
        }
        assert_eq!(leads, [4, 4, 4]);
    });
}
