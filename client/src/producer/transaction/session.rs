//! A producer's hold on its transactional id, and the calls that end its transactions.
//!
//! ```text
//!  Starting ──► Ready ──► Open ──► Committing ──► Ready
//!     ▲                    │           │ refused
//!     │ id forgotten       ▼           │
//!     └──────────────── Aborting ◄─────┘ ──► Ready, or Fenced
//! ```
//!
//! The phase changes before each call and stays until the cluster has responded. So a call whose response is lost, or
//! whose future is dropped, is repeated by whoever has the session next.
//!
//! A refused commit is followed by an abort under the same identity. The cluster accepts that only if the transaction
//! was not committed and the id has no other producer, which tells a time-out from a fence.
//!
//! Offsets travel with the commit, beside the last records: that saves one agreement in a row, and a late copy of
//! earlier offsets cannot replace later ones.
//!
//! A consumer remembers that it has released a partition with uncommitted records, and its next transaction is aborted.
//! The group's check of the generation does not cover this: the consumer is a valid member again, and the partition's
//! new owner processes the same records.

use super::{CurrentTransaction, TransactionOutcome, TransactionState};
use crate::admin::transactions::service;
use crate::call::{CallFuture, Effect, impl_call_response};
use crate::client::Client;
use crate::connection::Channel;
use crate::consumer::GroupOffsets;
use crate::error::{Error, ErrorCode, Result};
use crate::inner::run_in_task;
use crate::producer::shared::SharedState;
use crate::producer::window::Identity;
use crate::types::millis;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use strandline_wire::v1;
use tokio::runtime::Handle;
use tokio::sync::OwnedMutexGuard;

impl_call_response!(ProducerResponse);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The producer has to take over the id.
    Starting,
    Ready,
    /// `is_used`: the cluster may have records or offsets of the transaction.
    Open {
        is_used: bool,
    },
    Committing,
    Aborting,
    Fenced,
}

struct Session {
    phase: Phase,
    identity: Option<Identity>,
    /// Outcome of the last transaction; `None` while a request to commit it may or may not have taken effect.
    outcome: Option<TransactionOutcome>,
}

/// A transactional id in the hands of one producer.
pub(in crate::producer) struct TransactionalId {
    pub(in crate::producer) state: Arc<TransactionState>,
    client: Client,
    shared: Arc<SharedState>,
    runtime: Handle,
    transaction_timeout: Duration,
    /// Time for which a commit is repeated.
    commit_timeout: Duration,
    /// Held by a [`SessionGuard`], or by a task that finishes one within the time-outs of its calls.
    session: Arc<tokio::sync::Mutex<Session>>,
    /// Whether the application has a [`SessionGuard`] or waits for one.
    is_claimed: AtomicBool,
    /// Address of the node that led the metadata at the last response. Calls to it save a hop.
    metadata_leader: Mutex<Option<Arc<str>>>,
}

impl TransactionalId {
    /// Begins to take over the id in the background, so that the open transaction of an earlier producer holds up
    /// no consumer while this one waits for its first records.
    pub(in crate::producer) fn start(
        transactional_id: String,
        client: Client,
        shared: Arc<SharedState>,
        runtime: Handle,
        transaction_timeout: Duration,
        commit_timeout: Duration,
    ) -> Arc<Self> {
        let session = Session { phase: Phase::Starting, identity: None, outcome: None };
        let id = Arc::new(TransactionalId {
            state: Arc::new(TransactionState { transactional_id, current: Mutex::default() }),
            client,
            shared,
            runtime,
            transaction_timeout,
            commit_timeout,
            session: Arc::new(tokio::sync::Mutex::new(session)),
            is_claimed: AtomicBool::new(false),
            metadata_leader: Mutex::default(),
        });
        id.settle_in_background(id.session.clone().try_lock_owned().expect("just created"));
        id
    }

    /// Waits for the session. Fails while the application has it.
    pub(super) async fn lock_session(self: &Arc<Self>) -> Result<SessionGuard> {
        if self.is_claimed.swap(true, Ordering::AcqRel) {
            return Err(Error::invalid(format!(
                "producer {} has one transaction at a time; commit or abort the open one first",
                self.state.transactional_id
            )));
        }
        // Created first, so that it gives up the claim if this future is dropped.
        let mut guard = SessionGuard { id: self.clone(), session: None };
        guard.session = Some(self.session.clone().lock_owned().await);
        Ok(guard)
    }

    /// Waits for a task that ends a dropped transaction.
    pub(in crate::producer) async fn finish(&self) {
        if !self.is_claimed.load(Ordering::Acquire) {
            let session = self.session.clone();
            let is_free = run_in_task(async move { drop(session.lock().await) });
            let _ = tokio::time::timeout(self.commit_timeout, is_free).await;
        }
    }

    pub(super) fn failure(&self) -> Option<Error> {
        self.state.current.lock().failure.clone()
    }

    /// Keeps the open transaction from being committed, and has its batches discarded.
    pub(super) fn fail(&self, cause: &Error) {
        self.state.current.lock().failure.get_or_insert_with(|| cause.clone());
        self.shared.signal();
    }

    pub(super) fn add_offsets<'a>(
        &'a self,
        identity: Identity,
        offsets: &'a GroupOffsets,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            if offsets.is_empty() {
                return Ok(());
            }
            let request = v1::AddTransactionOffsetsRequest {
                transactional_id: self.state.transactional_id.clone(),
                identity: Some(to_wire(identity)),
                commit: Some(offsets.request().await?),
            };
            let added = self.call(self.client.inner.options.operation_timeout, |channel| {
                service(channel).add_transaction_offsets(request.clone())
            });
            added.await.map(drop).map_err(|error| offsets.refused(error))
        })
    }

    fn settle_in_background(self: &Arc<Self>, mut session: OwnedMutexGuard<Session>) {
        let id = self.clone();
        self.runtime.spawn(async move {
            if let Err(error) = id.settle(&mut session).await {
                // The next call of the application tries again, and returns the error.
                tracing::debug!(transactional_id = id.state.transactional_id, %error, "transaction not settled");
            }
        });
    }

    /// Makes the calls that are due, until a transaction can begin.
    fn settle<'a>(&'a self, session: &'a mut Session) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            loop {
                match session.phase {
                    Phase::Ready | Phase::Open { .. } => return Ok(()),
                    Phase::Fenced => return Err(Error::fenced(&self.state.transactional_id)),
                    Phase::Starting => self.take_over(session).await?,
                    Phase::Committing => self.commit(session).await?,
                    Phase::Aborting => self.abort(session).await?,
                }
            }
        })
    }

    fn take_over<'a>(&'a self, session: &'a mut Session) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let request = v1::BeginProducerRequest {
                transactional_id: self.state.transactional_id.clone(),
                transaction_timeout_ms: millis(self.transaction_timeout),
                current: session.identity.map(to_wire),
            };
            let response = self.call(self.client.inner.options.operation_timeout, |channel| {
                service(channel).begin_producer(request.clone())
            });
            match response.await.and_then(|response| self.next_identity(response)) {
                Ok(identity) => (session.phase, session.identity) = (Phase::Ready, Some(identity)),
                Err(error) if error.code() == Some(ErrorCode::ProducerFenced) => {
                    session.phase = Phase::Fenced
                }
                Err(error) => {
                    let id = &self.state.transactional_id;
                    return Err(error
                        .without_effect()
                        .context(format_args!("take over transactional id {id}")));
                }
            }
            Ok(())
        })
    }

    async fn commit(&self, session: &mut Session) -> Result<()> {
        let before = session.outcome.take();
        let error = match self.end(session, true, self.commit_timeout).await {
            Ok(()) => return Ok(()),
            Err(error) => error,
        };
        let is_in_doubt = before.is_none() || error.may_have_happened();
        if is_in_doubt && !is_final(&error) {
            return Err(error);
        }
        session.outcome = (!is_in_doubt).then_some(TransactionOutcome::Aborted);
        session.phase = Phase::Aborting;
        self.fail(&error);
        // A cluster that cannot be reached would keep the caller waiting for the abort as well.
        if is_final(&error) { Ok(()) } else { Err(error) }
    }

    async fn abort(&self, session: &mut Session) -> Result<()> {
        // This takes one round of the background task, which discards the batches without waiting for responses. A
        // batch that arrives after the abort has an old epoch, and is refused.
        let _ = self.shared.flush().await;
        match self.end(session, false, self.client.inner.options.operation_timeout).await {
            Ok(()) => {}
            Err(error) if error.code() == Some(ErrorCode::ProducerFenced) => session.phase = Phase::Fenced,
            Err(error) if is_final(&error) => session.phase = Phase::Starting,
            Err(error) => {
                let id = &self.state.transactional_id;
                return Err(error.without_effect().context(format_args!("abort the transaction of {id}")));
            }
        }
        Ok(())
    }

    fn end<'a>(
        &'a self,
        session: &'a mut Session,
        commit: bool,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let request = v1::EndTransactionRequest {
                transactional_id: self.state.transactional_id.clone(),
                identity: session.identity.map(to_wire),
                commit,
            };
            let response = self.call(timeout, |channel| service(channel).end_transaction(request.clone()));
            let identity = self.next_identity(response.await?)?;
            let outcome = if commit { TransactionOutcome::Committed } else { TransactionOutcome::Aborted };
            *session = Session { phase: Phase::Ready, identity: Some(identity), outcome: Some(outcome) };
            Ok(())
        })
    }

    async fn call<T: crate::call::CallResponse>(
        &self,
        timeout: Duration,
        call: impl Fn(Channel) -> CallFuture<T> + Sync,
    ) -> Result<T> {
        let first = self.metadata_leader.lock().clone();
        let response =
            self.client.inner.call_service_within(timeout, first.as_deref(), Effect::Idempotent, call);
        response.await.map_err(|error| error.lacking("transactions"))
    }

    fn next_identity(&self, response: v1::ProducerResponse) -> Result<Identity> {
        let leader = response.metadata_leader.and_then(|id| self.client.inner.broker_address(id));
        *self.metadata_leader.lock() = leader;
        let identity = response.identity.and_then(|identity| {
            Some(Identity { id: identity.producer_id, epoch: i16::try_from(identity.producer_epoch).ok()? })
        });
        identity.ok_or_else(|| {
            Error::protocol("the broker's response has no valid producer id and epoch").with_possible_effect()
        })
    }
}

/// Whether the cluster has decided against a call, so that it never succeeds under this identity.
fn is_final(error: &Error) -> bool {
    matches!(
        error.code(),
        Some(ErrorCode::ProducerFenced | ErrorCode::UnknownProducerId | ErrorCode::Rejected)
    )
}

fn to_wire(identity: Identity) -> v1::ProducerIdentity {
    v1::ProducerIdentity { producer_id: identity.id, producer_epoch: identity.epoch.into() }
}

/// The application's exclusive use of the session. Dropping it aborts an open transaction, and leaves an unfinished
/// end to a background task.
pub(super) struct SessionGuard {
    pub(super) id: Arc<TransactionalId>,
    /// `None` only while the guard waits for the lock or is dropped.
    session: Option<OwnedMutexGuard<Session>>,
}

impl SessionGuard {
    fn parts(&mut self) -> (&TransactionalId, &mut Session) {
        (&self.id, self.session.as_deref_mut().expect("a turn has the session"))
    }

    /// Returns the identity of the open transaction.
    pub(super) fn identity(&self) -> Identity {
        self.session
            .as_ref()
            .and_then(|session| session.identity)
            .expect("an open transaction has an identity")
    }

    pub(super) async fn last_outcome(&mut self) -> Result<Option<TransactionOutcome>> {
        let (id, session) = self.parts();
        id.settle(session).await?;
        Ok(session.outcome)
    }

    pub(super) async fn open(&mut self) -> Result<()> {
        let (id, session) = self.parts();
        id.settle(session).await?;
        // Until a commit is requested, the transaction can only be aborted.
        (session.phase, session.outcome) =
            (Phase::Open { is_used: false }, Some(TransactionOutcome::Aborted));
        *id.state.current.lock() = CurrentTransaction { identity: session.identity, failure: None };
        Ok(())
    }

    /// Notes that the cluster may have records or offsets of the open transaction.
    pub(super) fn mark_used(&mut self) {
        if let Phase::Open { is_used } = &mut self.parts().1.phase {
            *is_used = true;
        }
    }

    /// Commits the open transaction, whose records and offsets are settled. Aborts it if one of them has failed.
    pub(super) async fn commit(&mut self) -> Result<()> {
        let (id, session) = self.parts();
        match (id.failure(), session.phase) {
            (Some(_), _) => begin_abort(id, session),
            (None, Phase::Open { is_used: true }) => session.phase = Phase::Committing,
            (None, _) => {
                (session.phase, session.outcome) = (Phase::Ready, Some(TransactionOutcome::Committed))
            }
        }
        let settled = id.settle(session).await;
        let name = &id.state.transactional_id;
        let cause = id.failure().or(settled.err());
        match (session.outcome, session.phase, cause) {
            (Some(TransactionOutcome::Committed), ..) => Ok(()),
            (None, Phase::Fenced, _) => Err(Error::fenced(name).with_possible_effect()),
            (Some(_), Phase::Fenced, _) => Err(Error::fenced(name)),
            (Some(_), _, Some(cause)) => Err(Error::aborted(name, &cause)),
            (_, _, cause) => {
                let error = Error::indeterminate(format!(
                    "the transaction of {name} may or may not be committed; Producer::last_outcome asks again"
                ));
                Err(cause.iter().fold(error, Error::caused_by))
            }
        }
    }

    pub(super) async fn abort(&mut self) -> Result<()> {
        let (id, session) = self.parts();
        begin_abort(id, session);
        id.settle(session).await
    }
}

/// Makes the abort of an open transaction due.
fn begin_abort(id: &TransactionalId, session: &mut Session) {
    match session.phase {
        Phase::Open { is_used: true } => {
            id.fail(&Error::invalid("the application aborted or dropped it"));
            session.phase = Phase::Aborting;
        }
        Phase::Open { is_used: false } => session.phase = Phase::Ready,
        _ => {}
    }
}

impl Drop for SessionGuard {
    fn drop(&mut self) {
        if let Some(mut session) = self.session.take() {
            begin_abort(&self.id, &mut session);
            if matches!(session.phase, Phase::Committing | Phase::Aborting) {
                self.id.settle_in_background(session);
            }
        }
        self.id.is_claimed.store(false, Ordering::Release);
    }
}
