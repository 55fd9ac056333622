//! Archive and retention of events.

mod retention;

pub use retention::{Period, RetentionRules};
