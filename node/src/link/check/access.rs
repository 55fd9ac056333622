//! Groups, access rules, quotas and users of the other cluster, and the ways in which its clients log in.

use super::{BROKERS_AT_ONCE, Survey};
use crate::link::catalog::{describe, some_of};
use crate::link::groups::queues::SHARE;
use crate::link::remote::{RemoteError, Target};
use futures::StreamExt;
use kafka_protocol::messages::{DescribeConfigsRequest, ListGroupsRequest};
use std::collections::{BTreeMap, BTreeSet};
use strandline_core::link::catalog::access::is_copied;
use strandline_metadata::links::LinkKind;
use strandline_metadata::version::ROLES_SINCE;
use strandline_metadata::{Acl, AclPermission, PatternType, ResourceType};

/// The type of groups whose protocol Strandline lacks (KIP-1071).
const STREAMS: &str = "streams";
const MAPPING_RULES: &str = "ssl.principal.mapping.rules";
const ALLOW_EVERYONE: &str = "allow.everyone.if.no.acl.found";

impl Survey<'_> {
    pub(super) async fn access(&mut self) {
        let mut groups = BTreeMap::new();
        let parts = [
            ("the groups", "Describe", true, self.groups(&mut groups).await),
            ("the ACLs", "Describe", true, self.rules(&groups).await),
            ("the quotas", "DescribeConfigs", false, self.quotas().await),
            ("the brokers' settings", "DescribeConfigs", false, self.logins().await),
            match self.link.kind {
                LinkKind::Kafka => ("the users", "Describe", false, self.users().await),
                LinkKind::Strandline => ("the users", "Alter", true, self.users().await),
            },
        ];
        for (what, permission, is_needed, outcome) in parts {
            let message = format!("the link's user may not read {what}");
            let remedy = format!("grant it {permission} on the other cluster");
            match outcome {
                Ok(()) | Err(RemoteError::Unsupported(_)) => {}
                Err(error) if error.is_denied() && is_needed => {
                    self.obstacle("missing-right", message, remedy)
                }
                Err(error) if error.is_denied() => self.remark("missing-right", message, remedy),
                Err(error) if is_needed => self.incomplete(what, error),
                Err(error) => self.remark("incomplete", format!("{what} could not be checked: {error}"), ""),
            }
        }
    }

    /// Fills `by_broker` with the groups that would be copied.
    async fn groups(&mut self, by_broker: &mut BTreeMap<i32, Vec<String>>) -> Result<(), RemoteError> {
        let (remote, request) = (self.remote, &ListGroupsRequest::default());
        let brokers: Vec<i32> = self.remote_metadata.brokers.keys().copied().collect();
        let responses =
            futures::stream::iter(brokers.clone()).map(|id| remote.call(Target::Broker(id), 0..=5, request));
        let mut copied = BTreeSet::new();
        let mut others = BTreeSet::new();
        let mut shares = Vec::new();
        let mut consumers = Vec::new();
        let responses: Vec<_> = responses.buffered(BROKERS_AT_ONCE).collect().await;
        for (broker, response) in brokers.into_iter().zip(responses) {
            let response = response?;
            RemoteError::check(response.error_code)?;
            for group in response.groups.iter().filter(|group| self.link.groups.matches(&group.group_id)) {
                let is_other = group.group_type.eq_ignore_ascii_case(STREAMS);
                shares
                    .extend(group.group_type.eq_ignore_ascii_case(SHARE).then(|| group.group_id.to_string()));
                // Brokers that list no types have no settings of groups. A classic group may change its protocol.
                let has_timeouts =
                    ["classic", "consumer"].iter().any(|kind| group.group_type.eq_ignore_ascii_case(kind));
                consumers.extend(has_timeouts.then(|| group.group_id.to_string()));
                by_broker.entry(broker).or_default().extend((!is_other).then(|| group.group_id.to_string()));
                let set = if is_other { &mut others } else { &mut copied };
                set.insert(group.group_id.escape_debug().to_string());
            }
        }
        self.result.groups = copied.len() as u32;
        if !others.is_empty() {
            let others = some_of(&Vec::from_iter(others));
            let message = format!("Strandline lacks the streams protocol, which these groups use: {others}");
            self.obstacle(
                "group-type",
                message,
                "change them to consumer groups, or exclude them and their topics",
            );
        }
        if self.link.kind == LinkKind::Kafka && !shares.is_empty() {
            self.judge_share_groups(&shares).await?;
        }
        if self.link.kind == LinkKind::Kafka
            && let Err(error) = self.judge_group_values(&consumers).await
        {
            self.remark("incomplete", format!("the settings of groups could not be checked: {error}"), "");
        }
        self.judge_groups(by_broker).await
    }

    async fn judge_share_groups(&mut self, groups: &[String]) -> Result<(), RemoteError> {
        let names: Vec<_> = groups.iter().map(|name| name.escape_debug().to_string()).collect();
        let message = format!(
            "share groups ({}) move with their start offsets, so finished records above those come again; \
             after a rollback, Kafka ignores delays, order per key and backoff",
            some_of(&names)
        );
        self.remark(
            "share-groups",
            message,
            "Kafka's start offset may trail even at lag 0; if no job may run twice, stop the producers, and \
             reset the drained group there with `kafka-share-groups --reset-offsets --to-latest`",
        );
        let resources = groups.iter().map(|name| describe::resource(describe::GROUP, name)).collect();
        let request = DescribeConfigsRequest::default().with_resources(resources);
        let mut denied = self.remote.call(Target::Any, 4..=4, &request).await?.results;
        denied.retain(|result| describe::group_settings_of(result).is_err_and(|error| error.is_denied()));
        let denied = denied.iter().map(|result| format!("group {}", result.resource_name.escape_debug()));
        self.lacks_permission("DescribeConfigs", &Vec::from_iter(denied));
        Ok(())
    }

    /// Names the topics and groups that clients may use on the remote cluster without a rule, and could not use on this
    /// one.
    async fn judge_unruled(&mut self, rules: Option<&BTreeSet<Acl>>, groups: &BTreeMap<i32, Vec<String>>) {
        if !self.context.access.rules_apply() || self.context.config.allow_everyone_if_no_acl_found {
            return;
        }
        // Kafka hides the value, as it does with all settings of plug-ins.
        if let Some(id) = self.remote_metadata.brokers.keys().next().copied().filter(|_| rules.is_some())
            && describe::broker(self.remote, id).await.is_ok_and(|it| it.get(ALLOW_EVERYONE) == Some("false"))
        {
            return;
        }
        let all = rules.into_iter().flatten().chain(self.image.acls.iter());
        let allowing = all.filter(|rule| rule.permission == AclPermission::Allow);
        let allowed: BTreeSet<_> = allowing.map(|rule| (rule.resource, rule.pattern, &*rule.name)).collect();
        let topics = self.result.topics.iter().map(|topic| (ResourceType::Topic, "topic", &*topic.name));
        let groups = groups.values().flatten().map(|name| (ResourceType::Group, "group", &**name));
        let mut unruled = Vec::new();
        for (kind, noun, name) in topics.chain(groups) {
            let prefixes =
                (1..=name.len()).filter_map(|end| Some((kind, PatternType::Prefixed, name.get(..end)?)));
            let literals = [name, "*"].map(|name| (kind, PatternType::Literal, name));
            if !prefixes.chain(literals).any(|key| allowed.contains(&key)) {
                unruled.push(format!("{noun} {}", name.escape_debug()));
            }
        }
        if !unruled.is_empty() {
            let message = format!(
                "no ACL allows the use of {}; the other cluster may need none ({ALLOW_EVERYONE}), but this one does",
                some_of(&unruled)
            );
            self.obstacle(
                "no-rules",
                message,
                "add rules for their clients here, unless only super users use them",
            );
        }
    }

    async fn rules(&mut self, groups: &BTreeMap<i32, Vec<String>>) -> Result<(), RemoteError> {
        let mut rules = describe::rules(self.remote).await?;
        if let Some(rules) = &mut rules {
            self.judge_roles(rules);
        }
        self.judge_unruled(rules.as_ref().map(|rules| &rules.usable), groups).await;
        let Some(rules) = rules else { return Ok(()) };
        let copied = rules.usable.iter().filter(|rule| is_copied(&self.image, self.link, rule)).count();
        self.result.access_rules = copied as u32;
        if copied > 0 && !self.context.access.rules_apply() {
            let message = "ACLs would be copied, but this cluster does not enforce rules";
            self.obstacle("no-authorizer", message, "set authorizer.enable on every node");
        }
        if !rules.unusable.is_empty() {
            let shown: Vec<_> = rules.unusable.iter().map(|(shown, _)| shown).collect();
            let message = format!("these ACLs are not copied: {}", some_of(&shown));
            let remedy = "rules here name User: principals and single IP addresses, and no delegation tokens; add \
                          replacements here";
            match rules.unusable.iter().any(|(_, denies)| *denies) {
                true => self.obstacle("access-rules", message, remedy),
                false => self.remark("access-rules", message, remedy),
            }
        }
        Ok(())
    }

    /// Counts the rules for roles as usable if the link copies them, and otherwise says that it does not.
    fn judge_roles(&mut self, rules: &mut describe::Rules) {
        let is_mirror = self.link.kind == LinkKind::Strandline;
        if is_mirror && self.image.metadata_version >= ROLES_SINCE {
            rules.usable.append(&mut rules.for_roles);
        }
        if rules.for_roles.is_empty() {
            return;
        }
        let roles: BTreeSet<&str> = rules.for_roles.iter().filter_map(Acl::role).collect();
        let message =
            format!("these roles and their ACLs are not copied: {}", some_of(&Vec::from_iter(roles)));
        let remedy = if is_mirror {
            "run `strandline cluster upgrade` here"
        } else {
            "add them here with `strandline role add` and `strandline acl add --role`"
        };
        self.remark("access-rules", message, remedy);
    }

    async fn quotas(&mut self) -> Result<(), RemoteError> {
        let Some(quotas) = describe::quotas(self.remote).await? else {
            let remedy = "set them here with kafka-configs";
            self.remark(
                "quotas",
                "brokers before Kafka 2.6 do not tell their quotas, so none are copied",
                remedy,
            );
            return Ok(());
        };
        self.result.quotas = quotas.byte_rates.len() as u32;
        if !quotas.other_keys.is_empty() {
            let message =
                format!("these quotas are not copied: {}", some_of(&Vec::from_iter(quotas.other_keys)));
            self.obstacle(
                "quotas",
                message,
                "Strandline limits only the byte rates of producers and consumers",
            );
        }
        Ok(())
    }

    async fn users(&mut self) -> Result<(), RemoteError> {
        let is_mirror = self.link.kind == LinkKind::Strandline;
        let users = describe::users(self.remote, is_mirror).await?;
        let names = users.iter().filter(|(name, keys)| match self.image.users.get(*name) {
            Some(own) => is_mirror && **own != **keys,
            None => !is_mirror,
        });
        let names: Vec<_> = names.map(|(name, _)| name.escape_debug().to_string()).collect();
        if !names.is_empty() && is_mirror {
            let message = format!("these users exist here and keep their own passwords: {}", some_of(&names));
            self.remark("users", message, "delete a user here to have it copied");
        } else if !names.is_empty() {
            let message = format!("Kafka does not give out the keys of its SCRAM users: {}", some_of(&names));
            self.remark("users", message, "add them with `strandline migrate users FILE`");
        }
        Ok(())
    }

    async fn logins(&mut self) -> Result<(), RemoteError> {
        let Some(id) = self.remote_metadata.brokers.keys().next().copied() else { return Ok(()) };
        let broker = describe::broker(self.remote, id).await?;
        if self.link.kind == LinkKind::Kafka {
            self.judge_broker_values(&broker);
        }
        // GSSAPI is the default of the mechanisms, also in a broker without any SASL listener.
        let listeners = broker.get("listeners").unwrap_or_default().split(',');
        let protocols = broker.get("listener.security.protocol.map").unwrap_or_default();
        let mut kerberos =
            listeners.filter_map(|listener| listener.trim().split_once("://")).filter(|(name, _)| {
                let mapped =
                    protocols.split(',').find_map(|pair| pair.trim().strip_prefix(*name)?.strip_prefix(':'));
                let own =
                    broker.get(&format!("listener.name.{}.sasl.enabled.mechanisms", name.to_lowercase()));
                let mechanisms = own.or(broker.get("sasl.enabled.mechanisms")).unwrap_or_default();
                mapped.unwrap_or(name).starts_with("SASL") && mechanisms.contains("GSSAPI")
            });
        if kerberos.next().is_some() {
            let remedy = "let those clients authenticate with SCRAM, OAUTHBEARER or certificates";
            self.obstacle(
                "kerberos",
                "clients may authenticate there with Kerberos, which Strandline lacks",
                remedy,
            );
        }
        if let Some(rules) =
            broker.get(MAPPING_RULES).filter(|rules| !["", "DEFAULT"].contains(&rules.trim()))
        {
            let remedy = format!("give every node the same line: {MAPPING_RULES} = {rules:?}");
            self.remark(
                "principal-mapping",
                "the other cluster derives user names from certificates",
                remedy,
            );
        }
        Ok(())
    }
}
