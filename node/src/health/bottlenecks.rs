//! The limits that hold this node's clients back, in the form in which they are reported.

use crate::context::Context;
use strandline_limits::{Affected, Bottleneck, Owner, RecentBottleneck};
use strandline_wire::health::REPORT_LIST_MAX;
use strandline_wire::v1;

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
        Affected::Node => {}
        Affected::Topic(topic) => report.topic = Some(topic.to_string()),
        Affected::Partition(topic, partition) => {
            report.topic = Some(topic.to_string());
            report.partition = Some(partition);
        }
        Affected::Group(group) => report.group = Some(group.to_string()),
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
