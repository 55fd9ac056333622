//! Metrics of links to other clusters. A cluster without links has none.

use super::table::*;
use crate::link::Links;
use crate::link::control::{partitions_of, status};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use strandline_metadata::Image;
use strandline_metadata::links::{Link, LinkKind, LinkState};
use strandline_metrics::Page;

const STOPPED: &str = "stopped";

pub(super) fn gather(links: &Links, page: &mut Page) {
    let image = links.context.image();
    for link in image.links.iter() {
        let name = &link.name;
        partitions(links, &image, link, page);
        page.add(&LINK_PROBLEMS, &[name], links.tracker.problems(name).len());
        let counters = links.tracker.counters(name);
        let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
        page.add(&LINK_BYTES, &[name, &"in"], read(&counters.bytes_in));
        page.add(&LINK_BYTES, &[name, &"out"], read(&counters.bytes_out));
        page.add(&LINK_CUT, &[name], read(&counters.cut_records));
        page.add(&LINK_MISSED, &[name], read(&counters.missed_records));
        page.add(&LINK_STRAYS, &[name], read(&counters.stray_writes));
    }
}

/// Adds the states and the lag of the link's partitions that this node leads, as `status` reports them.
fn partitions(links: &Links, image: &Image, link: &Link, page: &mut Page) {
    let states = LinkState::ALL.map(LinkState::name).into_iter().chain([STOPPED]);
    let mut by_state: BTreeMap<&str, u64> = states.map(|state| (state, 0)).collect();
    let mut records = 0_u64;
    let mut most_ms = 0;
    let mut unmeasured = 0_u64;
    for (id, linked) in image.links.topics_of(&link.name) {
        let has_copy = linked.state.pulls() || link.kind == LinkKind::Strandline || image.links.pushes(id);
        for tp in partitions_of(image, id) {
            let Some(report) = status::report_partition(links, image, link, linked, tp) else { continue };
            let is_stopped = linked.is_stopped() || !report.stopped.is_empty();
            *by_state.entry(if is_stopped { STOPPED } else { linked.state.name() }).or_default() += 1;
            if has_copy {
                records = records.saturating_add(report.records_behind.unwrap_or(0));
                most_ms = most_ms.max(report.behind_ms.unwrap_or(0));
                unmeasured += u64::from(report.behind_ms.is_none());
            }
        }
    }
    for (state, count) in by_state {
        page.add(&LINK_PARTITIONS, &[&link.name, &state], count);
    }
    page.add(&LINK_LAG_RECORDS, &[&link.name], records);
    page.add(&LINK_LAG_SECONDS, &[&link.name], most_ms as f64 / 1000.0);
    page.add(&LINK_UNMEASURED, &[&link.name], unmeasured);
}
