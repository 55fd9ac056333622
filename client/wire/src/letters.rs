//! The conventions of dead letters, on which the nodes that write them and the clients that redrive them agree.

use strandline_record::crc32c;

/// The beginning of the names of a letter's own headers.
pub const HEADER_PREFIX: &str = "__dlq.errors.";

/// Returns the name of the share group that remembers which letters of `group` were sent again.
pub fn redrive_group(group: &str) -> String {
    format!("{group}.redrive")
}

/// Returns the text by which a dead letter without a copy identifies its record. Unlike topic ids and leader
/// epochs, it is the same in a restored topic and in a mirror.
pub fn letter_checksum(timestamp_ms: i64, key: Option<&[u8]>, value: Option<&[u8]>) -> String {
    let [key, value] = [key, value].map(|bytes| crc32c(bytes.unwrap_or_default()));
    format!("{timestamp_ms}/{:08x}", key.rotate_left(1) ^ value)
}
