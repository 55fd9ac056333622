//! Reads the settings, access rules, quotas and users of the other cluster.

use super::tags::{self, TAG};
use crate::context::Context;
use crate::link::remote::{Remote, RemoteError, Target};
use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use kafka_protocol::messages::describe_client_quotas_response::EntityData;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResult;
use kafka_protocol::messages::{
    DescribeAclsRequest, DescribeClientQuotasRequest, DescribeConfigsRequest,
    DescribeUserScramCredentialsRequest,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_core::access::numbers;
use strandline_core::link::catalog::RemoteLinkState;
use strandline_core::link::catalog::settings::RemoteSettings;
use strandline_kafka::acl::{ANY, DENY};
use strandline_kafka::requests::text;
use strandline_metadata::access::{UserCredentials, check_reach, is_reserved};
use strandline_metadata::quotas::{self, QuotaEntity, QuotaName, QuotaValues};
use strandline_metadata::{Acl, CredentialChange, ResourceType, ScramMechanism};

/// Resource types of DescribeConfigs.
pub const TOPIC: i8 = 2;
const BROKER: i8 = 4;
pub const GROUP: i8 = 32;
/// The sources of values that are set on the topic (KIP-226) or the group (KIP-848) itself.
const OWN_SOURCES: [i8; 2] = [1, 8];
/// The source of a built-in value.
const DEFAULT_SOURCE: i8 = 5;
/// Most topics in one request for settings. Each takes about 2 KiB of the response.
const TOPICS_PER_REQUEST: usize = 500;

/// A topic's remote settings.
#[derive(Clone, Debug)]
pub struct DescribedTopic {
    pub settings: RemoteSettings,
    /// `None` unless the other cluster is a Strandline cluster that knows links.
    pub place: Option<RemoteLinkState>,
}

/// The settings of topics, or the reason why they are unknown.
pub type DescribedTopics = BTreeMap<String, Result<DescribedTopic, RemoteError>>;

/// Returns the settings of these topics.
pub async fn topics(
    context: &Context,
    remote: &Remote,
    names: &[&str],
) -> Result<DescribedTopics, RemoteError> {
    topics_at(context, remote, Target::Any, names).await
}

/// Returns the settings of these topics as one broker has them.
pub(super) async fn topics_at(
    context: &Context,
    remote: &Remote,
    target: Target<'_>,
    names: &[&str],
) -> Result<DescribedTopics, RemoteError> {
    let own_id = Bytes::from(context.image().cluster_id.map(|id| id.to_string()).unwrap_or_default());
    let mut described = DescribedTopics::new();
    for names in names.chunks(TOPICS_PER_REQUEST) {
        let request = DescribeConfigsRequest::default()
            .with_resources(names.iter().map(|name| resource(TOPIC, name)).collect());
        let tagged = |version| match version {
            4.. => request.with_unknown_tagged_field(TAG, own_id.clone()),
            _ => request,
        };
        let (_, response) = remote.call_with(target, 1..=4, tagged).await?;
        for result in response.results.iter().filter(|result| names.contains(&result.resource_name.as_str()))
        {
            let place = result.unknown_tagged_fields.get(&TAG).map(|place| tags::decode_place(place));
            let settings =
                settings_of(result).map(|settings| settings.for_version(context.image().metadata_version));
            let one = settings.map(|settings| DescribedTopic { settings, place });
            described.insert(result.resource_name.to_string(), one);
        }
    }
    Ok(described)
}

/// Returns the configuration of a broker.
pub async fn broker(remote: &Remote, id: i32) -> Result<RemoteSettings, RemoteError> {
    let request = DescribeConfigsRequest::default().with_resources(vec![resource(BROKER, &id.to_string())]);
    let response = remote.call(Target::Broker(id), 1..=4, &request).await?;
    response.results.first().map_or(Ok(RemoteSettings::default()), settings_of)
}

/// Asks for all settings of one resource.
pub fn resource(kind: i8, name: &str) -> DescribeConfigsResource {
    let resource = DescribeConfigsResource::default().with_resource_type(kind).with_resource_name(text(name));
    resource.with_configuration_keys(None)
}

/// Reads the settings of one resource.
pub fn settings_of(result: &DescribeConfigsResult) -> Result<RemoteSettings, RemoteError> {
    RemoteError::check(result.error_code)?;
    let mut settings = RemoteSettings::default();
    for config in &result.configs {
        let Some(value) = &config.value else { continue };
        settings.values.insert(config.name.to_string(), value.to_string());
        if config.config_source != DEFAULT_SOURCE {
            settings.configured.insert(config.name.to_string());
        }
        if OWN_SOURCES.contains(&config.config_source) {
            settings.own.insert(config.name.to_string());
        }
    }
    Ok(settings)
}

/// Like [`settings_of`], for a group. Strandline shows no keys to a user who may describe only the cluster's.
pub fn group_settings_of(result: &DescribeConfigsResult) -> Result<RemoteSettings, RemoteError> {
    let settings = settings_of(result)?;
    if result.configs.is_empty() {
        return Err(RemoteError::Code(ResponseError::GroupAuthorizationFailed));
    }
    Ok(settings)
}

/// The remote access rules.
#[derive(Debug, Default)]
pub struct Rules {
    pub usable: BTreeSet<Acl>,
    /// Rules that allow something to `Role:NAME`. Only a mirror copies them, with the roles: in Kafka, a plug-in defines
    /// that principal, and a role of the same name here may have other members.
    pub for_roles: BTreeSet<Acl>,
    /// Descriptions of the rules that this cluster cannot have, each with whether it denies.
    pub unusable: Vec<(String, bool)>,
    /// Those of them that deny an operation on a resource that can exist locally.
    pub denials: Vec<Acl>,
}

/// Returns the access rules, or `None` if the other cluster has no authorizer.
pub async fn rules(remote: &Remote) -> Result<Option<Rules>, RemoteError> {
    let request = DescribeAclsRequest::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY);
    let tagged = |version| match version {
        2.. => request.with_unknown_tagged_field(TAG, Bytes::new()),
        _ => request,
    };
    let response = match remote.call_with(Target::Any, 1..=3, tagged).await.map(|(_, response)| response) {
        Err(RemoteError::Unsupported(_)) => return Ok(None),
        Ok(response) if response.error_code == ResponseError::SecurityDisabled.code() => return Ok(None),
        response => response?,
    };
    RemoteError::check(response.error_code)?;
    let mut rules = Rules::default();
    for (resource, rule) in
        response.resources.iter().flat_map(|of| of.acls.iter().map(move |rule| (of, rule)))
    {
        match rule_of(resource, rule) {
            Some(parsed) if is_usable(&parsed) && parsed.role().is_some() => {
                rules.for_roles.insert(parsed);
            }
            Some(parsed) if is_usable(&parsed) => drop(rules.usable.insert(parsed)),
            parsed => {
                rules.denials.extend(parsed.filter(|parsed| {
                    let for_all = Acl { principal: "User:*".into(), host: "*".into(), ..parsed.clone() };
                    rule.permission_type == DENY && is_usable(&for_all)
                }));
                let principal = &*rule.principal;
                let name = &*resource.resource_name;
                let host = &*rule.host;
                rules
                    .unusable
                    .push((format!("{principal:?} on {name:?} from {host:?}"), rule.permission_type == DENY));
            }
        }
    }
    Ok(Some(rules))
}

fn rule_of(resource: &DescribeAclsResource, rule: &AclDescription) -> Option<Acl> {
    Some(Acl {
        resource: match resource.unknown_tagged_fields.contains_key(&TAG) {
            true => ResourceType::Subject,
            false => numbers::kind(resource.resource_type)?,
        },
        pattern: numbers::pattern(resource.pattern_type)?,
        name: resource.resource_name.as_str().into(),
        principal: rule.principal.as_str().into(),
        host: rule.host.as_str().into(),
        operation: numbers::operation(rule.operation)?,
        permission: numbers::permission(rule.permission_type)?,
    })
}

pub(super) fn is_usable(rule: &Acl) -> bool {
    rule.check().is_ok() && check_reach(rule).is_ok()
}

/// The remote quotas.
#[derive(Debug, Default)]
pub struct Quotas {
    pub byte_rates: BTreeMap<QuotaEntity, QuotaValues>,
    /// Keys of the quotas that this cluster cannot have.
    pub other_keys: BTreeSet<String>,
}

/// Returns the quotas of users and client ids, or `None` before Kafka 2.6.
pub async fn quotas(remote: &Remote) -> Result<Option<Quotas>, RemoteError> {
    let response = match remote.call(Target::Any, 0..=1, &DescribeClientQuotasRequest::default()).await {
        Err(RemoteError::Unsupported(_)) => return Ok(None),
        response => response?,
    };
    RemoteError::check(response.error_code)?;
    let mut found = Quotas::default();
    for entry in response.entries.iter().flatten() {
        let entity = entity_of(&entry.entity);
        for quota in &entry.values {
            match entity.as_ref().filter(|_| quotas::KEYS.contains(&quota.key.as_str())) {
                Some(entity) => {
                    let rates = found.byte_rates.entry(entity.clone()).or_default();
                    rates.insert(quota.key.as_str().into(), (quota.value as u64).max(1));
                }
                None => drop(found.other_keys.insert(quota.key.escape_debug().to_string())),
            }
        }
    }
    Ok(Some(found))
}

fn entity_of(parts: &[EntityData]) -> Option<QuotaEntity> {
    let mut entity = QuotaEntity::default();
    for part in parts {
        let name =
            part.entity_name.as_deref().map_or(QuotaName::Default, |name| QuotaName::Named(name.into()));
        match part.entity_type.as_str() {
            "user" => entity.user = Some(name),
            "client-id" => entity.client_id = Some(name),
            _ => return None,
        }
    }
    quotas::check(&entity, &BTreeMap::new()).is_ok().then_some(entity)
}

/// Returns the SCRAM users. Their credentials are empty unless `with_keys` is set and a Strandline cluster responds.
pub async fn users(
    remote: &Remote,
    with_keys: bool,
) -> Result<BTreeMap<Arc<str>, UserCredentials>, RemoteError> {
    // An empty list means all users too. With null, Kafka 4.4 does not respond to a denied request.
    let request = DescribeUserScramCredentialsRequest::default().with_users(Some(Vec::new()));
    let request = if with_keys { request.with_unknown_tagged_field(TAG, Bytes::new()) } else { request };
    let response = remote.call(Target::Any, 0..=0, &request).await?;
    RemoteError::check(response.error_code)?;
    let mut users = BTreeMap::new();
    for result in
        response.results.iter().filter(|result| result.error_code == 0 && !is_reserved(&result.user))
    {
        let user: Arc<str> = result.user.as_str().into();
        let credentials = result.credential_infos.iter().filter_map(|info| {
            // Kafka's numbers of the mechanisms begin at 1.
            let mechanism =
                *ScramMechanism::ALL.get(usize::try_from(info.mechanism).ok()?.checked_sub(1)?)?;
            let keys = info.unknown_tagged_fields.get(&TAG)?;
            let iterations = u32::try_from(info.iterations).ok()?;
            let credential = tags::decode_keys(keys, mechanism.key_bytes(), iterations);
            let change = CredentialChange { user: user.clone(), mechanism, credential };
            change.check().ok()?;
            Some((mechanism, change.credential?))
        });
        users.insert(user.clone(), credentials.collect());
    }
    Ok(users)
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_kafka::acl::{LITERAL, WRITE};

    #[test]
    fn only_a_tagged_resource_is_a_subject() {
        let rule = AclDescription::default().with_operation(WRITE).with_permission_type(DENY);
        let unknown = DescribeAclsResource::default().with_resource_type(0).with_pattern_type(LITERAL);
        assert_eq!(rule_of(&unknown, &rule), None);
        let subject = unknown.with_unknown_tagged_field(TAG, Bytes::new());
        assert_eq!(rule_of(&subject, &rule).map(|rule| rule.resource), Some(ResourceType::Subject));
    }
}
