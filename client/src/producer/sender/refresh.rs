//! Metadata refreshes of a producer: when something went wrong, and at least once in `metadata_max_age`.

use crate::backoff::Backoff;
use crate::error::Result;
use crate::inner::Inner;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::time::Instant;

pub(super) struct MetadataRefresh {
    running: Option<BoxFuture<'static, Result<()>>>,
    wanted: bool,
    /// No refresh begins before this time.
    not_before: Option<Instant>,
    backoff: Backoff,
    /// Time of the next refresh if nothing goes wrong.
    periodic_at: Instant,
}

impl MetadataRefresh {
    pub(super) fn new(inner: &Inner, now: Instant) -> Self {
        MetadataRefresh {
            running: None,
            wanted: false,
            not_before: None,
            backoff: Backoff::new(inner.options.retry),
            periodic_at: now + inner.options.metadata_max_age,
        }
    }

    /// Asks for a refresh as soon as the delay since the last one is over.
    pub(super) fn want(&mut self) {
        self.wanted = true;
    }

    /// Resets the delay between refreshes, after a success.
    pub(super) fn reset_delay(&mut self) {
        self.backoff.reset();
    }

    /// Time after `now` at which [`start_if_due`](Self::start_if_due) has something to do.
    pub(super) fn next_deadline(&self, now: Instant) -> Instant {
        let delayed = self.not_before.filter(|at| self.wanted && *at > now);
        delayed.map_or(self.periodic_at, |at| at.min(self.periodic_at))
    }

    /// Starts a refresh of the topics in use and of `topics`, if one is wanted or the metadata is too old.
    pub(super) fn start_if_due(
        &mut self,
        inner: &Arc<Inner>,
        topics: impl FnOnce() -> Vec<String>,
        now: Instant,
    ) {
        if now >= self.periodic_at {
            self.wanted = true;
            self.periodic_at = now + inner.options.metadata_max_age;
        }
        if !self.wanted || self.running.is_some() || self.not_before.is_some_and(|at| at > now) {
            return;
        }
        self.wanted = false;
        let inner = inner.clone();
        let topics = topics();
        self.running = Some(Box::pin(async move { inner.refresh(&topics).await }));
    }

    /// Takes the result of the refresh. Returns whether there was one.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, inner: &Inner, now: Instant) -> bool {
        let Some(running) = &mut self.running else { return false };
        let Poll::Ready(result) = running.as_mut().poll(cx) else { return false };
        self.running = None;
        if let Err(error) = result {
            inner.note_retry(&error);
            self.wanted = true;
        }
        // A successful refresh may still name the old leader. The delay grows so that repeated refreshes slow
        // down.
        self.not_before = Some(now + inner.delay(&mut self.backoff));
        self.periodic_at = now + inner.options.metadata_max_age;
        true
    }
}
