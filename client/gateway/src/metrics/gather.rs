//! The metrics of the gateway as a [`Source`] of the metrics page.

use super::table::*;
use crate::app::App;
use crate::live::MAX_VIEWERS;
use strandline_metrics::{Page, Source};

impl Source for App {
    fn gather(&self, page: &mut Page) {
        self.meters.http.gather(page);
        admission(self, page);
        let records = self.meters.records();
        page.add(&RECORDS, &[&"in"], records.written);
        page.add(&RECORDS, &[&"out"], records.read);
        page.add(&KEYS_FORGOTTEN, &[], self.idempotency.evicted());
        self.host.extensions.iter().for_each(|extension| extension.gather(page));
    }
}

fn admission(app: &App, page: &mut Page) {
    let config = &app.config;
    let in_use = app.admission.in_use();
    let uses = [
        (&IN_FLIGHT, "write", in_use.writes, config.max_inflight_requests),
        (&IN_FLIGHT, "read", in_use.reads, config.max_inflight_reads),
    ];
    for (metric, class, used, max) in uses {
        page.add(metric, &[&class], used);
        page.add(&IN_FLIGHT_MAX, &[&class], max);
    }
    page.add(&IN_FLIGHT_BYTES, &[], in_use.bytes);
    page.add(&IN_FLIGHT_BYTES_MAX, &[], config.max_inflight_bytes);
    for (reason, count) in app.admission.refusals() {
        page.add(&REFUSED, &[&reason], count);
    }
    let responses = app.admission.responses.usage();
    page.add(&RESPONSE_BYTES, &[], responses.bytes);
    page.add(&RESPONSE_BYTES_MAX, &[], responses.max_bytes);
    page.add(&MEMORY_WAITS, &[], responses.waits);
    page.add(&MEMORY_WAIT_SECONDS, &[], responses.waited.as_secs_f64());
    for (reason, count) in app.admission.closed.read() {
        page.add(&CONNECTIONS_CLOSED, &[&reason], count);
    }
    page.add(&CONNECTIONS, &[], config.max_connections.saturating_sub(app.connections.available_permits()));
    page.add(&CONNECTIONS_MAX, &[], config.max_connections);
    page.add(&STREAMS, &[], app.live.viewers());
    page.add(&STREAMS_MAX, &[], MAX_VIEWERS);
}
