//! The producer id and epoch, requested in the background.

use crate::backoff::{Backoff, BackoffPolicy};
use crate::call::{Effect, Via};
use crate::error::{Error, Result};
use crate::inner::Inner;
use crate::producer::window::Identity;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use strandline_wire::v1;
use tokio::time::Instant;

/// The identity under which new batches are numbered (KIP-98), and the request for the next one.
pub(super) struct ProducerIdentity {
    current: Option<Identity>,
    request: Option<BoxFuture<'static, Result<Identity>>>,
    retry_at: Option<Instant>,
    backoff: Backoff,
    /// Error of the last request; `None` after a success.
    last_error: Option<Error>,
}

impl ProducerIdentity {
    pub(super) fn new(retry: BackoffPolicy) -> Self {
        ProducerIdentity {
            current: None,
            request: None,
            retry_at: None,
            backoff: Backoff::new(retry),
            last_error: None,
        }
    }

    /// Continues with an identity that another task obtained.
    pub(super) fn adopt(&mut self, identity: Option<Identity>) {
        self.current = identity;
    }

    pub(super) fn current(&self) -> Option<Identity> {
        self.current
    }

    pub(super) fn last_error(&self) -> Option<&Error> {
        self.last_error.as_ref()
    }

    /// Returns, once, the error of a request that failed because the cluster does not let this client produce.
    pub(super) fn take_refusal(&mut self) -> Option<Error> {
        self.last_error.take_if(|error| error.is_denied())
    }

    /// Time of the next attempt, if it is after `now`.
    pub(super) fn retry_after(&self, now: Instant) -> Option<Instant> {
        self.retry_at.filter(|at| *at > now)
    }

    /// Requests the next identity: a new producer id, or the next epoch of the current one. Does nothing
    /// while a request or its delay is pending. The request gives up after `timeout`.
    pub(super) fn request(&mut self, inner: &Arc<Inner>, timeout: Duration, now: Instant) {
        if self.request.is_some() || self.retry_after(now).is_some() {
            return;
        }
        self.retry_at = None;
        let inner = inner.clone();
        let old = self.current;
        self.request = Some(Box::pin(async move {
            let request = v1::InitProducerIdRequest {
                producer_id: old.map_or(-1, |i| i.id),
                producer_epoch: old.map_or(-1, |i| i32::from(i.epoch)),
            };
            let response = inner
                .call_until(Instant::now() + timeout, Via::Any, Effect::Idempotent, |mut wire, _| {
                    wire.init_producer_id(request)
                })
                .await
                .map_err(|error| error.context("get a producer id"))?;
            let epoch = i16::try_from(response.producer_epoch).map_err(|_| {
                Error::protocol(format!("the broker returned producer epoch {}", response.producer_epoch))
            })?;
            let new = Identity { id: response.producer_id, epoch };
            if old == Some(new) {
                return Err(Error::protocol(format!(
                    "the broker returned the old producer epoch {epoch} again"
                )));
            }
            Ok(new)
        }));
    }

    /// Takes the result of the request. Returns whether there was one.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, inner: &Inner, now: Instant) -> bool {
        let Some(request) = &mut self.request else { return false };
        let Poll::Ready(result) = request.as_mut().poll(cx) else { return false };
        self.request = None;
        match result {
            Ok(identity) => {
                self.current = Some(identity);
                self.last_error = None;
                self.backoff.reset();
            }
            Err(error) => {
                tracing::warn!(%error, "could not get a producer id; records wait until there is one");
                if !error.is_retriable() {
                    // The cluster no longer bumps the epoch of this id: request a new id (KIP-360).
                    self.current = None;
                }
                self.last_error = Some(error);
                self.retry_at = Some(now + inner.delay(&mut self.backoff));
            }
        }
        true
    }
}
