//! Questions of a gateway about its callers: whether they must log in, what they may do, and their quotas.

use super::{AclOperation, AclResource, WhoAmI, unless_empty};
use crate::admin::Admin;
use crate::call::{CallResponse, Effect};
use crate::error::{Error, Result};
use crate::inner::METADATA_TIMEOUT;
use futures::future::join_all;
use std::collections::BTreeSet;
use std::fmt;
use strandline_wire::v1;
use strandline_wire::v1::access_client::AccessClient;

impl CallResponse for v1::CheckAccessResponse {
    fn error(&self) -> Option<&v1::Error> {
        self.error.as_ref()
    }

    fn defers(&self) -> bool {
        self.undecided == Some(true)
    }
}

/// Something that a caller of a gateway wants to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessQuestion {
    /// The operation.
    pub operation: AclOperation,
    /// Kind of the thing.
    pub resource: AclResource,
    /// Its name. For the cluster, the audit log shows it as that which the caller wants to change.
    pub name: String,
}

/// Questions of a gateway about a request of somebody else. Made by [`Admin::check_caller`].
#[derive(Clone)]
pub struct CallerCheck<'a> {
    admin: &'a Admin,
    /// Without the questions.
    request: v1::CheckAccessRequest,
}

/// Does not show the caller's credentials.
impl fmt::Debug for CallerCheck<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CallerCheck").field("host", &self.request.host).finish_non_exhaustive()
    }
}

impl CallerCheck<'_> {
    /// Names the caller's request for the audit log, such as `DELETE /v1/topics/{topic}`.
    #[must_use]
    pub fn for_request(mut self, name: &str) -> Self {
        name.clone_into(&mut self.request.request);
        self
    }

    /// The responses decide what a list leaves out. Nothing is refused by that, so it is not audited.
    #[must_use]
    pub fn for_list(mut self, is_list: bool) -> Self {
        self.request.is_list = is_list;
        self
    }

    /// Says what the cluster demands, as [`WhoAmI`] has told. A node that demands less does not decide
    /// ([`AccessAnswer::undecided`]).
    #[must_use]
    pub fn demanding(mut self, login_required: bool, rules_apply: bool) -> Self {
        (self.request.login_required, self.request.rules_apply) = (login_required, rules_apply);
        self
    }

    /// Returns the caller as requests to the schema registry name it.
    pub(crate) fn for_registry(&self) -> v1::RegistryCaller {
        let v1::CheckAccessRequest { authorization, host, request, login_required, rules_apply, .. } =
            self.request.clone();
        v1::RegistryCaller { authorization, host, request, login_required, rules_apply }
    }

    /// Asks one node after another, until one decides.
    ///
    /// # Errors
    /// Those of [`Admin::check_access`].
    pub async fn ask(&self, questions: &[AccessQuestion]) -> Result<AccessAnswer> {
        let asked = questions.iter().map(|question| v1::AccessQuestion {
            resource: question.resource.wire(),
            name: question.name.clone(),
            operation: question.operation.wire(),
        });
        let request = v1::CheckAccessRequest { questions: asked.collect(), ..self.request.clone() };
        let response = self
            .admin
            .access("check access".to_owned(), Effect::ReadOnly, |mut wire| {
                let request = request.clone();
                Box::pin(async move {
                    let login = request.login_required;
                    let rules = request.rules_apply;
                    let mut response = wire.check_access(request).await?;
                    let message = response.get_mut();
                    // A node of an older release decides in any case, and allows everything if it has no rules.
                    if (login || rules) && message.undecided.is_none() && message.error.is_none() {
                        let node = wire.who_am_i(v1::WhoAmIRequest::default()).await?.into_inner();
                        if (login && !node.login_required) || (rules && !node.rules_apply) {
                            *message =
                                v1::CheckAccessResponse { undecided: Some(true), ..Default::default() };
                        }
                    }
                    Ok(response)
                })
            })
            .await?;
        let membership = response.membership.unwrap_or_default();
        Ok(AccessAnswer {
            principal: response.principal,
            expires_at_ms: (response.expires_at_ms != 0).then_some(response.expires_at_ms),
            allowed: response.allowed,
            version: response.version,
            refused: (!response.refused.is_empty()).then_some(response.refused),
            undecided: response.undecided == Some(true),
            provider_groups: membership.matched_groups,
            roles: membership.roles,
            unmatched_groups: membership.unmatched_groups,
            email: unless_empty(membership.email),
            groups_problem: unless_empty(membership.groups_problem),
        })
    }
}

/// The response to [`Admin::check_access`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AccessAnswer {
    /// `User:NAME` of the caller.
    pub principal: String,
    /// End of the caller's login in milliseconds since the Unix epoch.
    pub expires_at_ms: Option<i64>,
    /// Whether each question is allowed, in their order.
    pub allowed: Vec<bool>,
    /// The response holds until this number changes, which is at each change of users, roles or rules, and when a
    /// session ends.
    pub version: u64,
    /// Why the caller's login is refused. Nothing is allowed then.
    pub refused: Option<String>,
    /// All nodes that responded demand less than the cluster ([`CallerCheck::demanding`]), so nothing is decided or
    /// allowed. This happens while the configuration of a running cluster changes.
    pub undecided: bool,
    /// The caller's groups at the identity provider that a role names.
    pub provider_groups: Vec<String>,
    /// The caller's roles, ordered by name.
    pub roles: Vec<String>,
    /// The caller's groups that no role names.
    pub unmatched_groups: Vec<String>,
    /// The caller's e-mail address, after single sign-on.
    pub email: Option<String>,
    /// Why groups may be missing, such as a claim that the provider has left out of the token.
    pub groups_problem: Option<String>,
}

impl Admin {
    /// Asks all nodes at once who this client is for them. Their responses differ while the configuration of a running
    /// cluster changes. Each node has two seconds and one attempt; one of a release without logins returns `REJECTED`.
    pub async fn who_am_i_at_each_node(&self) -> Vec<Result<WhoAmI>> {
        let inner = &self.client.inner;
        let knows_nodes = inner.metadata.lock().brokers().next().is_some();
        if !knows_nodes {
            // If this fails, the responses of the bootstrap addresses say why.
            let request = v1::MetadataRequest::default();
            let _ = tokio::time::timeout(METADATA_TIMEOUT, inner.fetch_metadata(&request)).await;
        }
        let mut addresses: BTreeSet<String> =
            inner.metadata.lock().brokers().map(|broker| broker.grpc.clone()).collect();
        addresses.remove("");
        addresses.extend(inner.options.bootstrap.iter().map(ToString::to_string));
        let mut asked = Vec::new();
        for address in addresses {
            asked.push(self.who_am_i_at(address));
        }
        join_all(asked).await
    }

    async fn who_am_i_at(&self, address: String) -> Result<WhoAmI> {
        let response = self.client.inner.call_connection(&address, METADATA_TIMEOUT, |connection| {
            let mut wire = AccessClient::new(connection.channel);
            wire.who_am_i(v1::WhoAmIRequest::default())
        });
        response.await.map(WhoAmI::parse).map_err(Error::reject_unsupported)
    }

    /// Checks the login and the permissions of somebody else, for a gateway that serves callers with its own
    /// login. `authorization` is the caller's HTTP header, empty without one; `host` the caller's address.
    /// The cluster writes the responses to its audit log.
    ///
    /// # Errors
    /// `ACCESS_DENIED` unless this client may `cluster-action` on the cluster.
    pub async fn check_access(
        &self,
        authorization: &str,
        host: &str,
        questions: &[AccessQuestion],
    ) -> Result<AccessAnswer> {
        self.check_caller(authorization, host).ask(questions).await
    }

    /// Like [`Admin::check_access`], to leave out of a list what the caller may not see. Nothing is audited.
    ///
    /// # Errors
    /// Those of [`Admin::check_access`].
    pub async fn filter_access(
        &self,
        authorization: &str,
        host: &str,
        questions: &[AccessQuestion],
    ) -> Result<AccessAnswer> {
        self.check_caller(authorization, host).for_list(true).ask(questions).await
    }

    /// Like [`Admin::check_access`], with more about the caller's request.
    pub fn check_caller(&self, authorization: &str, host: &str) -> CallerCheck<'_> {
        let request = v1::CheckAccessRequest {
            authorization: authorization.to_owned(),
            host: host.to_owned(),
            ..Default::default()
        };
        CallerCheck { admin: self, request }
    }

    /// Reports bytes that a gateway has received from a caller since its last report. Waits until the caller's
    /// quota allows its next request, for some seconds at most, and returns whether it has a quota at all.
    /// `principal` is that of [`AccessAnswer`].
    ///
    /// # Errors
    /// Those of [`Admin::check_access`].
    pub async fn count_produced(&self, principal: &str, bytes: u64) -> Result<bool> {
        self.count_traffic(principal, v1::TrafficKind::Produced, bytes).await
    }

    /// Like [`Admin::count_produced`], for bytes that the gateway has sent to the caller.
    ///
    /// # Errors
    /// Those of [`Admin::check_access`].
    pub async fn count_consumed(&self, principal: &str, bytes: u64) -> Result<bool> {
        self.count_traffic(principal, v1::TrafficKind::Consumed, bytes).await
    }

    async fn count_traffic(&self, principal: &str, traffic: v1::TrafficKind, bytes: u64) -> Result<bool> {
        let response = self
            .access(format!("count traffic of {principal}"), Effect::NotIdempotent, |mut wire| {
                wire.count_traffic(v1::CountTrafficRequest {
                    principal: principal.to_owned(),
                    traffic: traffic as i32,
                    bytes,
                    ..Default::default()
                })
            })
            .await?;
        Ok(response.has_quota)
    }
}

#[cfg(test)]
mod tests;
