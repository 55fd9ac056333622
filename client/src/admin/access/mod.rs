//! Administration of users and access rules.

mod callers;
mod own;
mod roles;
mod rules;
mod sign_on;
mod subjects;

pub use callers::{AccessAnswer, AccessQuestion, CallerCheck};
pub use own::{HiddenKinds, Permission};
pub use roles::Role;
pub use rules::{AccessFilter, AccessRule};
pub use sign_on::{LoginOutcome, LoginRefusal, LoginStart, Session, SignOnAttempt};
pub use subjects::{SubjectRule, SubjectRuleFilter};

use crate::admin::Admin;
use crate::call::{CallFuture, CallResponse, Effect, impl_call_response};
use crate::connection::{Channel, MAX_MESSAGE_BYTES};
use crate::error::{Error, Result};
use crate::scram;
use rand::RngExt;
use std::fmt;
use std::str::FromStr;
use strandline_wire::v1;
use strandline_wire::v1::access_client::AccessClient;

/// Kafka's name for the cluster as a resource of rules.
const CLUSTER_NAME: &str = "kafka-cluster";

impl_call_response!(
    WhoAmIResponse,
    ListUsersResponse,
    DeleteUserResponse,
    ListAclsResponse,
    RemoveAclsResponse,
    CountTrafficResponse,
);

/// Defines an enum with a name for each value, and its wire form.
macro_rules! named {
    (
        $(#[$doc:meta])* $ty:ident of $wire:ident
        { $($(#[$value_doc:meta])* $value:ident = $name:literal),+ $(,)? }
    ) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $ty {
            $($(#[$value_doc])* $value,)+
        }

        impl $ty {
            /// All values.
            pub const ALL: &[Self] = &[$($ty::$value),+];

            fn wire(self) -> i32 {
                match self {
                    $($ty::$value => v1::$wire::$value as i32,)+
                }
            }

            fn parse(wire: i32) -> Option<Self> {
                match v1::$wire::try_from(wire) {
                    $(Ok(v1::$wire::$value) => Some($ty::$value),)+
                    _ => None,
                }
            }
        }

        impl fmt::Display for $ty {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(match self {
                    $($ty::$value => $name,)+
                })
            }
        }

        impl FromStr for $ty {
            type Err = Error;

            /// Reads a name in any spelling: `describe-configs`, `DescribeConfigs` or `DESCRIBE_CONFIGS`.
            fn from_str(text: &str) -> Result<Self> {
                let plain = |text: &str| text.to_ascii_lowercase().replace(['-', '_'], "");
                let found = Self::ALL.iter().find(|value| plain(&value.to_string()) == plain(text));
                found.copied().ok_or_else(|| {
                    let names: Vec<_> = Self::ALL.iter().map(ToString::to_string).collect();
                    Error::invalid(format!("`{text}` is none of {}", names.join(", ")))
                })
            }
        }
    };
}

named! {
    /// An operation that a rule allows or denies. Kafka defines their meaning.
    AclOperation of AclOperation {
        /// Every operation on the resource.
        All = "all",
        /// Reading records, and being a member of a group. Includes `Describe`.
        Read = "read",
        /// Writing records. Includes `Describe`.
        Write = "write",
        /// Creating a topic.
        Create = "create",
        /// Deleting the resource, or records of a topic. Includes `Describe`.
        Delete = "delete",
        /// Changing partitions, replicas, users, rules or the cluster. Includes `Describe`.
        Alter = "alter",
        /// Seeing that the resource exists, and its state.
        Describe = "describe",
        /// Operations between nodes.
        ClusterAction = "cluster-action",
        /// Reading configurations.
        DescribeConfigs = "describe-configs",
        /// Changing configurations. Includes `DescribeConfigs`.
        AlterConfigs = "alter-configs",
        /// Being an idempotent producer; the permission to write to a topic includes this.
        IdempotentWrite = "idempotent-write",
    }
}

named! {
    /// The kind of thing that a rule protects. It gets no more variants; [`ResourceType`] has all kinds.
    AclResource of AclResource {
        /// A topic.
        Topic = "topic",
        /// A consumer group.
        Group = "group",
        /// The cluster as a whole.
        Cluster = "cluster",
        /// A transactional id.
        TransactionalId = "transactional-id",
        /// A user.
        User = "user",
    }
}

named! {
    /// The kind of thing that an [`AccessRule`] protects.
    #[non_exhaustive]
    ResourceType of AclResource {
        /// A topic.
        Topic = "topic",
        /// A consumer group.
        Group = "group",
        /// The cluster as a whole.
        Cluster = "cluster",
        /// A transactional id.
        TransactionalId = "transactional-id",
        /// A user.
        User = "user",
        /// A subject of the schema registry, named with its context unless that is the default one.
        Subject = "subject",
    }
}

impl From<AclResource> for ResourceType {
    fn from(resource: AclResource) -> Self {
        ResourceType::parse(resource.wire()).expect("it has all kinds")
    }
}

/// An [`AccessRule`] for one of the resources of [`AclResource`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AclRule {
    /// Kind of the protected thing.
    pub resource: AclResource,
    /// Its name; `*` stands for every name.
    pub name: String,
    /// The rule applies to all names that begin with `name`.
    pub prefixed: bool,
    /// `User:NAME` or `Role:NAME`; `User:*` stands for everybody.
    pub principal: String,
    /// IP address of the client; `*` stands for every one.
    pub host: String,
    /// The operation.
    pub operation: AclOperation,
    /// Whether the operation is allowed or denied.
    pub allow: bool,
}

impl AclRule {
    /// Creates a rule that allows `user` an operation from every host. A `*` at the end of `name` makes it a
    /// prefix: `orders.*` stands for all names that begin with `orders.`.
    pub fn allow(user: &str, operation: AclOperation, resource: AclResource, name: &str) -> Self {
        Self::of(AccessRule::allow(user, operation, resource.into(), name)).expect("it has the same resource")
    }

    /// Like [`AclRule::allow`], for the members of a [`Role`].
    pub fn allow_role(role: &str, operation: AclOperation, resource: AclResource, name: &str) -> Self {
        AclRule { principal: roles::principal_of(role), ..Self::allow("", operation, resource, name) }
    }

    /// Creates a rule for the cluster as a whole.
    pub fn allow_cluster(user: &str, operation: AclOperation) -> Self {
        Self::allow(user, operation, AclResource::Cluster, CLUSTER_NAME)
    }

    /// Returns the name as it is written in [`AclRule::allow`].
    pub fn pattern(&self) -> String {
        format!("{}{}", self.name, if self.prefixed { "*" } else { "" })
    }

    /// Returns `None` for a resource that [`AclResource`] lacks.
    fn of(rule: AccessRule) -> Option<Self> {
        let AccessRule { resource, name, prefixed, principal, host, operation, allow } = rule;
        let resource = AclResource::parse(resource.wire())?;
        Some(AclRule { resource, name, prefixed, principal, host, operation, allow })
    }
}

/// Selects access rules. `None` matches everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AclFilter {
    /// Kind of the protected thing.
    pub resource: Option<AclResource>,
    /// Name of the protected thing.
    pub name: Option<String>,
    /// How to compare `name`.
    pub matching: NameMatching,
    /// `User:NAME` or `Role:NAME`.
    pub principal: Option<String>,
    /// Host of the rule.
    pub host: Option<String>,
    /// Operation of the rule.
    pub operation: Option<AclOperation>,
    /// `true` for rules that allow, `false` for those that deny.
    pub allow: Option<bool>,
}

/// How an [`AclFilter`] compares the names of rules.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NameMatching {
    /// Rules that apply to the resource of this name, whatever their own name is.
    #[default]
    Applying,
    /// Rules that were written with exactly this name.
    Literal,
    /// Rules that were written with exactly this prefix.
    Prefixed,
}

impl From<&AclRule> for AclFilter {
    /// Selects exactly this rule.
    fn from(rule: &AclRule) -> Self {
        AclFilter {
            resource: Some(rule.resource),
            name: Some(rule.name.clone()),
            matching: if rule.prefixed { NameMatching::Prefixed } else { NameMatching::Literal },
            principal: Some(rule.principal.clone()),
            host: Some(rule.host.clone()),
            operation: Some(rule.operation),
            allow: Some(rule.allow),
        }
    }
}

/// Identity of a client for the cluster. Returned by [`Admin::who_am_i`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WhoAmI {
    /// `User:NAME`; `User:ANONYMOUS` without a login.
    pub principal: String,
    /// Address of this client, as rules compare it.
    pub host: String,
    /// End of the login in milliseconds since the Unix epoch.
    pub expires_at_ms: Option<i64>,
    /// Whether clients of this cluster must log in.
    pub login_required: bool,
    /// Whether access rules apply. Otherwise everybody may do everything.
    pub rules_apply: bool,
    /// Whether this node applies the permissions of a gateway's callers, and no node of the cluster can ignore them.
    pub decides_for_callers: bool,
    /// The roles of this client, ordered by name.
    pub roles: Vec<String>,
    /// The groups that the identity provider names for this client, and that a role names too.
    pub provider_groups: Vec<String>,
    /// The groups that the identity provider names for this client, and that no role names.
    pub unmatched_groups: Vec<String>,
    /// The person's e-mail address, after single sign-on.
    pub email: Option<String>,
    /// Why groups may be missing, such as a claim that the provider has left out of the token.
    pub groups_problem: Option<String>,
    /// The cluster's `oidc.redirect.url`, if it offers single sign-on.
    pub sign_on_url: Option<String>,
}

impl WhoAmI {
    fn parse(wire: v1::WhoAmIResponse) -> Self {
        let membership = wire.membership.unwrap_or_default();
        WhoAmI {
            principal: wire.principal,
            host: wire.host,
            expires_at_ms: (wire.expires_at_ms != 0).then_some(wire.expires_at_ms),
            login_required: wire.login_required,
            rules_apply: wire.rules_apply,
            decides_for_callers: wire.decides_for_callers,
            roles: membership.roles,
            provider_groups: membership.matched_groups,
            unmatched_groups: membership.unmatched_groups,
            email: unless_empty(membership.email),
            groups_problem: unless_empty(membership.groups_problem),
            sign_on_url: unless_empty(wire.sign_on_url),
        }
    }
}

/// Reads a text that is empty on the wire if it is absent.
fn unless_empty(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

/// A user of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct User {
    /// Name of the user.
    pub name: String,
    /// SASL mechanisms for which the user has a credential, such as `SCRAM-SHA-256`.
    pub mechanisms: Vec<String>,
    /// Iterations of the hash function in its credentials.
    pub iterations: u32,
}

impl Admin {
    pub(crate) async fn access<T: CallResponse>(
        &self,
        what: String,
        effect: Effect,
        call: impl Fn(AccessClient<Channel>) -> CallFuture<T> + Sync,
    ) -> Result<T> {
        let call = |channel| call(AccessClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES));
        self.client.inner.call_service(what, effect, call).await
    }

    /// Returns who this client is for the cluster.
    ///
    /// # Errors
    /// [`ErrorKind::Authentication`](crate::ErrorKind::Authentication) if the login is refused.
    pub async fn who_am_i(&self) -> Result<WhoAmI> {
        let response = self
            .access("ask for the own identity".to_owned(), Effect::ReadOnly, |mut wire| {
                wire.who_am_i(v1::WhoAmIRequest::default())
            })
            .await?;
        Ok(WhoAmI::parse(response))
    }

    /// Returns all users that have a password, ordered by name.
    pub async fn list_users(&self) -> Result<Vec<User>> {
        let response = self
            .access("list users".to_owned(), Effect::ReadOnly, |mut wire| {
                wire.list_users(v1::ListUsersRequest {})
            })
            .await?;
        let name = |mechanism: v1::ScramMechanism| match mechanism {
            v1::ScramMechanism::ScramSha256 => "SCRAM-SHA-256".to_owned(),
            v1::ScramMechanism::ScramSha512 => "SCRAM-SHA-512".to_owned(),
        };
        let users = response.users.into_iter().map(|user| User {
            mechanisms: user.mechanisms().map(name).collect(),
            name: user.name,
            iterations: user.iterations,
        });
        Ok(users.collect())
    }

    /// Adds a user. The cluster gets a salted hash of the password, not the password itself.
    ///
    /// # Errors
    /// `REJECTED` if the user exists.
    pub async fn add_user(&self, name: &str, password: &str) -> Result<()> {
        self.put_user(format!("add user {name}"), name, password, true).await
    }

    /// Changes the password of a user. Programs that use the old one lose their connections.
    ///
    /// # Errors
    /// `REJECTED` if there is no such user.
    pub async fn set_password(&self, name: &str, password: &str) -> Result<()> {
        self.put_user(format!("change the password of user {name}"), name, password, false).await
    }

    async fn put_user(&self, what: String, name: &str, password: &str, is_new: bool) -> Result<()> {
        let salt = self.client.inner.fork_rng().random::<[u8; scram::SALT_BYTES]>();
        let credentials = scram::credentials(password, salt)?;
        // A repeated addition would report the first attempt's user as an existing one.
        let effect = if is_new { Effect::NotIdempotent } else { Effect::Idempotent };
        self.access(what, effect, |mut wire| {
            wire.put_user(v1::PutUserRequest {
                name: name.to_owned(),
                credentials: credentials.clone(),
                must_exist: !is_new,
                must_be_new: is_new,
            })
        })
        .await
        .map(drop)
    }

    /// Removes a user and, unless `keep_rules` is set, its membership in roles and the access rules that allow this user
    /// something. Rules that deny stay, because a certificate or token of this name may still be valid. With
    /// `allow.everyone.if.no.acl.found`, so do the last rules of a resource. The user's connections end at their next
    /// request. Returns the number of removed rules.
    ///
    /// # Errors
    /// `REJECTED` if there is no such user.
    pub async fn remove_user(&self, name: &str, keep_rules: bool) -> Result<u32> {
        let response = self
            .access(format!("remove user {name}"), Effect::NotIdempotent, |mut wire| {
                wire.delete_user(v1::DeleteUserRequest { name: name.to_owned(), keep_rules })
            })
            .await?;
        Ok(response.rules_removed)
    }

    /// Like [`list_access_rules`](Self::list_access_rules), for the resources of [`AclResource`].
    pub async fn list_acls(&self, filter: &AclFilter) -> Result<Vec<AclRule>> {
        let rules = self.list_rules(AccessFilter::of(filter).wire()).await?;
        Ok(rules.into_iter().filter_map(AclRule::of).collect())
    }

    /// Adds access rules. Rules that exist already have no effect.
    pub async fn add_acls(&self, rules: &[AclRule]) -> Result<()> {
        let rules: Vec<_> = rules.iter().cloned().map(AccessRule::from).collect();
        self.add_access_rules(&rules).await
    }

    /// Like [`remove_access_rules`](Self::remove_access_rules), for the resources of [`AclResource`].
    pub async fn remove_acls(&self, filters: &[AclFilter], dry_run: bool) -> Result<Vec<AclRule>> {
        let filters = filters.iter().map(|filter| AccessFilter::of(filter).wire()).collect();
        Ok(self.remove_rules(filters, dry_run).await?.into_iter().filter_map(AclRule::of).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_in_every_spelling() {
        for name in ["describe-configs", "DescribeConfigs", "DESCRIBE_CONFIGS"] {
            assert_eq!(name.parse::<AclOperation>().unwrap(), AclOperation::DescribeConfigs);
        }
        let error = "fly".parse::<AclOperation>().unwrap_err().to_string();
        assert!(error.starts_with("`fly` is none of all, read, write"), "{error}");
    }

    #[test]
    fn a_star_at_the_end_makes_a_prefix() {
        let rule = |name| AclRule::allow("a", AclOperation::Read, AclResource::Topic, name);
        assert_eq!((&*rule("orders.*").name, rule("orders.*").prefixed), ("orders.", true));
        assert_eq!((&*rule("*").name, rule("*").prefixed), ("*", false));
        assert_eq!(rule("orders.*").pattern(), "orders.*");
        let sent = rule("orders.*");
        assert_eq!(
            AccessRule::parse(AccessRule::from(sent.clone()).wire()).and_then(AclRule::of),
            Some(sent)
        );
    }
}
