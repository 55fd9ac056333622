//! Executes one run in this process.

use super::cli::Run;
use super::outcome::Outcome;
use super::stopwatch::{Stopwatch, cpu_time, micros};
use super::story::Story;
use super::timeline::Timeline;
use parking_lot::Mutex;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use strandline_sim::faults::links::FaultId;
use strandline_sim::faults::{FaultCounters, FaultKind};
use strandline_sim::history::Event;
use strandline_sim::run::{Recovery, RunOptions, RunReport, WorkCounters, run};
use strandline_sim::trace::{Detail, LogLines, Trace};
use strandline_sim::watch::Watcher;
use strandline_sim::world::{Failure, World};
use tracing_subscriber::EnvFilter;

/// Log filter for the broker and the SDK. openraft is off because it logs times of the machine's clock, which
/// differ between runs.
const LOG_LINES: &str = "warn,strandline=debug,openraft=off";

/// # Errors
/// A file named on the command line cannot be written.
pub fn carry_out(command: &Run) -> io::Result<Outcome> {
    let spec = command.spec();
    let trace = trace_of(command)?;
    let panics = watch_panics(trace.clone());
    let mut watchers =
        Watchers { story: Story::default(), timeline: command.timeline.is_some().then(Timeline::default) };
    let options = RunOptions {
        seed: spec.seed,
        scenario: spec.shape.scenario.clone(),
        faulty_for: spec.faulty_for(),
        trace: trace.clone(),
        recovers_within: spec.recovers_within(),
        dense: spec.shape.dense,
        limits: spec.limits(),
    };
    let stopwatch = Stopwatch::start();
    let cpu_before = cpu_time(std::process::id());
    let ran = catch_unwind(AssertUnwindSafe(|| run(options, &mut watchers)));
    let wall = stopwatch.elapsed();
    let cpu_after = cpu_time(std::process::id());
    trace.finish()?;

    let panics = panics.lock().clone();
    let mut report = ran.unwrap_or_else(|_| RunReport {
        failure: None,
        ended_us: trace.now_us(),
        faults: FaultCounters::default(),
        work: WorkCounters::default(),
        recovery: Recovery::default(),
        trace: trace.hash(),
    });
    // Includes panics of detached tasks, which would not end the run on their own.
    if let (None, Some(panic)) = (&report.failure, panics.first()) {
        report.failure = Some(Failure::Crash(panic.clone()));
    }
    let mut outcome = Outcome::of(spec, &report);
    outcome.wall_us = micros(wall);
    outcome.cpu_us = cpu_before.zip(cpu_after).map(|(before, after)| micros(after.saturating_sub(before)));
    outcome.size = watchers.story.size();
    if let Some(what) = &outcome.what {
        outcome.story = watchers.story.relevant_events(what, &trace.recent());
        outcome.story.extend(panics);
    }
    if let (Some(path), Some(timeline)) = (&command.timeline, watchers.timeline) {
        super::write_file(path, &timeline.page(&outcome))?;
    }
    Ok(outcome)
}

fn trace_of(command: &Run) -> io::Result<Trace> {
    let everything = command.trace.is_some() || command.full_hash;
    let mut trace = Trace::new(if everything { Detail::Everything } else { Detail::Notes });
    if let Some(path) = &command.trace {
        let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
        trace = trace.to_file(path).map_err(named)?;
    }
    if everything {
        tracing_subscriber::fmt()
            .with_ansi(false)
            .without_time()
            .with_env_filter(EnvFilter::new(LOG_LINES))
            .with_writer(LogLines(trace.clone()))
            .init();
    }
    Ok(trace)
}

/// Collects all panics from here on, with their location; they are printed to standard error as usual. Also
/// flushes the trace, because a second panic in a destructor would abort the process.
fn watch_panics(trace: Trace) -> Arc<Mutex<Vec<String>>> {
    let panics: Arc<Mutex<Vec<String>>> = Arc::default();
    let seen = panics.clone();
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        usual(panic);
        trace.write_out();
        let mut seen = seen.lock();
        // One panic may cause endless others; the first ones show the cause.
        if seen.len() < 10 {
            seen.push(panic.to_string());
        }
    }));
    panics
}

struct Watchers {
    story: Story,
    timeline: Option<Timeline>,
}

impl Watcher for Watchers {
    fn step(&mut self, world: &World) {
        self.story.step(world);
        if let Some(timeline) = &mut self.timeline {
            timeline.step(world);
        }
    }

    fn event(&mut self, event: &Event) {
        self.story.event(event);
        if let Some(timeline) = &mut self.timeline {
            timeline.event(event);
        }
    }

    fn fault(&mut self, fault: FaultId, at_us: u64, kind: FaultKind, what: &str) {
        self.story.fault(fault, at_us, kind, what);
        if let Some(timeline) = &mut self.timeline {
            timeline.fault(fault, at_us, kind, what);
        }
    }

    fn fault_is_over(&mut self, fault: FaultId, at_us: u64) {
        self.story.fault_is_over(fault, at_us);
        if let Some(timeline) = &mut self.timeline {
            timeline.fault_is_over(fault, at_us);
        }
    }
}
