//! Nodes in an application's own `turmoil::Sim`.

#[path = "../examples/turmoil.rs"]
#[allow(dead_code, reason = "its main function")]
mod example;

use std::time::Duration;
use strandline_client::{AutoOffsetReset, NewTopic, Record, TopicPartition};

#[test]
fn the_example_survives_its_crash_and_its_partition_and_a_seed_repeats_it() {
    let acknowledged = example::simulate(7).unwrap();
    assert_eq!(acknowledged.len(), 60);
    assert_eq!(example::simulate(7).unwrap(), acknowledged);
}

#[test]
fn a_node_keeps_its_disk_across_a_crash_with_either_version_of_ip() {
    for version in [turmoil::IpVersion::V4, turmoil::IpVersion::V6] {
        let limit = Duration::from_secs(120);
        let mut sim =
            turmoil::Builder::new().rng_seed(1).ip_version(version).simulation_duration(limit).build();
        let cluster = strandline_sim::add_to_turmoil(&mut sim, 1, 1);
        let writer = cluster.client_builder();
        let reader = cluster.client_builder();
        sim.client("writer", async move {
            let client = writer.build()?;
            while client.admin().cluster_status().await?.brokers.iter().all(|broker| broker.fenced) {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            client.admin().create_topic(NewTopic::new("t").partitions(1)).await?;
            client.producer().build()?.send_and_wait(Record::to("t").value("kept")).await?;
            Ok(())
        });
        sim.run().unwrap();
        sim.crash("node-1");
        sim.bounce("node-1");
        sim.client("reader", async move {
            let mut consumer =
                reader.build()?.consumer().auto_offset_reset(AutoOffsetReset::Earliest).build()?;
            consumer.assign([TopicPartition::new("t", 0)])?;
            let record = consumer.recv().await.expect("the consumer is open")?;
            assert_eq!(record.value.as_deref(), Some(&b"kept"[..]));
            Ok(())
        });
        sim.run().unwrap();
    }
}
