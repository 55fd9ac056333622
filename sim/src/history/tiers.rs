//! The responses that a client gets about old records of a tiered partition.

/// A record's offset and timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    pub offset: i64,
    pub timestamp_ms: i64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Probe {
    /// A lookup of the time of a record that the client has read.
    ByTime { read: Stamp, found: Option<Stamp> },
    /// A lookup of the largest timestamp, after the client has read a record.
    Largest { read: Stamp, found: Option<Stamp> },
    /// A request about an offset in the log ended with an error that is not retriable. `position`: the offset, if the
    /// error says that the log lacks it.
    Refused { position: Option<i64>, why: String },
}
