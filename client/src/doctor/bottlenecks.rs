//! Findings about limits that hold clients back: one for each limit and owner. Pure.

use super::kinds::{CLIENTS_HELD_BACK, CLIENTS_SLOWED};
use super::{Finding, count, nodes, some};
use crate::admin::bottlenecks::{Bottleneck, BottleneckOwner, user_name};
use std::collections::BTreeSet;
use std::time::Duration;
use strandline_wire::shell;

/// Wait of one request from which a bottleneck is a warning.
const LONG_WAIT: Duration = Duration::from_secs(3);
/// Time without a delayed or refused request after which a bottleneck is over.
const OVER_AFTER: Duration = Duration::from_secs(10);
/// Most findings for one limit.
const OWNERS_MAX: usize = 3;
/// The client id with which a gateway writes for its callers.
const GATEWAY_CLIENT_ID: &str = "strandline-gateway";

/// Returns the findings for bottlenecks that are sorted with the worst first.
pub(super) fn examine(bottlenecks: &[Bottleneck]) -> Vec<Finding> {
    // A node that has recovered needs no attention, unlike a client that may do the same again.
    let has_recovered =
        |it: &Bottleneck| matches!(it.owner, BottleneckOwner::Node(_)) && it.quiet_for >= OVER_AFTER;
    let mut listed: Vec<&Bottleneck> = bottlenecks.iter().filter(|it| !has_recovered(it)).collect();
    listed.sort_by_key(|it| !is_urgent(it));
    let mut causes: Vec<Vec<&Bottleneck>> = Vec::new();
    for bottleneck in listed {
        let same =
            causes.iter_mut().find(|it| it[0].limit == bottleneck.limit && it[0].owner == bottleneck.owner);
        match same {
            Some(cause) => cause.push(bottleneck),
            None => causes.push(vec![bottleneck]),
        }
    }

    let mut findings = Vec::new();
    for (at, cause) in causes.iter().enumerate() {
        let owners_in =
            |causes: &[Vec<&Bottleneck>]| causes.iter().filter(|it| it[0].limit == cause[0].limit).count();
        let rank = owners_in(&causes[..=at]);
        if rank > OWNERS_MAX {
            continue;
        }
        let mut finding = finding(cause);
        let left_out = owners_in(&causes) - rank;
        if rank == OWNERS_MAX && left_out > 0 {
            finding.what += &format!(" (the limit has {})", count(left_out, "further cause"));
        }
        findings.push(finding);
    }
    findings
}

/// Whether other clients than the owner suffer now. Transactions may be long on purpose.
fn is_urgent(bottleneck: &Bottleneck) -> bool {
    let is_intended = bottleneck.is_own_limit() || bottleneck.limit == "open-transaction";
    let is_severe = bottleneck.refused > 0 || bottleneck.longest_wait >= LONG_WAIT;
    !is_intended && is_severe && bottleneck.quiet_for < OVER_AFTER
}

/// Sums up bottlenecks with the same limit and owner. There is at least one, and the most urgent is the first.
fn finding(cause: &[&Bottleneck]) -> Finding {
    let mut sum = cause[0].clone();
    for other in &cause[1..] {
        sum.delayed = sum.delayed.saturating_add(other.delayed);
        sum.refused = sum.refused.saturating_add(other.refused);
        sum.longest_wait = sum.longest_wait.max(other.longest_wait);
    }
    let subjects: BTreeSet<String> = cause.iter().filter_map(|it| it.subject()).collect();
    let places: BTreeSet<u64> = cause.iter().map(|it| it.node).collect();
    let mut at = String::new();
    if !subjects.is_empty() {
        at += &format!(" of {}", some(&Vec::from_iter(subjects)));
    }
    at += &format!(" on {}", nodes(&Vec::from_iter(places)));
    Finding {
        kind: if is_urgent(cause[0]) { &CLIENTS_HELD_BACK } else { &CLIENTS_SLOWED },
        what: sum.sentence(&at),
        cure: cure(&sum),
        nodes: Vec::from_iter(node_to_repair(&sum)),
        effect_of: None,
    }
}

/// Returns the node that is too slow. A leader whose replication fills a journal is not to blame for that disk.
fn node_to_repair(bottleneck: &Bottleneck) -> Option<u64> {
    let BottleneckOwner::Node(owner) = bottleneck.owner else { return None };
    Some(if bottleneck.limit == "journal" { bottleneck.node } else { owner })
}

fn cure(bottleneck: &Bottleneck) -> String {
    match (bottleneck.limit.as_str(), &bottleneck.owner) {
        ("journal", BottleneckOwner::Node(_)) => format!(
            "the disk of node {} does not keep up with the writes to its replicas; check it, or write less",
            bottleneck.node
        ),
        (_, BottleneckOwner::Node(node)) => {
            format!(
                "`strandline cluster status` shows the state of node {node}; start or repair it if it is not well"
            )
        }
        (_, BottleneckOwner::Transaction(id)) => format!(
            "let the application end its transactions sooner; `strandline txn abort {}` ends this one",
            shell::operand(id)
        ),
        ("produce-quota" | "consume-quota", _) => {
            "`strandline quota list` shows the quota; raise or remove it if the client needs more".to_owned()
        }
        ("journal", owner) => match quota_option(owner) {
            Some(option) => format!(
                "stop that client, or limit it to a rate that the disks can take, as in `strandline quota set {option} \
                 --producer-byte-rate 1MB`"
            ),
            None => "let the largest writers write less".to_owned(),
        },
        ("unanswered-batches", _) => {
            "`strandline cluster status` shows whether the client's partitions lack replicas; repair those, or let it \
             send fewer batches at once"
                .to_owned()
        }
        ("http-producers", _) => {
            "`strandline topic describe` shows whether the topic accepts writes; if it does, send smaller requests"
                .to_owned()
        }
        ("producers", _) => "let that application reuse its producers".to_owned(),
        ("logins", _) => "let the applications on that host reuse their connections".to_owned(),
        ("compression", _) => {
            "let that client compress its batches itself, or lower the topic's compression level".to_owned()
        }
        ("disk-reads", _) => {
            "let fewer consumers read old records at once, or limit them with `strandline quota set`".to_owned()
        }
        ("schemas", _) => "let that client send fewer schemas at once".to_owned(),
        ("fetch-sessions" | "share-sessions", _) => {
            "let that application reuse its consumers, and close those that it no longer needs".to_owned()
        }
        ("unauthenticated-connections", _) => {
            "find the program on that host that connects without logging in, or raise max.connections"
                .to_owned()
        }
        ("rebalance", _) => "stop that member, or let it poll more often".to_owned(),
        ("groups", _) => {
            "delete the groups that are no longer used; `strandline group list` shows all".to_owned()
        }
        ("connections" | "address-connections", _) => {
            "let the applications on that host close their unused connections, or raise the limit".to_owned()
        }
        (_, BottleneckOwner::Client { .. }) => "stop that client, or raise the limit".to_owned(),
        _ => "raise the limit".to_owned(),
    }
}

/// Returns the option of `quota set` that selects a client: its user, or its id if it has not logged in. A gateway
/// has none, because its quota would slow all HTTP callers.
fn quota_option(owner: &BottleneckOwner) -> Option<String> {
    let BottleneckOwner::Client { principal: Some(principal), client_id, .. } = owner else { return None };
    if principal.starts_with("Node:") || client_id.as_deref() == Some(GATEWAY_CLIENT_ID) {
        return None;
    }
    match user_name(principal) {
        "ANONYMOUS" => Some(shell::option("--client-id", client_id.as_ref()?)),
        user => Some(shell::option("--user", user)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::Urgency;
    use strandline_wire::v1;

    fn wait(limit: &str, client_id: &str, topic: &str, longest_wait_ms: u64) -> Bottleneck {
        let owner = v1::BottleneckOwner {
            principal: "User:ANONYMOUS".to_owned(),
            client_id: client_id.to_owned(),
            address: "10.0.0.7".to_owned(),
            ..Default::default()
        };
        Bottleneck::parse(v1::Bottleneck {
            node_id: 1,
            limit: limit.to_owned(),
            description: "the limit".to_owned(),
            owner: Some(owner),
            topic: Some(topic.to_owned()),
            delayed: 2,
            longest_wait_ms,
            ..Default::default()
        })
    }

    fn urgency(bottleneck: Bottleneck) -> Option<Urgency> {
        examine(&[bottleneck]).first().map(|finding| finding.kind.urgency)
    }

    #[test]
    fn one_finding_names_the_owner_and_all_topics_that_it_holds_back() {
        let findings = examine(&[wait("journal", "bulk", "a", 4000), wait("journal", "bulk", "b", 500)]);
        let what = "clients of topic a, topic b on node 1 were held back by the limit: 4 requests delayed for up to \
                    4.0 s; the cause is client bulk of user ANONYMOUS at 10.0.0.7";
        assert_eq!(findings.iter().map(|finding| &finding.what).collect::<Vec<_>>(), [what]);
        assert!(
            findings[0].cure.contains("`strandline quota set --client-id bulk --producer-byte-rate 1MB`")
        );
    }

    #[test]
    fn neither_a_gateway_nor_a_leader_is_blamed_for_a_full_journal() {
        let findings = examine(&[wait("journal", GATEWAY_CLIENT_ID, "a", 4000)]);
        assert!(!findings[0].cure.contains("quota"), "{findings:?}");

        let findings =
            examine(&[Bottleneck { owner: BottleneckOwner::Node(2), ..wait("journal", "", "a", 4000) }]);
        assert!(findings[0].what.ends_with("replication from node 2"), "{findings:?}");
        assert!(findings[0].cure.starts_with("the disk of node 1"), "{findings:?}");
        assert_eq!(findings[0].nodes, [1]);
    }

    #[test]
    fn only_a_refusal_or_a_long_wait_for_a_shared_limit_is_a_warning_and_only_while_it_lasts() {
        let long = || wait("journal", "bulk", "a", 3000);
        let short = || wait("journal", "bulk", "a", 2999);
        assert_eq!(urgency(long()), Some(Urgency::Warning));
        assert_eq!(urgency(Bottleneck { refused: 1, ..short() }), Some(Urgency::Warning));
        assert_eq!(urgency(short()), Some(Urgency::Notice));
        assert_eq!(urgency(wait("produce-quota", "bulk", "a", 30_000)), Some(Urgency::Notice));
        assert_eq!(urgency(Bottleneck { quiet_for: OVER_AFTER, ..long() }), Some(Urgency::Notice));
        assert_eq!(
            urgency(Bottleneck { quiet_for: OVER_AFTER, owner: BottleneckOwner::Node(2), ..long() }),
            None
        );
    }

    #[test]
    fn many_owners_of_one_limit_are_counted_and_hide_no_other_limit() {
        let mut all: Vec<_> =
            (0..10).map(|number| wait("http-rate", &number.to_string(), "a", 500)).collect();
        all.push(wait("journal", "bulk", "a", 200));
        let findings = examine(&all);
        assert_eq!(findings.len(), OWNERS_MAX + 1);
        assert!(findings[2].what.ends_with("(the limit has 7 further causes)"), "{findings:?}");
    }

    #[test]
    fn a_client_id_cannot_end_a_command_or_control_the_terminal() {
        let finding = examine(&[wait("journal", "`; reboot\x1b[2J", "a", 4000)]).remove(0);
        assert!(!finding.what.contains(['`', '\x1b']), "{finding:?}");
        assert_eq!(finding.cure.matches('`').count(), 2, "{finding:?}");
    }
}
