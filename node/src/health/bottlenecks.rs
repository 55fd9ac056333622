//! The limits that hold this node's clients back, in the form in which they are reported.

use crate::context::Context;
use crate::env::problems::QUIET_PERIOD;
use std::time::Duration;
use strandline_limits::{AffectedClients, Bottleneck, ClientName, Limit, Owner, RecentBottleneck};
use strandline_wire::health::REPORT_LIST_MAX;
use strandline_wire::shell::word;
use strandline_wire::v1;

/// Wait of one request from which a bottleneck is logged.
const LOGGED_WAIT: Duration = Duration::from_secs(3);

/// Returns the recent bottlenecks of this node and of its gateway, with all names.
pub fn own(context: &Context) -> Vec<v1::Bottleneck> {
    let recent = context.bottlenecks.recent().into_iter();
    let mut reports: Vec<_> = recent.map(|recent| report(context, recent)).collect();
    keep_worst(&mut reports);
    reports
}

/// Sorts bottlenecks by their refusals and then by their longest wait, and cuts the list to the length of a report.
pub fn keep_worst(bottlenecks: &mut Vec<v1::Bottleneck>) {
    bottlenecks.sort_by_key(|it| std::cmp::Reverse((it.refused, it.longest_wait_ms)));
    bottlenecks.truncate(REPORT_LIST_MAX);
}

/// Logs the beginning and the end of each shared limit's severe effects, because reports cover only the last minute.
pub fn log(context: &Context) {
    let recent = context.bottlenecks.recent();
    for limit in Limit::ALL.iter().filter(|limit| limit.is_shared()) {
        let key = format!("bottleneck:{}", limit.name());
        let of_limit =
            recent.iter().filter(|it| it.bottleneck.limit == *limit && it.quiet_for < QUIET_PERIOD);
        let severe = of_limit.filter(|it| it.impact.refused > 0 || it.impact.longest_wait >= LOGGED_WAIT);
        match severe.max_by_key(|it| (it.impact.refused, it.impact.longest_wait)) {
            Some(worst) => context.problems.set_unlisted(&key, log_line(&worst.bottleneck)),
            None => context.problems.clear(&key),
        }
    }
}

fn log_line(bottleneck: &Bottleneck) -> String {
    let clients = match &bottleneck.affected {
        AffectedClients::Node => "clients".to_owned(),
        AffectedClients::Topic(topic) => format!("clients of topic {}", word(topic)),
        AffectedClients::Partition(topic, partition) => {
            format!("clients of partition {}-{partition}", word(topic))
        }
        AffectedClients::Group(group) => format!("clients of group {}", word(group)),
    };
    let cause = match &bottleneck.owner {
        Owner::Client(ClientName { user, client_id, address }) => {
            format!("client {} of {} at {}", word(client_id), word(user), word(address))
        }
        Owner::Node(id) => format!("node {id}"),
        Owner::Unknown => "not known".to_owned(),
    };
    format!("{clients} are held back by {}; the cause is {cause}", bottleneck.limit.description())
}

fn report(context: &Context, recent: RecentBottleneck) -> v1::Bottleneck {
    let RecentBottleneck { bottleneck: Bottleneck { limit, owner, affected }, impact, quiet_for } = recent;
    let mut report = v1::Bottleneck {
        node_id: context.id.0,
        limit: limit.name().to_owned(),
        description: limit.description().to_owned(),
        owner: owner_report(owner),
        delayed: impact.delayed,
        refused: impact.refused,
        total_wait_ms: impact.total_wait.as_millis() as u64,
        longest_wait_ms: impact.longest_wait.as_millis() as u64,
        quiet_ms: quiet_for.as_millis() as u64,
        ..Default::default()
    };
    match affected {
        AffectedClients::Node => {}
        AffectedClients::Topic(topic) => report.topic = Some(topic.to_string()),
        AffectedClients::Partition(topic, partition) => {
            report.topic = Some(topic.to_string());
            report.partition = Some(partition);
        }
        AffectedClients::Group(group) => report.group = Some(group.to_string()),
    }
    report
}

fn owner_report(owner: Owner) -> Option<v1::BottleneckOwner> {
    match owner {
        Owner::Client(client) => Some(v1::BottleneckOwner {
            principal: client.user.to_string(),
            client_id: client.client_id.to_string(),
            address: client.address.to_string(),
            ..Default::default()
        }),
        Owner::Node(id) => Some(v1::BottleneckOwner { node_id: Some(id), ..Default::default() }),
        Owner::Unknown => None,
    }
}
