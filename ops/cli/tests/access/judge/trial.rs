//! Plays the rounds of a world against the product, and judges each outcome.

use super::caller::{Caller, Entrance, Observation, Secret};
use super::model::{Names, Rights, Roles};
use super::requests::{Expectation, Request, has};
use super::site::Site;
use super::world::{LISTED_GROUPS, LISTED_SUBJECTS, LISTED_TOPICS, World};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

/// A gateway remembers a permission for up to a second.
const GATEWAY_MEMORY: Duration = Duration::from_millis(1_050);

/// The rule that an outcome breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// The outcome is that of a user without roles who has the same ACLs.
    LikeTwin,
    /// The outcome is that of the naive model.
    LikeModel,
    /// A token with fewer groups has no more permissions.
    FewerGroups,
    /// A session without a role is refused.
    SessionNeedsRole,
}

pub struct Finding {
    pub rule: Rule,
    pub entrance: Entrance,
    pub text: String,
}

/// The number of outcomes of each kind at one entrance.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub served: usize,
    pub denied: usize,
    /// Served, although the model refuses the request to the same user without roles.
    pub served_for_a_role: usize,
    /// Sent by a session without a role.
    pub without_login: usize,
}

#[derive(Default)]
pub struct Verdict {
    pub findings: Vec<Finding>,
    pub counts: BTreeMap<Entrance, Counts>,
}

/// One person in one round, and the callers with which the judge compares the person.
struct Case<'a, 'b> {
    title: String,
    has_login: bool,
    rights: Rights<'a>,
    rights_without_roles: Rights<'a>,
    person: &'b mut Caller<'a>,
    twin: Caller<'a>,
    /// The person with the token of the previous round, if that had one more group.
    former: Option<Caller<'a>>,
}

/// Gives the product the world `real`, and judges it by `believed`. The two differ only to test the judge.
///
/// `is_chosen` decides whether a person sends a request in a round.
pub async fn run(
    site: &Site,
    real: &World,
    believed: &World,
    mut is_chosen: impl FnMut(&Request) -> bool,
) -> Verdict {
    set_up(site, real, believed).await;
    let mut callers = Vec::new();
    for person in &real.rounds[0].people {
        callers.push(Caller::connect(site, site.secret_of(person)).await);
    }
    let mut verdict = Verdict::default();
    for (number, round) in real.rounds.iter().enumerate() {
        let previous_number = number.saturating_sub(1);
        let previous = &real.rounds[previous_number];
        if previous.roles != round.roles {
            // Other requests may have changed ACLs, which empties caches. A change of roles must meet full ones.
            for (caller, person) in callers.iter_mut().zip(&previous.people) {
                if !real.refuses_login(previous_number, person) {
                    fill_caches(site, caller).await;
                }
            }
            site.change_roles(&previous.roles, &round.roles).await;
        }
        let gateways_know_at = tokio::time::Instant::now() + GATEWAY_MEMORY;

        let mut cases = Vec::new();
        for (index, caller) in callers.iter_mut().enumerate() {
            let person = &round.people[index];
            let has_login = !believed.refuses_login(number, person);
            if has_login && real.refuses_login(previous_number, person) {
                caller.reconnect().await;
            }
            let mut former = None;
            if *person != previous.people[index] {
                caller.log_in_again(site.secret_of(person)).await;
                former = Some(Caller::connect(site, site.secret_of(&previous.people[index])).await);
            }
            let roles = believed.roles_of(number, person);
            let twin = Secret::Token(site.token(&twin_name(number, index), json!({})));
            cases.push(Case {
                title: format!("round {number}, {person:?} with the roles {roles:?}"),
                has_login,
                rights: believed.rights(person.user, &roles),
                rights_without_roles: believed.rights(person.user, &Names::new()),
                person: caller,
                twin: Caller::connect(site, twin).await,
                former,
            });
        }
        // The table has Kafka and gRPC first, for which a change must hold at once.
        for request in &site.requests {
            for &entrance in Entrance::of(&request.call) {
                if previous.roles != round.roles && !matches!(entrance, Entrance::Kafka | Entrance::Grpc) {
                    tokio::time::sleep_until(gateways_know_at).await;
                }
                for case in &mut cases {
                    if case.has_login {
                        if request.is_constant || is_chosen(request) {
                            case.judge(entrance, request, &mut verdict).await;
                        }
                    } else if request.checks_login && previous.roles != round.roles {
                        case.judge_refusal(entrance, request, &mut verdict).await;
                    }
                }
            }
        }
    }
    verdict
}

/// Creates the first roles and all ACLs, including those of the twins of all rounds.
async fn set_up(site: &Site, real: &World, believed: &World) {
    site.change_roles(&Roles::new(), &real.rounds[0].roles).await;
    let mut acls = real.acls.clone();
    for (number, round) in believed.rounds.iter().enumerate() {
        for (index, person) in round.people.iter().enumerate() {
            let rights = believed.rights(person.user, &believed.roles_of(number, person));
            acls.extend(rights.acls_for(&twin_name(number, index)));
        }
    }
    site.add_acls(&acls);
}

fn twin_name(round: usize, person: usize) -> String {
    format!("twin-{round}-{person}")
}

async fn fill_caches(site: &Site, caller: &mut Caller<'_>) {
    for request in site.requests.iter().filter(|request| request.is_constant) {
        for &entrance in Entrance::of(&request.call) {
            caller.send(entrance, &request.call).await;
        }
    }
}

impl Case<'_, '_> {
    async fn judge(&mut self, entrance: Entrance, request: &Request, verdict: &mut Verdict) {
        let call = &request.call;
        let mut of_twin = self.twin.send(entrance, call).await;
        let found = self.person.send(entrance, call).await;
        if !found.is_like(&of_twin) {
            // The twin may have changed the cluster, for example by creating the topic.
            of_twin = self.twin.send(entrance, call).await;
        }
        let mut broken = Vec::new();
        if !found.is_like(&of_twin) {
            broken.push((Rule::LikeTwin, format!("the twin has {of_twin:?}")));
        }
        if let Some(expected) = self.contradiction(&request.expectation, &found) {
            broken.push((Rule::LikeModel, expected));
        }
        if !found.leftovers.is_subset(&self.visible("topic")) {
            broken.push((Rule::LikeModel, format!("the model lists {:?}", self.visible("topic"))));
        }
        if let Some(former) = &mut self.former {
            let of_former = former.send(entrance, call).await;
            if found.has_more_than(&of_former) {
                broken.push((Rule::FewerGroups, format!("one more group gives {of_former:?}")));
            }
        }
        for (rule, expected) in broken {
            verdict.findings.push(self.finding(rule, entrance, request, &format!("{found:?}; {expected}")));
        }

        let counts = verdict.counts.entry(entrance).or_default();
        counts.served += usize::from(found.is_served);
        counts.denied += usize::from(!found.is_served);
        if let Expectation::Needs(permissions) = &request.expectation {
            counts.served_for_a_role +=
                usize::from(found.is_served && !has(&self.rights_without_roles, permissions));
        }
    }

    /// Judges a request of a session without a role.
    async fn judge_refusal(&mut self, entrance: Entrance, request: &Request, verdict: &mut Verdict) {
        let found = self.person.send_without_login(entrance, &request.call).await;
        if found.is_served || !found.shown.is_empty() || !found.leftovers.is_empty() {
            verdict.findings.push(self.finding(
                Rule::SessionNeedsRole,
                entrance,
                request,
                &format!("{found:?}"),
            ));
        }
        verdict.counts.entry(entrance).or_default().without_login += 1;
    }

    fn finding(&self, rule: Rule, entrance: Entrance, request: &Request, details: &str) -> Finding {
        let text = format!("{rule:?}: {} at {entrance:?}: {details}; {}", request.text, self.title);
        Finding { rule, entrance, text }
    }

    /// Returns what the model expects, if that is not what was found.
    fn contradiction(&self, expectation: &Expectation, found: &Observation) -> Option<String> {
        match expectation {
            Expectation::Needs(permissions) if has(&self.rights, permissions) != found.is_served => {
                Some(format!("it needs {permissions}"))
            }
            Expectation::Lists(kind) if self.visible(kind) != found.shown => {
                Some(format!("the model lists {:?}", self.visible(kind)))
            }
            _ => None,
        }
    }

    fn visible(&self, kind: &str) -> Names {
        let names: &[&'static str] = match kind {
            "topic" => &LISTED_TOPICS,
            "group" => &LISTED_GROUPS,
            "subject" => &LISTED_SUBJECTS,
            _ => panic!("{kind} is not listed"),
        };
        let sees_all = kind == "group" && has(&self.rights, "describe cluster");
        names.iter().copied().filter(|name| sees_all || self.rights.allows("describe", kind, name)).collect()
    }
}
