//! The saves of all queues of a node. One command is under way at a time, and the changes that arrive meanwhile share
//! the next one. So the load on Raft follows the number of nodes, and not that of workers.

use super::Shares;
use super::queue::Queue;
use crate::context::Context;
use crate::error::ServeError;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use strandline_metadata::share::ShareSave;
use strandline_metadata::{Command, Response};
use tokio::sync::Notify;

/// Time after which the outcome of an acknowledgement is reported as unknown, and no more records are handed
/// out.
pub(super) const SAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of ranges and parts at which a command takes no further queue.
const RANGES_MAX: usize = 4096;
const RETRY_PAUSE: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(super) struct Saves {
    /// Each queue is listed at most once.
    waiting: Mutex<VecDeque<Weak<Queue>>>,
    has_any: Notify,
    is_stalled: AtomicBool,
}

impl Saves {
    pub fn add(&self, queue: Weak<Queue>) {
        self.waiting.lock().push_back(queue);
        self.has_any.notify_one();
    }

    /// Whether a save has been under way for [`SAVE_TIMEOUT`].
    pub fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Relaxed)
    }

    fn take(&self) -> (Vec<Arc<Queue>>, Vec<ShareSave>) {
        let mut queues = Vec::new();
        let mut saves = Vec::new();
        let mut ranges = 0;
        while ranges < RANGES_MAX {
            let Some(queue) = self.waiting.lock().pop_front() else { break };
            if let Some(queue) = queue.upgrade()
                && let Some(save) = queue.begin_save()
            {
                ranges += 1 + save.changes.len();
                queues.push(queue);
                saves.push(save);
            }
        }
        (queues, saves)
    }
}

/// Proposes saves, and returns for each whether the metadata has it.
pub(super) async fn propose(
    context: &Context,
    saves: Vec<ShareSave>,
    wall_ms: i64,
) -> Result<Vec<bool>, ServeError> {
    let count = saves.len();
    let command = Command::SaveShareProgress { saves, now_ms: wall_ms };
    match context.metadata.propose(command, SAVE_TIMEOUT).await? {
        Response::SharesSaved(saved) if saved.len() == count => Ok(saved),
        other => Err(ServeError::ProposalUnknown(format!("unexpected response {other:?}"))),
    }
}

impl Shares {
    /// Saves the changes of all queues, for as long as the node runs.
    pub(super) async fn save(&self) {
        let pending = &self.common.saves;
        loop {
            let (queues, saves) = pending.take();
            if queues.is_empty() {
                pending.has_any.notified().await;
                continue;
            }
            let saved = self.propose_until_decided(saves).await;
            for (queue, is_saved) in queues.iter().zip(saved) {
                // A refusal means another leader or a reset, which this node's image will show.
                if is_saved { queue.saved() } else { queue.end() }
            }
            let was_stalled = pending.is_stalled.swap(false, Ordering::Relaxed);
            if was_stalled {
                self.queues.lock().values().for_each(|queue| queue.wake());
            }
        }
    }

    /// Repeats a proposal until its outcome is known, and returns for each save whether the metadata has it.
    async fn propose_until_decided(&self, saves: Vec<ShareSave>) -> Vec<bool> {
        let context = &self.common.context;
        let wall_ms = context.clock.proven_ms().unwrap_or(self.common.proven_ms.load(Ordering::Relaxed));
        let began = tokio::time::Instant::now();
        loop {
            match propose(context, saves.clone(), wall_ms).await {
                Ok(saved) => return saved,
                Err(error) => tracing::debug!(%error, "cannot save the progress of queues; trying again"),
            }
            self.common.saves.is_stalled.store(began.elapsed() >= SAVE_TIMEOUT, Ordering::Relaxed);
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}
