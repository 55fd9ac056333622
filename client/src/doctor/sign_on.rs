//! Settings of single sign-on with which one person could take another's name.

use super::Finding;
use super::examine::{add, reports};
use super::facts::Facts;
use super::kinds::NAMES_EDITABLE;

/// Claims that many providers let people change. Only `sub` is stable (OpenID Connect Core, section 5.7), and nodes
/// accept `email` only if it is verified.
const EDITABLE_CLAIMS: [&str; 8] =
    ["preferred_username", "username", "upn", "unique_name", "name", "nickname", "given_name", "family_name"];

pub(super) fn examine(facts: &Facts, findings: &mut Vec<Finding>) {
    let configs = reports(facts).map(|(_, report)| &report.config);
    let with_sign_on = configs.filter(|config| config.contains_key("oidc.issuer"));
    let mut claims = with_sign_on.filter_map(|config| config.get("sasl.oauthbearer.sub.claim.name"));
    let Some(claim) = claims.find(|claim| EDITABLE_CLAIMS.contains(&claim.as_str())) else { return };
    add(
        findings,
        &NAMES_EDITABLE,
        Vec::new(),
        format!(
            "single sign-on names users by the claim {claim}; a person who can change it gets the roles and ACLs of \
             another user"
        ),
        "Forbid that change at the identity provider, or set sasl.oauthbearer.sub.claim.name to sub or email",
    );
}
