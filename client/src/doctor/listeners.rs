//! Checks that each advertised address leads to its listener. [`ask`] connects to the addresses; [`examine`] is pure.
//!
//! A listener may be meant for another network than that of this program. So an address that does not respond is a
//! finding only if there is a sign that it should: see [`NetworkLocation::is_expected`].

use super::Finding;
use super::examine::{add, nodes};
use super::kinds::{ADDRESS_WRONG, LISTENER_MISSING, UNREACHABLE};
use crate::admin::Admin;
use crate::admin::nodes::ListenerReport;
use crate::advertised::{TLS_ALERT, ask_introduction};
use crate::connection::is_loopback;
use crate::verdict::Survey;
use futures::StreamExt;
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_wire::introduction::Introduction;
use tokio::time::Instant;

/// Time for an address to respond.
pub(super) const TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum addresses that are asked at once.
const AT_ONCE: usize = 64;

/// The result of asking an address which listener it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ListenerResponse {
    Node(Introduction),
    /// Something responds that may pass other requests on, such as a reverse proxy.
    Proxy,
    /// No node responds, for this reason.
    Missing(String),
}

/// Responses by node and name of the listener that advertises the address.
pub(crate) type ListenerResponses = BTreeMap<(u64, String), ListenerResponse>;

/// The listeners of the nodes that are in service, by name.
type Groups<'a> = BTreeMap<&'a str, Vec<(u64, &'a ListenerReport)>>;

fn groups(survey: &Survey) -> Groups<'_> {
    let serves = |id: u64| survey.status.brokers.iter().any(|broker| broker.id == id && !broker.fenced);
    let mut groups = Groups::new();
    for node in survey.nodes.iter().filter(|node| serves(node.id)) {
        for listener in node.report.iter().flat_map(|report| &report.listeners) {
            groups.entry(&listener.name).or_default().push((node.id, listener));
        }
    }
    groups
}

fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// The location of this program in the network, judged by the listener through which it has connected.
struct NetworkLocation<'a> {
    node: u64,
    own: &'a ListenerReport,
}

impl<'a> NetworkLocation<'a> {
    /// Returns `None` if the status did not come through a listener for clients.
    fn of(survey: &Survey, groups: &Groups<'a>) -> Option<Self> {
        let node = survey.status.node_id;
        let address = &survey.status.brokers.iter().find(|broker| broker.id == node)?.grpc;
        let mut all = groups.values().flatten();
        let (_, own) =
            all.find(|(id, one)| *id == node && one.protocol == "grpc" && one.advertised == *address)?;
        Some(NetworkLocation { node, own })
    }

    /// Whether the advertised address means the same here as for its clients. A loopback address belongs to one machine.
    fn shares(&self, listener: &ListenerReport) -> bool {
        !is_loopback(&listener.advertised)
            || (is_loopback(&self.own.advertised)
                && is_loopback(&self.own.bound) == is_loopback(&listener.bound))
    }

    /// Whether the listeners of one name should respond here: this program uses them, one of them does respond, or the
    /// node has no other for their protocol and advertises the same host as for this program.
    fn is_expected(&self, name: &str, groups: &Groups<'_>, responses: &ListenerResponses) -> bool {
        let local_listeners =
            || groups.values().flatten().filter(|(id, _)| *id == self.node).map(|(_, listener)| listener);
        let is_only_choice = local_listeners().any(|listener| {
            listener.name == name
                && host(&listener.advertised) == host(&self.own.advertised)
                && local_listeners().filter(|other| other.protocol == listener.protocol).count() == 1
        });
        self.own.name == name || is_only_choice || is_any_reached(name, responses)
    }
}

/// Whether the listener of this name responds on some node, which shows that this program is in the network of its
/// clients.
fn is_any_reached(name: &str, responses: &ListenerResponses) -> bool {
    responses.iter().any(|((id, asked), response)| asked == name && is_at(response, *id, name))
}

fn is_at(response: &ListenerResponse, id: u64, listener: &str) -> bool {
    matches!(response, ListenerResponse::Node(Introduction::Listener { node, name }) if *node == id && name == listener)
}

/// Asks the advertised addresses that have a meaning here. No login is sent to one that this client does not use. After
/// `patience`, it waits only for the addresses that are expected to respond, and leaves the others out.
pub(crate) async fn ask(admin: &Admin, survey: &Survey, patience: Duration) -> ListenerResponses {
    let mut responses = ListenerResponses::new();
    // The gateway inside a node begins at that node's peer address. Its connector leads only to gRPC servers.
    let bootstrap = &admin.client.inner.options.bootstrap;
    let is_peer = |address: &str| survey.status.brokers.iter().any(|broker| broker.peer == address);
    if bootstrap.iter().all(|address| is_peer(address)) {
        return responses;
    }
    let groups = groups(survey);
    let Some(location) = NetworkLocation::of(survey, &groups) else { return responses };
    let mut open = Vec::new();
    let mut questions = Vec::new();
    for (node, listener) in groups.values().flatten().filter(|(_, listener)| location.shares(listener)) {
        let is_used = listener.name == location.own.name;
        open.push((*node, listener.name.clone()));
        questions.push(ask_listener(admin, &survey.status.cluster_id, *node, listener, is_used));
    }
    let deadline = Instant::now() + patience;
    let mut pending = futures::stream::iter(questions).buffer_unordered(AT_ONCE);
    loop {
        let is_awaited = patience >= TIMEOUT
            || open.iter().any(|(_, name)| location.is_expected(name, &groups, &responses));
        let next = if is_awaited {
            pending.next().await
        } else {
            tokio::time::timeout_at(deadline, pending.next()).await.ok().flatten()
        };
        let Some((listener, response)) = next else { return responses };
        open.retain(|other| *other != listener);
        responses.insert(listener, response);
    }
}

async fn ask_listener(
    admin: &Admin,
    cluster: &str,
    node: u64,
    listener: &ListenerReport,
    is_used: bool,
) -> ((u64, String), ListenerResponse) {
    let address = &listener.advertised;
    let name = listener.name.clone();
    let question = ask_introduction(&admin.client.inner, address, cluster);
    let mut response = match tokio::time::timeout(TIMEOUT, question).await {
        Ok(Ok(bytes)) => match Introduction::decode(&bytes) {
            Some(introduction) => ListenerResponse::Node(introduction),
            None if bytes.first() == Some(&TLS_ALERT)
                || (listener.protocol == "http" && bytes.starts_with(b"HTTP/")) =>
            {
                ListenerResponse::Proxy
            }
            None if bytes.is_empty() => {
                ListenerResponse::Missing("the connection is closed without a response".to_owned())
            }
            None => ListenerResponse::Missing("another program responds".to_owned()),
        },
        Ok(Err(error)) => ListenerResponse::Missing(error.to_string()),
        Err(_) => ListenerResponse::Missing(format!("no response within {} s", TIMEOUT.as_secs())),
    };
    // A proxy that routes by TLS passes only real calls on.
    if is_used
        && !matches!(response, ListenerResponse::Node(_))
        && admin.node_view(address, false, TIMEOUT).await.is_ok()
    {
        response = ListenerResponse::Node(Introduction::Listener { node, name: name.clone() });
    }
    ((node, name), response)
}

/// Returns the listeners that could not be checked from here.
pub(super) fn unchecked(survey: &Survey) -> Vec<String> {
    examine(survey, &mut Vec::new())
}

/// Adds the findings, and returns the listeners that could not be checked from here.
pub(super) fn examine(survey: &Survey, findings: &mut Vec<Finding>) -> Vec<String> {
    let groups = groups(survey);
    let responses = &survey.addresses;
    let mut unchecked = Vec::new();
    let location = NetworkLocation::of(survey, &groups).filter(|_| !responses.is_empty());
    for (name, group) in &groups {
        missing(name, &groups, findings);
        if shared(group, location.as_ref(), responses, findings) {
            continue;
        }
        let Some(location) = &location else { continue };
        let is_expected = location.is_expected(name, &groups, responses);
        let mut is_checked = true;
        for (id, listener) in group {
            let response = responses.get(&(*id, listener.name.clone()));
            let leads = match response {
                Some(response) if is_at(response, *id, name) => continue,
                // A load balancer may stand in front of the gateways.
                Some(ListenerResponse::Node(Introduction::Listener { name: found, .. }))
                    if found == name && listener.protocol == "http" && users(group, listener).len() > 1 =>
                {
                    continue;
                }
                Some(ListenerResponse::Node(Introduction::Listener { node, name })) => {
                    format!("leads to the listener {name} of node {node}")
                }
                Some(ListenerResponse::Node(_)) => "leads to another cluster".to_owned(),
                // HTTP clients stay at the address that they were given. So the port may be unpublished, or published
                // under another number, without harm.
                Some(ListenerResponse::Missing(_)) if is_expected && listener.protocol == "http" => {
                    unchecked.push(format!(
                        "listener {name} of node {id}: {} does not lead to it from here; HTTP clients can use any address \
                         that does",
                        listener.advertised
                    ));
                    continue;
                }
                Some(ListenerResponse::Missing(why)) if is_expected => {
                    format!("does not lead to it from here ({why})")
                }
                // It serves only its own machine.
                None if is_loopback(&listener.bound) => continue,
                _ => {
                    is_checked = false;
                    continue;
                }
            };
            let what = format!(
                "node {id} advertises {} for its listener {name}, which {leads}",
                listener.advertised
            );
            let cure = format!(
                "Set {} on node {id} to an address at which its clients reach {}, or correct the port mapping, \
                 firewall or DNS entry",
                key(listener),
                listener.bound
            );
            // Behind a tunnel or a firewall, this program reaches no node although all clients may.
            let may_be_outside =
                matches!(response, Some(ListenerResponse::Missing(_))) && !is_any_reached(name, responses);
            let kind = if may_be_outside { &UNREACHABLE } else { &ADDRESS_WRONG };
            add(findings, kind, vec![*id], what, cure);
        }
        if !is_checked {
            unchecked.push(format!(
                "listener {name}: its addresses can be checked only from the network of its clients"
            ));
        }
    }
    unchecked
}

fn is_named(listener: &ListenerReport) -> bool {
    !listener.name.eq_ignore_ascii_case(&listener.protocol)
}

/// Names the key with the advertised address.
fn key(listener: &ListenerReport) -> String {
    if is_named(listener) {
        format!("{} in advertised.listeners", listener.name)
    } else {
        format!("advertise.{}", listener.protocol)
    }
}

/// Returns the nodes that advertise the same address as `listener`.
fn users(group: &[(u64, &ListenerReport)], listener: &ListenerReport) -> Vec<u64> {
    let same = group.iter().filter(|(_, other)| other.advertised.eq_ignore_ascii_case(&listener.advertised));
    same.map(|(id, _)| *id).collect()
}

/// Reports addresses that several nodes advertise, and returns whether there is one.
fn shared(
    group: &[(u64, &ListenerReport)],
    location: Option<&NetworkLocation<'_>>,
    responses: &ListenerResponses,
    findings: &mut Vec<Finding>,
) -> bool {
    let before = findings.len();
    for (id, listener) in group {
        let users = users(group, listener);
        if listener.protocol == "http" || users.len() < 2 || users[0] != *id {
            continue;
        }
        let ListenerReport { name, advertised, bound, .. } = listener;
        // Each machine may have the same listener on its loopback interface, which nobody uses.
        let is_private = is_loopback(bound)
            && group.iter().all(|(other_id, other)| !users.contains(other_id) || other.bound == *bound);
        if is_private && location.is_none_or(|location| location.own.name != *name) {
            continue;
        }
        let what = format!(
            "{} advertise the same address {advertised} for the listener {name}, so its clients reach only one",
            nodes(&users)
        );
        // The node to which the address leads is right.
        let owner = users.iter().copied().find(|id| {
            responses.get(&(*id, name.clone())).is_some_and(|response| is_at(response, *id, name))
        });
        let wrong: Vec<u64> = users.into_iter().filter(|id| Some(*id) != owner).collect();
        let cure =
            format!("Set {} on {} to an address that leads to no other node", key(listener), nodes(&wrong));
        add(findings, &ADDRESS_WRONG, wrong, what, cure);
    }
    findings.len() > before
}

/// Reports the nodes that lack a listener which others have.
fn missing(name: &str, groups: &Groups<'_>, findings: &mut Vec<Finding>) {
    let group = &groups[name];
    let (first, listener) = group[0];
    let mut of_protocol: BTreeMap<u64, Vec<&ListenerReport>> = BTreeMap::new();
    for (id, other) in groups.values().flatten() {
        of_protocol.entry(*id).or_default().extend((other.protocol == listener.protocol).then_some(*other));
    }
    // Any gateway serves any request.
    if listener.protocol == "http" {
        return;
    }
    let is_alone = group.iter().all(|(id, _)| of_protocol[id].len() == 1);
    let has_it =
        |own: &[&ListenerReport]| (is_alone && own.len() == 1) || own.iter().any(|one| one.name == name);
    let lacking: Vec<u64> = of_protocol.iter().filter(|(_, own)| !has_it(own)).map(|(id, _)| *id).collect();
    if !lacking.is_empty() {
        let what = format!(
            "the {} listener {name} of node {first} is missing on {}, so its clients cannot connect there",
            listener.protocol,
            nodes(&lacking)
        );
        let cure = if is_named(listener) {
            format!("Give every node a listener {name} with this protocol, or remove it everywhere")
        } else {
            format!(
                "Set listen.{} on {} and restart, or remove it everywhere",
                listener.protocol,
                nodes(&lacking)
            )
        };
        add(findings, &LISTENER_MISSING, lacking, what, cure);
    }
}
