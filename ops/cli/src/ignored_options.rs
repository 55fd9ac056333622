//! Warns of options that have no effect together with others. They stay allowed, because scripts may have them.

use clap::parser::ValueSource;
use clap::{ArgMatches, Command};

/// A command, the ids of some options, the condition under which it does not read them, and that condition in words.
type Row = (&'static str, &'static [&'static str], fn(&ArgMatches) -> bool, &'static str);

const TABLE: &[Row] = &[
    ("bench load", &["url", "path", "heed_retry_after"], |it| !goes_via(it, "http"), "without --via http"),
    ("bench load", &["brokers"], |it| !goes_via(it, "kafka"), "without --via kafka"),
    ("bench load", &["acks"], |it| goes_via(it, "http"), "over HTTP, where it is always all"),
    ("dev", &["restart_after"], |it| is_given(it, "no_restart"), "with --no-restart"),
    ("mirror start", &["from_client_config"], |it| is_given(it, "again"), "with --again"),
    (
        "schema check",
        &["version", "references", "properties", "normalize"],
        |it| !is_given(it, "subject"),
        "without a subject",
    ),
    ("schema import", &["from_password_file"], |it| !is_given(it, "from_user"), "without --from-user"),
    ("schema mode", &["force"], |it| !is_given(it, "mode"), "without a mode"),
    ("topic alter", &["no_wait"], |it| !is_given(it, "replication"), "without --replication"),
];

fn is_given(matches: &ArgMatches, id: &str) -> bool {
    matches.value_source(id) == Some(ValueSource::CommandLine)
}

fn goes_via(matches: &ArgMatches, protocol: &str) -> bool {
    matches.get_raw("via").is_some_and(|mut values| values.any(|value| value == protocol))
}

/// Returns a warning for each option of a command line that will not be read.
pub fn warnings(mut command: &Command, mut matches: &ArgMatches) -> Vec<String> {
    let mut path = Vec::new();
    while let Some((name, inner)) = matches.subcommand() {
        path.push(name);
        (command, matches) = (command.find_subcommand(name).unwrap_or(command), inner);
    }
    let path = path.join(" ");
    let mut warnings = Vec::new();
    for (_, ids, _, when) in TABLE.iter().filter(|(of, _, applies, _)| *of == path && applies(matches)) {
        for option in command.get_arguments() {
            let id = option.get_id().as_str();
            if ids.contains(&id) && is_given(matches, id) {
                warnings.push(format!("warning: --{} has no effect {when}", option.get_long().unwrap_or(id)));
            }
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;
    use crate::commands::reference::leaves;
    use clap::error::{ContextKind, ContextValue, ErrorKind};
    use clap::{Arg, CommandFactory};

    /// The arguments that clap still asks for after these options; `None` if it has another objection.
    fn missing(command: &mut Command, options: &[&Arg]) -> Option<Vec<String>> {
        let mut words = vec!["command".to_owned()];
        for option in options {
            let value = if option.get_action().takes_values() { "=1" } else { "" };
            words.push(format!("--{}{value}", option.get_long()?));
        }
        let Err(error) = command.try_get_matches_from_mut(words) else { return Some(Vec::new()) };
        match (error.kind(), error.get(ContextKind::InvalidArg)) {
            (ErrorKind::MissingRequiredArgument, Some(ContextValue::Strings(names))) => Some(names.clone()),
            _ => None,
        }
    }

    /// clap drops a requirement whose target conflicts with another given option.
    #[test]
    fn an_option_whose_requirement_can_be_waived_has_a_warning() {
        let root = Cli::command();
        let mut waived = 0;
        let mut known = 0;
        for (path, command) in leaves(&root) {
            let options: Vec<&Arg> = command.get_arguments().collect();
            let mut lenient = command.clone().mut_args(|option| match option.get_action().takes_values() {
                true => option.value_parser(clap::value_parser!(String)).required(false),
                false => option,
            });
            let groups: Vec<_> = command.get_groups().map(|group| group.get_id().clone()).collect();
            for group in groups {
                lenient = lenient.mut_group(group, |group| group.required(false));
            }
            let always = missing(&mut lenient, &[]).unwrap_or_default();
            for option in &options {
                let is_listed =
                    TABLE.iter().any(|row| row.0 == path && row.1.contains(&option.get_id().as_str()));
                known += usize::from(is_listed);
                let mut needs = missing(&mut lenient, &[*option]).unwrap_or_default();
                needs.retain(|name| !always.contains(name));
                for other in options.iter().filter(|_| !needs.is_empty()) {
                    let flag = format!("--{}", other.get_long().unwrap_or_default());
                    let is_needed =
                        needs.iter().any(|name| name.split([' ', '<', '|', '>']).any(|word| word == flag));
                    if !is_needed
                        && missing(&mut lenient, &[*option, *other]).is_some_and(|left| left.is_empty())
                    {
                        assert!(
                            is_listed,
                            "{path}: with {flag}, {} no longer needs {needs:?}",
                            option.get_id()
                        );
                        waived += 1;
                    }
                }
            }
        }
        assert!(waived > 0, "the walk finds the known cases");
        assert_eq!(known, TABLE.iter().map(|row| row.1.len()).sum::<usize>(), "each listed option exists");
    }
}
