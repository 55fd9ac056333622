//! Flags of `strandline serve` and `strandline gateway`, generated from the table of configuration keys.

use crate::exit::Failure;
use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Command};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use strandline_client::SETTINGS;
use strandline_node::config::{self, ALIASES, Alias, ConfigFile, KEYS, LoadedConfig, Notation, Sources};

/// Configuration values from the command line, as pairs of key or alias and value, in their order.
#[derive(Clone, Debug, Default)]
pub struct NodeFlags {
    pub values: Vec<(String, String)>,
}

/// Names of the flags by position in [`KEYS`]. Clap needs them for the life of the process.
static FLAGS: LazyLock<Vec<&'static str>> =
    LazyLock::new(|| KEYS.iter().map(|key| key.flag().leak() as &'static str).collect());

/// The same by position in [`ALIASES`].
static ALIAS_FLAGS: LazyLock<Vec<&'static str>> = LazyLock::new(|| {
    ALIASES.iter().map(|alias| alias.name.replace('.', "-").leak() as &'static str).collect()
});

/// Whether `--help` shows the flag of a node's key: most nodes need it to start. `config list` has the others.
fn is_basic(key: &config::Key) -> bool {
    ["listen.", "advertise."].iter().any(|prefix| key.name.starts_with(prefix))
        || ["node.id", "data.dir", "broker.rack", "form.cluster", "join", "log.level"].contains(&key.name)
}

/// A flag that may be repeated, so that a caller can override one by appending it.
fn repeatable(name: &'static str, flag: &'static str) -> Arg {
    Arg::new(name).long(flag).action(ArgAction::Append).allow_hyphen_values(true)
}

/// Returns Kafka's names for a key.
pub fn aliases_of(key: &config::Key) -> impl Iterator<Item = &'static Alias> {
    // `Alias::key` searches all keys.
    static KEY_NAMES: LazyLock<Vec<&str>> =
        LazyLock::new(|| ALIASES.iter().map(|alias| alias.key().name).collect());
    ALIASES.iter().zip(KEY_NAMES.iter()).filter(move |(_, name)| **name == key.name).map(|(alias, _)| alias)
}

/// Adds a flag for each key that `wanted` accepts. The help has those that `is_shown` accepts, with the value that
/// `default` returns.
fn augment(
    command: Command,
    wanted: fn(&config::Key) -> bool,
    is_shown: fn(&config::Key) -> bool,
    default: fn(&config::Key) -> Option<String>,
) -> Command {
    KEYS.iter().zip(FLAGS.iter()).filter(|(key, _)| wanted(key)).fold(command, |command, (key, flag)| {
        let default = match default(key) {
            Some(text) => format!(" [default: {text}]"),
            None if key.required => " [required]".to_owned(),
            None => String::new(),
        };
        let mut long =
            format!("{}{default}\n\nAllowed: {}. Example: {}", key.documentation, key.allowed(), key.example);
        let aliases: Vec<String> = aliases_of(key).map(|alias| Notation::Flag.name(alias.name)).collect();
        if !aliases.is_empty() {
            long = format!("{long}\n\nIn Kafka's terms: {}", aliases.join(", "));
        }
        let short =
            key.documentation.split_inclusive(". ").next().unwrap_or_default().trim().trim_end_matches('.');
        command.arg(
            repeatable(key.name, flag)
                .value_name(value_name(key.kind()))
                .help(format!("{short}{default}"))
                .long_help(long)
                // Unlike `hide`, this keeps the flag in the shells' completions.
                .hide_short_help(!is_shown(key))
                .hide_long_help(!is_shown(key))
                .help_heading(key.section),
        )
    })
}

/// Returns the last value of each of these names, in the order of the command line.
fn given(matches: &ArgMatches, names: impl Iterator<Item = &'static str>) -> Vec<(String, String)> {
    let last = |name: &str| {
        let value = matches.get_many::<String>(name)?.next_back()?;
        Some((matches.indices_of(name)?.next_back()?, name.to_owned(), value.clone()))
    };
    let mut values: Vec<_> = names.filter_map(last).collect();
    values.sort();
    values.into_iter().map(|(_, name, value)| (name, value)).collect()
}

/// Replaces clap's suggestion of a node's flag, which knows nothing about units: it would respond to
/// `--log-retention-days 7` with `--log-retention-ms`.
pub fn with_safe_advice(error: clap::Error) -> clap::Error {
    let context = |kind| error.get(kind).map(ToString::to_string);
    let (Some(typed), Some(suggested)) =
        (context(ContextKind::InvalidArg), context(ContextKind::SuggestedArg))
    else {
        return error;
    };
    let has_unit =
        suggested.split('-').any(|word| ["ms", "seconds", "minutes", "hours", "bytes"].contains(&word));
    let is_of_node =
        FLAGS.iter().chain(ALIAS_FLAGS.iter()).any(|flag| suggested.strip_prefix("--") == Some(*flag));
    if !(has_unit && is_of_node) {
        return error;
    }
    let arguments: Vec<String> =
        std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
    let mut words = arguments.iter().flat_map(|word| word.splitn(2, '=')).skip_while(|word| *word != typed);
    let name = typed.trim_start_matches('-').replace('-', ".");
    let advice = config::advice(&name, words.nth(1).unwrap_or_default(), Notation::Flag);
    let advice =
        advice.unwrap_or_else(|| "`strandline config list` shows every key with its unit".to_owned());
    clap::Error::raw(ErrorKind::UnknownArgument, format!("unexpected argument '{typed}' found; {advice}\n"))
}

impl clap::Args for NodeFlags {
    fn augment_args(command: Command) -> Command {
        let aliases = ALIASES.iter().zip(ALIAS_FLAGS.iter());
        let aliases = aliases.map(|(alias, flag)| {
            let help = format!("Kafka's name for --{}", alias.key().flag());
            repeatable(alias.name, flag).value_name("VALUE").help(help).hide(true)
        });
        augment(command, |_| true, is_basic, config::Key::default).args(aliases)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

fn value_name(kind: &str) -> &'static str {
    match kind {
        "integer" => "N",
        "bytes" => "BYTES",
        "milliseconds" => "MS",
        "seconds" => "SECONDS",
        "boolean" => "BOOL",
        "address" => "HOST:PORT",
        "list of addresses" => "HOST:PORT,…",
        "list of nodes" => "ID=HOST:PORT,…",
        "path" => "DIR",
        "uuid" => "UUID",
        "choice" => "CHOICE",
        _ => "TEXT",
    }
}

impl clap::FromArgMatches for NodeFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let names = KEYS.iter().map(|key| key.name).chain(ALIASES.iter().map(|alias| alias.name));
        Ok(NodeFlags { values: given(matches, names) })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Like [`NodeFlags`], for the keys that also apply to `strandline gateway`: `listen.http`,
/// `max.connections`, and those that begin with `http.`, `ingest.`, `otlp.` or `tls.`.
#[derive(Clone, Debug, Default)]
pub struct GatewayFlags {
    pub values: Vec<(String, String)>,
}

/// Default of `listen.http` for `strandline gateway`.
pub const GATEWAY_LISTENS: &str = "127.0.0.1:8080";

/// Keys without an effect on a gateway, which asks the cluster. Their flags are accepted and not shown.
const ASKED_OF_CLUSTER: [&str; 2] = ["client.authentication", "authorizer.enable"];

fn of_gateway(key: &config::Key) -> bool {
    ["http.", "ingest.", "otlp.", "tls."].iter().any(|section| key.name.starts_with(section))
        || [
            "cluster.name",
            "listen.http",
            "max.connections",
            "connections.max.idle.ms",
            "fetch.inflight.max.bytes",
        ]
        .contains(&key.name)
        || ASKED_OF_CLUSTER.contains(&key.name)
}

impl clap::Args for GatewayFlags {
    fn augment_args(command: Command) -> Command {
        let command = augment(
            command,
            of_gateway,
            |_| true,
            |key| match key.name {
                "listen.http" => Some(GATEWAY_LISTENS.to_owned()),
                // A gateway has no data directory, in which a node keeps this file.
                "ingest.store" => Some(
                    "as in --ingest-config, otherwise ./strandline-gateway-PORT/ingest.sqlite".to_owned(),
                ),
                _ => key.default(),
            },
        );
        ASKED_OF_CLUSTER.iter().fold(command, |command, name| command.mut_arg(name, |arg| arg.hide(true)))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for GatewayFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(GatewayFlags {
            values: given(matches, KEYS.iter().filter(|key| of_gateway(key)).map(|key| key.name)),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Sources of a node's configuration.
#[derive(Clone, Debug, clap::Args)]
pub struct NodeConfigArgs {
    /// TOML file with any keys of `strandline config list`; each is also a variable and a flag, which override it
    #[arg(long, value_name = "FILE", env = "STRANDLINE_CONFIG", overrides_with = "config")]
    pub config: Option<PathBuf>,
    #[command(flatten)]
    pub flags: NodeFlags,
}

impl NodeConfigArgs {
    /// Combines file, environment and flags, and validates the result.
    pub fn load(&self) -> Result<LoadedConfig, Failure> {
        let read = |path: &PathBuf| read_file(path).map(|text| (path.display().to_string(), text));
        let file = self.config.as_ref().map(read).transpose()?;
        // Variables that are not Unicode are not ours, and those of clients do not configure a node.
        let of_client = |name: &str| SETTINGS.iter().any(|(setting, _)| *setting == name);
        let env = std::env::vars_os()
            .filter_map(|(k, v)| Some((k.into_string().ok()?, v.into_string().ok()?)))
            .filter(|(name, _)| !of_client(name))
            .collect();
        let sources = Sources {
            file: file.as_ref().map(|(name, text)| ConfigFile { name, text }),
            env,
            flags: self.flags.values.clone(),
        };
        config::load(&sources).map_err(|error| {
            Failure::usage(error).hint("nothing was started; `strandline config list` documents every key")
        })
    }
}

/// Reads a configuration file in UTF-8 or, as Windows may save it, in UTF-16.
fn read_file(path: &Path) -> Result<String, Failure> {
    let name = path.display().to_string();
    let unreadable = |why: &dyn std::fmt::Display| {
        Failure::usage(format_args!("cannot read the configuration file {name}: {why}"))
    };
    let bytes = std::fs::read(path).map_err(|error| unreadable(&error))?;
    match strandline_input::decode(&bytes.into(), None) {
        Ok(text) => Ok(String::from_utf8_lossy(&text).into_owned()),
        Err(_) if name.ends_with(".properties") => Err(Failure::usage(config::import_advice(&name))),
        Err(_) => Err(unreadable(&"it is not text in UTF-8; save it in that encoding")),
    }
}
