//! Whether callers must log in and whether access rules apply to them. The cluster decides, not the gateway's
//! configuration: a gateway has its own rights, which it must not lend to strangers.
//!
//! The gateway asks all nodes at its start and then every [`AGAIN`], and demands what any of them does: a node whose
//! configuration lacks the keys must not open the others. It refuses its callers until the first response. While no node
//! answers, the last demands hold.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use strandline_client::{Client, Error, ErrorCode, ErrorKind, WhoAmI};
use tokio::sync::watch;
use tokio::time::Instant;

/// Interval between two questions.
const AGAIN: Duration = Duration::from_secs(2);
/// The same while there is no response.
const SOON: Duration = Duration::from_millis(200);
/// Time for which a caller waits for the first response.
const FIRST: Duration = Duration::from_secs(5);
/// How long a demand outlasts the last node that made it, if some do not answer. That node may be restarting.
const HOLD: Duration = Duration::from_secs(30);

/// The cluster's requirements for all its clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Demands {
    /// A login (`client.authentication=required`).
    pub login: bool,
    /// Rights (`authorizer.enable`).
    pub rights: bool,
}

impl Demands {
    fn any(self) -> bool {
        self.login || self.rights
    }

    fn and(self, other: Demands) -> Demands {
        Demands { login: self.login || other.login, rights: self.rights || other.rights }
    }
}

/// The demands as far as the gateway knows them.
#[derive(Debug)]
pub(super) struct Known {
    demands: watch::Sender<Option<Demands>>,
    nodes_decide: AtomicBool,
}

impl Default for Known {
    fn default() -> Self {
        Known { demands: watch::Sender::new(None), nodes_decide: AtomicBool::new(false) }
    }
}

impl Known {
    /// Whether everybody may do everything, for certain.
    pub fn is_open(&self) -> bool {
        self.demands.borrow().is_some_and(|demands| !demands.any())
    }

    /// Whether the nodes apply the permissions of the caller that a call names. A node that has not answered cannot be
    /// of an older release, because of the metadata version; if it has no ACLs turned on, it refuses such calls.
    pub fn nodes_decide(&self) -> bool {
        self.nodes_decide.load(Ordering::Relaxed)
    }

    /// The demands. Waits for the first response of the cluster; `None` if there is none in time.
    pub async fn get(&self) -> Option<Demands> {
        let mut changes = self.demands.subscribe();
        let known = tokio::time::timeout(FIRST, changes.wait_for(Option::is_some)).await;
        *known.ok()?.ok()?
    }

    /// Completes when the cluster demands something.
    pub async fn demanded(&self) {
        let mut changes = self.demands.subscribe();
        let demands = |known: &Option<Demands>| known.is_some_and(Demands::any);
        // The sender is `self`, so this does not fail.
        let _ = changes.wait_for(demands).await;
    }

    pub fn set(&self, demands: Demands) {
        let is_new = |known: &mut Option<Demands>| known.replace(demands) != Some(demands);
        if self.demands.send_if_modified(is_new) {
            tracing::info!(
                login = demands.login,
                rights = demands.rights,
                "HTTP callers need what the cluster demands of its clients"
            );
        }
    }

    /// Asks the cluster again and again. The demands are never less than `own`, those of the gateway's own node.
    /// `report` gets the refusals of the gateway's login.
    pub async fn follow(&self, client: &Client, own: Demands, report: impl Fn(&str)) -> ! {
        let mut held = Held::default();
        loop {
            let responses = client.admin().who_am_i_at_each_node().await;
            let all_decide = responses.iter().flatten().map(|node| node.decides_for_callers).min();
            self.nodes_decide.store(all_decide == Some(true), Ordering::Relaxed);
            let responses: Vec<Answer> = responses.into_iter().map(Answer::of).collect();
            if let Some(why) = refusal(&responses) {
                report(why);
            }
            if let Some(demands) = held.update(&responses, Instant::now()) {
                self.set(demands.and(own));
            }
            let is_known = self.demands.borrow().is_some();
            tokio::time::sleep(if is_known { AGAIN } else { SOON }).await;
        }
    }
}

/// The response of one node.
#[derive(Clone, Debug)]
enum Answer {
    Demands(Demands),
    /// The node refuses the gateway's own login, for this reason.
    Refused(String),
    Missing,
}

impl Answer {
    fn of(response: Result<WhoAmI, Error>) -> Answer {
        match response {
            Ok(me) => Answer::Demands(Demands { login: me.login_required, rights: me.rules_apply }),
            Err(error) if *error.kind() == ErrorKind::Authentication => {
                Answer::Refused(error.message().to_owned())
            }
            // The node runs a release that has no users and no rules.
            Err(error) if error.code() == Some(ErrorCode::Rejected) => Answer::Demands(Demands::default()),
            Err(error) => {
                tracing::debug!(%error, "a node has not said whether callers must authenticate");
                Answer::Missing
            }
        }
    }

    fn demands(&self) -> Option<Demands> {
        if let Answer::Demands(demands) = self { Some(*demands) } else { None }
    }
}

/// Returns why the cluster refuses the gateway. Single nodes do not count: the gateway has no rights to lend there,
/// and the cause may be a wrong clock or certificate in a cluster without logins.
fn refusal(responses: &[Answer]) -> Option<&str> {
    if responses.iter().any(|response| response.demands().is_some()) {
        return None;
    }
    responses
        .iter()
        .find_map(|response| if let Answer::Refused(why) = response { Some(&**why) } else { None })
}

/// Times until which earlier demands hold.
#[derive(Default)]
struct Held {
    login: Option<Instant>,
    rights: Option<Instant>,
}

impl Held {
    /// Returns the demands after these responses of all nodes; `None` if they say nothing.
    fn update(&mut self, responses: &[Answer], now: Instant) -> Option<Demands> {
        let demands = match refusal(responses) {
            Some(_) => Demands { login: true, rights: false },
            None => responses.iter().filter_map(Answer::demands).reduce(Demands::and)?,
        };
        if responses.iter().all(|response| response.demands().is_some()) {
            *self = Held::default();
        }
        let holds = |until: &mut Option<Instant>, demanded: bool| {
            if demanded {
                *until = Some(now + HOLD);
            }
            until.is_some_and(|until| now < until)
        };
        let login = holds(&mut self.login, demands.login);
        Some(Demands { login, rights: holds(&mut self.rights, demands.rights) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOTHING: Demands = Demands { login: false, rights: false };
    const LOGIN: Demands = Demands { login: true, rights: false };
    const BOTH: Demands = Demands { login: true, rights: true };
    const OPEN: Answer = Answer::Demands(NOTHING);
    const SECURED: Answer = Answer::Demands(BOTH);

    #[test]
    fn the_demand_of_one_node_holds_until_it_takes_it_back_or_is_long_gone() {
        let mut held = Held::default();
        let now = Instant::now();
        assert_eq!(held.update(&[Answer::Missing], now), None);
        assert_eq!(held.update(&[OPEN, Answer::Missing, Answer::Missing], now), Some(NOTHING), "no majority");
        assert_eq!(held.update(&[OPEN, SECURED, OPEN], now), Some(BOTH));
        assert_eq!(held.update(&[OPEN, Answer::Missing, OPEN], now + HOLD / 2), Some(BOTH));
        assert_eq!(held.update(&[OPEN, Answer::Missing, OPEN], now + HOLD), Some(NOTHING));
        assert_eq!(held.update(&[OPEN, SECURED, OPEN], now + HOLD), Some(BOTH));
        assert_eq!(held.update(&[OPEN, OPEN, OPEN], now + HOLD), Some(NOTHING), "the keys were removed");
    }

    #[test]
    fn a_refused_login_counts_only_if_no_node_accepts_it() {
        let mut held = Held::default();
        let now = Instant::now();
        let refused = || Answer::Refused("wrong password".to_owned());
        assert_eq!(held.update(&[OPEN, refused()], now), Some(NOTHING));
        assert_eq!(held.update(&[Answer::Missing, refused()], now), Some(LOGIN));
        assert_eq!(held.update(&[OPEN, refused()], now), Some(LOGIN), "the earlier demand holds");
    }
}
