//! `Client::read` against a real node.

use crate::common::SingleNode;
use futures::{StreamExt, TryStreamExt};
use strandline_client::{OffsetSpec, ReadOptions, TopicPartition};

#[test]
fn a_client_reads_more_often_than_a_connection_may_have_streams() {
    // A node allows 4096.
    const READS: usize = 4_500;
    let single = SingleNode::start(&[]);
    single.cli.ok(&["topic", "create", "t", "--partitions", "1"]);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let client = crate::common::client_builder()
            .bootstrap(&single.cli.bootstrap)
            .connect()
            .await
            .expect("a client");
        let partition = TopicPartition::new("t", 0);
        let read = |_| client.read(&partition, OffsetSpec::Offset(0), ReadOptions::default());
        let reads = futures::stream::iter(0..READS).map(read).buffer_unordered(32);
        reads.try_collect::<Vec<_>>().await.expect("every read is answered");
    });
}
