//! Authentication and authorization, for every listener.
//!
//! * `identity`: identities, credentials and resources
//! * `login`: passwords; `token`: JWTs and the tokens of nodes
//! * `keys`: the keys that verify JWTs; `provider_client`: reads them by https
//! * `groups`: the groups that an identity provider names; `roles`: the roles that follow from them
//! * `sign_on`: single sign-on with OpenID Connect; `sessions`: the sessions that it begins
//! * `audit`: the audit log
//! * `refresh`: the task that keeps keys, passwords and the cluster's secret current
//!
//! Users and rules are part of the metadata. The decisions are made by `strandline_core::access`.

mod audit;
mod groups;
mod identity;
mod keys;
mod login;
mod owner;
mod permissions;
mod provider_client;
pub mod quota;
mod refresh;
mod roles;
mod sessions;
mod sign_on;
mod token;

pub use audit::RequestDetails;
pub use groups::ProviderGroups;
pub use identity::{
    ANONYMOUS, CLUSTER_NAME, Credentials, Gateway, Identity, LoginError, Protocol, Resource, Secret,
};
pub use keys::check_keys;
pub use login::{MatchedCredential, ScramLogin, read_password_file};
pub use owner::owner_of;
pub use permissions::Permissions;
pub use provider_client::public_authorities;
pub use refresh::keep_current;
pub use sessions::session_id;
pub use sign_on::{check_provider, watch_provider};

use crate::config::{ClientAuthentication, NodeConfig};
use crate::env::Env;
use crate::env::clock::Clock;
use crate::env::disk_reads::DiskReads;
use crate::env::metadata::Metadata;
use crate::error::ServeError;
use audit::Audit;
use keys::Keys;
use login::Logins;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use sign_on::SignOn;
use std::collections::BTreeSet;
use std::sync::Arc;
use strandline_core::access::authorize::{Client, Operations, Rules};
use strandline_core::access::roles::RoleIndex;
use strandline_limits::Bottlenecks;
use strandline_metadata::{AclOperation, Command, ResourceType};

/// Logins and permissions at one node.
pub struct Access {
    config: Arc<NodeConfig>,
    env: Arc<dyn Env>,
    reads: Arc<DiskReads>,
    metadata: Metadata,
    clock: Arc<Clock>,
    super_users: BTreeSet<Arc<str>>,
    has_logins: bool,
    rule_index: Mutex<RuleIndex>,
    /// For nonces and secrets; seeded with 256 random bits.
    rng: Mutex<StdRng>,
    audit: Audit,
    logins: Logins,
    keys: Keys,
    sign_on: SignOn,
}

/// The ACLs and roles, indexed for fast decisions.
#[derive(Clone, Debug, Default)]
struct RuleIndex {
    /// `Image::access_changed_at` of the image that they come from. `None` before the first one.
    changed_at: Option<u64>,
    rules: Arc<Rules>,
}

impl Access {
    pub fn new(
        config: &Arc<NodeConfig>,
        env: &Arc<dyn Env>,
        reads: &Arc<DiskReads>,
        metadata: &Metadata,
        clock: &Arc<Clock>,
        bottlenecks: &Bottlenecks,
        secret_seed: [u8; 32],
    ) -> Self {
        let mut rng = StdRng::from_seed(secret_seed);
        Access {
            config: config.clone(),
            env: env.clone(),
            reads: reads.clone(),
            metadata: metadata.clone(),
            clock: clock.clone(),
            super_users: config.super_users.0.iter().cloned().collect(),
            has_logins: config.client_authentication == ClientAuthentication::Required
                || config.client_listeners().iter().any(|listener| listener.login_required),
            rule_index: Mutex::default(),
            audit: Audit::new(config.audit_log),
            logins: Logins::new(&mut rng, bottlenecks.clone()),
            keys: Keys::default(),
            sign_on: SignOn::default(),
            rng: Mutex::new(rng),
        }
    }

    /// Whether the clients of any listener must log in.
    pub fn has_logins(&self) -> bool {
        self.has_logins
    }

    /// Whether the access rules apply (key `authorizer.enable`).
    pub fn rules_apply(&self) -> bool {
        self.config.authorizer_enable
    }

    /// Whether the client may perform the operation. True for every client while `authorizer.enable` is false. Writes
    /// the audit line.
    pub fn allows(
        &self,
        who: &Identity,
        details: RequestDetails<'_>,
        operation: AclOperation,
        resource: Resource<'_>,
    ) -> bool {
        let allowed = self.sees(who, operation, resource);
        self.audit(who, details, operation, resource, allowed);
        allowed
    }

    /// Like [`Access::allows`] without an audit line, for filtering lists.
    pub fn sees(&self, who: &Identity, operation: AclOperation, resource: Resource<'_>) -> bool {
        self.operations(who, resource).contains(operation)
    }

    /// The operations that a client may perform on a resource.
    pub fn operations(&self, who: &Identity, resource: Resource<'_>) -> Operations {
        self.limited(who).fold(Operations::ALL, |all, one| {
            all.intersection(
                self.decide(one, |rules, client| rules.allowed(client, resource.kind(), resource.name())),
            )
        })
    }

    /// The operations that a client may perform on a subject that belongs to `topic` ([`Rules::allowed_on_subject`]).
    pub fn operations_on_subject(
        &self,
        who: &Identity,
        subject: &str,
        topic: &str,
        writers_register: bool,
    ) -> Operations {
        self.limited(who).fold(Operations::ALL, |all, one| {
            all.intersection(self.decide(one, |rules, client| {
                rules.allowed_on_subject(client, subject, topic, writers_register)
            }))
        })
    }

    /// Whether a client may write to at least one topic, existing or not. Then it may use an idempotent
    /// producer (KIP-679).
    pub fn allows_any_topic(&self, who: &Identity, operation: AclOperation) -> bool {
        self.limited(who).all(|one| {
            self.decide(one, |rules, client| rules.allowed_on_any(client, ResourceType::Topic, operation))
        })
    }

    /// The error for a missing permission. It names the gateway if the user for whom it acts has the permission.
    pub fn denial(&self, who: &Identity, operation: AclOperation, resource: Resource<'_>) -> ServeError {
        let is_forwarded = who.gateway.is_some()
            && !self.sees(&Identity { gateway: None, ..who.clone() }, operation, resource);
        let lacking = if is_forwarded { who } else { who.sender() };
        let principal = lacking.principal.clone();
        let name = resource.name().into();
        let roles = self.roles_of(lacking).into();
        ServeError::Denied { principal, roles, operation, resource: resource.kind(), name, is_forwarded }
    }

    /// The user and its gateway, as far as rules apply to them.
    fn limited<'a>(&'a self, who: &'a Identity) -> impl Iterator<Item = &'a Identity> {
        let gateway = who.gateway.as_ref().map(|gateway| &gateway.identity);
        std::iter::once(who).chain(gateway).filter(move |one| !self.may_do_everything(one))
    }

    /// Asks the current rules about one client, with the roles that its groups have in them.
    fn decide<T>(&self, who: &Identity, ask: impl FnOnce(&Rules, Client<'_>) -> T) -> T {
        let rules = self.rules();
        let group_roles = who.provider_groups.roles_in(&rules);
        let group_roles = group_roles.as_deref().unwrap_or_default();
        ask(&rules, Client { principal: &who.principal, host: &who.host, group_roles })
    }

    fn may_do_everything(&self, who: &Identity) -> bool {
        !self.rules_apply() || who.is_node || self.is_super(&who.principal)
    }

    /// Whether no rule applies to this principal (`super.users`).
    pub fn is_super(&self, principal: &str) -> bool {
        self.super_users.contains(principal)
    }

    /// Writes the audit line of a decision that was made with [`Access::sees`].
    pub fn audit(
        &self,
        who: &Identity,
        details: RequestDetails<'_>,
        operation: AclOperation,
        resource: Resource<'_>,
        allowed: bool,
    ) {
        if self.is_audited(who) {
            self.audit.decided(who, details, operation, resource, allowed, self.clock.now_ms());
        }
    }

    /// Writes audit lines about the users and rules that a client's command has changed.
    pub fn audit_changes(&self, who: &Identity, request: &str, command: &Command) {
        if self.is_audited(who) {
            self.audit.changed(who, request, command, self.clock.now_ms());
        }
    }

    /// Without logins and rules there is nothing to audit: everybody is anonymous and may do everything.
    fn is_audited(&self, who: &Identity) -> bool {
        !who.is_node && (self.rules_apply() || self.has_logins())
    }

    /// Returns the current rules. They are indexed again after a change of the metadata.
    fn rules(&self) -> Arc<Rules> {
        let image = self.metadata.image();
        let mut rule_index = self.rule_index.lock();
        if rule_index.changed_at.is_none_or(|at| at < image.access_changed_at) {
            let roles = RoleIndex::new(image.roles.iter());
            let rules =
                Arc::new(Rules::new(image.acls.iter(), roles, self.config.allow_everyone_if_no_acl_found));
            *rule_index = RuleIndex { changed_at: Some(image.access_changed_at), rules };
        }
        rule_index.rules.clone()
    }

    /// Maps the subject of a verified client certificate to an identity (`ssl.principal.mapping.rules`). A
    /// subject that no rule matches is anonymous.
    pub fn certificate_identity(&self, subject: &str, host: &str) -> Identity {
        match self.config.ssl_principal_mapping_rules.apply(subject) {
            Some(user) => Identity::user(&user, host),
            None => Identity::anonymous(host),
        }
    }

    /// Random bytes that nobody can guess.
    pub fn random<const N: usize>(&self) -> [u8; N] {
        let mut bytes = [0; N];
        rand::Rng::fill_bytes(&mut *self.rng.lock(), &mut bytes);
        bytes
    }
}
