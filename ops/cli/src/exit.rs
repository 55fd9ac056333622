//! Exit codes, and [`Failure`], the error that carries one. Every failure gets its exit code here;
//! `strandline --help` prints [`HELP`].

use serde_json::json;
use std::fmt::Display;
use std::path::Path;
use std::process::ExitCode;
use strandline_backup::Cause;
use strandline_client::schemas::code;
use strandline_client::{Error, ErrorCode, ErrorKind};
use strandline_node::RunError;
use strandline_operations::{OperationCause, OperationError};

/// Exit code of a command. Scripts rely on the numbers, so they never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// Any failure without its own code.
    Failure = 1,
    /// The command line or a configuration value is wrong; nothing was done.
    Usage = 2,
    NotFound = 3,
    /// No node responded in time, or the cluster has no leader: nothing was done, try again.
    Unreachable = 4,
    /// The operation may or may not have taken effect.
    OutcomeUnknown = 5,
    /// The cluster refused the request; nothing was done.
    Refused = 6,
    /// The node was removed from its cluster (`strandline serve`); starting it again does not help.
    Removed = 7,
    /// `strandline cluster doctor` has found something that needs attention soon, a backup lacks partitions that could
    /// not be read, a node cannot be stopped without harm, a checked schema is not compatible, an import or a
    /// restore has left out schemas, something is in the way of a move, the copy of a partition has stopped,
    /// the cluster differs from a file, an export is incomplete,
    /// an imported configuration has open points, produced events are rejected, or dead letters were not sent again.
    Warning = 8,
    /// `strandline cluster doctor` has found something that needs attention now.
    Critical = 9,
    /// Interrupted (SIGINT) before the end.
    Interrupted = 130,
}

/// The section about exit codes in `strandline --help`. Its lines fit 80 columns, or clap would wrap them again.
pub const HELP: &str = "\
Exit codes:
    0  success
    1  failure
    2  the command line or a configuration value is wrong; nothing was done (a
       node: also if its data directory is a copy that another process has
       replaced)
    3  the topic, group, node, offset, schema or link does not exist
    4  no node responded in time, or the cluster has no leader; nothing was
       done, try again
    5  outcome unknown: the operation may or may not have taken effect
    6  refused by the cluster (exists already, too few replicas, not empty, …);
       nothing was done
    7  the node was removed from its cluster; starting it again does not help
    8  `strandline cluster doctor` has warnings, `cluster backup` could not
       read some partitions, `cluster restore` or `schema import` left
       something out, `cluster can-stop`, `schema check` or `migrate check`
       says no, a link has stopped copying a partition, the ingest pipeline
       rejects events of `produce`, `apply --dry-run` has found differences,
       `export` is incomplete, or `config import` or `queue redrive` has
       left something to do
    9  `strandline cluster doctor` has critical findings
   70  the node stopped because a disk operation failed; it recovers at its
       next start
  130  interrupted";

impl Exit {
    /// Name of the code in the output of `--json`.
    fn name(self) -> &'static str {
        match self {
            Exit::Failure => "failure",
            Exit::Usage => "usage",
            Exit::NotFound => "not_found",
            Exit::Unreachable => "unreachable",
            Exit::OutcomeUnknown => "outcome_unknown",
            Exit::Refused => "refused",
            Exit::Removed => "removed",
            Exit::Warning => "warning",
            Exit::Critical => "critical",
            Exit::Interrupted => "interrupted",
        }
    }
}

/// The failure of a command: what happened and, where possible, what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub exit: Exit,
    pub message: String,
    pub hint: Option<String>,
    /// The reader closed the pipe (`strandline consume … | head`). This is a normal end and not reported.
    reader_closed: bool,
}

impl Failure {
    pub fn new(exit: Exit, message: impl Display) -> Self {
        Failure { exit, message: message.to_string(), hint: None, reader_closed: false }
    }

    pub fn usage(message: impl Display) -> Self {
        Failure::new(Exit::Usage, message)
    }

    pub fn interrupted(message: impl Display) -> Self {
        Failure::new(Exit::Interrupted, message)
    }

    /// Puts what could not be done before the message.
    pub fn context(self, what: impl Display) -> Self {
        Failure { message: format!("{what}: {}", self.message), ..self }
    }

    /// Replaces the message by a more specific one.
    pub fn with_message(self, message: impl Display) -> Self {
        Failure { message: message.to_string(), ..self }
    }

    pub fn with_exit(self, exit: Exit) -> Self {
        Failure { exit, ..self }
    }

    pub fn hint(mut self, hint: impl Display) -> Self {
        self.hint = Some(hint.to_string());
        self
    }

    /// A failed operation on a file or directory: "cannot `verb` `path`: `error`".
    pub fn file(verb: &str, path: &Path, error: &std::io::Error) -> Self {
        Failure::new(Exit::Failure, format_args!("cannot {verb} {}: {error}", path.display()))
    }

    /// A failure to write to standard output.
    pub fn output(error: &std::io::Error) -> Self {
        let mut failure = Failure::new(Exit::Failure, format_args!("cannot write the output: {error}"));
        failure.reader_closed = error.kind() == std::io::ErrorKind::BrokenPipe;
        failure
    }

    /// Prints the failure to standard error and returns the exit code.
    pub fn report(&self, json: bool) -> ExitCode {
        if self.reader_closed {
            return ExitCode::SUCCESS;
        }
        let text = if json {
            let error = json!({
                "code": self.exit as u8, "kind": self.exit.name(), "message": self.message, "hint": self.hint,
            });
            format!("{}\n", json!({ "error": error }))
        } else {
            let hint = self.hint.iter().map(|hint| format!("  hint: {hint}\n")).collect::<String>();
            format!("error: {}\n{hint}", self.message.replace('\n', "\n       "))
        };
        self.write(&text)
    }

    /// Prints the failure as the last line of a node's log in JSON, and returns the exit code.
    pub fn log(&self) -> ExitCode {
        let line = json!({
            "timestamp": format!("{:.6}", jiff::Timestamp::now()), "level": "ERROR", "message": self.message,
            "hint": self.hint, "exit_code": self.exit as u8, "target": "strandline",
        });
        self.write(&format!("{line}\n"))
    }

    fn write(&self, text: &str) -> ExitCode {
        crate::logging::writer::write_error(text);
        ExitCode::from(self.exit as u8)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let exit = exit_of(&error);
        let failure = Failure::new(exit, &error);
        match exit {
            // The cluster runs, and the message has the remedy.
            Exit::Unreachable if error.is_advertised_address_unreachable() => failure,
            Exit::Unreachable if error.code().or(error.last_broker_error()).is_none() => failure.hint(
                "start a cluster on this machine with `strandline dev`, or name the nodes of another one with \
                 --bootstrap or STRANDLINE_BOOTSTRAP",
            ),
            Exit::Failure if *error.kind() == ErrorKind::Protocol => failure.hint(
                "--bootstrap takes the gRPC addresses of nodes (--listen-grpc, port 7070 by default), not those of their \
                 listeners for other nodes (port 7170), Kafka clients (9092) or HTTP (8080)",
            ),
            Exit::OutcomeUnknown => failure.hint("the operation may have taken effect; check before you repeat it"),
            Exit::NotFound if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
                failure.hint("`strandline topic list` shows the topics that exist")
            }
            Exit::NotFound if error.code() == Some(ErrorCode::GroupNotFound) => {
                failure.hint("`strandline group list` and `strandline queue list` show the groups that exist")
            }
            Exit::NotFound if error.code() == Some(ErrorCode::NodeNotFound) => {
                failure.hint("`strandline cluster status` shows the nodes that exist")
            }
            Exit::NotFound if error.registry_code() == Some(code::SUBJECT_NOT_FOUND) => {
                failure.hint("`strandline schema list --deleted` shows the subjects that exist")
            }
            _ if error.registry_code() == Some(code::STILL_REFERENCED) => {
                failure.hint("`strandline schema describe SUBJECT --version N` lists the schemas that refer to it")
            }
            _ if *error.kind() == ErrorKind::Authentication && error.message().contains("session") => {
                failure.hint("run `strandline login` for a new session")
            }
            _ if *error.kind() == ErrorKind::Authentication => failure.hint(
                "`strandline --help` lists the options for authentication and encryption; `strandline \
                 user whoami` tests them",
            ),
            _ => match error.code().or(error.last_broker_error()).and_then(advice) {
                Some(advice) => failure.hint(advice),
                None => failure,
            },
        }
    }
}

impl From<strandline_backup::Failure> for Failure {
    fn from(strandline_backup::Failure { cause, message, hint }: strandline_backup::Failure) -> Self {
        let failure = match cause {
            Cause::Cluster(error) => Failure::from(*error).with_message(message),
            Cause::Usage => Failure::usage(message),
            Cause::NotFound => Failure::new(Exit::NotFound, message),
            Cause::Unreachable => Failure::new(Exit::Unreachable, message),
            Cause::Refused => Failure::new(Exit::Refused, message),
            Cause::Other => Failure::new(Exit::Failure, message),
        };
        Failure { hint: hint.or(failure.hint), ..failure }
    }
}

impl From<OperationError> for Failure {
    fn from(OperationError { cause, message, hint }: OperationError) -> Self {
        let failure = match cause {
            OperationCause::Cluster(error) => Failure::from(error).with_message(message),
            OperationCause::Invalid => Failure::usage(message),
            OperationCause::Refused => Failure::new(Exit::Refused, message),
            OperationCause::Unfinished => Failure::new(Exit::Failure, message),
        };
        Failure { hint: hint.or(failure.hint), ..failure }
    }
}

/// Advice for errors whose message only states a fact.
fn advice(code: ErrorCode) -> Option<&'static str> {
    Some(match code {
        ErrorCode::RecordTooLarge => {
            "to allow larger records, run `strandline topic alter TOPIC --config max.message.bytes=BYTES`"
        }
        ErrorCode::NotEnoughReplicas => {
            "start the missing nodes (`strandline cluster status` shows them), or lower the topic's min.insync.replicas"
        }
        ErrorCode::StorageFull => {
            "free space on the node's disk, or shorten the retention of a topic; the node then accepts records automatically"
        }
        ErrorCode::TopicExists => {
            "`strandline topic describe TOPIC` shows the topic, `strandline topic alter TOPIC` changes it"
        }
        ErrorCode::InvalidReplicationFactor => {
            "start more nodes (`strandline cluster status` shows which are up), or ask for fewer replicas"
        }
        ErrorCode::LeaderNotAvailable => {
            "start the nodes that hold the partition (`strandline topic describe TOPIC` shows them); if their data is lost, \
             `strandline topic elect-leader TOPIC --unclean` shows what the others lack, and elects one if you accept the \
             loss"
        }
        ErrorCode::NotCoordinator
        | ErrorCode::CoordinatorLoading
        | ErrorCode::ClusterNotReady
        | ErrorCode::RequestTimedOut
        | ErrorCode::OutcomeUnknown => {
            "a majority of the nodes must be up, and one that can lead the partition; `strandline cluster status` shows \
             which are"
        }
        ErrorCode::GroupNotEmpty => {
            "stop the group's members first (`strandline group describe GROUP` shows them)"
        }
        _ => return None,
    })
}

fn exit_of(error: &Error) -> Exit {
    if error.may_have_happened() {
        return Exit::OutcomeUnknown;
    }
    if let Some(exit) = error.registry_code().and_then(exit_of_registry_code) {
        return exit;
    }
    match error.kind() {
        ErrorKind::Broker(code) => exit_of_code(*code),
        ErrorKind::Indeterminate => Exit::Unreachable,
        // A broker responded until the end, and refused the request each time.
        ErrorKind::TimedOut
            if error.last_broker_error().is_some_and(|code| exit_of_code(code) == Exit::Refused) =>
        {
            Exit::Refused
        }
        ErrorKind::Connection | ErrorKind::TimedOut => Exit::Unreachable,
        ErrorKind::RecordTooLarge | ErrorKind::Authentication => Exit::Refused,
        ErrorKind::Invalid => Exit::Usage,
        ErrorKind::OffsetOutOfRange { .. } | ErrorKind::NoOffset(_) => Exit::NotFound,
        _ => Exit::Failure,
    }
}

/// Exit code for those errors of the schema registry that are more than a refusal.
fn exit_of_registry_code(number: u32) -> Option<Exit> {
    match number {
        code::SUBJECT_NOT_FOUND
        | code::VERSION_NOT_FOUND
        | code::SCHEMA_NOT_FOUND
        | code::SUBJECT_DELETED
        | code::VERSION_DELETED => Some(Exit::NotFound),
        code::INVALID_SCHEMA
        | code::INVALID_VERSION
        | code::INVALID_COMPATIBILITY
        | code::INVALID_MODE
        | code::INVALID_SUBJECT
        | code::INVALID_RULE_SET => Some(Exit::Usage),
        _ => None,
    }
}

/// Exit code for a broker's error when the SDK guarantees that nothing happened. Codes that usually leave the
/// outcome open then come from operations that change nothing, such as reads.
fn exit_of_code(code: ErrorCode) -> Exit {
    match code {
        ErrorCode::UnknownTopicOrPartition
        | ErrorCode::OffsetOutOfRange
        | ErrorCode::GroupNotFound
        | ErrorCode::NodeNotFound => Exit::NotFound,
        ErrorCode::LeaderNotAvailable
        | ErrorCode::NotLeader
        | ErrorCode::OffsetNotAvailable
        | ErrorCode::NotCoordinator
        | ErrorCode::CoordinatorLoading
        | ErrorCode::ClusterNotReady
        | ErrorCode::ShuttingDown
        | ErrorCode::StorageError
        | ErrorCode::Throttled
        | ErrorCode::RequestTimedOut
        | ErrorCode::OutcomeUnknown => Exit::Unreachable,
        ErrorCode::InvalidConfig => Exit::Usage,
        ErrorCode::NotEnoughReplicas
        | ErrorCode::StorageFull
        | ErrorCode::RecordTooLarge
        | ErrorCode::InvalidRecord
        | ErrorCode::TopicExists
        | ErrorCode::InvalidTopic
        | ErrorCode::InvalidPartitions
        | ErrorCode::InvalidReplicationFactor
        | ErrorCode::InvalidRequest
        | ErrorCode::GroupNotEmpty
        | ErrorCode::InvalidSessionTimeout
        | ErrorCode::InconsistentGroupProtocol
        | ErrorCode::FencedInstanceId
        | ErrorCode::ProducerFenced
        | ErrorCode::AccessDenied
        | ErrorCode::Rejected => Exit::Refused,
        _ => Exit::Failure,
    }
}

/// Keeps clap's message and drops the usage text after it.
impl From<clap::Error> for Failure {
    fn from(error: clap::Error) -> Self {
        let text = error.render().to_string();
        let message = text.split("\n\nUsage:").next().unwrap_or(&text);
        let message = message.split("\n\nFor more information").next().unwrap_or(message).trim();
        Failure::usage(message.trim_start_matches("error: ")).hint("--help explains the command")
    }
}

impl From<RunError> for Failure {
    fn from(error: RunError) -> Self {
        let exit = match &error {
            // Supervisors start a node again after other codes.
            RunError::Config(_) | RunError::IdentityConflict(_) | RunError::WrongDirectory(_) => Exit::Usage,
            RunError::WipedNode { .. }
            | RunError::JoinRefused(_)
            | RunError::WrongCluster { .. }
            | RunError::Refused(_) => Exit::Refused,
            RunError::Removed { .. } => Exit::Removed,
            RunError::Storage(_) | RunError::Listen { .. } | RunError::Raft(_) | RunError::Stopped => {
                Exit::Failure
            }
        };
        Failure::new(exit, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_lists_every_code() {
        for exit in [
            Exit::Failure,
            Exit::Usage,
            Exit::NotFound,
            Exit::Unreachable,
            Exit::OutcomeUnknown,
            Exit::Refused,
            Exit::Removed,
            Exit::Interrupted,
        ] {
            let number = format!("{:>5}  ", exit as u8);
            assert!(HELP.lines().any(|line| line.starts_with(&number)), "{exit:?}");
        }
    }

    #[test]
    fn an_operation_without_effect_never_exits_with_outcome_unknown() {
        for number in 1..=45 {
            let code = ErrorCode::try_from(number).expect("codes are dense");
            assert_ne!(exit_of_code(code), Exit::OutcomeUnknown, "{code:?}");
        }
        for code in [ErrorCode::RequestTimedOut, ErrorCode::OutcomeUnknown] {
            assert_eq!(exit_of_code(code), Exit::Unreachable, "a read without an answer");
        }
        assert_eq!(exit_of_code(ErrorCode::InvalidConfig), Exit::Usage);
        assert_eq!(exit_of_code(ErrorCode::TopicExists), Exit::Refused);
        assert_eq!(exit_of_code(ErrorCode::UnknownTopicOrPartition), Exit::NotFound);
        assert_eq!(exit_of_code(ErrorCode::ClusterNotReady), Exit::Unreachable);
    }
}
