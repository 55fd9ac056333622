//! The result of a load run, as JSON and as text. `ops/docs/operate/load-testing.md` documents the JSON fields, which
//! keep their names.

use super::engine::Measurement;
use super::machine::Machine;
use super::stats::{Point, Summary, distribution};
use crate::output::{grouped, human_bytes, human_ms};
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt::Write;

/// Seconds that the last responses may take after the end of the schedule before the rate counts as not
/// reached.
const LAST_RESPONSES_SECONDS: f64 = 0.25;

/// Parameters of the run.
#[derive(Clone, Debug, Serialize)]
pub struct Parameters {
    pub via: &'static str,
    /// The target of each request: the HTTP method and path, or the topic.
    pub target: String,
    pub addresses: Vec<String>,
    pub concurrency: usize,
    pub duration_seconds: f64,
    pub warmup_seconds: f64,
    pub record_bytes: u64,
    pub records_per_request: u64,
    /// Number of different keys; 0 for records without a key.
    pub keys: u64,
    pub acks: &'static str,
    pub threads: usize,
    pub heeds_retry_after: bool,
}

/// Requests by outcome. `scheduled = started + not_reached`, `started = acknowledged + refused + failed`.
#[derive(Clone, Debug, Serialize)]
pub struct Requests {
    /// Requests that were due after the warm-up; absent in a closed loop.
    pub scheduled: Option<u64>,
    pub started: u64,
    pub acknowledged: u64,
    /// Requests whose response was 429.
    pub refused: u64,
    pub failed: u64,
    /// Requests that were due and never started, because all connections were busy until the end.
    pub not_reached: u64,
    /// Acknowledged requests of the warm-up, which are in none of the other figures.
    pub warmup_acknowledged: u64,
}

/// CPU time after the warm-up.
#[derive(Clone, Debug, Serialize)]
pub struct Cpu {
    pub client_seconds: f64,
    /// Per started request.
    pub client_us_per_request: f64,
    /// All watched nodes together (`--data-dir`, `--pids`).
    pub cluster_seconds: Option<f64>,
    pub cluster_us_per_request: Option<f64>,
    pub cluster_memory_max_bytes: Option<u64>,
}

/// Distributions as `[share of all requests, milliseconds]`.
#[derive(Clone, Debug, Serialize)]
pub struct Distributions {
    pub latency: Vec<(f64, f64)>,
    pub refused: Vec<(f64, f64)>,
}

/// One step of `--find-limit`.
#[derive(Clone, Debug, Serialize)]
pub struct Step {
    /// Requests per second.
    pub asked: f64,
    pub acknowledged: f64,
    pub refused: u64,
    pub failed: u64,
    pub p50_ms: Option<f64>,
    pub p99_ms: Option<f64>,
    pub p999_ms: Option<f64>,
    pub holds: bool,
    /// Why the rate does not hold.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}

/// The result of `--find-limit`.
#[derive(Clone, Debug, Serialize)]
pub struct Limit {
    /// The highest rate that held; absent if none did.
    pub requests_per_second: Option<f64>,
    pub limit_p99_ms: f64,
    /// In the order in which the rates were tried.
    pub steps: Vec<Step>,
}

/// The complete result. With `--find-limit`, that of the highest rate that held.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    pub benchmark: &'static str,
    pub version: &'static str,
    /// RFC 3339, in UTC.
    pub started_at: String,
    pub machine: Machine,
    #[serde(flatten)]
    pub parameters: Parameters,
    /// `open`: requests were due at `rate_asked`, whatever happened. `closed` (`--rate max`): each request
    /// waited for the previous response.
    pub arrivals: &'static str,
    /// Requests per second.
    pub rate_asked: Option<f64>,
    pub interrupted: bool,
    pub seconds: f64,
    pub requests: Requests,
    /// Acknowledged requests per second.
    pub requests_per_second: f64,
    pub records_acknowledged: u64,
    pub records_per_second: f64,
    pub bytes_per_second: f64,
    /// From when a request was due to its acknowledgement.
    pub latency_ms: Option<Summary>,
    /// From when a request was due to its refusal.
    pub refused_latency_ms: Option<Summary>,
    /// From when a request was sent to its refusal.
    pub refused_service_ms: Option<Summary>,
    /// From when a request was due to when it was sent.
    pub send_lag_ms: Option<Summary>,
    pub errors: BTreeMap<String, u64>,
    /// Values of `Retry-After` in seconds, and how often each was sent.
    pub retry_after_seconds: BTreeMap<u64, u64>,
    pub cpu: Cpu,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<Limit>,
    pub distribution: Distributions,
    pub series: Vec<Point>,
}

impl Report {
    pub fn of(
        parameters: Parameters,
        rate: Option<f64>,
        started_at: String,
        measurement: Measurement,
    ) -> Report {
        let total = &measurement.total;
        let seconds = measurement.elapsed.as_secs_f64().max(1e-9);
        let records = total.acknowledged * parameters.records_per_request;
        let each = |seconds: f64| seconds * 1e6 / measurement.started.max(1) as f64;
        let client_seconds = measurement.client_cpu.as_secs_f64();
        let cluster_seconds = measurement.cluster_cpu.map(|cpu| cpu.as_secs_f64());
        Report {
            benchmark: "load",
            version: env!("CARGO_PKG_VERSION"),
            started_at,
            machine: Machine::this(),
            arrivals: if rate.is_some() { "open" } else { "closed" },
            rate_asked: rate,
            interrupted: measurement.interrupted,
            seconds,
            requests: Requests {
                scheduled: measurement.due,
                started: measurement.started,
                acknowledged: total.acknowledged,
                refused: total.refused,
                failed: total.failed,
                not_reached: measurement.due.map_or(0, |due| due.saturating_sub(measurement.started)),
                warmup_acknowledged: measurement.warmup_acknowledged,
            },
            requests_per_second: total.acknowledged as f64 / seconds,
            records_acknowledged: records,
            records_per_second: records as f64 / seconds,
            bytes_per_second: (records * parameters.record_bytes) as f64 / seconds,
            latency_ms: Summary::of(&total.latency),
            refused_latency_ms: Summary::of(&total.refused_latency),
            refused_service_ms: Summary::of(&total.refused_service),
            send_lag_ms: Summary::of(&total.lag),
            errors: total.errors.clone(),
            retry_after_seconds: total.retry_after.clone(),
            cpu: Cpu {
                client_seconds,
                client_us_per_request: each(client_seconds),
                cluster_seconds,
                cluster_us_per_request: cluster_seconds.map(each),
                cluster_memory_max_bytes: measurement
                    .points
                    .iter()
                    .filter_map(|p| p.cluster_memory_bytes)
                    .max(),
            },
            limit: None,
            distribution: Distributions {
                latency: distribution(&total.latency),
                refused: distribution(&total.refused_latency),
            },
            series: measurement.points,
            parameters,
        }
    }

    /// Judges this run as a step of a search, at the rate `asked` and with the highest p99 that is allowed.
    pub fn step(&self, asked: f64, limit_p99_ms: f64) -> Step {
        let latency = self.latency_ms.as_ref();
        let p99_ms = latency.map(|latency| latency.p99);
        // The last responses come after the last request was due. That is latency, which has its own limit, and
        // no lack of rate.
        let sending = self.parameters.duration_seconds.min(self.seconds);
        let reached =
            self.requests.acknowledged as f64 / (self.seconds - LAST_RESPONSES_SECONDS).max(sending);
        let why = if self.requests.refused > 0 {
            Some(format!("{} refused", grouped(self.requests.refused)))
        } else if self.requests.failed > 0 {
            Some(format!("{} failed", grouped(self.requests.failed)))
        } else if reached < asked * 0.99 {
            Some("the rate was not reached".to_owned())
        } else if p99_ms.is_none_or(|p99| p99 > limit_p99_ms) {
            Some(format!("p99 above {}", human_ms(limit_p99_ms)))
        } else {
            None
        };
        Step {
            asked,
            acknowledged: self.requests_per_second,
            refused: self.requests.refused,
            failed: self.requests.failed,
            p50_ms: latency.map(|latency| latency.p50),
            p99_ms,
            p999_ms: latency.map(|latency| latency.p999),
            holds: why.is_none(),
            why,
        }
    }

    /// The report as text.
    pub fn text(&self) -> String {
        let mut out = String::new();
        // Writing to a string does not fail.
        let _ = self.write_text(&mut out);
        out
    }

    fn write_text(&self, out: &mut String) -> std::fmt::Result {
        let Report { parameters: p, requests, .. } = self;
        writeln!(out, "load via {}: {}, {}", p.via, p.target, self.offered())?;
        writeln!(
            out,
            "throughput   {} requests/s, {} records/s, {}/s (for {:.1} s)",
            grouped(self.requests_per_second.round() as u64),
            grouped(self.records_per_second.round() as u64),
            human_bytes(self.bytes_per_second),
            self.seconds
        )?;
        write!(out, "requests     {} acknowledged", grouped(requests.acknowledged))?;
        if let Some(scheduled) = requests.scheduled {
            write!(out, " of {} due", grouped(scheduled))?;
        }
        for (count, what) in [
            (requests.refused, "refused (429)"),
            (requests.failed, "FAILED"),
            (requests.not_reached, "not reached: all connections were busy"),
        ] {
            if count > 0 {
                write!(out, ", {} {what}", grouped(count))?;
            }
        }
        writeln!(out)?;
        for (what, summary) in [
            ("latency", &self.latency_ms),
            ("send lag", &self.send_lag_ms),
            ("429 (due)", &self.refused_latency_ms),
            ("429 (sent)", &self.refused_service_ms),
        ] {
            if let Some(s) = summary {
                let [p50, p95, p99, p999, max] = [s.p50, s.p95, s.p99, s.p999, s.max].map(human_ms);
                writeln!(out, "{what:12} p50 {p50}, p95 {p95}, p99 {p99}, p99.9 {p999}, max {max}")?;
            }
        }
        for (kind, count) in &self.errors {
            writeln!(out, "error        {} × {kind}", grouped(*count))?;
        }
        if !self.retry_after_seconds.is_empty() {
            let all =
                self.retry_after_seconds.iter().map(|(s, count)| format!("{s} s × {}", grouped(*count)));
            writeln!(out, "Retry-After  {}", all.collect::<Vec<_>>().join(", "))?;
        }
        let cpu = &self.cpu;
        write!(
            out,
            "CPU          client {:.2} s, {:.1} µs per request",
            cpu.client_seconds, cpu.client_us_per_request
        )?;
        match (cpu.cluster_seconds, cpu.cluster_us_per_request) {
            (Some(seconds), Some(each)) => write!(out, "; nodes {seconds:.2} s, {each:.1} µs per request")?,
            _ => write!(out, " (add --data-dir or --pids for the nodes)")?,
        }
        if let Some(bytes) = cpu.cluster_memory_max_bytes {
            write!(out, ", at most {} resident", human_bytes(bytes as f64))?;
        }
        if let Some(limit) = &self.limit {
            writeln!(out)?;
            write!(out, "limit        ")?;
            match limit.requests_per_second {
                Some(rate) => write!(out, "{} requests/s", grouped(rate.round() as u64))?,
                None => write!(out, "no rate held")?,
            }
            write!(out, " (no 429, no error, 99 % reached, p99 ≤ {})", human_ms(limit.limit_p99_ms))?;
        }
        if self.interrupted {
            write!(out, "\ninterrupted; these are the results up to then")?;
        }
        Ok(())
    }

    /// Describes the load.
    pub fn offered(&self) -> String {
        let p = &self.parameters;
        let arrivals = match self.rate_asked {
            Some(rate) => format!("open loop at {} requests/s", grouped(rate.round() as u64)),
            None => "CLOSED LOOP (--rate max; latencies leave out the time that requests waited to be sent)"
                .to_owned(),
        };
        let records = match p.records_per_request {
            1 => format!("{} B", p.record_bytes),
            n => format!("{n} records of {} B", p.record_bytes),
        };
        let pauses = if p.heeds_retry_after { ", pausing for Retry-After" } else { "" };
        format!("{arrivals}, at most {} in flight{pauses}, {records} each", p.concurrency)
    }
}

#[cfg(test)]
pub mod tests;
