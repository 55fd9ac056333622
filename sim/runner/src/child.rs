//! Runs each seed in its own process. Task ids come from a process-wide counter, so a run is
//! reproducible only in a new process. A crash also ends only its own run.

use super::outcome::Outcome;
use super::spec::RunSpec;
use super::stopwatch::cpu_time;
use super::verdict::Verdict;
use std::collections::VecDeque;
use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, Read};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

/// Last lines of a child's standard error that are kept, and the length to which each is cut.
const LAST_LINES: usize = 40;
const LINE_BYTES: u64 = 2_000;
/// Most bytes read from a child's standard output. A report has a few kilobytes.
const REPORT_BYTES: u64 = 16 << 20;
/// Interval between checks of a child's deadline.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// Additional output of a run.
#[derive(Clone, Debug, Default)]
pub struct ExtraOutputs {
    pub full_hash: bool,
    pub trace: Option<PathBuf>,
    pub timeline: Option<PathBuf>,
}

/// Runs `spec` in a new process and waits for its end, or kills it when its [`TimeUsage`] reaches `deadline`.
pub fn carry_out(spec: &RunSpec, extras: &ExtraOutputs, deadline: Duration) -> Outcome {
    let mut args: Vec<OsString> = vec!["run".into(), "--json".into()];
    args.extend(spec.args().into_iter().map(OsString::from));
    if extras.full_hash {
        args.push("--full-hash".into());
    }
    for (option, path) in [("--trace", &extras.trace), ("--timeline", &extras.timeline)] {
        if let Some(path) = path {
            args.extend([OsString::from(option), path.clone().into_os_string()]);
        }
    }
    let output = std::env::current_exe().and_then(|program| {
        let mut command = Command::new(program);
        command.args(args);
        finish(&mut command, deadline)
    });
    match output {
        Ok(output) => judge(spec, output, deadline),
        Err(error) => {
            let what = format!("the run's process could not be started: {error}");
            Outcome::without_report(spec.clone(), Verdict::Crash, what, Vec::new())
        }
    }
}

/// Output and exit status of a process.
#[derive(Debug)]
struct ProcessOutput {
    stdout: Vec<u8>,
    /// The last lines of standard error.
    last_lines: Vec<String>,
    /// `exit status: 101`, `signal: 6 (SIGABRT) (core dumped)`
    status: String,
    in_time: bool,
}

fn judge(spec: &RunSpec, output: ProcessOutput, deadline: Duration) -> Outcome {
    if !output.in_time {
        let what = format!("still running after {deadline:?} of CPU time, or blocked for that long; killed");
        return Outcome::without_report(spec.clone(), Verdict::Deadline, what, output.last_lines);
    }
    match serde_json::from_slice::<Outcome>(&output.stdout) {
        Ok(outcome) if outcome.spec == *spec => outcome,
        _ => {
            let what = format!("the run's process ended without a report ({})", output.status);
            Outcome::without_report(spec.clone(), Verdict::Crash, what, output.last_lines)
        }
    }
}

/// Runs `command` to its end, or kills it at the deadline.
fn finish(command: &mut Command, deadline: Duration) -> io::Result<ProcessOutput> {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child: Child = command.spawn()?;
    let stdout = child.stdout.take().expect("it is piped");
    let stderr = child.stderr.take().expect("it is piped");
    let (over, is_over) = mpsc::channel();
    std::thread::scope(|scope| {
        let report = scope.spawn(move || {
            let mut bytes = Vec::new();
            // An unreadable report is treated like a missing one.
            let _ = stdout.take(REPORT_BYTES).read_to_end(&mut bytes);
            // Standard output closes when the process ends.
            let _ = over.send(());
            bytes
        });
        let last_lines = scope.spawn(move || last_lines(stderr));
        let in_time = ends_in_time(&child, &is_over, deadline);
        if !in_time {
            child.kill()?;
        }
        let status = child.wait()?;
        Ok(ProcessOutput {
            stdout: report.join().expect("it does not panic"),
            last_lines: last_lines.join().expect("it does not panic"),
            status: status.to_string(),
            in_time,
        })
    })
}

fn ends_in_time(child: &Child, is_over: &Receiver<()>, deadline: Duration) -> bool {
    let mut usage = TimeUsage::default();
    while is_over.recv_timeout(CHECK_EVERY) == Err(RecvTimeoutError::Timeout) {
        usage.update(cpu_time(child.id()).unwrap_or_default());
        if usage.reaches(deadline) {
            return false;
        }
    }
    true
}

/// The time that counts towards a child's deadline. An endless loop uses CPU time, and a deadlock uses none at all. A
/// child that only has to share its core does neither, so the machine's load does not decide a verdict.
///
/// On a system that does not report CPU time, every child seems to be blocked, so its real time counts.
#[derive(Debug, Default)]
struct TimeUsage {
    cpu: Duration,
    /// Time since `cpu` last grew.
    blocked: Duration,
}

impl TimeUsage {
    /// Records the child's CPU time at one check.
    fn update(&mut self, cpu: Duration) {
        if cpu > self.cpu {
            self.cpu = cpu;
            self.blocked = Duration::ZERO;
        } else {
            self.blocked += CHECK_EVERY;
        }
    }

    fn reaches(&self, deadline: Duration) -> bool {
        self.cpu >= deadline || self.blocked >= deadline
    }
}

fn last_lines(from: impl Read) -> Vec<String> {
    let mut from = BufReader::new(from);
    let mut lines = VecDeque::new();
    let mut line = Vec::new();
    while from.by_ref().take(LINE_BYTES).read_until(b'\n', &mut line).is_ok_and(|read| read > 0) {
        if lines.len() == LAST_LINES {
            lines.pop_front();
        }
        lines.push_back(String::from_utf8_lossy(&line).trim_end().to_owned());
        line.clear();
    }
    lines.into()
}

#[cfg(test)]
mod tests {
    use super::super::outcome::samples;
    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    fn shell(script: &str, deadline: Duration) -> Outcome {
        let output = finish(Command::new("sh").args(["-c", script]), deadline).unwrap();
        judge(&samples::spec(3), output, deadline)
    }

    #[test]
    fn a_report_is_returned_unchanged() {
        let expected = samples::outcome(3, samples::safety());
        let json = serde_json::to_string(&expected).unwrap().replace('\'', "");
        assert_eq!(shell(&format!("echo noise >&2; echo '{json}'; exit 1"), LONG), expected);
    }

    #[test]
    fn a_child_killed_by_a_signal_is_a_crash_with_its_seed_and_last_output() {
        let outcome = shell("echo one >&2; echo two >&2; kill -9 $$", LONG);
        assert_eq!((outcome.verdict, outcome.spec.seed), (Verdict::Crash, 3));
        assert!(outcome.what.unwrap().contains("signal: 9"));
        assert_eq!(outcome.story, ["one", "two"]);
    }

    #[test]
    fn a_report_of_another_run_or_without_valid_json_is_a_crash() {
        let other = serde_json::to_string(&samples::outcome(4, None)).unwrap();
        assert_eq!(shell(&format!("echo '{other}'"), LONG).verdict, Verdict::Crash);
        assert_eq!(shell("echo fine", LONG).verdict, Verdict::Crash);
        assert_eq!(shell("exit 0", LONG).verdict, Verdict::Crash);
    }

    #[test]
    fn a_child_that_blocks_or_loops_is_killed_at_its_deadline() {
        for script in ["exec sleep 1000", "while :; do :; done"] {
            assert_eq!(shell(script, Duration::from_millis(300)).verdict, Verdict::Deadline, "{script}");
        }
    }

    #[test]
    fn a_child_on_a_busy_machine_gets_all_its_cpu_time() {
        let mut usage = TimeUsage::default();
        // The child gets one millisecond in two checks, so it runs for hours of real time.
        for check in 0..2 * LONG.as_millis() as u64 {
            usage.update(Duration::from_millis(check / 2));
            assert!(!usage.reaches(LONG), "{usage:?}");
        }
        usage.update(LONG);
        assert!(usage.reaches(LONG));
    }

    #[test]
    fn only_the_last_lines_are_kept_and_none_is_too_long() {
        let text = (0..100).map(|n| format!("{n}\n")).collect::<String>();
        let lines = last_lines(text.as_bytes());
        assert_eq!((lines.len(), lines[0].as_str(), lines[39].as_str()), (LAST_LINES, "60", "99"));
        assert_eq!(
            last_lines([b'x'; 3_000].as_slice()).iter().map(String::len).collect::<Vec<_>>(),
            [2_000, 1_000]
        );
    }
}
