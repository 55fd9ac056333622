//! A caller as the cluster has recognised it. Two logins of one user may differ in their groups, and so in their
//! permissions: a principal alone must never select a cached decision.

use crate::http::problem::Problem;
use std::sync::Arc;
use strandline_client::AccessAnswer;

/// Names of each kind that a refusal lists. `GET /v1/me` has all of them.
const MAX_LISTED: usize = 10;
const ALLOW_USER: &str = "an administrator can allow it with `strandline acl add`";

/// The result of one check of a caller's credentials.
#[derive(Debug, Default)]
pub(super) struct Member {
    pub principal: Arc<str>,
    /// The provider's groups that a role names. Each call for this caller carries them.
    pub provider_groups: Arc<[String]>,
    /// The roles and the other groups as a sentence; `None` if there are neither.
    explanation: Option<String>,
}

impl Member {
    pub fn of(answer: &AccessAnswer) -> Arc<Member> {
        Arc::new(Member {
            principal: answer.principal.as_str().into(),
            provider_groups: answer.provider_groups.as_slice().into(),
            explanation: explanation(
                &answer.roles,
                &answer.unmatched_groups,
                answer.groups_problem.as_deref(),
            ),
        })
    }

    /// A member without roles and groups.
    #[cfg(test)]
    pub fn named(principal: &str) -> Arc<Member> {
        Arc::new(Member { principal: principal.into(), ..Member::default() })
    }

    /// Adds the hint to a refusal for a missing permission.
    pub fn explain(&self, refusal: Problem) -> Problem {
        match &self.explanation {
            Some(explanation) => {
                refusal.hint(format!("{explanation}; {ALLOW_USER} or `strandline role add`"))
            }
            None => refusal.hint(ALLOW_USER),
        }
    }
}

fn explanation(roles: &[String], unmatched_groups: &[String], problem: Option<&str>) -> Option<String> {
    if roles.is_empty() && unmatched_groups.is_empty() && problem.is_none() {
        return None;
    }
    let mut parts = vec![match roles {
        [] => "this login has no role".to_owned(),
        [role] => format!("this login has the role {role}"),
        roles => format!("this login has the roles {}", listed(roles)),
    }];
    match unmatched_groups {
        [] => {}
        [group] => parts.push(format!("no role names its group {group}")),
        groups => parts.push(format!("no role names its groups {}", listed(groups))),
    }
    parts.extend(problem.map(str::to_owned));
    Some(parts.join("; "))
}

fn listed(names: &[String]) -> String {
    if names.len() <= MAX_LISTED {
        return names.join(", ");
    }
    format!("{} and {} more", names[..MAX_LISTED].join(", "), names.len() - MAX_LISTED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_names_roles_and_a_few_unmatched_groups() {
        assert_eq!(explanation(&[], &[], None), None);
        assert_eq!(explanation(&["pay".to_owned()], &[], None).unwrap(), "this login has the role pay");
        let groups: Vec<String> = (0..12).map(|number| format!("g{number}")).collect();
        assert_eq!(
            explanation(&[], &groups, Some("the claim is too long")).unwrap(),
            "this login has no role; no role names its groups g0, g1, g2, g3, g4, g5, g6, g7, g8, g9 and 2 more; \
             the claim is too long"
        );
    }
}
