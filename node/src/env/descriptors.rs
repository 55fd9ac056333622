//! How a node divides the process's limit on open files and connections. The number of partitions does not matter:
//! segment files are closed and opened again as needed.

/// Descriptors that a node needs besides segments and clients: listeners, journal, metadata, the store of the HTTP
/// gateway, and connections to the other nodes.
const OWN: u64 = 128;
/// Segment files that a node may hold open however many clients are allowed, at least and at most.
const SEGMENTS: (u64, u64) = (16, 512);
/// Most segment files that a node holds open if the limit has room for them besides its clients.
const SEGMENTS_MAX: u64 = 16_384;
/// Clients that must be able to connect.
const CLIENTS_MIN: u64 = 16;
/// Lowest limit with which a node can work.
pub const LIMIT_MIN: u64 = OWN + SEGMENTS.0 + CLIENTS_MIN;

/// Maximum open segment files: half of what `max_connections` clients leave, so that a node with thousands of partitions
/// need not open a file for each append. The other half is for the clients of further listeners.
pub fn segment_files(limit: Option<u64>, max_connections: usize) -> usize {
    let Some(limit) = limit else { return SEGMENTS.1 as usize };
    let spare = limit.saturating_sub(OWN).saturating_sub(max_connections as u64);
    ((spare / 2).min(SEGMENTS_MAX) as usize).max(reserved_for_segments(limit))
}

fn reserved_for_segments(limit: u64) -> usize {
    (limit.saturating_sub(OWN) / 3).clamp(SEGMENTS.0, SEGMENTS.1) as usize
}

/// Maximum client connections.
pub fn connections(limit: u64) -> usize {
    usize::try_from(limit.saturating_sub(OWN))
        .unwrap_or(usize::MAX)
        .saturating_sub(reserved_for_segments(limit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_low_limit_is_shared_and_a_high_one_is_for_clients() {
        for (limit, files, clients) in
            [(LIMIT_MIN, 16, 16), (256, 42, 86), (1024, 298, 598), (65_536, 512, 64_896)]
        {
            assert_eq!(
                (segment_files(Some(limit), clients), connections(limit)),
                (files, clients),
                "{limit}"
            );
        }
        assert_eq!(segment_files(None, 10_000), 512);
    }

    #[test]
    fn segments_get_half_of_what_the_clients_leave() {
        let files = [10_640, 20_128, 524_288].map(|limit| segment_files(Some(limit), 10_000));
        assert_eq!(files, [512, 5000, 16_384]);
    }
}
