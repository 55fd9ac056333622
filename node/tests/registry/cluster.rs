//! Three nodes: a change that one has acknowledged is visible on the others.

use super::*;
use futures::future::join_all;
use std::collections::BTreeSet;
use strandline_testbed::block_on;

/// Registers a schema, again while the cluster elects a leader or is too slow.
async fn register(client: &Client, subject: &str, content: SchemaContent) -> Result<SchemaEntry, u32> {
    let until = Instant::now() + Duration::from_secs(60);
    loop {
        match client.import(subject, content.clone(), 0, 0).await {
            Err(50001 | 50002) if Instant::now() < until => {}
            other => return other,
        }
    }
}

#[test]
fn all_nodes_agree_on_concurrent_registrations_and_a_lone_node_still_serves_known_ids() {
    let mut nodes = common::cluster(3, 42);
    nodes.iter_mut().for_each(Node::start);
    let clients = block_on(join_all(nodes.iter().map(|node| Client::ready(node, 3))));
    let at = |turn: usize| &clients[turn % 3];
    let known = block_on(async {
        for turn in 0..15 {
            let entry = register(at(turn), "s", record(&format!("f{turn}?"))).await.unwrap();
            assert_eq!(at(turn + 1).find("", By::Id(entry.id)).await, Ok(entry.version));
            assert_eq!(at(turn + 2).find("s", By::Version(-1)).await, Ok(entry.version));
        }
        // A node that has not heard of a deletion yet must not respond with the deleted version.
        for turn in 0..6 {
            let entry = register(at(turn + 1), "again", record("a")).await.unwrap();
            assert_eq!(entry.version, turn as i32 + 1);
            at(turn).delete("again", 0, false).await.unwrap();
        }
        let different =
            join_all((0..30).map(|turn| register(at(turn), "many", record(&format!("g{}?", turn / 2)))))
                .await;
        let versions: BTreeSet<(i32, u32)> =
            different.iter().flatten().map(|entry| (entry.version, entry.id)).collect();
        assert!(different.iter().all(Result::is_ok), "{different:?}");
        assert!(versions.iter().map(|(version, _)| *version).eq(1..=15), "{versions:?}");
        // Each of these is compatible with an empty subject, and with no other.
        let rivals =
            join_all((0..9).map(|turn| register(at(turn), "one", record(&format!("h{turn}"))))).await;
        assert_eq!(rivals.iter().filter(|result| **result == Err(40901)).count(), 8, "{rivals:?}");
        at(0).get("one", By::Version(1)).await.unwrap()
    });
    nodes[1].kill();
    nodes[2].kill();
    block_on(async {
        let client = at(0);
        let subject = "one".to_owned();
        let by = Some(By::Version(1));
        let (id, guid, hinted, reference, unknown, latest) = tokio::join!(
            client.get("", By::Id(known.id)),
            client.get("", By::Guid(known.guid.clone())),
            client.get("another", By::Id(known.id)),
            client.get_with(GetSchemaRequest { subject, by, deleted: true, ..Default::default() }),
            client.find("", By::Id(known.id + 1)),
            client.find("one", By::Version(-1)),
        );
        for found in [id, guid, hinted, reference.map(|found| found.schema.unwrap())] {
            assert_eq!(found.as_ref(), Ok(&known));
        }
        assert_eq!((unknown, latest), (Err(50001), Err(50001)), "only a majority knows");
    });
    nodes[0].kill();
    nodes[1].start();
    nodes[2].start();
    block_on(async {
        let client = Client::ready(&nodes[1], 2).await;
        assert_eq!(register(&client, "later", record("new")).await.unwrap().id, known.id + 1);
        assert_eq!(client.get("", By::Id(known.id)).await, Ok(known));
    });
}
