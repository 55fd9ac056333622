//! A node's reporting about itself: the health of its disk, its report, metrics and log lines.

pub mod bottlenecks;
pub mod cluster_log;
pub mod delays;
pub mod disk;
pub mod inspect;
pub mod limits;
pub mod metrics;
pub mod report;
pub mod tiers;
pub mod time_lag;
