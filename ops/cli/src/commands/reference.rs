//! The list of all commands and their reference page, generated from clap's definitions.

use crate::cli::Cli;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::table::table;
use clap::builder::StyledStr;
use clap::{Arg, ArgAction, Command, CommandFactory};
use serde_json::json;
use strandline_node::config::KEYS;

const HEAD: &str = "\
# Commands

`strandline COMMAND --help` prints the same information for one command.
";

/// Prints the commands whose name contains `name`.
pub fn list(name: &str, out: Output) -> Result<(), Failure> {
    let root = root();
    let mut rows = leaves(&root);
    rows.retain(|(path, _)| path.contains(name));
    if rows.is_empty() {
        return Err(Failure::new(Exit::NotFound, format_args!("no command has `{name}` in its name")));
    }
    let argument = |argument: &Arg| {
        let takes_value = argument.get_action().takes_values();
        let value = argument.get_value_names().and_then(|names| names.first()).filter(|_| takes_value);
        json!({
            "flag": argument.get_long(), "aliases": argument.get_visible_aliases(),
            "value": value.map(|name| name.as_str()), "required": argument.is_required_set(),
        })
    };
    let documents = rows.iter().map(|(name, command)| {
        let own = command.get_arguments().filter(|it| !it.is_global_set() && !it.is_hide_set());
        let own = own.filter(|it| !matches!(it.get_action(), ArgAction::Help | ArgAction::Version));
        let arguments: Vec<_> = own.map(argument).collect();
        json!({ "name": name, "documentation": one_line(command.get_about()), "arguments": arguments })
    });
    out.show(&documents.collect::<Vec<_>>(), || {
        table(["command", "purpose"], rows.iter().map(|(name, it)| [name.clone(), one_line(it.get_about())]))
    })
}

/// The page that `ops/docs/site` puts in place of `ops/docs/reference/commands.md`.
pub fn page() -> String {
    let root = root();
    let commands = leaves(&root);
    let mut page = format!("{HEAD}\n| Command | Purpose |\n|---|---|\n");
    for (path, command) in &commands {
        let about = cell(&one_line(command.get_about()));
        page += &format!("| [`{path}`](#{}) | {about} |\n", path.replace(' ', "-"));
    }
    page += "\n## Global options\n";
    page += &argument_table(arguments(&root));
    page += &format!("\n## Exit codes\n\n```text\n{}\n```\n", crate::exit::HELP);
    for (path, command) in &commands {
        page += &section(path, command);
    }
    page
}

/// The whole command line. Usage lines and value names exist only after it is built.
fn root() -> Command {
    let mut root = Cli::command();
    root.build();
    root
}

/// The commands without subcommands, each with its full name, such as `topic create`.
pub fn leaves(parent: &Command) -> Vec<(String, &Command)> {
    let mut found = Vec::new();
    for command in parent.get_subcommands().filter(|c| !c.is_hide_set() && c.get_name() != "help") {
        let name = command.get_name();
        match command.has_subcommands() {
            true => found.extend(leaves(command).into_iter().map(|(path, c)| (format!("{name} {path}"), c))),
            false => found.push((name.to_owned(), command)),
        }
    }
    found
}

/// The visible arguments of a command, without `--help` and `--version`.
fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    let is_builtin = |argument: &Arg| matches!(argument.get_action(), ArgAction::Help | ArgAction::Version);
    command.get_arguments().filter(move |argument| !argument.is_hide_set() && !is_builtin(argument))
}

fn section(path: &str, command: &Command) -> String {
    let about = command.get_long_about().or(command.get_about()).map(ToString::to_string).unwrap_or_default();
    let usage = command.clone().render_usage();
    let mut text = format!("\n## `{path}`\n\n{}.\n\n```text\n{usage}", escape(about.trim_end_matches('.')));
    if let Some(examples) = command.get_after_help() {
        text += &format!("\n\n{examples}");
    }
    text += "\n```\n";
    let (keys, own): (Vec<&Arg>, Vec<&Arg>) = arguments(command)
        .filter(|argument| !argument.is_global_set())
        .partition(|argument| is_key(argument));
    if !own.is_empty() {
        text += &argument_table(own);
    }
    if keys.len() == KEYS.len() {
        text += "\nEvery [configuration key](configuration.md) is also a flag.\n";
    } else if !keys.is_empty() {
        let names: Vec<String> = keys.iter().map(|key| format!("`{}`", key.get_id())).collect();
        text += &format!(
            "\nThese [configuration keys](configuration.md) are also flags: {}.\n",
            names.join(", ")
        );
    }
    text
}

/// Whether an argument is the flag of a configuration key. `configuration.md` documents those.
fn is_key(argument: &Arg) -> bool {
    KEYS.iter().any(|key| argument.get_id() == key.name && argument.get_help_heading() == Some(key.section))
}

fn argument_table<'a>(arguments: impl IntoIterator<Item = &'a Arg>) -> String {
    let mut text = String::from("\n| Argument | Meaning |\n|---|---|\n");
    for argument in arguments {
        let short = argument.get_short().map(|short| format!("`-{short}`, ")).unwrap_or_default();
        text += &format!("| {} | {} |\n", cell(&format!("{short}`{argument}`")), cell(&meaning(argument)));
    }
    text
}

/// The help of an argument, followed by its choices, default and environment variable.
fn meaning(argument: &Arg) -> String {
    let mut parts = vec![one_line(argument.get_long_help().or(argument.get_help()))];
    if argument.get_action().takes_values() {
        let choices = argument.get_possible_values();
        parts.extend(choices.iter().filter(|choice| !choice.is_hide_set()).map(|choice| {
            let help = choice.get_help().map(|help| format!(": {}", one_line(Some(help))));
            format!("`{}`{}", choice.get_name(), help.unwrap_or_default())
        }));
        let defaults = argument.get_default_values().iter();
        parts.extend(defaults.map(|value| format!("default `{}`", value.to_string_lossy())));
    }
    parts.extend(argument.get_env().map(|name| format!("variable `{}`", name.to_string_lossy())));
    parts.join(" · ")
}

fn one_line(help: Option<&StyledStr>) -> String {
    help.map(ToString::to_string).unwrap_or_default().split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Escapes the characters that Markdown would interpret, except between backticks.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    let mut is_code = false;
    for character in text.chars() {
        is_code ^= character == '`';
        if !is_code && matches!(character, '\\' | '*' | '<') {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

/// Escapes text for a table, where `|` ends the cell even between backticks.
fn cell(text: &str) -> String {
    escape(text).replace('|', "\\|")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    /// The text of all pages in a directory of the manual, and below it.
    fn pages_in(directory: &Path) -> String {
        let mut text = String::new();
        for entry in std::fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                text += &pages_in(&path);
            } else if path.extension() == Some("md".as_ref()) {
                text += &std::fs::read_to_string(path).unwrap();
            }
        }
        text
    }

    #[test]
    fn the_manual_links_only_to_existing_commands() {
        let page = page();
        let headings = page.lines().filter_map(|line| line.strip_prefix("## "));
        let anchors: Vec<String> =
            headings.map(|heading| heading.trim_matches('`').replace(' ', "-").to_lowercase()).collect();
        let manual = pages_in(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs"));
        let mut links = 0;
        for rest in manual.split("commands.md#").skip(1) {
            let (anchor, _) = rest.split_once(')').unwrap();
            assert!(anchors.iter().any(|known| known == anchor), "a dead link: commands.md#{anchor}");
            links += 1;
        }
        assert!(links > 0);
    }

    #[test]
    fn nested_commands_are_listed_with_their_own_arguments_only() {
        let page = page();
        assert!(page.contains("\n## `topic create`\n") && page.contains("Usage: strandline topic create "));
        assert_eq!(page.matches("\n| `--bootstrap <").count(), 1, "global options are listed once");
        assert!(!page.contains("\n| `--node-id <"), "configuration keys have their own page");
        assert!(!page.contains("help`]("), "clap's `help` commands are left out");
    }

    #[test]
    fn markup_in_help_texts_is_escaped() {
        assert_eq!(cell(r"a|b *<\t `c|*<\t`"), r"a\|b \*\<\\t `c\|*<\t`");
    }
}
