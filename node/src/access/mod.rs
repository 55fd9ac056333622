//! Users and their rights, for every listener: who a client is, and whether it may do what it asks for.
//!
//! * `identity`: identities, credentials and resources
//! * `login`: passwords; `token`: JWTs and the tokens of nodes
//! * `keys`: the keys that verify JWTs; `fetch`: reads them by https
//! * `audit`: the audit log
//! * `keeper`: the task that keeps keys, passwords and the cluster's secret current
//!
//! Users and rules are part of the metadata. The decisions are made by `strandline_core::access`.

mod audit;
mod fetch;
mod identity;
mod keeper;
mod keys;
mod login;
pub mod quota;
mod rights;
mod token;

pub use audit::Asked;
pub use identity::{CLUSTER_NAME, Credentials, Door, Identity, LoginError, Resource, Secret};
pub use keeper::keep;
pub use login::{Proven, ScramLogin};
pub use rights::Rights;

use crate::config::{ClientAuthentication, NodeConfig};
use crate::context::Context;
use crate::env::Env;
use audit::Audit;
use keys::Keys;
use login::Logins;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use strandline_core::access::authorize::{Client, Operations, Rules};
use strandline_core::access::principal::MappingRules;
use strandline_metadata::{AclOperation, Command, ResourceType};

/// Logins and rights at one node.
#[derive(Debug)]
pub struct Access {
    /// The node that this belongs to.
    context: Weak<Context>,
    authentication: ClientAuthentication,
    /// Whether the rules apply.
    authorizer: bool,
    /// `allow.everyone.if.no.acl.found`.
    open: bool,
    super_users: BTreeSet<Arc<str>>,
    certificate_names: MappingRules,
    indexed: Mutex<Indexed>,
    /// For nonces and secrets; seeded with 256 random bits.
    rng: Mutex<StdRng>,
    audit: Audit,
    logins: Logins,
    keys: Keys,
}

/// The rules, arranged for decisions.
#[derive(Clone, Debug, Default)]
struct Indexed {
    /// `Image::access_changed_at` of the image that they come from. `None` before the first one.
    changed_at: Option<u64>,
    rules: Arc<Rules>,
}

impl Access {
    pub fn new(config: &NodeConfig, env: &dyn Env, context: Weak<Context>) -> Self {
        let mut rng = StdRng::from_seed(env.secret_seed());
        Access {
            context,
            authentication: config.client_authentication,
            authorizer: config.authorizer_enable,
            open: config.allow_everyone_if_no_acl_found,
            super_users: config.super_users.0.iter().cloned().collect(),
            certificate_names: config.ssl_principal_mapping_rules.clone(),
            indexed: Mutex::default(),
            audit: Audit::new(config.audit_log),
            logins: Logins::new(&mut rng),
            keys: Keys::new(config),
            rng: Mutex::new(rng),
        }
    }

    /// Whether clients must log in (key `client.authentication`).
    pub fn login_required(&self) -> bool {
        self.authentication == ClientAuthentication::Required
    }

    /// Whether the access rules apply (key `authorizer.enable`).
    pub fn rules_apply(&self) -> bool {
        self.authorizer
    }

    /// Whether this may happen. True for everybody while `authorizer.enable` is false. Writes the audit line.
    pub fn allows(
        &self,
        who: &Identity,
        asked: Asked<'_>,
        operation: AclOperation,
        resource: Resource<'_>,
    ) -> bool {
        let allowed = self.sees(who, operation, resource);
        self.audit(who, asked, operation, resource, allowed);
        allowed
    }

    /// Like [`Access::allows`] without an audit line, for filtering lists.
    pub fn sees(&self, who: &Identity, operation: AclOperation, resource: Resource<'_>) -> bool {
        self.operations(who, resource).contains(operation)
    }

    /// Everything that a client may do with a resource.
    pub fn operations(&self, who: &Identity, resource: Resource<'_>) -> Operations {
        if self.may_do_everything(who) {
            return Operations::ALL;
        }
        self.rules().allowed(client(who), resource.kind(), resource.name())
    }

    /// Everything that a client may do with a subject that belongs to `topic` ([`Rules::allowed_on_subject`]).
    pub fn operations_on_subject(
        &self,
        who: &Identity,
        subject: &str,
        topic: &str,
        writers_register: bool,
    ) -> Operations {
        if self.may_do_everything(who) {
            return Operations::ALL;
        }
        self.rules().allowed_on_subject(client(who), subject, topic, writers_register)
    }

    /// Whether a client may write to at least one topic, existing or not. Then it may use an idempotent
    /// producer (KIP-679).
    pub fn allows_any_topic(&self, who: &Identity, operation: AclOperation) -> bool {
        self.may_do_everything(who)
            || self.rules().allowed_on_any(client(who), ResourceType::Topic, operation)
    }

    fn may_do_everything(&self, who: &Identity) -> bool {
        !self.authorizer || who.is_node || self.is_super(&who.principal)
    }

    /// Whether no rule holds for this principal (`super.users`).
    pub fn is_super(&self, principal: &str) -> bool {
        self.super_users.contains(principal)
    }

    /// Writes the audit line of a decision that was made with [`Access::sees`].
    pub fn audit(
        &self,
        who: &Identity,
        asked: Asked<'_>,
        operation: AclOperation,
        resource: Resource<'_>,
        allowed: bool,
    ) {
        if self.is_audited(who) {
            self.audit.decided(who, asked, operation, resource, allowed, self.now_ms());
        }
    }

    /// Writes audit lines about the users and rules that a client's command has changed.
    pub fn audit_changes(&self, who: &Identity, request: &str, command: &Command) {
        if self.is_audited(who) {
            self.audit.changed(who, request, command, self.now_ms());
        }
    }

    /// Without logins and rules there is nothing to audit: everybody is anonymous and may do everything.
    fn is_audited(&self, who: &Identity) -> bool {
        !who.is_node && (self.authorizer || self.login_required())
    }

    /// Returns the current rules. They are arranged again after a change of the metadata.
    fn rules(&self) -> Arc<Rules> {
        let Some(context) = self.context.upgrade() else { return Arc::default() };
        let image = context.image();
        let mut indexed = self.indexed.lock();
        if indexed.changed_at.is_none_or(|at| at < image.access_changed_at) {
            let rules = Arc::new(Rules::new(image.acls.iter(), self.open));
            *indexed = Indexed { changed_at: Some(image.access_changed_at), rules };
        }
        indexed.rules.clone()
    }

    /// Maps the subject of a verified client certificate to an identity (`ssl.principal.mapping.rules`). A
    /// subject that no rule matches is anonymous.
    pub fn certificate_identity(&self, subject: &str, host: &str) -> Identity {
        match self.certificate_names.apply(subject) {
            Some(user) => Identity::user(&user, host),
            None => Identity::anonymous(host),
        }
    }

    fn now_ms(&self) -> u64 {
        self.context.upgrade().map_or(0, |context| context.now_ms())
    }

    /// Random bytes that nobody can guess.
    fn random<const N: usize>(&self) -> [u8; N] {
        let mut bytes = [0; N];
        rand::Rng::fill_bytes(&mut *self.rng.lock(), &mut bytes);
        bytes
    }
}

fn client(who: &Identity) -> Client<'_> {
    Client { principal: &who.principal, host: &who.host }
}
