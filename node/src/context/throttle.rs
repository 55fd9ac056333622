//! Limit for copying partitions to new replicas, which would otherwise take the disk and the network from
//! producers. One direction of a node has one limit, shared by all partitions and streams.
//!
//! Only replicas that have never been in sync are limited: others are needed for acknowledgements. Records that arrive
//! while a partition is copied do not count, so a copy catches up whatever the producers send. Records above the high
//! watermark have no limit either, because acknowledgements may wait for them.

pub use crate::env::throttle::Throttle;

/// Limits for copying partitions to new replicas.
#[derive(Debug)]
pub struct CopyLimits {
    pub sending: Throttle,
    pub receiving: Throttle,
}

impl CopyLimits {
    pub fn new(bytes_per_second: u64) -> Self {
        CopyLimits { sending: Throttle::new(bytes_per_second), receiving: Throttle::new(bytes_per_second) }
    }
}
