//! How a node divides the process's limit on open files and connections. The number of partitions does not matter:
//! segment files are closed and opened again as needed.

/// Descriptors that a node needs besides segments and clients: listeners, journal, metadata, the store of the HTTP
/// gateway, and connections to the other nodes.
const OWN: u64 = 128;
/// Segment files that a node holds open, at least and at most.
const SEGMENTS: (u64, u64) = (16, 512);
/// Clients that must be able to connect.
const CLIENTS_MIN: u64 = 16;
/// Lowest limit with which a node can work.
pub const LIMIT_MIN: u64 = OWN + SEGMENTS.0 + CLIENTS_MIN;

/// Maximum open segment files.
pub fn segment_files(limit: Option<u64>) -> usize {
    let Some(limit) = limit else { return SEGMENTS.1 as usize };
    (limit.saturating_sub(OWN) / 3).clamp(SEGMENTS.0, SEGMENTS.1) as usize
}

/// Maximum client connections.
pub fn connections(limit: u64) -> usize {
    usize::try_from(limit.saturating_sub(OWN))
        .unwrap_or(usize::MAX)
        .saturating_sub(segment_files(Some(limit)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_low_limit_is_shared_and_a_high_one_is_for_clients() {
        for (limit, files, clients) in
            [(LIMIT_MIN, 16, 16), (256, 42, 86), (1024, 298, 598), (65_536, 512, 64_896)]
        {
            assert_eq!((segment_files(Some(limit)), connections(limit)), (files, clients), "{limit}");
        }
        assert_eq!(segment_files(None), 512);
    }
}
