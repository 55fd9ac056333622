//! A person's name, address and groups, from the claims of an ID token and of UserInfo.

use crate::access::ProviderGroups;
use serde_json::{Map, Value};
use std::sync::Arc;
use strandline_metadata::access::MAX_ACCESS_NAME_BYTES;

/// Longest e-mail address that is kept, in bytes.
const MAX_EMAIL_BYTES: usize = 320;

type Claims = Map<String, Value>;

/// A person whom the provider has identified.
#[derive(Debug)]
pub struct Person {
    pub name: String,
    pub email: Option<Arc<str>>,
    pub groups: ProviderGroups,
}

/// The claims that the configuration names.
pub struct ClaimNames<'a> {
    pub user: &'a str,
    pub groups: &'a [String],
}

impl ClaimNames<'_> {
    /// Whether an ID token makes a request for UserInfo unnecessary.
    pub fn are_complete(&self, id_token: &Claims) -> bool {
        self.name(id_token).is_ok() && !ProviderGroups::from_claims(id_token, self.groups).names().is_empty()
    }

    /// Reads a person. UserInfo only adds what the ID token lacks; if it has failed, the person has fewer groups.
    pub fn read(
        &self,
        id_token: &Claims,
        user_info: Option<Result<Claims, String>>,
    ) -> Result<Person, String> {
        let mut groups = ProviderGroups::from_claims(id_token, self.groups);
        let mut name = self.name(id_token);
        let mut email = email_of(id_token);
        match user_info {
            // OpenID Connect Core, section 5.3.2.
            Some(Ok(claims)) if claims.get("sub") != id_token.get("sub") => {
                return Err("the identity provider's UserInfo has another sub than its ID token".to_owned());
            }
            Some(Ok(claims)) => {
                let further = ProviderGroups::from_claims(&claims, self.groups);
                if groups.names().is_empty() && further != ProviderGroups::default() {
                    groups = further;
                }
                if name.is_err() && claims.contains_key(self.user) {
                    name = self.name(&claims);
                }
                email = email.or_else(|| email_of(&claims));
            }
            Some(Err(why)) => {
                let problem = format!("the identity provider's UserInfo cannot be read: {why}");
                name = name.map_err(|missing| format!("{missing}; {problem}"));
                if groups == ProviderGroups::default() {
                    groups = ProviderGroups::new(Vec::<String>::new(), Some(problem));
                }
            }
            None => {}
        }
        Ok(Person { name: name?, email, groups })
    }

    fn name(&self, claims: &Claims) -> Result<String, String> {
        let claim = self.user;
        let Some(name) = claims.get(claim).and_then(Value::as_str) else {
            return Err(format!(
                "the identity provider sends no {claim}, which names the user; check oidc.scopes and \
                 sasl.oauthbearer.sub.claim.name"
            ));
        };
        let is_usable = (1..=MAX_ACCESS_NAME_BYTES).contains(&name.len())
            && name == name.trim()
            && !name.contains(char::is_control);
        if !is_usable {
            return Err(format!(
                "the person's {claim} is not a user name, which has 1 to {MAX_ACCESS_NAME_BYTES} bytes, no control \
                 characters and no blanks at its ends"
            ));
        }
        check_verified(claims, claim, name)?;
        Ok(name.to_owned())
    }
}

/// Refuses a `name` from the claim `email` unless the provider has verified it. Many let people enter any address.
pub fn check_verified(claims: &Claims, claim: &str, name: &str) -> Result<(), String> {
    if claim == "email" && is_email_verified(claims) != Some(true) {
        return Err(format!(
            "the identity provider has not verified the address {name} (email_verified), so it cannot name a user"
        ));
    }
    Ok(())
}

/// Returns the address to show, unless the provider calls it unverified.
fn email_of(claims: &Claims) -> Option<Arc<str>> {
    let email = claims.get("email")?.as_str()?;
    let is_usable = (1..=MAX_EMAIL_BYTES).contains(&email.len()) && !email.contains(char::is_control);
    (is_usable && is_email_verified(claims) != Some(false)).then(|| email.into())
}

/// Reads `email_verified`, which some providers send as text.
fn is_email_verified(claims: &Claims) -> Option<bool> {
    let verified = claims.get("email_verified")?;
    Some(*verified == true || *verified == "true")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn read(user: &str, id_token: Value, user_info: Value) -> Result<Person, String> {
        let names = ClaimNames { user, groups: &["groups".to_owned()] };
        names.read(id_token.as_object().unwrap(), user_info.as_object().cloned().map(Ok))
    }

    #[test]
    fn an_address_names_a_user_only_if_the_same_document_calls_it_verified() {
        let with =
            |email: &str, verified: Value| json!({"sub": "1", "email": email, "email_verified": verified});
        for verified in [json!(true), json!("true")] {
            assert_eq!(read("email", with("a@x", verified), json!(null)).unwrap().name, "a@x");
        }
        for verified in [json!(false), json!("false"), json!(null), json!(1)] {
            assert!(read("email", with("a@x", verified), json!(null)).unwrap_err().contains("not verified"));
        }
        let unverified = json!({"sub": "1", "email": "boss@x"});
        assert!(read("email", unverified.clone(), json!({"sub": "1", "email_verified": true})).is_err());
        assert_eq!(read("email", unverified, with("a@x", json!(true))).unwrap().name, "a@x");
    }

    #[test]
    fn user_info_replaces_nothing_that_the_id_token_has() {
        let id_token = json!({"sub": "1", "login": "alice", "groups": ["a"]});
        let person = read("login", id_token, json!({"sub": "1", "login": "bob", "groups": ["b"]})).unwrap();
        assert_eq!(person.name, "alice");
        assert_eq!(person.groups, ProviderGroups::new(["a"], None));
    }

    #[test]
    fn a_name_that_rules_cannot_name_is_refused() {
        for name in
            [json!(""), json!(" admin"), json!("a\nb"), json!("x".repeat(1025)), json!(7), json!(null)]
        {
            assert!(read("login", json!({"sub": "1", "login": name}), json!(null)).is_err(), "{name}");
        }
    }
}
