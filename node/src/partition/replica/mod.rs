//! Replication streams. A follower's broker opens one stream to each broker that leads partitions it follows, and all
//! of those partitions share it ([`Fetcher`]). The leader's broker responds as data arrives ([`serve`],
//! [`ReplicaSession`]).
//!
//! ```text
//! follower broker                          leader broker
//! Partition ─ mark_dirty ─▶ Fetcher ──ReplicaFetch──▶ serve ─▶ Partition::replica_fetch
//!     ▲                        │                                     │ mark_ready
//!     └──── replica_data ──────┘◀──ReplicaData── ReplicaSession ◀────┘
//! ```
//!
//! Both directions collect: one wake-up and one message serve every partition with something to send.
//! Messages travel as frames on their own connection ([`frame`]). Each side sends something at least
//! every [`KEEP_ALIVE`], and closes the stream after [`SILENCE`] without a message, because a peer or the
//! network can fail without closing the connection.
//!
//! A small record takes two messages for each follower: the record, and the follower's next request, which carries the
//! flushed end. That request waits for the flush only where further records are unlikely to arrive meanwhile: the topic
//! has `flush=ack`, the response has at most 64 KiB, all earlier records are acknowledged, and the response took at
//! least 5 ms longer than the shortest one of the stream. Otherwise it goes at once, so that transfer and flush
//! overlap, and the acknowledgement follows separately. The next tick sends a request that still waits.
//!
//! A high watermark travels with the next records of its partition. Without any, the next tick sends it, in one message
//! with those of all other partitions.

mod fetcher;
mod frame;
mod ready_queue;
mod sender;
mod server;
mod session;

pub use fetcher::{Fetcher, Fetchers};
pub use frame::PREFACE;
pub use server::serve;
pub use session::ReplicaSession;

use std::time::Duration;
use strandline_metadata::Image;
use strandline_record::{BrokerId, TopicPartition};

const KEEP_ALIVE: Duration = Duration::from_secs(2);
const SILENCE: Duration = Duration::from_secs(6);

/// Whether this broker's replica is new: it copies the partition and has not been in sync yet.
pub fn copies(image: &Image, tp: TopicPartition, id: BrokerId) -> bool {
    !image.new_replicas.is_empty() && image.new_replicas(tp).any(|new| new == id)
}
