//! Long computations in small steps. An object takes a processor for about 150 ms, and requests must not wait for that.

use std::time::Duration;

/// Total time for which one computation gives way. A full machine must still upload.
const PATIENCE: Duration = Duration::from_millis(200);

/// Lets waiting threads run between the steps of a computation. A lower priority would starve uploads on a full machine,
/// and a thread cannot raise its priority again.
#[derive(Debug, Default)]
pub struct Pace {
    /// Bytes since the last pause.
    bytes: usize,
    waited: Duration,
}

impl Pace {
    /// Bytes between two pauses: half a millisecond of SHA-256.
    pub const STEP_BYTES: usize = 128 << 10;

    /// Notes that `bytes` were processed, and gives way after each step. Blocks the thread: never call it under a lock.
    #[allow(clippy::disallowed_methods, reason = "no result depends on this time")]
    pub fn advance(&mut self, bytes: usize) {
        self.bytes += bytes;
        if self.bytes >= Self::STEP_BYTES && self.waited < PATIENCE {
            let began = std::time::Instant::now();
            std::thread::yield_now();
            (self.bytes, self.waited) = (0, self.waited + began.elapsed());
        }
    }
}
