//! Timeouts and waits with which results do not depend on the speed of the machine.

use std::time::{Duration, Instant};

/// A guard against hangs: far longer than anything takes on a busy machine.
pub const GUARD: Duration = Duration::from_secs(120);

/// The time limit of one command, one HTTP request and one call of the SDK. Two of them fit into [`GUARD`].
pub const OPERATION_TIMEOUT: Duration = Duration::from_secs(60);

/// The environment of commands. A test's `--timeout` overrides it.
pub const PATIENT: &[(&str, &str)] = &[("STRANDLINE_TIMEOUT", "60s")];

/// The environment of nodes and gateways, in which a stall of the machine starts no election, fences no node,
/// makes no disk or node slow, ends no request, and begins no balancing. A killed node is still noticed at once. A test's
/// flags override it.
pub const STEADY: &[(&str, &str)] = &[
    ("STRANDLINE_HTTP_REQUEST_TIMEOUT_MS", "60000"),
    ("STRANDLINE_RAFT_HEARTBEAT_MS", "200"),
    ("STRANDLINE_RAFT_ELECTION_MIN_MS", "1000"),
    ("STRANDLINE_RAFT_ELECTION_MAX_MS", "2000"),
    ("STRANDLINE_BROKER_SESSION_TIMEOUT_MS", "8000"),
    ("STRANDLINE_NODE_SLOW_MS", "10000"),
    ("STRANDLINE_DISK_SLOW_MS", "10000"),
    ("STRANDLINE_DISK_STALL_MS", "30000"),
    ("STRANDLINE_DISK_HANG_TIMEOUT_MS", "120000"),
    ("STRANDLINE_SHUTDOWN_TIMEOUT_MS", "60000"),
    ("STRANDLINE_AUTO_BALANCE_DELAY_MS", "600000"),
    ("STRANDLINE_GROUP_INITIAL_REBALANCE_DELAY_MS", "0"),
    ("STRANDLINE_INGEST_CONFIG", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/common/ingest.toml")),
];

/// A check that takes longer than this has met a stall of the machine, which has stalled the nodes as well.
const CHECK_COUNTS_MAX: Duration = Duration::from_secs(1);

#[track_caller]
pub fn wait_for(what: &str, done: impl FnMut() -> bool) {
    wait_within(what, GUARD, done);
}

/// Like [`wait_for`], where the product is at fault after `limit`, because a slower mechanism would bring the same
/// outcome later. Stalls of the machine do not count towards `limit`.
#[track_caller]
pub fn wait_within(what: &str, limit: Duration, mut done: impl FnMut() -> bool) {
    let began = Instant::now();
    let mut checked = began;
    let mut counted = Duration::ZERO;
    while !done() {
        counted += checked.elapsed().min(CHECK_COUNTS_MAX);
        checked = Instant::now();
        assert!(counted < limit && began.elapsed() < GUARD, "waited {:?} for {what}", began.elapsed());
        // Many conditions start a process, so a long wait checks less often.
        std::thread::sleep(
            (began.elapsed() / 4).clamp(Duration::from_millis(10), Duration::from_millis(300)),
        );
    }
}
