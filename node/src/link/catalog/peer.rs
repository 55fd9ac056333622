//! Exchange of the state for which Kafka's protocol has no request. A Strandline cluster asks for it in a tagged field
//! of an empty DescribeConfigs request. The response comes from a linearizable read, and needs Alter on the cluster.
//!
//! Requests and responses are postcard, and clusters of several releases exchange them: add a request, and change none.
//! A node does not respond to an unknown request.

use super::describe::is_usable;
use super::tags::STATE_TAG;
use super::{Failure, Round, selects};
use crate::link::remote::{Remote, RemoteError, Target};
use bytes::Bytes;
use kafka_protocol::messages::DescribeConfigsRequest;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use strandline_metadata::access::{UserCredentials, is_reserved};
use strandline_metadata::links::{LinkNote, LinkRole};
use strandline_metadata::quotas::{QuotaEntity, QuotaValues};
use strandline_metadata::registry::{Digest, SchemaKey, StoredSchema};
use strandline_metadata::roles::RoleMembers;
use strandline_metadata::share::{GroupConfigs, ShareCopy};
use strandline_metadata::version::ROLES_SINCE;
use strandline_metadata::{Acl, Image};
use strandline_record::TopicPartition;

type EncodeError = postcard::SerializerError<Infallible, Infallible>;
type DecodeError = postcard::DeserializerError<postcard::UnexpectedEnd, Infallible>;

/// A response with texts of schemas ends with the one that passes this size.
const TEXT_BYTES_MAX: usize = 4 << 20;
/// Most schemas in one request.
pub(super) const TEXTS_MAX: usize = 1000;
/// Longest request: that many schemas in contexts with the longest name.
const REQUEST_BYTES_MAX: usize = 2 << 20;
/// Number of partitions and open ranges after which a page of progress ends.
const PAGE_RANGES: usize = 10_000;

#[derive(Serialize, Deserialize)]
pub(in crate::link) enum PeerRequest {
    /// The response is a [`ClusterState`]. Its users, roles, rules and quotas are empty without `with_access`.
    Side { with_access: bool },
    /// The response has the registry, whose schemas have empty texts.
    Registry,
    /// The response has the texts of the first few of these schemas. The list ends before one that has changed.
    Texts(Vec<(SchemaKey, Digest)>),
    /// The response names those of these topics that the link to the asker neither has nor selects.
    Unwanted(Vec<String>),
    /// The response is a [`QueuesPage`] about all share groups, or `only` one.
    Queues { only: Option<Arc<str>>, after: Option<(Arc<str>, TopicPartition)> },
}

/// A part of a cluster's share groups.
#[derive(Default, Serialize, Deserialize)]
pub(in crate::link) struct QueuesPage {
    /// Only on the first page of a primary. Settings that came from the asker and were removed since are
    /// empty.
    pub settings: Option<BTreeMap<Arc<str>, GroupConfigs>>,
    pub progress: Vec<NamedProgress>,
    pub continues_after: Option<(Arc<str>, TopicPartition)>,
}

/// A progress with its group, the name of its topic, and its partition.
type NamedProgress = (Arc<str>, Arc<str>, TopicPartition, ShareCopy);

impl QueuesPage {
    fn of(
        image: &Image,
        link: &str,
        only: Option<Arc<str>>,
        after: Option<(Arc<str>, TopicPartition)>,
    ) -> Self {
        let is_asked = |group: &Arc<str>| only.as_ref().is_none_or(|only| only == group);
        let mut page = QueuesPage::default();
        let mut ranges = 0;
        if after.is_none() && image.links.role(link) == Some(LinkRole::Primary) {
            let noted = image.links.notes_of(link).filter_map(|note| match note {
                LinkNote::GroupConfigs(group) => Some(group),
                _ => None,
            });
            let groups = noted.chain(image.group_configs.keys()).filter(|group| is_asked(group));
            let configs =
                |group: &Arc<str>| image.group_configs.get(group).map(|all| GroupConfigs::clone(all));
            page.settings =
                Some(groups.map(|group| (group.clone(), configs(group).unwrap_or_default())).collect());
        }
        for (group, tp, progress) in image.progress.iter() {
            let is_due =
                is_asked(group) && Some((group, tp)) > after.as_ref().map(|(group, tp)| (group, *tp));
            let Some(topic) = image.topics.get(&tp.topic).filter(|_| is_due) else { continue };
            let position = progress.position();
            ranges += 1 + position.open.len();
            let copy = ShareCopy { position, began_at_ms: Some(progress.began_at_ms) };
            page.progress.push((group.clone(), topic.name.clone(), tp, copy));
            if ranges >= PAGE_RANGES {
                page.continues_after = Some((group.clone(), tp));
                break;
            }
        }
        page
    }
}

/// One cluster's side of a link, from a single image.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct ClusterState {
    /// The node that has this image.
    pub node: i32,
    pub role: Option<LinkRole>,
    /// Number of topics that the cluster is copying.
    pub copies: usize,
    pub notes: BTreeSet<LinkNote>,
    pub rules: BTreeMap<Acl, ()>,
    pub quotas: BTreeMap<QuotaEntity, QuotaValues>,
    pub users: BTreeMap<Arc<str>, UserCredentials>,
    #[serde(skip)]
    pub roles: BTreeMap<RoleName, RoleMembers>,
}

/// The name of a role. A plain name is that of a user.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct RoleName(pub Arc<str>);

/// The part of a [`ClusterState`] that concerns roles. It follows the rest in a response, unless it is empty. A release
/// without roles ignores it there; among the other rules, one for a role would keep it from copying any.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct RoleState {
    roles: BTreeMap<RoleName, RoleMembers>,
    rules: BTreeMap<Acl, ()>,
    notes: BTreeSet<LinkNote>,
}

impl ClusterState {
    pub fn of(image: &Image, link: &str, with_access: bool) -> Self {
        let is_shared = |note: &&LinkNote| match note {
            LinkNote::Rule(_) | LinkNote::Quota(_) | LinkNote::User(_) | LinkNote::AccessRole(_) => {
                with_access
            }
            LinkNote::Context(_) | LinkNote::SkippedIds { .. } | LinkNote::DeletedHere { .. } => true,
            _ => false,
        };
        let mut side = ClusterState {
            role: image.links.role(link),
            copies: image.links.count_copies(link),
            notes: image.links.notes_of(link).filter(is_shared).cloned().collect(),
            ..ClusterState::default()
        };
        if with_access {
            let users = image.users.iter().filter(|(name, _)| !is_reserved(name));
            side.users = users.map(|(name, keys)| (name.clone(), (**keys).clone())).collect();
            // An unusable rule is left from an earlier release, and matches nothing.
            side.rules =
                image.acls.iter().filter(|rule| is_usable(rule)).map(|rule| (rule.clone(), ())).collect();
            side.quotas =
                image.quotas.iter().map(|(entity, rates)| (entity.clone(), (**rates).clone())).collect();
            let roles = image.roles.iter();
            side.roles = roles.map(|(name, members)| (RoleName(name.clone()), (**members).clone())).collect();
        }
        side
    }

    /// Asks the other cluster for its side. Returns `None` if its release does not know the request.
    pub async fn ask(round: &Round<'_>, with_access: bool) -> Result<Option<Self>, Failure> {
        let response = exchange(&round.image, &round.remote, PeerRequest::Side { with_access }).await?;
        response.map(|response| Self::decode(&response).map_err(invalid_response)).transpose()
    }

    fn encode(mut self) -> Result<Vec<u8>, EncodeError> {
        let mut of_roles = RoleState { roles: std::mem::take(&mut self.roles), ..RoleState::default() };
        (of_roles.rules, self.rules) = self.rules.into_iter().partition(|(rule, ())| rule.role().is_some());
        (of_roles.notes, self.notes) = self.notes.into_iter().partition(|note| note.since() >= ROLES_SINCE);
        let mut bytes = postcard::to_vec(&self)?;
        if of_roles != RoleState::default() {
            postcard::to_extend(&of_roles, &mut bytes)?;
        }
        Ok(bytes)
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (mut side, rest) = postcard::take_from_bytes::<Self>(bytes)?;
        if !rest.is_empty() {
            let RoleState { roles, rules, notes } = postcard::from_bytes(rest)?;
            side.roles = roles;
            side.rules.extend(rules);
            side.notes.extend(notes);
        }
        Ok(side)
    }
}

/// Asks the other cluster. Returns `None` if its release does not know the request.
pub(super) async fn ask<A: DeserializeOwned>(
    round: &Round<'_>,
    peer_request: PeerRequest,
) -> Result<Option<A>, Failure> {
    let Some(response) = exchange(&round.image, &round.remote, peer_request).await? else { return Ok(None) };
    postcard::from_bytes(&response).map(Some).map_err(invalid_response)
}

fn invalid_response(error: DecodeError) -> Failure {
    Failure::Lasting(format!("the other cluster's response is not valid: {error:?}"))
}

/// Like [`ask`], but leaves the response encoded.
pub(in crate::link) async fn exchange(
    image: &Image,
    remote: &Remote,
    peer_request: PeerRequest,
) -> Result<Option<Bytes>, RemoteError> {
    let asker = image.cluster_id.map(|id| id.to_string()).unwrap_or_default();
    let peer_request = postcard::to_vec(&(asker, peer_request)).expect("a question can be encoded");
    let request = DescribeConfigsRequest::default().with_unknown_tagged_field(STATE_TAG, peer_request.into());
    let mut response = remote.call(Target::Any, 4..=4, &request).await?;
    let code = response.results.first().map_or(0, |result| result.error_code);
    // A node that is cut off from its majority must not get the next request too.
    RemoteError::check(code).inspect_err(|_| remote.forget(Target::Any))?;
    Ok(response.unknown_tagged_fields.remove(&STATE_TAG))
}

/// Responds to another cluster's request at the node with this id.
pub fn respond(image: &Image, node: i32, peer_request: &[u8]) -> Option<Bytes> {
    let peer_request = Some(peer_request).filter(|peer_request| peer_request.len() <= REQUEST_BYTES_MAX)?;
    let (asker, peer_request): (&str, PeerRequest) = postcard::from_bytes(peer_request).ok()?;
    let link = image.links.iter().find(|link| *link.cluster_id == *asker).map_or("", |link| &*link.name);
    let response = match peer_request {
        PeerRequest::Queues { only, after } => postcard::to_vec(&QueuesPage::of(image, link, only, after)),
        PeerRequest::Side { with_access } => {
            ClusterState { node, ..ClusterState::of(image, link, with_access) }.encode()
        }
        PeerRequest::Unwanted(mut names) => {
            let link = image.links.iter().find(|link| *link.cluster_id == *asker)?;
            names.retain(|name| {
                let linked = image.topic_by_name(name).and_then(|topic| image.links.topic(topic.id));
                !selects(link, name) && linked.is_none_or(|linked| linked.link != link.name)
            });
            postcard::to_vec(&names)
        }
        PeerRequest::Registry => {
            let registry = &image.registry;
            let text = Arc::<[u8]>::default();
            let without_text = |schema: &StoredSchema| StoredSchema { text: text.clone(), ..schema.clone() };
            let schemas: BTreeMap<_, _> =
                registry.schemas().iter().map(|(key, schema)| (key, without_text(schema))).collect();
            // The encoding of a `Registry`, without building its indexes.
            postcard::to_vec(&(schemas, registry.subjects(), registry.contexts()))
        }
        PeerRequest::Texts(wanted) => {
            let mut bytes = 0;
            let texts = wanted.iter().take(TEXTS_MAX).map_while(|(key, digest)| {
                let schema = image.registry.schemas().get(key);
                let schema = schema.filter(|schema| schema.digest == *digest && bytes < TEXT_BYTES_MAX)?;
                bytes += schema.text.len();
                Some(&schema.text)
            });
            postcard::to_vec(&texts.collect::<Vec<_>>())
        }
    };
    response.ok().map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_metadata::{AclOperation, AclPermission, PatternType, ResourceType};

    fn side(principals: &[&str]) -> ClusterState {
        let mut side = ClusterState::default();
        for principal in principals {
            let rule = Acl {
                resource: ResourceType::Topic,
                pattern: PatternType::Literal,
                name: "orders".into(),
                principal: Arc::from(*principal),
                host: "*".into(),
                operation: AclOperation::Read,
                permission: AclPermission::Allow,
            };
            side.notes.insert(LinkNote::Rule(rule.clone()));
            side.rules.insert(rule, ());
            if let Some(role) = principal.strip_prefix("Role:") {
                side.notes.insert(LinkNote::AccessRole(role.into()));
                side.roles.insert(RoleName(role.into()), RoleMembers::default());
            }
        }
        side
    }

    #[test]
    fn a_release_without_roles_reads_the_same_side_as_if_there_were_none() {
        let released = postcard::to_vec(&side(&["User:ann"])).unwrap();
        assert_eq!(side(&["User:ann"]).encode().unwrap(), released);

        let whole = side(&["User:ann", "Role:readers"]);
        let response = side(&["User:ann", "Role:readers"]).encode().unwrap();
        let as_released: ClusterState = postcard::from_bytes(&response).unwrap();
        assert_eq!(postcard::to_vec(&as_released).unwrap(), released);

        let decoded = ClusterState::decode(&response).unwrap();
        assert!(decoded.roles == whole.roles && decoded.rules == whole.rules && decoded.notes == whole.notes);
    }
}
