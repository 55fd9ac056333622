//! The section `quotas`.

use super::declaration::{Prefixes, declare};
use super::document::{Fields, Location, Node, TableBuilder};
use super::execute::Operation;
use super::notation;
use super::plan::{Action, Change, Comparison, Plan};
use super::settings::{self, Settings};
use super::state::ClusterState;
use crate::commands::quota::parse_rate;
use crate::exit::Failure;
use std::collections::BTreeMap;
use strandline_client::{Quota, QuotaName};
use strandline_metadata::quotas::{CONSUMER_BYTE_RATE, KEYS as RATES, MAX_NAME_BYTES, PRODUCER_BYTE_RATE};

const KEYS: [&str; 6] =
    ["user", "client_id", "default_user", "default_client_id", PRODUCER_BYTE_RATE, CONSUMER_BYTE_RATE];

/// A quota of the file.
pub struct DeclaredQuota {
    location: Location,
    quota: Quota,
}

impl AsRef<Location> for DeclaredQuota {
    fn as_ref(&self) -> &Location {
        &self.location
    }
}

/// Adds the quotas of a section, under the descriptions of their users and client ids.
pub fn read(section: &Node, quotas: &mut BTreeMap<String, DeclaredQuota>) -> Result<(), Failure> {
    for entry in section.items() {
        let fields = Fields::of(entry, &KEYS)?;
        let location = &fields.location;
        let mut quota = Quota {
            user: read_name(&fields, "user")?,
            client_id: read_name(&fields, "client_id")?,
            limits: BTreeMap::new(),
        };
        for key in RATES {
            if let Some(rate) = fields.get(key) {
                quota.limits.insert(key.to_owned(), rate.parse(|text| notation::read(text, parse_rate))?);
            }
        }
        if quota.user.is_none() && quota.client_id.is_none() {
            return Err(location
                .mistake("this quota needs `user`, `client_id`, `default_user` or `default_client_id`"));
        }
        if quota.limits.is_empty() {
            return Err(location
                .mistake(format_args!("this quota needs `{PRODUCER_BYTE_RATE}` or `{CONSUMER_BYTE_RATE}`")));
        }
        let name = describe(&quota);
        declare(quotas, &name, DeclaredQuota { location: location.clone(), quota }, location)?;
    }
    Ok(())
}

impl DeclaredQuota {
    /// Returns the name of the user, if the quota has one.
    pub fn user(&self) -> Option<&str> {
        match &self.quota.user {
            Some(QuotaName::Named(name)) => Some(name),
            _ => None,
        }
    }
}

fn read_name(fields: &Fields, key: &str) -> Result<Option<QuotaName>, Failure> {
    let default_key = format!("default_{key}");
    if fields.flag(&default_key)? {
        fields.refuse_both(key, &default_key)?;
        return Ok(Some(QuotaName::Default));
    }
    let Some(node) = fields.get(key) else { return Ok(None) };
    let name = node.text()?;
    if name.len() > MAX_NAME_BYTES {
        return Err(node.location.mistake(format_args!("a name has at most {MAX_NAME_BYTES} bytes")));
    }
    Ok(Some(QuotaName::Named(name.to_owned())))
}

/// Returns the user and the client id that a quota has, with their keys.
fn names(quota: &Quota) -> impl Iterator<Item = (&'static str, &QuotaName)> {
    let both = [("user", &quota.user), ("client_id", &quota.client_id)];
    both.into_iter().filter_map(|(key, name)| Some((key, name.as_ref()?)))
}

/// Returns a text that no other quota has.
fn describe(quota: &Quota) -> String {
    let parts = names(quota).map(|(key, name)| match name {
        QuotaName::Default => format!("default_{key}"),
        QuotaName::Named(name) => format!("{key} {name:?}"),
    });
    parts.collect::<Vec<_>>().join(", ")
}

fn rates(quota: &Quota) -> Settings {
    quota.limits.iter().map(|(key, rate)| (key.clone(), rate.to_string())).collect()
}

/// Plans the new and the changed quotas.
pub fn plan(comparison: &Comparison<'_>, plan: &mut Plan) {
    let existing: BTreeMap<String, Settings> =
        comparison.cluster.quotas.iter().map(|quota| (describe(quota), rates(quota))).collect();
    for (name, DeclaredQuota { location, quota }) in &comparison.file.quotas {
        // Kafka's tools accept such names, so an export may have them.
        if let Err(error) = quota.check_names() {
            plan.warnings.push(format!("{location}: {error}"));
        }
        let current = existing.get(name).cloned().unwrap_or_default();
        let details = settings::describe(&current, &rates(quota));
        if !details.is_empty() {
            let action = if current.is_empty() { Action::Create } else { Action::Alter };
            let operation = if current.keys().all(|key| quota.limits.contains_key(key)) {
                Operation::SetQuota(quota.clone())
            } else {
                Operation::ReplaceQuota(quota.clone())
            };
            let change = Change::new(action, "quota", name, operation);
            plan.changes.push(change.at(location).with_details(details));
        }
    }
}

/// Plans the removal of the quotas that the file lacks.
pub fn prune(comparison: &Comparison<'_>, plan: &mut Plan) {
    for quota in comparison.cluster.quotas.iter().filter(|quota| is_within(quota, &comparison.options.pruned))
    {
        let name = describe(quota);
        if comparison.file.quotas.contains_key(&name) {
            continue;
        }
        if let Some(QuotaName::Named(user)) = &quota.user
            && plan.spared.iter().any(|object| object.kind == "user" && object.name == *user)
        {
            plan.spare("quota", &name, "its user stays");
        } else {
            let unlimited = Quota { limits: BTreeMap::new(), ..quota.clone() };
            plan.changes.push(Change::new(
                Action::Delete,
                "quota",
                &name,
                Operation::ReplaceQuota(unlimited),
            ));
        }
    }
}

/// Whether the prefixes cover the quota's user or, if it has none, its client id.
fn is_within(quota: &Quota, prefixes: &Prefixes) -> bool {
    match quota.user.as_ref().or(quota.client_id.as_ref()) {
        Some(QuotaName::Named(name)) => prefixes.cover(name),
        _ => prefixes.cover_everything(),
    }
}

/// Returns the entries of the selected quotas.
pub fn export(cluster: &ClusterState, selected: &Prefixes) -> Vec<Node> {
    let mut entries = Vec::new();
    for quota in cluster.quotas.iter().filter(|quota| is_within(quota, selected)) {
        let mut entry = TableBuilder::default();
        for (key, name) in names(quota) {
            match name {
                QuotaName::Default => entry.text(&format!("default_{key}"), true),
                QuotaName::Named(name) => entry.text(key, name),
            }
        }
        for (key, rate) in &quota.limits {
            entry.text(key, rate);
        }
        entries.push(entry.build());
    }
    entries
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::apply::Declaration;
    use crate::commands::apply::plan::Options;
    use std::path::Path;
    use strandline_client::Client;

    /// Nodes of earlier releases refuse to replace a quota.
    #[tokio::test]
    async fn a_quota_is_replaced_only_if_it_loses_a_rate() {
        let client = Client::builder().bootstrap("127.0.0.1:1").build().unwrap();
        let file = Declaration::parse(Path::new("f"), "quotas: [{user: a, producer_byte_rate: 2}]").unwrap();
        for (existing_key, is_replaced) in
            [(None, false), (Some(Quota::PRODUCER_BYTE_RATE), false), (Some(Quota::CONSUMER_BYTE_RATE), true)]
        {
            let mut cluster = ClusterState::default();
            if let Some(key) = existing_key {
                let user = Some(QuotaName::Named("a".to_owned()));
                cluster.quotas.push(Quota { user, client_id: None, limits: [(key.to_owned(), 1)].into() });
            }
            let comparison =
                Comparison { client: &client, file: &file, cluster: &cluster, options: &Options::default() };
            let mut planned = Plan::default();
            plan(&comparison, &mut planned);
            let replaces = matches!(planned.changes[0].operation, Operation::ReplaceQuota(_));
            assert_eq!(replaces, is_replaced, "{existing_key:?}");
        }
    }
}
