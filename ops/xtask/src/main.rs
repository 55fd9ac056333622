//! `cargo xtask check` checks everything and writes nothing; `cargo xtask fix` repairs what can be repaired automatically;
//! `cargo xtask mutants` tests whether the simulation notices planted bugs.
//!
//! The first two are lists of commands, run one after another from the root of the workspace. `check` continues after a
//! failure, so that one run shows everything that is wrong. `.ci/run` runs the same commands; a test compares the two.

use std::process::{Command, ExitCode};
use strandline_xtask::{mutants, proto, root, scripts};

/// A command and its purpose.
struct Step {
    what: &'static str,
    command: &'static [&'static str],
}

const CHECK: &[Step] = &[
    Step { what: "formatting", command: &["cargo", "fmt", "--all", "--check"] },
    Step { what: "types and built files of the dashboard", command: &[".ci/dashboard"] },
    Step { what: "lints of shell, Python and JavaScript", command: &[".ci/lint"] },
    Step {
        what: "lints of Rust",
        command: &["cargo", "clippy", "--workspace", "--all-targets", "--", "-D", "warnings"],
    },
    Step {
        what: "API documentation",
        command: &["cargo", "doc", "--workspace", "--no-deps", "--document-private-items"],
    },
    // The dependency directions and the generated pages have tests, too.
    Step { what: "tests", command: &["cargo", "test", "--workspace"] },
];

/// Page that is generated from the table of configuration keys.
const CONFIGURATION_PAGE: &str = "ops/docs/reference/configuration.md";
/// Page that is generated from the table of topic keys.
const TOPIC_CONFIGURATION_PAGE: &str = "ops/docs/reference/topic-configuration.md";
/// Page that is generated from the tables of metrics.
const METRICS_PAGE: &str = "ops/docs/reference/metrics.md";
/// Page whose tables of requests are generated.
const KAFKA_PAGE: &str = "ops/docs/develop/kafka.md";

const FIX: &[Step] = &[
    Step {
        what: "lints that can be fixed automatically",
        command: &[
            "cargo",
            "clippy",
            "--workspace",
            "--all-targets",
            "--fix",
            "--allow-dirty",
            "--allow-staged",
        ],
    },
    Step { what: "formatting", command: &["cargo", "fmt", "--all"] },
];

const HELP: &str = "\
cargo xtask check    formatting, lints and types of all languages, documentation, tests; as CI does before the simulation
cargo xtask fix      formatting, lints that can be fixed automatically, generated pages
cargo xtask proto    the Rust code of the .proto files
";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["check"] => run(CHECK, &[]),
        ["fix"] => run(
            FIX,
            &[
                (CONFIGURATION_PAGE, || write_page(CONFIGURATION_PAGE, "list")),
                (TOPIC_CONFIGURATION_PAGE, || write_page(TOPIC_CONFIGURATION_PAGE, "topics")),
                (METRICS_PAGE, || write_page(METRICS_PAGE, "metrics")),
                (KAFKA_PAGE, write_kafka_tables),
            ],
        ),
        ["proto"] => match proto::generate(root()) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                eprintln!("{error}");
                ExitCode::FAILURE
            }
        },
        ["mutants", ref rest @ ..] => match mutants::Options::parse(rest) {
            Ok(options) => mutants::run(&options),
            Err(wrong) => {
                eprint!("{wrong}\n{}", mutants::HELP);
                ExitCode::from(2)
            }
        },
        [] | ["help" | "--help" | "-h"] => {
            print!("{HELP}{}{}", mutants::HELP, scripts::help());
            ExitCode::SUCCESS
        }
        _ => {
            eprint!("{HELP}{}{}", mutants::HELP, scripts::help());
            ExitCode::from(2)
        }
    }
}

type Task = fn() -> Result<(), String>;

/// Runs all steps, then all tasks, and lists the failures at the end.
fn run(steps: &[Step], tasks: &[(&str, Task)]) -> ExitCode {
    let mut failed = Vec::new();
    for step in steps {
        eprintln!("\n==> {} ({})", step.what, step.command.join(" "));
        if let Err(why) = succeed(&mut command(step.command)) {
            failed.push(format!("{}: {why}", step.what));
        }
    }
    for (what, task) in tasks {
        eprintln!("\n==> {what}");
        if let Err(why) = task() {
            failed.push(format!("{what}: {why}"));
        }
    }
    if failed.is_empty() {
        eprintln!("\neverything succeeded");
        return ExitCode::SUCCESS;
    }
    eprintln!("\nfailed:\n  {}", failed.join("\n  "));
    ExitCode::FAILURE
}

/// Creates a command that runs in the root of the workspace.
fn command(words: &[&str]) -> Command {
    let (program, arguments) = words.split_first().expect("a program");
    let mut command = Command::new(program);
    command.args(arguments).current_dir(root());
    command
}

fn succeed(command: &mut Command) -> Result<(), String> {
    match command.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(status.to_string()),
        Err(error) => Err(format!("cannot start {:?}: {error}", command.get_program())),
    }
}

/// Returns the output of `strandline config ARGUMENTS`.
fn generate(arguments: &[&str]) -> Result<String, String> {
    let mut config = command(&["cargo", "run", "--quiet", "--", "config"]);
    let output = config.args(arguments).output().map_err(|e| e.to_string())?;
    if !output.status.success() {
        return Err(format!("{}\n{}", output.status, String::from_utf8_lossy(&output.stderr)));
    }
    String::from_utf8(output.stdout).map_err(|e| e.to_string())
}

#[allow(clippy::disallowed_methods, reason = "a development tool, no part of a node")]
fn write_page(page: &str, listed_by: &str) -> Result<(), String> {
    std::fs::write(root().join(page), generate(&[listed_by, "--markdown"])?).map_err(|e| e.to_string())
}

#[allow(clippy::disallowed_methods, reason = "a development tool, no part of a node")]
fn write_kafka_tables() -> Result<(), String> {
    let path = root().join(KAFKA_PAGE);
    let page = std::fs::read_to_string(&path).map_err(|e| e.to_string())?;
    std::fs::write(path, replace_tables(&page, &generate(&["kafka-tables"])?)?).map_err(|e| e.to_string())
}

/// Puts each of `tables` in place of the paragraph of `page` that has the same first line.
fn replace_tables(page: &str, tables: &str) -> Result<String, String> {
    let mut paragraphs: Vec<&str> = page.split("\n\n").collect();
    for table in tables.trim_end().split("\n\n") {
        let header = table.lines().next().unwrap_or_default();
        let old = paragraphs.iter_mut().find(|paragraph| paragraph.lines().next() == Some(header));
        *old.ok_or_else(|| format!("no table begins with `{header}`"))? = table;
    }
    Ok(paragraphs.join("\n\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_tables_replace_those_with_the_same_header() {
        let page = "# Title\n\n| a |\n| 1 |\n\n| b |\n| 2 |\n\nText.\n";
        assert_eq!(replace_tables(page, "| b |\n| 3 |\n"), Ok(page.replace('2', "3")));
        assert!(replace_tables(page, "| c |\n| 3 |\n").is_err());
    }

    #[test]
    #[allow(clippy::disallowed_methods, reason = "a development tool, no part of a node")]
    fn ci_runs_every_command_of_check() {
        let ci = std::fs::read_to_string(root().join(".ci/run")).expect(".ci/run can be read");
        for step in CHECK {
            let command = step.command.join(" ");
            assert!(ci.lines().any(|line| line.ends_with(&command)), ".ci/run does not run `{command}`");
        }
    }
}
