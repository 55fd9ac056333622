//! The client of a request: its permissions, its lines in the audit log, and its quota.

use super::{Overdraft, Service};
use crate::access::quota::{self, QuotaDelay, Traffic};
use crate::access::{Identity, Permissions, RequestDetails, Resource};
use crate::context::Context;
use crate::context::meters::RequestMeters;
use crate::error::ServeError;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use strandline_limits::{AffectedClients, Bottleneck, ClientName, Owner};
use strandline_metadata::{AclOperation, Command, Image, ResourceType, Topic};
use strandline_record::TopicId;

/// Most topics of one request for which a quota is recorded as a bottleneck.
const REPORTED_TOPICS: usize = 16;

/// The client of one request, or of one stream of requests.
#[derive(Clone)]
pub struct Caller {
    pub service: Arc<Service>,
    pub permissions: Arc<Permissions>,
    /// Name that the client gives itself.
    pub client_id: Arc<str>,
    /// Name of the request in its protocol, for the audit log.
    pub request: &'static str,
    /// The permissions that the manual lists for the request, if it does. Debug builds assert that no other is checked.
    pub documented: Option<&'static [(AclOperation, ResourceType)]>,
}

/// A topic as a request names it.
#[derive(Clone, Copy, Debug)]
pub enum TopicRef<'a> {
    Name(&'a str),
    Id(TopicId),
}

impl Caller {
    pub fn context(&self) -> &Arc<Context> {
        self.service.context()
    }

    pub fn identity(&self) -> &Identity {
        self.permissions.identity()
    }

    /// Returns the name under which the client's use of shared resources is counted. It copies no text.
    pub fn name(&self) -> ClientName {
        let who = self.identity();
        ClientName {
            user: who.principal.clone(),
            client_id: self.client_id.clone(),
            address: who.host.clone(),
        }
    }

    /// Whether the client has a permission. Nothing is audited, so this is for filtering lists.
    pub fn sees(&self, operation: AclOperation, resource: Resource<'_>) -> bool {
        debug_assert!(
            self.documented.is_none_or(|permissions| permissions.contains(&(operation, resource.kind()))),
            "{} checks {operation:?} on {resource:?}, which its row does not list",
            self.request
        );
        self.context().access.sees(self.identity(), operation, resource)
    }

    /// Checks a permission and writes the audit line. The error names the missing permission.
    pub fn may(&self, operation: AclOperation, resource: Resource<'_>) -> Result<(), ServeError> {
        self.may_for(operation, resource, "")
    }

    /// Like [`Caller::may`]. `change` tells the audit log what a permission on the cluster is used for.
    pub(super) fn may_for(
        &self,
        operation: AclOperation,
        resource: Resource<'_>,
        change: &str,
    ) -> Result<(), ServeError> {
        let who = self.identity();
        let allowed = self.sees(operation, resource);
        self.context().access.audit(
            who,
            RequestDetails { request: self.request, change },
            operation,
            resource,
            allowed,
        );
        if allowed { Ok(()) } else { Err(self.context().access.denial(who, operation, resource)) }
    }

    /// Finds a topic in `image` and checks a permission on it.
    pub fn topic<'i>(
        &self,
        image: &'i Image,
        operation: AclOperation,
        topic: TopicRef<'_>,
    ) -> Result<&'i Arc<Topic>, ServeError> {
        match topic {
            TopicRef::Name(name) => {
                self.may(operation, Resource::Topic(name))?;
                image.topic_by_name(name).ok_or_else(|| ServeError::UnknownTopic(name.to_owned()))
            }
            TopicRef::Id(id) => {
                let unknown = || self.service.ready().err().unwrap_or(ServeError::UnknownPartition);
                let topic = image.topics.get(&id).ok_or_else(unknown)?;
                self.may(operation, Resource::Topic(&topic.name)).map(|()| topic)
            }
        }
    }

    /// Writes the audit line of a change that the client has made in a group without a command of its own.
    pub(super) fn audit_group_change(&self, group: &str, change: &str) {
        let details = RequestDetails { request: self.request, change };
        self.context().access.audit(
            self.identity(),
            details,
            AclOperation::Alter,
            Resource::Group(group),
            true,
        );
    }

    /// Writes audit lines about the users, rules and settings that the client's command has changed.
    pub(super) fn audit_changes(&self, command: &Command) {
        self.context().access.audit_changes(self.identity(), self.request, command);
    }

    /// Writes an audit line for each of the `changes`, if they were made or may have been.
    pub(super) fn audit_outcome(
        &self,
        outcome: &Result<(), ServeError>,
        operation: AclOperation,
        resource: Resource<'_>,
        changes: &[String],
    ) {
        if matches!(outcome, Ok(()) | Err(ServeError::ProposalUnknown(_))) {
            for change in changes {
                let details = RequestDetails { request: self.request, change };
                self.context().access.audit(self.identity(), details, operation, resource, true);
            }
        }
    }

    /// The name under which quotas apply to the client. They do not apply to the gateway in a node, which reports
    /// the traffic of each of its callers; but where nobody logs in, it is one more anonymous client.
    fn quota_client(&self) -> Option<quota::Client<'_>> {
        let user = match self.identity().sender() {
            who if !who.is_node => who.user_name(),
            _ if self.service.is_open() => "ANONYMOUS",
            _ => return None,
        };
        Some(quota::Client { user, id: &self.client_id })
    }

    /// Counts record bytes for the client's quota. Returns the time for which to throttle the client.
    pub fn count(&self, traffic: Traffic, bytes: usize) -> Duration {
        let (Some(client), context) = (self.quota_client(), self.context()) else { return Duration::ZERO };
        context.quotas.count(&context.image(), traffic, client, bytes, context.now_ms())
    }

    /// Like [`Caller::count`], but refuses the bytes of a client that is in debt for longer than `limit`.
    pub fn admit(&self, traffic: Traffic, bytes: usize, limit: Duration) -> Result<QuotaDelay, ServeError> {
        let Some(client) = self.quota_client().filter(|_| bytes > 0) else {
            return Ok(QuotaDelay::default());
        };
        let context = self.context();
        let quota_delay =
            context.quotas.admit(&context.image(), traffic, client, bytes, limit, context.now_ms());
        quota_delay.map_err(ServeError::OverQuota)
    }

    /// Records that the client's quota has delayed a request for these topics, or has refused it if `delay` is `None`.
    /// `topics` is not read if the delay is zero.
    pub fn report_quota(
        &self,
        traffic: Traffic,
        delay: Option<Duration>,
        topics: impl Iterator<Item = TopicId>,
    ) {
        if delay == Some(Duration::ZERO) {
            return;
        }
        let context = self.context();
        let image = context.image();
        let topics: BTreeSet<TopicId> = topics.collect();
        for topic in topics.iter().filter_map(|id| image.topics.get(id)).take(REPORTED_TOPICS) {
            let affected = AffectedClients::Topic(topic.name.clone());
            let bottleneck =
                Bottleneck { limit: traffic.limit(), owner: Owner::Client(self.name()), affected };
            match delay {
                Some(delay) => context.bottlenecks.throttled(delay, || bottleneck),
                None => context.bottlenecks.refused(bottleneck),
            }
        }
    }

    /// Time until the client has paid for its earlier requests.
    pub fn debt(&self, traffic: Traffic) -> Duration {
        let (Some(client), context) = (self.quota_client(), self.context()) else { return Duration::ZERO };
        context.quotas.debt(&context.image(), traffic, client, context.now_ms())
    }

    /// Counts the bytes of a write over gRPC, and waits until the quota admits them. If the wait would exceed `limit`,
    /// the write is refused; not at once, because clients repeat it at once. A write without acknowledgements would not
    /// be repeated, so it has an `overdraft`, and proceeds after `limit` at the latest. `hurry` ends the wait, not the
    /// debt.
    pub async fn admit_write(
        &self,
        bytes: usize,
        limit: Duration,
        overdraft: Option<&mut Overdraft>,
        hurry: impl Future<Output = ()>,
    ) -> Result<QuotaDelay, ServeError> {
        let quota_delay = match overdraft {
            None => self.admit(Traffic::Produced, bytes, limit),
            Some(overdraft) => match overdraft.admit(self, bytes) {
                Err(_) => return overdraft.draw(self, bytes),
                quota_delay => quota_delay,
            },
        };
        let wait = quota_delay.as_ref().map_or(limit / 2, |quota_delay| quota_delay.wait.min(limit));
        if !wait.is_zero() {
            self.service.grpc_meters(Traffic::Produced).throttle(wait);
            let _ = tokio::time::timeout(wait, hurry).await;
        }
        quota_delay
    }

    /// Waits until a gRPC client has paid for its earlier requests, at most for `limit`. Returns that time.
    pub async fn paid(&self, traffic: Traffic, limit: Duration) -> Duration {
        self.paid_in(self.service.grpc_meters(traffic), traffic, limit).await
    }

    /// Like [`Caller::paid`], for the protocol of these meters.
    pub async fn paid_in(&self, meters: &RequestMeters, traffic: Traffic, limit: Duration) -> Duration {
        match self.quota_client().filter(|_| !self.context().image().quotas.is_empty()) {
            Some(client) => self.service.wait_for_quota(meters, traffic, client, limit).await,
            None => Duration::ZERO,
        }
    }

    /// Bytes that the client may receive at once: those of one second, so that a response is paid soon.
    pub fn max_consumed(&self) -> Option<u64> {
        quota::rate(&self.context().image(), Traffic::Consumed, self.quota_client()?)
    }
}

impl Service {
    /// The meters of the gRPC requests with this traffic.
    pub fn grpc_meters(&self, traffic: Traffic) -> &RequestMeters {
        match traffic {
            Traffic::Produced => &self.context().meters.grpc.produce,
            Traffic::Consumed => &self.context().meters.grpc.fetch,
        }
    }

    /// Like [`Caller::paid_in`], for any client. Kafka's Produce and Fetch are throttled after the response.
    pub async fn wait_for_quota(
        &self,
        meters: &RequestMeters,
        traffic: Traffic,
        client: quota::Client<'_>,
        limit: Duration,
    ) -> Duration {
        let context = self.context();
        let began = tokio::time::Instant::now();
        let mut waited = Duration::ZERO;
        // Requests that wait at the same time continue one after the other, each adding to the debt.
        loop {
            let debt = context.quotas.debt(&context.image(), traffic, client, context.now_ms());
            let wait = debt.min(limit.saturating_sub(waited));
            if wait.is_zero() {
                break;
            }
            tokio::time::sleep(wait).await;
            waited = began.elapsed();
        }
        meters.throttle(waited);
        waited
    }
}
