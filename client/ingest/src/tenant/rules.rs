//! The part of the cluster's rules that says to which tenant a user or an event belongs.

use super::Tenant;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Most tenants with events, unless the rules say otherwise.
const DEFAULT_MAX: u32 = 1_000;
/// Highest value of `max`, and most tenants that the rules may name.
const HIGHEST_MAX: u32 = 10_000;
/// Longest path of the field that names the tenant, in bytes.
const MAX_FIELD_BYTES: usize = 128;

/// How events get their tenant. By default all belong to the tenant `default`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TenantRules {
    /// Whether a user who is in no tenant's list is a tenant of the same name.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub from_login: bool,
    /// The field of an event that names its tenant; dots lead into nested objects.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
    /// Most tenants that may have events; 1,000 by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max: Option<u32>,
    /// The quota of tenants that have none of their own.
    #[serde(skip_serializing_if = "Quota::is_unlimited")]
    pub quota: Quota,
    /// Tenants with a list of users or a quota of their own.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub named: BTreeMap<Tenant, TenantRule>,
}

/// The users and the quota of one tenant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TenantRule {
    /// Names of the users who belong to the tenant, without `User:`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub users: Vec<String>,
    /// Replaces the quota for all tenants.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quota: Option<Quota>,
}

/// Most events that a tenant may send. An absent number is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Quota {
    /// In a minute of the clock.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub per_minute: Option<u64>,
    /// In a day of UTC.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub per_day: Option<u64>,
}

impl Quota {
    /// Whether there is no limit.
    pub fn is_unlimited(&self) -> bool {
        *self == Quota::default()
    }
}

impl TenantRules {
    /// Checks the rules.
    ///
    /// # Errors
    /// The first invalid key, and why it is invalid.
    pub fn check(&self) -> Result<(), String> {
        if self
            .field
            .as_ref()
            .is_some_and(|path| path.len() > MAX_FIELD_BYTES || path.split('.').any(str::is_empty))
        {
            return Err(format!(
                "tenants.field must be the name of a field, or names joined by dots, in at most {MAX_FIELD_BYTES} bytes"
            ));
        }
        if self.max.is_some_and(|max| !(1..=HIGHEST_MAX).contains(&max)) {
            return Err(format!("tenants.max must be from 1 to {HIGHEST_MAX}"));
        }
        if self.named.len() > self.max_tenants() {
            return Err(format!(
                "tenants.named has {} tenants, and tenants.max is {}",
                self.named.len(),
                self.max_tenants()
            ));
        }
        let mut seen = BTreeMap::new();
        for (tenant, user) in self.users() {
            if user.is_empty() || user == "*" || user == "ANONYMOUS" || user.starts_with("User:") {
                return Err(format!(
                    "tenants.named.{tenant}.users has {user:?}; list the names of users, without \"User:\""
                ));
            }
            if let Some(other) = seen.insert(user, tenant).filter(|other| *other != tenant) {
                return Err(format!(
                    "the user {user:?} is in tenants.named.{other}.users and in tenants.named.{tenant}.users; a user \
                     belongs to one tenant"
                ));
            }
        }
        Ok(())
    }

    /// Whether events may have another tenant than `default`.
    pub fn are_on(&self) -> bool {
        self.from_login || self.field.is_some() || !self.named.is_empty()
    }

    /// Most tenants that may have events, besides `default`.
    pub fn max_tenants(&self) -> usize {
        self.max.unwrap_or(DEFAULT_MAX) as usize
    }

    /// The quota of a tenant.
    pub fn quota_of(&self, tenant: &Tenant) -> Quota {
        self.named.get(tenant).and_then(|rule| rule.quota).unwrap_or(self.quota)
    }

    /// The tenant that lists this user.
    pub fn listing(&self, user: &str) -> Option<&Tenant> {
        self.users().find(|(_, listed)| *listed == user).map(|(tenant, _)| tenant)
    }

    /// The tenant of a user who is not an operator. `None` is a caller who has not logged in.
    ///
    /// # Errors
    /// Why the user belongs to no tenant.
    pub fn of_user(&self, user: Option<&str>) -> Result<Tenant, String> {
        let user = user.ok_or("an unauthenticated caller belongs to no tenant")?;
        if let Some(tenant) = self.listing(user) {
            return Ok(tenant.clone());
        }
        let none = |why: &str| format!("the user {user:?} belongs to no tenant: {why}");
        if !self.from_login {
            return Err(none("no tenant lists it, and tenants.from_login is not set"));
        }
        let tenant = Tenant::parse(user).map_err(|why| none(&why))?;
        if tenant.as_str() != user {
            // Two users whose names differ in their Unicode form would share a tenant.
            Err(none("its name is not in Unicode form NFC"))
        } else if tenant.is_default() || self.named.get(&tenant).is_some_and(|rule| !rule.users.is_empty()) {
            Err(none("the tenant of that name has only the users that it lists"))
        } else {
            Ok(tenant)
        }
    }

    fn users(&self) -> impl Iterator<Item = (&Tenant, &str)> {
        self.named
            .iter()
            .flat_map(|(tenant, rule)| rule.users.iter().map(move |user| (tenant, user.as_str())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(text: &str) -> Result<TenantRules, String> {
        let rules: TenantRules = toml::from_str(text).map_err(|error| error.to_string())?;
        rules.check().map(|()| rules)
    }

    #[test]
    fn no_user_gets_the_events_of_others_by_its_name() {
        let own =
            rules("from_login = true\nnamed.acme.users = ['ann']\nnamed.bob.quota.per_day = 5").unwrap();
        let of = |user| own.of_user(Some(user)).ok().map(|tenant| tenant.to_string());
        assert_eq!(of("ann").as_deref(), Some("acme"));
        for user in ["bob", "Ann", "Default", "CN=x,O=y", "caf\u{e9}"] {
            assert_eq!(of(user).as_deref(), Some(user));
        }
        for user in ["default", "acme", "cafe\u{301}", "bob ", "b\u{200b}ob", &"x".repeat(129)] {
            assert_eq!(own.of_user(Some(user)).ok(), None, "{user}");
        }
        assert!(own.of_user(None).is_err());
        let listed = rules("named.default.users = ['old']").unwrap();
        assert_eq!(listed.of_user(Some("old")), Ok(Tenant::default()));
        assert!(listed.of_user(Some("bob")).is_err());
    }

    #[test]
    fn invalid_rules_are_refused() {
        for text in [
            "field = ''",
            "field = 'a..b'",
            "max = 0",
            "max = 1\nnamed = { a = {}, b = {} }",
            "named.a.users = ['User:ann']",
            "named.a.users = ['ann']\nnamed.b.users = ['ann']",
            "named.' a' = {}",
            "quota.per_hour = 1",
        ] {
            assert!(rules(text).is_err(), "{text}");
        }
    }

    #[test]
    fn rules_survive_being_written_and_read() {
        let rules =
            rules("field = 'org'\nquota.per_day = 9\nnamed.a.quota = {}\nnamed.b.users = ['u']").unwrap();
        assert!(rules.quota_of(&"a".parse().unwrap()).is_unlimited());
        assert_eq!(rules.quota_of(&"b".parse().unwrap()).per_day, Some(9));
        assert_eq!(toml::from_str::<TenantRules>(&toml::to_string(&rules).unwrap()).unwrap(), rules);
        assert_eq!(serde_json::from_value::<TenantRules>(serde_json::json!(rules)).unwrap(), rules);
    }
}
