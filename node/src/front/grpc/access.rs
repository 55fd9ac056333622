//! The service `Access`: users, ACLs, and permission checks.

use super::login::{self, Login, split};
use super::produce::MAX_THROTTLE;
use super::response::Respond;
use super::roles;
use super::{RpcResult, convert};
use crate::access::quota::{self, Traffic};
use crate::access::{Identity, Protocol, RequestDetails, Resource, Secret};
use crate::context::Context;
use crate::error::ServeError;
use crate::service::cluster::check_version;
use crate::service::roles::{check_role_of_rule, leaving_roles};
use crate::service::{Caller, Service};
use std::sync::Arc;
use std::time::Duration;
use strandline_core::access::filter::{AclFilter, PatternFilter};
use strandline_limits::{AffectedClients, Bottleneck, ClientName, Owner};
use strandline_metadata::access::{check_new_user, check_reach, is_reserved};
use strandline_metadata::version::{CALLER_PERMISSIONS_SINCE, SCHEMA_REGISTRY_SINCE, SESSIONS_SINCE};
use strandline_metadata::{
    Acl, AclOperation as Operation, AclPermission as Permission, Command, CredentialChange, PatternType,
    Rejection, ResourceType, ScramCredential as Credential, ScramMechanism as Mechanism,
};
use strandline_wire::shell;
use strandline_wire::v1::access_server::Access;
use strandline_wire::v1::count_traffic_request::Stage;
use strandline_wire::v1::{self, *};
use tonic::{Request, Response};

/// Most questions in one [`CheckAccessRequest`] or [`WhoAmIRequest`].
const MAX_QUESTIONS: usize = 10_000;
/// Most users in one [`ExportUsersResponse`].
const EXPORTED_AT_ONCE: usize = 1000;

pub struct AccessFront {
    pub service: Arc<Service>,
}

impl Respond for AccessFront {
    fn error(&self, error: &ServeError) -> v1::Error {
        let mut wire = convert::error(self.context(), error);
        if let ServeError::Rejected(Rejection::Invalid(why)) = error {
            // The reason without the remark that a command is invalid, which users have not written.
            wire.message.clone_from(why);
        }
        wire
    }
}

/// Describes the quota of a gateway's caller. The gateway reports neither the topic nor the caller's address.
fn gateway_quota(traffic: Traffic, user: &str) -> Bottleneck {
    let client = ClientName { user: format!("User:{user}").into(), ..ClientName::default() };
    Bottleneck { limit: traffic.limit(), owner: Owner::Client(client), affected: AffectedClients::Node }
}

impl AccessFront {
    fn context(&self) -> &Context {
        self.service.context()
    }

    /// Refuses a login in a cluster that cannot store its session.
    fn check_sessions(&self) -> Result<(), ServeError> {
        self.service.ready()?;
        check_version(&self.context().image(), "the sessions of single sign-on", SESSIONS_SINCE)
    }

    async fn describe_caller(
        &self,
        caller: &Caller,
        request: WhoAmIRequest,
    ) -> Result<WhoAmIResponse, ServeError> {
        let context = self.context();
        let identity = caller.identity();
        let rules_apply = context.access.rules_apply();
        let mut response = WhoAmIResponse {
            principal: identity.principal.to_string(),
            host: identity.host.to_string(),
            expires_at_ms: identity.expires_at_ms.unwrap_or(0),
            login_required: self.service.listener.login_required,
            rules_apply,
            decides_for_callers: rules_apply && context.image().metadata_version >= CALLER_PERMISSIONS_SINCE,
            membership: context.access.membership(identity),
            sign_on_url: context.config.oidc_redirect_url.clone().unwrap_or_default(),
            ..WhoAmIResponse::default()
        };
        if request.questions.is_empty() && !request.find_hidden {
            return Ok(response);
        }
        if request.questions.len() > MAX_QUESTIONS {
            return Err(ServeError::InvalidRequest(format!(
                "a request has at most {MAX_QUESTIONS} questions"
            )));
        }
        // An older image could lack a rule that was just added through another node.
        let image = self.service.newest_image().await?;
        for question in &request.questions {
            let (Some(kind), Some(wanted)) = (resource(question.resource()), operation(question.operation()))
            else {
                return Err(ServeError::InvalidRequest(
                    "a question needs a resource and an operation".to_owned(),
                ));
            };
            response.allowed.push(caller.has_permission(wanted, kind, question.name()));
        }
        if request.find_hidden {
            response.hidden = caller.hidden_kinds(&image);
        }
        Ok(response)
    }

    async fn set_credentials(&self, caller: &Caller, request: PutUserRequest) -> Result<(), ServeError> {
        let image = caller.access_image().await?;
        let PutUserRequest { name, credentials, must_exist, must_be_new } = request;
        if is_reserved(&name) {
            return Err(rejected(format!("{name} is not a user; choose another name")));
        }
        let exists = image.users.contains_key(&*name);
        if !exists {
            check_new_user(&name).map_err(ServeError::Rejected)?;
        }
        if must_exist && !exists {
            return Err(rejected(format!(
                "there is no user {name}; add it with `strandline user add {}`",
                shell::operand(&name)
            )));
        }
        if must_be_new && exists {
            return Err(rejected(format!(
                "user {name} exists; `strandline user password {}` changes its password",
                shell::operand(&name)
            )));
        }
        if credentials.is_empty() {
            return Err(ServeError::InvalidRequest("a user needs a credential".to_owned()));
        }
        let user: Arc<str> = name.into();
        let changes = credentials.into_iter().map(|credential| CredentialChange {
            user: user.clone(),
            mechanism: mechanism(credential.mechanism()),
            credential: Some(Credential {
                salt: credential.salt[..].into(),
                iterations: credential.iterations,
                stored_key: credential.stored_key[..].into(),
                server_key: credential.server_key[..].into(),
            }),
        });
        caller.alter_access(Command::AlterCredentials { changes: changes.collect() }).await
    }

    /// Removes a user, its membership in roles and the rules that allow it something. Returns the number of those rules.
    /// Rules that deny stay: a certificate or token of the same name may still be valid.
    async fn remove_user(&self, caller: &Caller, name: &str, keep_rules: bool) -> Result<u32, ServeError> {
        let image = caller.access_image().await?;
        let principal = format!("User:{name}");
        let is_allowing = |acl: &Acl| *acl.principal == *principal && acl.permission == Permission::Allow;
        let has_rules = !keep_rules && image.acls.iter().any(is_allowing);
        let rules = if keep_rules { Vec::new() } else { caller.removable_rules(&image, &principal) };
        let memberships = if keep_rules { Vec::new() } else { leaving_roles(&image, name) };
        let user = image.users.get_key_value(name).filter(|(name, _)| !is_reserved(name));
        if user.is_none() && !has_rules && memberships.is_empty() {
            return Err(rejected(format!("there is no user {name}; `strandline user list` shows all")));
        }
        if let Some((user, credentials)) = user {
            let changes = credentials.keys().map(|mechanism| CredentialChange {
                user: user.clone(),
                mechanism: *mechanism,
                credential: None,
            });
            caller.alter_access(Command::AlterCredentials { changes: changes.collect() }).await?;
        }
        let removed = rules.len() as u32;
        let revocation = async {
            if !memberships.is_empty() {
                caller.alter_access(Command::AlterRoles { changes: memberships }).await?;
            }
            caller.remove_rules(&rules).await
        };
        match revocation.await {
            Ok(()) => Ok(removed),
            Err(error) if user.is_none() => Err(error),
            Err(error) => Err(ServeError::ProposalUnknown(format!(
                "{name} can no longer authenticate, but the ACLs and roles may still name it: {error}; run the command again"
            ))),
        }
    }

    async fn add_rules(&self, caller: &Caller, rules: &[AclRule]) -> Result<(), ServeError> {
        let add: Vec<Acl> = rules.iter().map(parse).collect::<Result<_, _>>()?;
        let is_idle =
            |acl: &&Acl| acl.permission == Permission::Deny && self.context().access.is_super(&acl.principal);
        if let Some(Acl { principal, .. }) = add.iter().find(is_idle) {
            return Err(rejected(format!(
                "no rule can deny anything to {principal}, which is in super.users; remove it there on all nodes first"
            )));
        }
        let image = caller.access_image().await?;
        if add.iter().any(|acl| acl.resource == ResourceType::Subject) {
            check_version(&image, "rules for subjects", SCHEMA_REGISTRY_SINCE)?;
        }
        add.iter().try_for_each(|acl| check_role_of_rule(&image, acl))?;
        caller.alter_access(Command::AlterAcls { add, remove: Vec::new() }).await
    }

    async fn matching(&self, filters: &[AclRule]) -> Result<Vec<Acl>, ServeError> {
        let image = self.service.newest_image().await?;
        let filters: Vec<AclFilter<'_>> = filters.iter().map(filter).collect::<Result<_, _>>()?;
        let selected = |acl: &&Acl| filters.iter().any(|filter| filter.matches(acl));
        Ok(image.acls.iter().filter(selected).cloned().collect())
    }

    async fn check(&self, request: CheckAccessRequest) -> Result<CheckAccessResponse, ServeError> {
        if request.questions.len() > MAX_QUESTIONS {
            return Err(ServeError::InvalidRequest(format!("at most {MAX_QUESTIONS} questions at once")));
        }
        let access = &self.context().access;
        // While a running cluster is secured, node by node, this one would still allow everything.
        if request.login_required && !access.has_logins() || request.rules_apply && !access.rules_apply() {
            return Ok(CheckAccessResponse { undecided: Some(true), ..Default::default() });
        }
        let image = self.context().image();
        let version = image.access_changed_at.max(image.session_ends.latest());
        let undecided = Some(false);
        let identity = match gateway_caller(
            &self.service,
            &request.authorization,
            &request.host,
            request.login_required,
        )
        .await?
        {
            Ok(identity) => identity,
            Err(refused) => {
                return Ok(CheckAccessResponse { refused, version, undecided, ..Default::default() });
            }
        };
        // No listener audits the entries that it omits from a list.
        let is_list = request.is_list;
        let allowed = request.questions.iter().map(|question| {
            let name = question.name.as_str();
            let resource = match question.resource() {
                AclResource::Topic => Resource::Topic(name),
                AclResource::Group => Resource::Group(name),
                AclResource::Cluster => Resource::Cluster,
                AclResource::TransactionalId => Resource::TransactionalId(name),
                AclResource::User => Resource::User(name),
                AclResource::Subject => Resource::Subject(name),
                AclResource::Any => return false,
            };
            operation(question.operation()).is_some_and(|operation| match is_list {
                // No topic has the empty name, which asks about any topic.
                _ if resource == Resource::Topic("") && access.allows_any_topic(&identity, operation) => true,
                true => access.sees(&identity, operation, resource),
                false => {
                    let change = if resource == Resource::Cluster { name } else { "" };
                    access.allows(
                        &identity,
                        RequestDetails { request: &request.request, change },
                        operation,
                        resource,
                    )
                }
            })
        });
        Ok(CheckAccessResponse {
            error: None,
            refused: String::new(),
            allowed: allowed.collect(),
            principal: identity.principal.to_string(),
            expires_at_ms: identity.expires_at_ms.unwrap_or(0),
            membership: access.membership(&identity),
            version,
            undecided,
        })
    }
}

/// Logs in the caller of a gateway. The inner error says why its login is refused.
pub(super) async fn gateway_caller(
    service: &Service,
    authorization: &str,
    host: &str,
    login_required: bool,
) -> Result<Result<Identity, String>, ServeError> {
    let context = service.context();
    let identity = match authorization {
        "" => Identity::anonymous(host).with_protocol(Protocol::Http),
        header => {
            let Some(credentials) = login::credentials(header) else {
                return Ok(Err("the authorization header is neither `Basic …` nor `Bearer …`".to_owned()));
            };
            match context.access.log_in_over(credentials, host, Protocol::Http).await {
                Ok(identity) => identity,
                Err(error) if error.may_retry() => {
                    return Err(ServeError::ClusterNotReady(error.to_string()));
                }
                Err(error) => return Ok(Err(error.to_string())),
            }
        }
    };
    if identity.is_anonymous() && service.caller_must_log_in(login_required) {
        return Ok(Err("clients of this cluster must authenticate".to_owned()));
    }
    Ok(Ok(identity))
}

fn rejected(why: String) -> ServeError {
    ServeError::Rejected(Rejection::Invalid(why))
}

impl Access for AccessFront {
    async fn who_am_i(&self, mut request: Request<WhoAmIRequest>) -> RpcResult<WhoAmIResponse> {
        // A certificate names its user even while no permissions are checked.
        let caller = Login::take(&mut request).caller;
        self.respond(self.describe_caller(&caller, request.into_inner()).await)
    }

    async fn list_users(&self, _: Request<ListUsersRequest>) -> RpcResult<ListUsersResponse> {
        self.respond(self.service.newest_image().await.map(|image| {
            let users = image.users.iter().filter(|(name, _)| !is_reserved(name));
            let users = users.map(|(name, credentials)| UserInfo {
                name: name.to_string(),
                mechanisms: credentials.keys().map(|mechanism| wire_mechanism(*mechanism) as i32).collect(),
                iterations: credentials.values().map(|credential| credential.iterations).min().unwrap_or(0),
            });
            ListUsersResponse { error: None, users: users.collect() }
        }))
    }

    async fn export_users(&self, request: Request<ExportUsersRequest>) -> RpcResult<ExportUsersResponse> {
        let after = request.into_inner().after;
        self.respond(self.service.newest_image().await.map(|image| {
            let next = image.users.iter().filter(|(name, _)| name[..] > after[..] && !is_reserved(name));
            let users = next.take(EXPORTED_AT_ONCE).map(|(name, credentials)| StoredUser {
                name: name.to_string(),
                credentials: credentials
                    .iter()
                    .map(|(mechanism, stored)| wire_credential(*mechanism, stored))
                    .collect(),
            });
            ExportUsersResponse { error: None, users: users.collect() }
        }))
    }

    async fn put_user(&self, request: Request<PutUserRequest>) -> RpcResult<AdminResponse> {
        let (caller, request) = split(request);
        self.done(self.set_credentials(&caller, request).await)
    }

    async fn delete_user(&self, request: Request<DeleteUserRequest>) -> RpcResult<DeleteUserResponse> {
        let (caller, request) = split(request);
        let removed = self.remove_user(&caller, &request.name, request.keep_rules).await;
        self.respond(removed.map(|rules_removed| DeleteUserResponse { error: None, rules_removed }))
    }

    async fn list_roles(&self, request: Request<ListRolesRequest>) -> RpcResult<ListRolesResponse> {
        let after = request.into_inner().after;
        self.respond(self.service.newest_image().await.map(|image| roles::page(&image, &after)))
    }

    async fn alter_role(&self, request: Request<AlterRoleRequest>) -> RpcResult<AdminResponse> {
        let (caller, request) = split(request);
        let altered = async { caller.alter_role(roles::change(request)?).await };
        self.done(altered.await)
    }

    async fn delete_role(&self, request: Request<DeleteRoleRequest>) -> RpcResult<DeleteRoleResponse> {
        let (caller, request) = split(request);
        let removed = caller.delete_role(&request.name, request.keep_rules).await;
        self.respond(removed.map(|rules_removed| DeleteRoleResponse { error: None, rules_removed }))
    }

    async fn begin_login(&self, request: Request<BeginLoginRequest>) -> RpcResult<BeginLoginResponse> {
        let (caller, request) = split(request);
        let begun = async {
            self.check_sessions()?;
            self.context().access.begin_login(caller.identity(), request).await
        };
        self.respond(begun.await)
    }

    async fn finish_login(&self, request: Request<FinishLoginRequest>) -> RpcResult<FinishLoginResponse> {
        let (caller, request) = split(request);
        let finished = async {
            self.check_sessions()?;
            self.context().access.finish_login(caller.identity(), request).await
        };
        self.respond(finished.await)
    }

    async fn end_login(&self, request: Request<EndLoginRequest>) -> RpcResult<AdminResponse> {
        let (caller, request) = split(request);
        let token = Secret::new(request.token);
        self.done(self.context().access.end_login(caller.identity(), &token).await)
    }

    async fn end_user_logins(
        &self,
        request: Request<EndUserLoginsRequest>,
    ) -> RpcResult<EndUserLoginsResponse> {
        let (caller, request) = split(request);
        let ended = self.context().access.end_logins_of(caller.identity(), &request.name).await;
        self.respond(ended.map(|sessions_ended| EndUserLoginsResponse { error: None, sessions_ended }))
    }

    async fn list_acls(&self, request: Request<ListAclsRequest>) -> RpcResult<ListAclsResponse> {
        let rules = self.matching(&[request.into_inner().filter.unwrap_or_default()]).await;
        self.respond(
            rules.map(|rules| ListAclsResponse { error: None, rules: rules.iter().map(wire).collect() }),
        )
    }

    async fn add_acls(&self, request: Request<AddAclsRequest>) -> RpcResult<AdminResponse> {
        let (caller, request) = split(request);
        self.done(self.add_rules(&caller, &request.rules).await)
    }

    async fn remove_acls(&self, request: Request<RemoveAclsRequest>) -> RpcResult<RemoveAclsResponse> {
        let (caller, request) = split(request);
        let removed = async {
            let rules = self.matching(&request.filters).await?;
            if !request.dry_run {
                caller.remove_rules(&rules).await?;
            }
            Ok(RemoveAclsResponse { error: None, removed: rules.iter().map(wire).collect() })
        };
        self.respond(removed.await)
    }

    async fn check_access(&self, request: Request<CheckAccessRequest>) -> RpcResult<CheckAccessResponse> {
        self.respond(self.check(request.into_inner()).await)
    }

    async fn count_traffic(&self, request: Request<CountTrafficRequest>) -> RpcResult<CountTrafficResponse> {
        let request = request.into_inner();
        let traffic = match request.traffic() {
            TrafficKind::Produced => Traffic::Produced,
            TrafficKind::Consumed => Traffic::Consumed,
        };
        let user = request.principal.strip_prefix("User:").unwrap_or(&request.principal);
        let client = quota::Client { user, id: "" };
        let context = self.context();
        let Some(rate) = quota::rate(&context.image(), traffic, client) else {
            return Ok(Response::new(CountTrafficResponse::default()));
        };
        let own_debt = Duration::from_millis(request.counted.saturating_mul(1000) / rate.max(1));
        let limit = match request.stage() {
            Stage::Before | Stage::During => MAX_THROTTLE.saturating_add(own_debt),
            Stage::Report | Stage::After => Duration::MAX,
        };
        let bytes = usize::try_from(request.bytes).unwrap_or(usize::MAX);
        let quota_delay =
            context.quotas.admit(&context.image(), traffic, client, bytes, limit, context.now_ms());
        let meters = self.service.grpc_meters(traffic);
        let wait = match (quota_delay, request.stage()) {
            (Err(debt), _) => debt,
            (Ok(quota_delay), Stage::Before) => quota_delay.wait,
            (Ok(_), Stage::During | Stage::After) => Duration::ZERO,
            (Ok(_), Stage::Report) => {
                let waited = self.service.wait_for_quota(meters, traffic, client, MAX_THROTTLE).await;
                context.bottlenecks.throttled(waited, || gateway_quota(traffic, user));
                Duration::ZERO
            }
        };
        meters.throttle(wait.min(MAX_THROTTLE));
        if quota_delay.is_ok() {
            context.bottlenecks.throttled(wait, || gateway_quota(traffic, user));
        } else {
            context.bottlenecks.refused(gateway_quota(traffic, user));
        }
        let wait_ms = wait.as_millis() as u64;
        Ok(Response::new(CountTrafficResponse {
            error: None,
            has_quota: true,
            refused: quota_delay.is_err(),
            wait_ms,
        }))
    }
}

/// Reads a filter. Absent parts match everything. A value of a newer release is refused, since a filter
/// without it would select too many rules.
fn filter(wire: &AclRule) -> Result<AclFilter<'_>, ServeError> {
    fn known<T: TryFrom<i32>>(what: &str, value: i32) -> Result<T, ServeError> {
        let unknown = || format!("this node does not know the {what} {value} in a filter; upgrade the node");
        T::try_from(value).map_err(|_| ServeError::InvalidRequest(unknown()))
    }
    Ok(AclFilter {
        resource: resource(known("resource type", wire.resource)?),
        name: wire.name.as_deref(),
        pattern: match known("pattern type", wire.pattern)? {
            AclPattern::Any => PatternFilter::Any,
            AclPattern::Match => PatternFilter::Applies,
            AclPattern::Literal => PatternFilter::Exact(PatternType::Literal),
            AclPattern::Prefixed => PatternFilter::Exact(PatternType::Prefixed),
        },
        principal: wire.principal.as_deref(),
        host: wire.host.as_deref(),
        operation: operation(known("operation", wire.operation)?),
        permission: permission(known("permission", wire.permission)?),
    })
}

fn resource(wire: AclResource) -> Option<ResourceType> {
    match wire {
        AclResource::Any => None,
        AclResource::Topic => Some(ResourceType::Topic),
        AclResource::Group => Some(ResourceType::Group),
        AclResource::Cluster => Some(ResourceType::Cluster),
        AclResource::TransactionalId => Some(ResourceType::TransactionalId),
        AclResource::User => Some(ResourceType::User),
        AclResource::Subject => Some(ResourceType::Subject),
    }
}

fn permission(wire: AclPermission) -> Option<Permission> {
    match wire {
        AclPermission::Any => None,
        AclPermission::Allow => Some(Permission::Allow),
        AclPermission::Deny => Some(Permission::Deny),
    }
}

fn wire(acl: &Acl) -> AclRule {
    let resource = match acl.resource {
        ResourceType::Topic => AclResource::Topic,
        ResourceType::Group => AclResource::Group,
        ResourceType::Cluster => AclResource::Cluster,
        ResourceType::TransactionalId => AclResource::TransactionalId,
        ResourceType::User => AclResource::User,
        ResourceType::Subject => AclResource::Subject,
    };
    let pattern = match acl.pattern {
        PatternType::Literal => AclPattern::Literal,
        PatternType::Prefixed => AclPattern::Prefixed,
    };
    let permission = match acl.permission {
        Permission::Allow => AclPermission::Allow,
        Permission::Deny => AclPermission::Deny,
    };
    AclRule {
        resource: resource as i32,
        pattern: pattern as i32,
        name: Some(acl.name.to_string()),
        principal: Some(acl.principal.to_string()),
        host: Some(acl.host.to_string()),
        operation: wire_operation(acl.operation) as i32,
        permission: permission as i32,
    }
}

/// Reads a rule to be added, which must be complete.
fn parse(rule: &AclRule) -> Result<Acl, ServeError> {
    let missing = |what: &str| ServeError::InvalidRequest(format!("an ACL needs {what}"));
    let resource = resource(rule.resource()).ok_or_else(|| missing("a kind of resource"))?;
    let pattern = match rule.pattern() {
        AclPattern::Literal => PatternType::Literal,
        AclPattern::Prefixed => PatternType::Prefixed,
        AclPattern::Any | AclPattern::Match => return Err(missing("a literal or prefixed name")),
    };
    let permission = permission(rule.permission()).ok_or_else(|| missing("a permission, allow or deny"))?;
    let text = |text: &Option<String>, what| text.as_deref().map(Arc::from).ok_or_else(|| missing(what));
    let name: Arc<str> = text(&rule.name, "a name")?;
    if resource == ResourceType::Cluster && &*name != Resource::Cluster.name() {
        return Err(missing("the name kafka-cluster if it is for the cluster"));
    }
    let acl = Acl {
        resource,
        pattern,
        name,
        principal: text(&rule.principal, "a principal")?,
        host: text(&rule.host, "a host")?,
        operation: operation(rule.operation()).ok_or_else(|| missing("an operation"))?,
        permission,
    };
    check_reach(&acl).map_err(ServeError::Rejected)?;
    Ok(acl)
}

fn mechanism(wire: ScramMechanism) -> Mechanism {
    match wire {
        ScramMechanism::ScramSha256 => Mechanism::Sha256,
        ScramMechanism::ScramSha512 => Mechanism::Sha512,
    }
}

fn wire_credential(mechanism: Mechanism, stored: &Credential) -> ScramCredential {
    ScramCredential {
        mechanism: wire_mechanism(mechanism) as i32,
        salt: stored.salt.to_vec().into(),
        iterations: stored.iterations,
        stored_key: stored.stored_key.to_vec().into(),
        server_key: stored.server_key.to_vec().into(),
    }
}

fn wire_mechanism(mechanism: Mechanism) -> ScramMechanism {
    match mechanism {
        Mechanism::Sha256 => ScramMechanism::ScramSha256,
        Mechanism::Sha512 => ScramMechanism::ScramSha512,
    }
}

/// Operations and their wire values. `Any` has none, because it selects rules and is not an operation.
const OPERATIONS: [(Operation, AclOperation); 11] = [
    (Operation::All, AclOperation::All),
    (Operation::Read, AclOperation::Read),
    (Operation::Write, AclOperation::Write),
    (Operation::Create, AclOperation::Create),
    (Operation::Delete, AclOperation::Delete),
    (Operation::Alter, AclOperation::Alter),
    (Operation::Describe, AclOperation::Describe),
    (Operation::ClusterAction, AclOperation::ClusterAction),
    (Operation::DescribeConfigs, AclOperation::DescribeConfigs),
    (Operation::AlterConfigs, AclOperation::AlterConfigs),
    (Operation::IdempotentWrite, AclOperation::IdempotentWrite),
];

fn operation(wire: AclOperation) -> Option<Operation> {
    OPERATIONS.iter().find(|(_, known)| *known == wire).map(|(operation, _)| *operation)
}

fn wire_operation(operation: Operation) -> AclOperation {
    OPERATIONS.iter().find(|(known, _)| *known == operation).map_or(AclOperation::Any, |(_, wire)| *wire)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(pattern: AclPattern) -> AclRule {
        AclRule {
            resource: AclResource::Topic as i32,
            pattern: pattern as i32,
            name: Some("orders".to_owned()),
            principal: Some("User:alice".to_owned()),
            host: Some("*".to_owned()),
            operation: AclOperation::Read as i32,
            permission: AclPermission::Allow as i32,
        }
    }

    #[test]
    fn a_rule_survives_the_way_to_the_node_and_back() {
        for rule in [AclPattern::Literal, AclPattern::Prefixed].map(rule) {
            assert_eq!(wire(&parse(&rule).unwrap()), rule);
        }
        assert!(parse(&AclRule::default()).is_err());
    }

    #[test]
    fn absent_parts_of_a_filter_match_everything() {
        assert_eq!(filter(&AclRule::default()).unwrap(), AclFilter::default());
        let rule = rule(AclPattern::Prefixed);
        assert!(filter(&rule).unwrap().matches(&parse(&rule).unwrap()), "a rule selects itself");
        let newer = AclRule { operation: 99, ..AclRule::default() };
        assert!(filter(&newer).is_err(), "it must not select every rule");
    }
}
