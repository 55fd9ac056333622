//! The wait of offset commits for others that share their log entry. A round of Raft costs every node a sync and several
//! wake-ups, however few commits it carries.
//!
//! A batch waits for two reasons, and a proposal that does not linger ends both:
//! * The shortest linger of its proposals has not passed since the start of the previous batch.
//! * The node is busy, and the callers of the previous batch have not returned. Clients that commit again as soon as they
//!   have a response would split into groups, one in flight while the others wait, and each group would take a round. This
//!   wait is no longer than the previous batch took.

use crate::proposal_queue::QueuedProposal;
use crate::proposals::BATCH_COMMANDS;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// Lingering commands, in flight or waiting, from which a node is busy. A few clients that meet by chance do not wait for
/// each other.
const BUSY_COMMANDS: u32 = 8;
/// Longest wait for the callers of the previous batch.
const RETURN_WAIT_MAX: Duration = Duration::from_millis(20);

/// Decides when a node sends its next batch.
pub struct Linger {
    /// Start of the previous batch.
    previous_batch: Instant,
    /// The number of commands that wait once the callers of the previous batch have returned.
    expected_commands: u32,
    /// End of the wait for these callers.
    expected_until: Instant,
}

impl Linger {
    pub fn new() -> Self {
        let now = Instant::now();
        Linger { previous_batch: now, expected_commands: 0, expected_until: now }
    }

    /// Adds proposals to `waiting` until the next batch is due or full. Returns whether it has waited.
    pub async fn collect(
        &mut self,
        waiting: &mut VecDeque<QueuedProposal>,
        incoming: &mut mpsc::Receiver<QueuedProposal>,
    ) -> bool {
        // `None` is less than any linger.
        let mut shortest = waiting.iter().map(QueuedProposal::linger).min().flatten();
        let mut commands = lingering_commands(waiting.iter());
        let mut has_waited = false;
        while let Some(linger) = shortest {
            let due = self.due(commands, linger);
            if due <= Instant::now() || commands >= BATCH_COMMANDS {
                break;
            }
            has_waited = true;
            let Ok(Some(queued)) = tokio::time::timeout_at(due, incoming.recv()).await else { break };
            shortest = shortest.min(queued.linger());
            commands = commands.saturating_add(queued.count);
            waiting.push_back(queued);
        }
        self.previous_batch = Instant::now();
        self.expected_commands = 0;
        has_waited
    }

    /// Notes that `batch` has been applied. Call it before the responses are sent, while no caller can have returned.
    pub fn note_applied(&mut self, batch: &[QueuedProposal], waiting: &VecDeque<QueuedProposal>) {
        let commands = lingering_commands(batch.iter().chain(waiting));
        if commands < BUSY_COMMANDS {
            return;
        }
        let took = self.previous_batch.elapsed();
        self.expected_commands = commands;
        self.expected_until = Instant::now() + took.min(RETURN_WAIT_MAX);
    }

    /// The time at which a batch with this many commands and this shortest linger must be sent.
    fn due(&self, commands: u32, linger: Duration) -> Instant {
        let lingered = self.previous_batch + linger;
        if commands < self.expected_commands { lingered.max(self.expected_until) } else { lingered }
    }
}

fn lingering_commands<'a>(proposals: impl IntoIterator<Item = &'a QueuedProposal>) -> u32 {
    let lingering = proposals.into_iter().filter(|queued| queued.linger().is_some());
    lingering.map(|queued| queued.count).fold(0, u32::saturating_add)
}
