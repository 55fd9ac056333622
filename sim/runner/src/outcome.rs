//! Outcome of a run, as a child process reports it and as `--json` prints it.

use super::spec::RunSpec;
use super::verdict::Verdict;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use strandline_sim::faults::FaultKind;
use strandline_sim::run::{RunReport, WorkCounters};
use strandline_sim::world::Failure;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    pub commit: String,
    #[serde(flatten)]
    pub spec: RunSpec,
    pub verdict: Verdict,
    /// Name of the violated invariant.
    pub invariant: Option<String>,
    /// Description of the failure.
    pub what: Option<String>,
    pub simulated_us: u64,
    /// Wall time of the run alone, without starting its process.
    pub wall_us: u64,
    pub cpu_us: Option<u64>,
    pub size: Size,
    /// Time from the last fault until every partition had a leader, and until everything was in sync.
    pub leaders_us: u64,
    pub whole_us: u64,
    /// Count of each kind of fault, including zeros.
    pub faults: BTreeMap<String, u64>,
    pub work: BTreeMap<String, u64>,
    /// Hash of the trace in hexadecimal, and its number of lines.
    pub trace_hash: String,
    pub trace_lines: u64,
    /// After a failure: the last relevant events, oldest first.
    pub story: Vec<String>,
}

/// Size of a run, from which shrinking starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Size {
    pub nodes: usize,
    pub clients: usize,
    pub faults: usize,
}

impl Size {
    /// Upper bound of what any seed draws, for runs that ended without a report.
    const LARGEST: Size = Size { nodes: 7, clients: 16, faults: 256 };
}

impl Outcome {
    /// Fills in what the run's report contains.
    pub fn of(spec: RunSpec, report: &RunReport) -> Outcome {
        let (invariant, what) = match &report.failure {
            None => (None, None),
            Some(Failure::Safety(violation) | Failure::Liveness(violation)) => {
                (Some(violation.invariant.to_owned()), Some(violation.what.clone()))
            }
            Some(Failure::Crash(what) | Failure::NotProvoked(what)) => (None, Some(what.clone())),
        };
        Outcome {
            verdict: Verdict::of(report.failure.as_ref()),
            invariant,
            what,
            simulated_us: report.ended_us,
            leaders_us: report.recovery.leaders_us,
            whole_us: report.recovery.whole_us,
            faults: report.faults.iter().map(|(kind, count)| (kind.name().to_owned(), count)).collect(),
            work: work_by_name(&report.work).into_iter().map(|(name, n)| (name.to_owned(), n)).collect(),
            trace_hash: format!("{:016x}", report.trace.0),
            trace_lines: report.trace.1,
            ..Outcome::empty(spec)
        }
    }

    /// Outcome of a run whose process ended without a report.
    pub fn without_report(spec: RunSpec, verdict: Verdict, what: String, story: Vec<String>) -> Outcome {
        Outcome { verdict, what: Some(what), story, size: Size::LARGEST, ..Outcome::empty(spec) }
    }

    fn empty(spec: RunSpec) -> Outcome {
        Outcome {
            commit: super::COMMIT.to_owned(),
            spec,
            verdict: Verdict::Fine,
            invariant: None,
            what: None,
            simulated_us: 0,
            wall_us: 0,
            cpu_us: None,
            size: Size::default(),
            leaders_us: 0,
            whole_us: 0,
            faults: FaultKind::ALL.iter().map(|kind| (kind.name().to_owned(), 0)).collect(),
            work: WORK.iter().map(|name| ((*name).to_owned(), 0)).collect(),
            trace_hash: String::new(),
            trace_lines: 0,
            story: Vec::new(),
        }
    }

    /// Command that replays the run.
    pub fn command(&self) -> String {
        self.spec.command("run")
    }

    /// Verdict and invariant: failures that share both probably have the same cause.
    pub fn kind_of_failure(&self) -> (Verdict, Option<&str>) {
        (self.verdict, self.invariant.as_deref())
    }
}

/// Defines the names of the work counters. A counter that the list lacks is a compile error.
macro_rules! counters {
    ($($field:ident: $name:literal,)*) => {
        /// Names of the work counters in the order of reports.
        pub const WORK: [&str; [$($name),*].len()] = [$($name),*];

        fn work_by_name(work: &WorkCounters) -> [(&'static str, u64); WORK.len()] {
            let WorkCounters { $($field),* } = *work;
            [$(($name, $field)),*]
        }
    };
}

counters! {
    sent: "sent",
    acknowledged: "acknowledged",
    failed: "failed",
    unknown: "unknown",
    read: "read",
    commits: "commits",
    rebalances: "rebalances",
    kafka_acknowledged: "kafka acknowledged",
    kafka_read: "kafka read",
    kafka_commits: "kafka commits",
    kafka_rebalances: "kafka rebalances",
    http_acknowledged: "http acknowledged",
    http_read: "http read",
    access_changes: "access changes",
    access_served: "access served",
    access_refused: "access refused",
    schemas_registered: "schemas registered",
    schemas_read: "schemas read",
    schemas_deleted: "schemas deleted",
    schema_ids_refused: "schema ids refused",
    transactions_committed: "transactions committed",
    transactions_aborted: "transactions aborted",
    transactions_refused: "transactions refused",
    transactions_unknown: "transactions unknown",
    transactions_abandoned: "transactions abandoned",
    transactions_late: "late requests",
    committed_read: "committed read",
    copied: "copied",
    jobs_written: "jobs written",
    jobs_sdk: "jobs by sdk",
    jobs_kafka: "jobs by kafka",
    jobs_http: "jobs by http",
    jobs_accepted: "jobs accepted",
    jobs_released: "jobs released",
    jobs_rejected: "jobs rejected",
    locks_renewed: "locks renewed",
    decisions_refused: "decisions refused",
    decisions_unknown: "decisions unknown",
    bucket_puts: "bucket puts",
    bucket_gets: "bucket gets",
    bucket_deletes: "bucket deletes",
    lookups: "lookups by time",
}

#[cfg(test)]
pub mod samples {
    use super::*;
    use crate::spec::Shape;
    use strandline_sim::faults::FaultCounters;
    use strandline_sim::invariants::Violation;
    use strandline_sim::run::Recovery;

    pub fn spec(seed: u64) -> RunSpec {
        let shape = Shape {
            scenario: None,
            seconds: 60,
            max_nodes: None,
            max_clients: None,
            max_faults: None,
            dense: false,
            no_kafka: false,
            transactions: None,
            recover_within: 60,
        };
        RunSpec { seed, shape }
    }

    /// A run of one simulated minute with two crashes, which took three seconds.
    pub fn report(failure: Option<Failure>) -> RunReport {
        let mut faults = FaultCounters::default();
        faults.count(FaultKind::Crash);
        faults.count(FaultKind::Crash);
        let work =
            WorkCounters { sent: 10, acknowledged: 7, failed: 1, unknown: 2, read: 5, ..Default::default() };
        let recovery = Recovery { leaders_us: 1_500_000, whole_us: 4_000_000 };
        RunReport { failure, ended_us: 60_000_000, faults, work, recovery, trace: (0xab, 12) }
    }

    pub fn outcome(seed: u64, failure: Option<Failure>) -> Outcome {
        let cpu_us = Some(2_000_000);
        Outcome { wall_us: 3_000_000, cpu_us, ..Outcome::of(spec(seed), &report(failure)) }
    }

    pub fn safety() -> Option<Failure> {
        Some(Failure::Safety(Violation {
            invariant: "I1-durability",
            what: "attempt 5 of t-3 is gone".into(),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outcome_round_trips_through_json() {
        let outcome = samples::outcome(7, samples::safety());
        let json = serde_json::to_string(&outcome).unwrap();
        assert!(!json.contains('\n'));
        assert_eq!(serde_json::from_str::<Outcome>(&json).unwrap(), outcome);
    }

    #[test]
    fn an_outcome_has_the_values_of_the_report() {
        let outcome = samples::outcome(7, samples::safety());
        assert_eq!(outcome.kind_of_failure(), (Verdict::Safety, Some("I1-durability")));
        assert_eq!((outcome.faults["crash"], outcome.faults["bit rot"]), (2, 0));
        assert_eq!((outcome.work["acknowledged"], outcome.work["rebalances"]), (7, 0));
        assert_eq!(outcome.trace_hash, "00000000000000ab");
        assert_eq!(outcome.faults.len(), FaultKind::ALL.len());
    }
}
