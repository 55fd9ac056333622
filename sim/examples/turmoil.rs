//! A Strandline cluster in your own `turmoil::Sim`. A shop writes orders while one node crashes and another one
//! is cut off; then it reads them back. Run it with `cargo run -p strandline-sim --example turmoil`.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, UNIX_EPOCH};
use strandline_client::{AutoOffsetReset, Client, NewTopic, Record, TopicPartition};
use turmoil::Sim;

const ORDERS: usize = 60;
/// One for each node to lead.
const PARTITIONS: i32 = 3;

fn main() -> turmoil::Result {
    let acknowledged = simulate(7)?;
    println!("{} orders were acknowledged, and each was read once", acknowledged.len());
    Ok(())
}

/// Returns the simulated time at which each order was acknowledged. The same seed gives the same times.
pub fn simulate(seed: u64) -> turmoil::Result<Vec<Duration>> {
    let mut sim = turmoil::Builder::new()
        .rng_seed(seed)
        // The default is the machine's time, which differs between runs.
        .epoch(UNIX_EPOCH + Duration::from_secs(1_800_000_000))
        .max_message_latency(Duration::from_millis(10))
        .simulation_duration(Duration::from_secs(300))
        .build();
    let cluster = strandline_sim::add_to_turmoil(&mut sim, 3, seed);

    let acknowledged = Rc::new(RefCell::new(Vec::new()));
    let times = acknowledged.clone();
    sim.client("shop", async move {
        let client = cluster.client_builder().build()?;
        write_orders(&client, &times).await?;
        assert_eq!(read_orders(&client).await?, Vec::from_iter(0..ORDERS));
        Ok(())
    });
    let run_until = |sim: &mut Sim<'_>, orders: usize| -> turmoil::Result {
        while acknowledged.borrow().len() < orders {
            sim.step()?;
        }
        Ok(())
    };

    run_until(&mut sim, 10)?;
    sim.crash("node-1");
    run_until(&mut sim, 20)?;
    sim.bounce("node-1");
    run_until(&mut sim, 40)?;

    let others = ["node-1", "node-3", "shop"];
    others.iter().for_each(|other| sim.partition("node-2", *other));
    run_until(&mut sim, 50)?;
    others.iter().for_each(|other| sim.repair("node-2", *other));

    sim.run()?;
    Ok(acknowledged.take())
}

async fn write_orders(client: &Client, acknowledged: &RefCell<Vec<Duration>>) -> turmoil::Result {
    // The nodes start together with the shop, and a topic needs all three.
    let admin = client.admin();
    while admin.cluster_status().await?.brokers.iter().filter(|broker| !broker.fenced).count() < 3 {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    admin.create_topic(NewTopic::new("orders").partitions(PARTITIONS).replication_factor(3)).await?;
    let producer = client.producer().build()?;
    for order in 0..ORDERS {
        let record = Record::to("orders").partition(order as i32 % PARTITIONS).value(order.to_string());
        producer.send_and_wait(record).await?;
        acknowledged.borrow_mut().push(turmoil::elapsed());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

/// Reads the whole topic, and returns its orders in ascending order.
async fn read_orders(client: &Client) -> turmoil::Result<Vec<usize>> {
    let partitions: Vec<_> = (0..PARTITIONS).map(|number| TopicPartition::new("orders", number)).collect();
    let mut consumer = client.consumer().auto_offset_reset(AutoOffsetReset::Earliest).build()?;
    consumer.assign(partitions.clone())?;
    let mut count = 0;
    for partition in &partitions {
        count += consumer.end_offset(partition).await?;
    }
    let mut orders = Vec::new();
    while (orders.len() as i64) < count {
        for record in consumer.poll(100, Duration::from_secs(1)).await? {
            orders.push(str::from_utf8(&record.value.unwrap_or_default())?.parse()?);
        }
    }
    orders.sort_unstable();
    Ok(orders)
}
