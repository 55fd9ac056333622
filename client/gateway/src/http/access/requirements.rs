//! Whether callers must log in and whether access rules apply to them. The cluster decides, not the gateway's
//! configuration: a gateway has its own permissions, which unauthenticated callers must not gain.
//!
//! The gateway asks all nodes at its start and then every [`POLL_INTERVAL`], and requires what any of them requires: a
//! node whose configuration lacks the keys must not open the others. It refuses its callers until the first response.
//! While no node responds, the last requirements stay in force.

use super::sign_on::Site;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use strandline_client::{Client, Error, ErrorCode, ErrorKind, WhoAmI};
use tokio::sync::watch;
use tokio::time::Instant;

/// Interval between two polls of the nodes.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between two polls until the first response.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Time for which a caller waits for the first response.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a requirement outlasts the last node that reported it, if some do not respond. That node may be restarting.
const HOLD_TIME: Duration = Duration::from_secs(30);

/// The cluster's requirements for all its clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct AuthRequirements {
    /// A login (`client.authentication=required`).
    pub login: bool,
    /// ACLs (`authorizer.enable`).
    pub acls: bool,
}

impl AuthRequirements {
    fn any(self) -> bool {
        self.login || self.acls
    }

    fn and(self, other: AuthRequirements) -> AuthRequirements {
        AuthRequirements { login: self.login || other.login, acls: self.acls || other.acls }
    }
}

/// The requirements as far as the gateway knows them.
#[derive(Debug)]
pub(super) struct KnownRequirements {
    requirements: watch::Sender<Option<AuthRequirements>>,
    nodes_decide: AtomicBool,
    sign_on_site: Mutex<Option<Arc<Site>>>,
}

impl Default for KnownRequirements {
    fn default() -> Self {
        KnownRequirements {
            requirements: watch::Sender::new(None),
            nodes_decide: AtomicBool::new(false),
            sign_on_site: Mutex::default(),
        }
    }
}

impl KnownRequirements {
    /// Whether everybody may do everything, for certain.
    pub fn is_open(&self) -> bool {
        self.requirements.borrow().is_some_and(|requirements| !requirements.any())
    }

    /// Whether the nodes apply the permissions of the caller that a call names. A node that has not responded cannot be
    /// of an older release, because of the metadata version; if it has no ACLs turned on, it refuses such calls.
    pub fn nodes_decide(&self) -> bool {
        self.nodes_decide.load(Ordering::Relaxed)
    }

    /// The dashboard's address for single sign-on, if the cluster has that. It is known as soon as the requirements are.
    pub fn sign_on_site(&self) -> Option<Arc<Site>> {
        self.sign_on_site.lock().clone()
    }

    /// Adopts the address of the first node that has one. A node that does not respond may still have it.
    fn update_sign_on_site(&self, responses: &[Result<WhoAmI, Error>]) {
        let site = responses.iter().flatten().find_map(|node| Site::of(node.sign_on_url.as_deref()?));
        if site.is_some() || (!responses.is_empty() && responses.iter().all(Result::is_ok)) {
            *self.sign_on_site.lock() = site.map(Arc::new);
        }
    }

    /// Returns the requirements. Waits for the first response of the cluster; `None` if there is none in time.
    pub async fn get(&self) -> Option<AuthRequirements> {
        let mut changes = self.requirements.subscribe();
        let known = tokio::time::timeout(FIRST_RESPONSE_TIMEOUT, changes.wait_for(Option::is_some)).await;
        *known.ok()?.ok()?
    }

    /// Completes when the cluster requires a login or ACLs.
    pub async fn until_required(&self) {
        let mut changes = self.requirements.subscribe();
        let is_any = |known: &Option<AuthRequirements>| known.is_some_and(AuthRequirements::any);
        // The sender is `self`, so this does not fail.
        let _ = changes.wait_for(is_any).await;
    }

    pub fn set(&self, requirements: AuthRequirements) {
        let is_new = |known: &mut Option<AuthRequirements>| known.replace(requirements) != Some(requirements);
        if self.requirements.send_if_modified(is_new) {
            tracing::info!(
                login = requirements.login,
                rights = requirements.acls,
                "HTTP callers need what the cluster demands of its clients"
            );
        }
    }

    /// Polls the cluster for ever. The requirements are never less than `own`, those of the gateway's own node.
    /// `report` gets the refusals of the gateway's login.
    pub async fn follow(&self, client: &Client, own: AuthRequirements, report: impl Fn(&str)) -> ! {
        let mut expiries = RequirementExpiries::default();
        loop {
            let responses = client.admin().who_am_i_at_each_node().await;
            let all_decide = responses.iter().flatten().map(|node| node.decides_for_callers).min();
            self.nodes_decide.store(all_decide == Some(true), Ordering::Relaxed);
            self.update_sign_on_site(&responses);
            let responses: Vec<NodeResponse> = responses.into_iter().map(NodeResponse::of).collect();
            if let Some(why) = refusal(&responses) {
                report(why);
            }
            if let Some(requirements) = expiries.update(&responses, Instant::now()) {
                self.set(requirements.and(own));
            }
            let is_known = self.requirements.borrow().is_some();
            tokio::time::sleep(if is_known { POLL_INTERVAL } else { RETRY_INTERVAL }).await;
        }
    }
}

/// The response of one node.
#[derive(Clone, Debug)]
enum NodeResponse {
    AuthRequirements(AuthRequirements),
    /// The node refuses the gateway's own login, for this reason.
    Refused(String),
    Missing,
}

impl NodeResponse {
    fn of(response: Result<WhoAmI, Error>) -> NodeResponse {
        match response {
            Ok(me) => NodeResponse::AuthRequirements(AuthRequirements {
                login: me.login_required,
                acls: me.rules_apply,
            }),
            Err(error) if *error.kind() == ErrorKind::Authentication => {
                NodeResponse::Refused(error.message().to_owned())
            }
            // The node runs a release that has no users and no rules.
            Err(error) if error.code() == Some(ErrorCode::Rejected) => {
                NodeResponse::AuthRequirements(AuthRequirements::default())
            }
            Err(error) => {
                tracing::debug!(%error, "a node has not said whether callers must authenticate");
                NodeResponse::Missing
            }
        }
    }

    fn requirements(&self) -> Option<AuthRequirements> {
        if let NodeResponse::AuthRequirements(requirements) = self { Some(*requirements) } else { None }
    }
}

/// Returns why the cluster refuses the gateway. Single nodes do not count: callers gain none of the gateway's
/// permissions there, and the cause may be a wrong clock or certificate in a cluster without logins.
fn refusal(responses: &[NodeResponse]) -> Option<&str> {
    if responses.iter().any(|response| response.requirements().is_some()) {
        return None;
    }
    responses
        .iter()
        .find_map(|response| if let NodeResponse::Refused(why) = response { Some(&**why) } else { None })
}

/// Times until which earlier requirements stay in force.
#[derive(Default)]
struct RequirementExpiries {
    login: Option<Instant>,
    acls: Option<Instant>,
}

impl RequirementExpiries {
    /// Returns the requirements after these responses of all nodes; `None` if they say nothing.
    fn update(&mut self, responses: &[NodeResponse], now: Instant) -> Option<AuthRequirements> {
        let requirements = match refusal(responses) {
            Some(_) => AuthRequirements { login: true, acls: false },
            None => responses.iter().filter_map(NodeResponse::requirements).reduce(AuthRequirements::and)?,
        };
        if responses.iter().all(|response| response.requirements().is_some()) {
            *self = RequirementExpiries::default();
        }
        let holds = |until: &mut Option<Instant>, is_required: bool| {
            if is_required {
                *until = Some(now + HOLD_TIME);
            }
            until.is_some_and(|until| now < until)
        };
        let login = holds(&mut self.login, requirements.login);
        Some(AuthRequirements { login, acls: holds(&mut self.acls, requirements.acls) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOTHING: AuthRequirements = AuthRequirements { login: false, acls: false };
    const LOGIN: AuthRequirements = AuthRequirements { login: true, acls: false };
    const BOTH: AuthRequirements = AuthRequirements { login: true, acls: true };
    const OPEN: NodeResponse = NodeResponse::AuthRequirements(NOTHING);
    const SECURED: NodeResponse = NodeResponse::AuthRequirements(BOTH);

    #[test]
    fn the_requirement_of_one_node_holds_until_it_withdraws_it_or_is_long_gone() {
        let mut expiries = RequirementExpiries::default();
        let now = Instant::now();
        assert_eq!(expiries.update(&[NodeResponse::Missing], now), None);
        assert_eq!(
            expiries.update(&[OPEN, NodeResponse::Missing, NodeResponse::Missing], now),
            Some(NOTHING),
            "no majority"
        );
        assert_eq!(expiries.update(&[OPEN, SECURED, OPEN], now), Some(BOTH));
        assert_eq!(expiries.update(&[OPEN, NodeResponse::Missing, OPEN], now + HOLD_TIME / 2), Some(BOTH));
        assert_eq!(expiries.update(&[OPEN, NodeResponse::Missing, OPEN], now + HOLD_TIME), Some(NOTHING));
        assert_eq!(expiries.update(&[OPEN, SECURED, OPEN], now + HOLD_TIME), Some(BOTH));
        assert_eq!(
            expiries.update(&[OPEN, OPEN, OPEN], now + HOLD_TIME),
            Some(NOTHING),
            "the keys were removed"
        );
    }

    #[test]
    fn a_refused_login_counts_only_if_no_node_accepts_it() {
        let mut expiries = RequirementExpiries::default();
        let now = Instant::now();
        let refused = || NodeResponse::Refused("wrong password".to_owned());
        assert_eq!(expiries.update(&[OPEN, refused()], now), Some(NOTHING));
        assert_eq!(expiries.update(&[NodeResponse::Missing, refused()], now), Some(LOGIN));
        assert_eq!(expiries.update(&[OPEN, refused()], now), Some(LOGIN), "the earlier demand holds");
    }
}
