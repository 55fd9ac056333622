//! The tenant of an event: that of its sender, or the one that a field names.

use super::fields::Value;
use super::{NormalisedEvent, Reason, Rejection, Rules, RulesVersion, excerpt, path};
use crate::tenant::Tenant;

/// The tenant of whoever sends an event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sender {
    /// The tenant of events that name none.
    pub tenant: Tenant,
    /// Whether an event may name another tenant. If not, such an event is rejected.
    pub may_name_tenant: bool,
}

impl Rules {
    /// Sets the field that names the tenant of an event.
    pub fn with_tenant_field(mut self, field: Option<String>) -> Self {
        self.tenant_field = field;
        self
    }

    /// Gives the result of normalising `text` its tenant. An event that names an invalid or forbidden tenant is
    /// rejected, and belongs to its sender.
    pub fn with_owner(
        &self,
        text: &str,
        sender: &Sender,
        found: Result<NormalisedEvent, Rejection>,
    ) -> (Tenant, Result<NormalisedEvent, Rejection>) {
        let named =
            self.tenant_field.as_deref().map_or(Ok(None), |field| named_in(text, field, self.version()));
        let detail = match named {
            Ok(Some(other)) if !sender.may_name_tenant && other != sender.tenant => {
                format!("the event names the tenant '{other}', and was sent for '{}'", sender.tenant)
            }
            Ok(named) => {
                let tenant = named.unwrap_or_else(|| sender.tenant.clone());
                return (tenant.clone(), found.map(|found| NormalisedEvent { tenant, ..found }));
            }
            Err(why) => why,
        };
        let client = found.map_or_else(|rejection| rejection.client, |found| Some(found.event.client));
        (sender.tenant.clone(), Err(Rejection { reason: Reason::InvalidTenant, detail, client }))
    }
}

/// The tenant in the field at `path`. Text that is no event names none.
fn named_in(text: &str, path: &str, version: RulesVersion) -> Result<Option<Tenant>, String> {
    let name = match path::find(&path::object(text)?, path, version)?.map(Value::of) {
        None | Some(Value::Null) => return Ok(None),
        Some(Value::Text(name)) if name.is_empty() => return Ok(None),
        Some(Value::Text(name)) => name,
        Some(Value::Number(digits)) if digits.bytes().all(|byte| byte.is_ascii_digit()) => digits.into(),
        Some(Value::Number(number)) => {
            return Err(format!("{path} must be text or a whole number, not {}", excerpt(number)));
        }
        Some(Value::Other(what)) => return Err(format!("{path} must be text or a whole number, not {what}")),
    };
    Tenant::parse(&name).map(Some).map_err(|why| format!("{path}: {why}"))
}

#[cfg(test)]
mod tests {
    use super::super::RulesConfig;
    use super::*;

    /// The tenant, and the reason of a rejection.
    fn owner(text: &str, may_name_tenant: bool) -> (String, Option<Reason>) {
        let rules = Rules::compile(RulesConfig::default()).unwrap().with_tenant_field(Some("org.id".into()));
        let sender = Sender { tenant: Tenant::parse("own").unwrap(), may_name_tenant };
        let (tenant, found) = rules.with_owner(text, &sender, rules.identify(text, 0));
        assert!(found.iter().all(|found| found.tenant == tenant));
        (tenant.to_string(), found.err().map(|rejection| rejection.reason))
    }

    #[test]
    fn a_field_names_the_tenant_only_for_a_sender_who_may_choose() {
        for text in [r#"{"org":{"id":"acme"}}"#, r#"{"org.id":"acme"}"#, r#"{"Org":{"ID":"acme"}}"#] {
            assert_eq!(owner(text, true), ("acme".into(), None), "{text}");
            assert_eq!(owner(text, false), ("own".into(), Some(Reason::InvalidTenant)), "{text}");
        }
        assert_eq!(owner(r#"{"org":{"id":"default"}}"#, false).1, Some(Reason::InvalidTenant));
        assert_eq!(owner(r#"{"org":{"id":42}}"#, true), ("42".into(), None));
        for text in ["{}", r#"{"org":7}"#, r#"{"org.id":null}"#, r#"{"org.id":""}"#, r#"{"org.id":"own"}"#] {
            assert_eq!(owner(text, false), ("own".into(), None), "{text}");
        }
    }

    #[test]
    fn a_rejected_event_has_a_tenant_too() {
        assert_eq!(
            owner(r#"{"org.id":"acme","amount":"x"}"#, true),
            ("acme".into(), Some(Reason::InvalidAmount))
        );
        assert_eq!(owner("7", true), ("own".into(), Some(Reason::NotAnObject)));
        for text in [
            r#"{"org.id":["a"]}"#,
            r#"{"org.id":1.5}"#,
            r#"{"org.id":" a"}"#,
            r#"{"org":{"id":"a","id":"b"}}"#,
            r#"{"org":{"ID":"a","Id":"b"}}"#,
        ] {
            assert_eq!(owner(text, true), ("own".into(), Some(Reason::InvalidTenant)), "{text}");
        }
    }
}
