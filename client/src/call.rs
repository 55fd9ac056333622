//! Unary calls to brokers: single attempts, and retries that follow leaders and coordinators until a
//! deadline.
//!
//! The body of an `async fn` is compiled in each crate that awaits it. The SDK's larger private functions return a
//! `BoxFuture` instead, so that applications do not compile them again.

use crate::backoff::Backoff;
use crate::connection::{Channel, Connection, Wire};
use crate::error::{Error, ErrorCode, ErrorKind, Result};
use crate::inner::{Inner, METADATA_TIMEOUT, call_in_task};
use crate::resolve::TopicRequirements;
use crate::types::{TopicId, millis};
use futures::future::BoxFuture;
use std::any::Any;
use std::sync::Arc;
use std::time::Duration;
use strandline_wire::v1;
use tokio::time::Instant;

/// Maximum number of groups whose coordinator is remembered. The names may come from users of a gateway.
const COORDINATORS_MAX: usize = 4096;

/// The broker that a call needs.
#[derive(Clone, Copy)]
pub(crate) enum Via<'a> {
    /// Any broker that responds.
    Any,
    /// Any broker that has the service of the call. It looks topics up in the newest metadata. The one with the given
    /// address is asked first.
    Service(Option<&'a str>),
    /// The leader of a partition.
    Leader(&'a str, i32),
    /// The coordinator of a group.
    Coordinator(&'a str),
}

/// The effect of a call on the cluster, which decides whether it may be repeated after an unknown outcome.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// It changes nothing, so its outcome never matters.
    ReadOnly,
    /// Repeating it has no further effect.
    Idempotent,
    /// Repeating it would fail or take effect twice.
    NotIdempotent,
}

pub(crate) type CallFuture<T> = BoxFuture<'static, Result<tonic::Response<T>, tonic::Status>>;

/// A response that can carry an error for the whole call.
pub(crate) trait CallResponse: Any + Send {
    fn error(&self) -> Option<&v1::Error>;

    /// Whether the broker leaves the call to another one. The last broker's response is returned even so.
    fn defers(&self) -> bool {
        false
    }

    /// The schema registry's code for the error, or 0.
    fn registry_code(&self) -> u32 {
        0
    }
}

macro_rules! impl_call_response {
    ($($name:ident),* $(,)?) => {
        $(impl $crate::call::CallResponse for v1::$name {
            fn error(&self) -> Option<&v1::Error> {
                self.error.as_ref()
            }
        })*
    };
}
pub(crate) use impl_call_response;
impl_call_response!(
    InitProducerIdResponse,
    DeleteRecordsResponse,
    CreateTopicResponse,
    DescribeTopicConfigsResponse,
    AdminResponse,
    UpgradeResponse,
    RestoreRecordsResponse,
    DescribeQuotasResponse,
    ClusterStatusResponse,
    FindCoordinatorResponse,
    JoinGroupResponse,
    SyncGroupResponse,
    HeartbeatResponse,
    LeaveGroupResponse,
    OffsetCommitResponse,
    OffsetFetchResponse,
    ListGroupsResponse,
    DescribeGroupResponse,
);

impl CallResponse for v1::ListOffsetsResponse {
    /// [`Inner::call`] follows the leader of the first partition. Callers check the others.
    fn error(&self) -> Option<&v1::Error> {
        self.partitions.first().and_then(|p| p.error.as_ref())
    }
}

/// A call whose response type is erased, so that all calls share one copy of the retry loop.
type AnyCall = BoxFuture<'static, Result<AnyResponse, tonic::Status>>;

struct AnyResponse(Box<dyn CallResponse>);

#[inline(never)]
fn erase<T: CallResponse>(mut call: CallFuture<T>) -> AnyCall {
    let erased = |response: tonic::Response<T>| AnyResponse(Box::new(response.into_inner()));
    Box::pin(std::future::poll_fn(move |context| call.as_mut().poll(context).map_ok(erased)))
}

fn restore<T: CallResponse>(response: AnyResponse) -> T {
    *(response.0 as Box<dyn Any>).downcast().expect("an answer has the type of its call")
}

fn attempt<'a>(
    inner: &'a Inner,
    address: &'a str,
    timeout: Duration,
    call: AnyCall,
) -> BoxFuture<'a, Result<AnyResponse>> {
    Box::pin(async move {
        let outcome = tokio::select! {
            biased;
            outcome = tokio::time::timeout(timeout, call_in_task(call)) => outcome,
            error = inner.until_given_up(address) => return Err(error),
        };
        inner.observe(address, outcome.as_ref().ok());
        match outcome {
            Ok(Ok(response)) => match Error::from_wire(response.0.error()) {
                None => Ok(response),
                Some(error) => Err(error.with_registry_code(response.0.registry_code())),
            },
            Ok(Err(status)) => Err(inner.explain_address(address, Error::from_status(&status, address))),
            Err(_) => {
                let waited = Duration::from_millis(millis(timeout).into());
                let message = format!("{address} did not respond within {waited:?}");
                let error = Error::new(ErrorKind::Broker(ErrorCode::RequestTimedOut), message);
                Err(inner.explain_address(address, error))
            }
        }
    })
}

/// Chooses the error of a call whose last attempt has reached the deadline. A broker holds the requests of a client
/// over its quota before it refuses them, so a timeout after such a refusal does not mean that the broker has failed.
fn cause_at_deadline(error: Error, previous: Option<Error>) -> Error {
    let is_cut_short = error.code() == Some(ErrorCode::RequestTimedOut);
    match previous {
        Some(refusal) if is_cut_short && refusal.code() == Some(ErrorCode::Throttled) => refusal,
        _ => error,
    }
}

/// The broker that a group's calls go to.
pub(crate) struct KnownCoordinator {
    address: Arc<str>,
    /// The broker whose refusal has named it.
    referred_by: Option<Arc<str>>,
}

impl Inner {
    pub(crate) fn coordinator<'a>(&'a self, group: &'a str) -> BoxFuture<'a, Result<Arc<str>>> {
        Box::pin(async move {
            if let Some(known) = self.coordinators.lock().get(group) {
                return Ok(known.address.clone());
            }
            let mut last = Error::connection("no broker is known");
            for address in self.candidates() {
                let request = v1::FindCoordinatorRequest { group: group.to_owned() };
                let found = self
                    .call_once(&address, METADATA_TIMEOUT, |mut wire| wire.find_coordinator(request))
                    .await;
                match found {
                    Ok(response) if !response.endpoint.is_empty() => {
                        let endpoint: Arc<str> = response.endpoint.as_str().into();
                        self.remember_coordinator(group, endpoint.clone(), None);
                        return Ok(endpoint);
                    }
                    Ok(_) => {
                        last = Error::new(
                            ErrorKind::Broker(ErrorCode::CoordinatorLoading),
                            format!("{address} knows no coordinator for group {group} yet"),
                        );
                    }
                    Err(error) if last.is_denied() => {
                        tracing::debug!(%address, %error, "another broker had refused this client");
                    }
                    Err(error) => last = error,
                }
            }
            if last.is_denied() {
                return Err(last);
            }
            // The lookup changes nothing, so it may always be repeated.
            Err(Error::new(
                ErrorKind::Connection,
                format!("no broker names the coordinator of group {group}: {last}"),
            ))
        })
    }

    fn remember_coordinator(&self, group: &str, address: Arc<str>, referred_by: Option<Arc<str>>) {
        let mut coordinators = self.coordinators.lock();
        if coordinators.len() >= COORDINATORS_MAX {
            // A group that is still in use is looked up again.
            coordinators.clear();
        }
        coordinators.insert(group.to_owned(), KnownCoordinator { address, referred_by });
    }

    /// Forgets the coordinator after it refused a call or could not be reached. A refusal may name the next
    /// one. Two brokers that are cut off name each other, so a referral back leads to a new lookup.
    pub(crate) fn coordinator_failed(&self, group: &str, error: &Error) {
        let next = error.leader().and_then(|hint| {
            hint.endpoint.as_deref().map(Arc::from).or_else(|| self.broker_address(hint.id))
        });
        let failed = self.coordinators.lock().remove(group);
        let Some(next) = next else { return };
        match failed {
            None => self.remember_coordinator(group, next, None),
            // Another call has had the same refusal.
            Some(known) if known.address == next => self.remember_coordinator(group, next, known.referred_by),
            Some(failed) if failed.referred_by.as_ref() == Some(&next) => {}
            Some(failed) => self.remember_coordinator(group, next, Some(failed.address)),
        }
    }

    /// Makes one call to one broker. If no response arrives within `timeout`, the outcome is unknown.
    pub(crate) async fn call_once<T: CallResponse>(
        &self,
        address: &str,
        timeout: Duration,
        call: impl FnOnce(Wire) -> CallFuture<T>,
    ) -> Result<T> {
        self.call_connection(address, timeout, |connection| call(connection.wire)).await
    }

    pub(crate) async fn call_connection<T: CallResponse>(
        &self,
        address: &str,
        timeout: Duration,
        call: impl FnOnce(Connection) -> CallFuture<T>,
    ) -> Result<T> {
        attempt(self, address, timeout, erase(call(self.connection(address)?))).await.map(restore)
    }

    /// Makes a call with retries until the operation time-out, following leaders and coordinators. `call`
    /// receives the leader epoch that is known for a partition, or -1.
    pub(crate) async fn call<T: CallResponse>(
        &self,
        what: String,
        via: Via<'_>,
        effect: Effect,
        call: impl Fn(Wire, i32) -> CallFuture<T> + Sync,
    ) -> Result<T> {
        self.call_until(self.deadline(), via, effect, call).await.map_err(|error| error.context(what))
    }

    /// Like [`call`](Self::call) for a service that only newer releases have, and that any broker serves.
    pub(crate) async fn call_service<T: CallResponse>(
        &self,
        what: String,
        effect: Effect,
        call: impl Fn(Channel) -> CallFuture<T> + Sync,
    ) -> Result<T> {
        self.call_service_at(None, what, effect, call).await
    }

    /// Like [`call_service`](Self::call_service). The broker at `first` is asked before the others.
    pub(crate) async fn call_service_at<T: CallResponse>(
        &self,
        first: Option<&str>,
        what: String,
        effect: Effect,
        call: impl Fn(Channel) -> CallFuture<T> + Sync,
    ) -> Result<T> {
        let left = self.deadline().saturating_duration_since(Instant::now());
        let done = self.call_service_within(left, first, effect, call).await;
        done.map_err(|error| error.context(what))
    }

    /// Like [`call_service_at`](Self::call_service_at), with retries for `timeout`.
    pub(crate) async fn call_service_within<T: CallResponse>(
        &self,
        timeout: Duration,
        first: Option<&str>,
        effect: Effect,
        call: impl Fn(Channel) -> CallFuture<T> + Sync,
    ) -> Result<T> {
        let call = |connection: Connection, _| call(connection.channel);
        let done = self.call_with(Instant::now() + timeout, Via::Service(first), effect, call).await;
        done.map_err(Error::reject_unsupported)
    }

    pub(crate) async fn call_until<T: CallResponse>(
        &self,
        deadline: Instant,
        via: Via<'_>,
        effect: Effect,
        call: impl Fn(Wire, i32) -> CallFuture<T> + Sync,
    ) -> Result<T> {
        self.call_with(deadline, via, effect, |connection, epoch| call(connection.wire, epoch)).await
    }

    pub(crate) async fn call_with<T: CallResponse>(
        &self,
        deadline: Instant,
        via: Via<'_>,
        effect: Effect,
        call: impl Fn(Connection, i32) -> CallFuture<T> + Sync,
    ) -> Result<T> {
        let call = |connection, epoch| erase(call(connection, epoch));
        self.retry(deadline, via, effect, &call).await.map(restore)
    }

    fn retry<'a>(
        &'a self,
        deadline: Instant,
        via: Via<'a>,
        effect: Effect,
        call: &'a (dyn Fn(Connection, i32) -> AnyCall + Sync),
    ) -> BoxFuture<'a, Result<AnyResponse>> {
        Box::pin(async move {
            let mut backoff = Backoff::new(self.options.retry);
            let mut candidates: Vec<Arc<str>> = Vec::new();
            // Once the outcome of an attempt is unknown, every later failure is in doubt, too.
            let mut tainted = false;
            let mut last: Option<Error> = None;
            let mut asked_topic = None;
            loop {
                let located = tokio::time::timeout_at(deadline, self.locate(via, &mut candidates)).await;
                let attempt = match located.unwrap_or_else(|_| {
                    Err(last
                        .take()
                        .unwrap_or_else(|| Error::timed_out("could not find the right broker in time")))
                }) {
                    Ok((address, epoch, topic)) => {
                        asked_topic = topic;
                        let left = deadline.saturating_duration_since(Instant::now());
                        let timeout = self.options.request_timeout.min(left.max(Duration::from_millis(1)));
                        match self.connection(&address) {
                            Ok(connection) => attempt(self, &address, timeout, call(connection, epoch)).await,
                            Err(error) => Err(error),
                        }
                    }
                    Err(error) => Err(error),
                };
                let error = match attempt {
                    Ok(response) if response.0.defers() && !candidates.is_empty() => continue,
                    Ok(response) => return Ok(response),
                    Err(error) if effect == Effect::ReadOnly && Instant::now() >= deadline => {
                        cause_at_deadline(error, last.take())
                    }
                    Err(error) => error,
                };
                last = Some(error.clone());
                let open = error.may_have_happened();
                tainted |= open;
                // Only calls that any broker can serve have more candidates.
                if error.is_of_one_broker() && !candidates.is_empty() {
                    continue;
                }
                let give_up = |error: Error| match effect {
                    Effect::ReadOnly => error.without_effect(),
                    // An earlier attempt may have taken effect. The refusal of this one is still worth reporting.
                    Effect::Idempotent if tainted => error.with_possible_effect(),
                    Effect::NotIdempotent if tainted => error.with_unknown_outcome(),
                    _ => error,
                };
                // A rebalance ends only after the members have asked for records, so waiting here does not help.
                let rebalancing = error.code() == Some(ErrorCode::RebalanceInProgress);
                // Brokers check changes against the newest metadata, so the topic certainly does not exist.
                let uses_newest = match via {
                    Via::Any => effect != Effect::ReadOnly,
                    Via::Service(_) => true,
                    Via::Leader(..) | Via::Coordinator(_) => false,
                };
                let absent = uses_newest && error.code() == Some(ErrorCode::UnknownTopicOrPartition);
                if !error.is_retriable() || rebalancing || absent || open && effect == Effect::NotIdempotent {
                    return Err(give_up(error));
                }
                match via {
                    Via::Any | Via::Service(_) => {
                        if let Some(endpoint) = error.leader().and_then(|l| l.endpoint.as_deref()) {
                            candidates.push(endpoint.into());
                        }
                    }
                    Via::Leader(_, partition) => {
                        if asked_topic.is_some_and(|topic| self.hint(topic, partition, &error)) {
                            // The new leader is known, so there is no need to wait. Each hint raises the epoch,
                            // so this loop ends.
                            continue;
                        }
                    }
                    Via::Coordinator(group) => self.coordinator_failed(group, &error),
                }
                self.pause(&mut backoff, deadline, error).await.map_err(give_up)?;
                if let Via::Leader(topic, _) = via {
                    // The next attempt shows whether the refresh succeeded.
                    let _ = tokio::time::timeout_at(deadline, self.refresh(&[topic.to_owned()])).await;
                }
            }
        })
    }

    /// Returns the address of the broker, and the leader epoch and the id of the topic, if any.
    async fn locate(
        &self,
        via: Via<'_>,
        candidates: &mut Vec<Arc<str>>,
    ) -> Result<(Arc<str>, i32, Option<TopicId>)> {
        match via {
            Via::Any | Via::Service(_) => {
                if candidates.is_empty() {
                    *candidates = self.candidates();
                    candidates.reverse();
                    if let Via::Service(Some(first)) = via {
                        candidates.retain(|address| **address != *first);
                        candidates.push(first.into());
                    }
                }
                let address = candidates.pop().expect("the bootstrap list is never empty");
                Ok((address, -1, None))
            }
            Via::Leader(name, partition) => {
                let topic = self.resolve(name, TopicRequirements::partition(partition)).await?;
                let routed = self.route(name, partition);
                let address = routed.as_ref().and_then(|r| self.broker_address(r.broker));
                match (address, routed) {
                    (Some(address), Some(route)) => Ok((address, route.leader_epoch, Some(topic.id))),
                    _ => Err(Error::new(
                        ErrorKind::Broker(ErrorCode::LeaderNotAvailable),
                        format!("partition {name}-{partition} has no leader now"),
                    )),
                }
            }
            Via::Coordinator(group) => Ok((self.coordinator(group).await?, -1, None)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mock::{Broker, Fault};

    #[tokio::test(start_paused = true)]
    async fn a_read_that_is_throttled_until_its_deadline_names_the_quota() {
        for (refusal, reported) in [
            (ErrorCode::Throttled, ErrorCode::Throttled),
            (ErrorCode::CoordinatorLoading, ErrorCode::RequestTimedOut),
        ] {
            let (broker, _task, builder) = Broker::start();
            let client = builder.operation_timeout(Duration::from_secs(2)).connect().await.unwrap();
            broker.inject("describe_quotas", Fault::Refuse(refusal));
            broker.inject("describe_quotas", Fault::Wait(Arc::default()));
            let error = client.admin().quotas().await.unwrap_err();
            assert_eq!(error.code(), Some(reported), "{error}");
        }
    }

    #[tokio::test]
    async fn two_brokers_that_name_each_other_as_coordinator_lead_to_a_new_lookup() {
        let client = crate::Client::builder().bootstrap("broker-1:7070").build().unwrap();
        let after_referral_to = |id: u64| {
            let refusal = v1::Error {
                code: ErrorCode::NotCoordinator.into(),
                leader_id: Some(id),
                leader_endpoint: format!("broker-{id}:7070"),
                ..v1::Error::default()
            };
            client.inner.coordinator_failed("g", &Error::from_wire(Some(&refusal)).unwrap());
            client.inner.coordinators.lock().get("g").map(|known| known.address.to_string())
        };
        client.inner.remember_coordinator("g", "broker-1:7070".into(), None);
        assert_eq!(after_referral_to(5).as_deref(), Some("broker-5:7070"));
        assert_eq!(after_referral_to(5).as_deref(), Some("broker-5:7070"), "a second call was under way");
        assert_eq!(after_referral_to(1), None);
    }

    #[tokio::test]
    async fn the_number_of_remembered_coordinators_is_bounded() {
        let client = crate::Client::builder().bootstrap("broker-1:7070").build().unwrap();
        for group in 0..=COORDINATORS_MAX {
            client.inner.remember_coordinator(&group.to_string(), "broker-1:7070".into(), None);
        }
        let known = client.inner.coordinators.lock();
        assert!(known.len() <= COORDINATORS_MAX && known.contains_key(&COORDINATORS_MAX.to_string()));
    }
}
