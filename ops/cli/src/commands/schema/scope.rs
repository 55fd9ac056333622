//! `strandline schema config` and `mode`.

use super::connect;
use crate::cli::{Global, parse_pair};
use crate::exit::Failure;
use crate::output::Output;
use crate::table::table;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use strandline_backup::schemas::scopes::{KEYS, values};
use strandline_client::schemas::{Compatibility, GLOBAL_SCOPE, Mode, ScopeSettings};

/// Show or change the settings of a subject or context, such as the compatibility level
///
/// A subject inherits from its context, and a context from --all-contexts.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline schema config
    strandline schema config --compatibility full-transitive
    strandline schema config --subject orders-value --set compatibilityPolicy=lenient --unset normalize
    strandline schema config --subject orders-value --reset")]
pub struct ConfigArgs {
    #[command(flatten)]
    scope: ScopeArgs,
    /// Level that new versions must meet: none, backward, forward or full, the last three also with -transitive
    #[arg(long, value_name = "LEVEL")]
    compatibility: Option<Compatibility>,
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_pair,
        help = format!("Setting and its new value; may be repeated. The keys are {}", keys()))]
    set: Vec<(String, String)>,
    /// Setting to remove; may be repeated
    #[arg(long, value_name = "KEY")]
    unset: Vec<String>,
    /// Remove all own settings, so that the inherited ones count
    #[arg(long, conflicts_with_all = ["compatibility", "set", "unset"])]
    reset: bool,
}

/// Show or change whether a subject or context accepts changes
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline schema mode
    strandline schema mode readonly --subject orders-value
    strandline schema mode import --context staging
    strandline schema mode --reset --subject orders-value")]
pub struct ModeArgs {
    /// New mode: readwrite, readonly, readonly-override (whatever the subjects' modes are) or import
    mode: Option<Mode>,
    #[command(flatten)]
    scope: ScopeArgs,
    /// Set the mode import although there are schemas
    #[arg(long, requires = "mode")]
    force: bool,
    /// Remove the own mode, so that the inherited one counts
    #[arg(long, conflicts_with = "mode")]
    reset: bool,
}

/// The owner of settings or a mode.
#[derive(Debug, clap::Args)]
#[group(multiple = false)]
struct ScopeArgs {
    /// Subject, which need not exist yet; by default the command is for the default context
    #[arg(long, value_name = "SUBJECT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    subject: Option<String>,
    /// Context, with all its subjects
    #[arg(long, value_name = "CONTEXT", value_parser = parse_context)]
    context: Option<String>,
    /// The whole registry
    #[arg(long)]
    all_contexts: bool,
}

/// Accepts `name`, `.name` and `:.name:`, and returns `name`.
fn parse_context(text: &str) -> Result<String, String> {
    let name = text.trim_matches(':');
    match name.is_empty() || name.contains(':') {
        true => Err(format!("`{text}` is not the name of a context")),
        false => Ok(name.strip_prefix('.').unwrap_or(name).to_owned()),
    }
}

impl ScopeArgs {
    /// Returns the name for the registry, and that for the user.
    fn names(&self) -> (String, String) {
        match (&self.subject, self.context.as_deref()) {
            (Some(subject), _) => (subject.clone(), format!("subject {subject}")),
            _ if self.all_contexts => (GLOBAL_SCOPE.to_owned(), "the registry".to_owned()),
            (None, None | Some("")) => (String::new(), "the default context".to_owned()),
            (None, Some(context)) => (format!(":.{context}:"), format!("context .{context}")),
        }
    }
}

fn keys() -> String {
    KEYS.map(|(name, _)| name).join(", ")
}

/// Returns the SDK's name for a key in either spelling.
fn field_of(key: &str) -> Result<&'static str, Failure> {
    let plain = key.replace(['-', '_', '.'], "");
    let found = KEYS.iter().find(|(name, _)| name.eq_ignore_ascii_case(&plain));
    found.map(|(_, field)| *field).ok_or_else(|| {
        Failure::usage(format_args!("unknown setting {key}")).hint(format_args!("the keys are {}", keys()))
    })
}

fn set(settings: &mut ScopeSettings, field: &str, value: &str) -> Result<(), Failure> {
    let flag = || {
        let parsed = value.to_ascii_lowercase().parse::<bool>();
        parsed.map(Some).map_err(|_| Failure::usage(format_args!("`{value}` is neither true nor false")))
    };
    let text = Some(value.to_owned());
    match field {
        "compatibility" => settings.compatibility = Some(value.parse()?),
        "compatibility_policy" => settings.compatibility_policy = Some(value.parse()?),
        "compatibility_group" => settings.compatibility_group = text,
        "normalize" => settings.normalize = flag()?,
        "alias" => settings.alias = text,
        "validate_fields" => settings.validate_fields = flag()?,
        "validate_rules" => settings.validate_rules = flag()?,
        "validate_new_schemas" => settings.validate_new_schemas = flag()?,
        "default_metadata" => settings.default_metadata = text,
        "override_metadata" => settings.override_metadata = text,
        "default_rule_set" => settings.default_rule_set = text,
        "override_rule_set" => settings.override_rule_set = text,
        _ => unreachable!("{field} is in KEYS"),
    }
    Ok(())
}

impl ConfigArgs {
    /// Returns the settings to set, and the fields to remove.
    fn changes(&self) -> Result<(ScopeSettings, Vec<&'static str>), Failure> {
        let mut settings = ScopeSettings::default();
        settings.compatibility = self.compatibility;
        let mut seen: BTreeSet<&str> = self.compatibility.iter().map(|_| "compatibility").collect();
        let mut once = |key: &str| match field_of(key)? {
            field if seen.insert(field) => Ok(field),
            _ => Err(Failure::usage(format_args!("{key} is given twice"))),
        };
        for (key, value) in &self.set {
            set(&mut settings, once(key)?, value).map_err(|failure| failure.context(key))?;
        }
        Ok((settings, self.unset.iter().map(|key| once(key)).collect::<Result<_, _>>()?))
    }
}

pub async fn config(args: &ConfigArgs, global: &Global, out: Output) -> Result<(), Failure> {
    let (settings, unset) = args.changes()?;
    let (name, owner) = args.scope.names();
    let schemas = connect(global).await?.schemas();
    let mut scope = match settings == ScopeSettings::default() && unset.is_empty() {
        true => schemas.scope(&name).await?,
        false => schemas.set_settings(&name, &settings, &unset).await?,
    };
    if args.reset && scope.settings.is_some() {
        schemas.remove_settings(&name).await?;
        scope = schemas.scope(&name).await?;
    }
    let own = values(&scope.settings.unwrap_or_default());
    let in_force = values(&scope.settings_in_force);
    let object = |values: &[(&str, Value)]| -> Map<_, _> {
        values.iter().map(|(key, value)| ((*key).to_owned(), value.clone())).collect()
    };
    out.show(&json!({ "scope": name, "own": object(&own), "in_force": object(&in_force) }), || {
        let rows = in_force.iter().map(|(key, value)| {
            let source = if own.iter().any(|(own, _)| own == key) { "own" } else { "inherited" };
            [
                (*key).to_owned(),
                value.as_str().map_or_else(|| value.to_string(), str::to_owned),
                source.to_owned(),
            ]
        });
        format!("settings of {owner}:\n{}", table(["key", "value", "source"], rows))
    })
}

pub async fn mode(args: &ModeArgs, global: &Global, out: Output) -> Result<(), Failure> {
    let (name, owner) = args.scope.names();
    let schemas = connect(global).await?.schemas();
    let mut scope = match args.mode {
        Some(mode) => schemas.set_mode(&name, mode, args.force).await?,
        None => schemas.scope(&name).await?,
    };
    if args.reset && scope.mode.is_some() {
        schemas.remove_mode(&name).await?;
        scope = schemas.scope(&name).await?;
    }
    let own = scope.mode;
    let in_force = scope.mode_in_force;
    let document = json!({ "scope": name, "own": own.map(Mode::as_str), "in_force": in_force.as_str() });
    out.show(&document, || match own {
        None => format!("{owner} has the mode {in_force} (inherited)"),
        Some(own) if own == in_force => format!("{owner} has the mode {own}"),
        Some(own) => format!("{owner} has the mode {in_force} (inherited), which overrides its own {own}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_is_shown_under_the_key_that_sets_it() {
        for (key, field) in KEYS {
            assert_eq!((field_of(key), field_of(field)), (Ok(field), Ok(field)));
            let mut settings = ScopeSettings::default();
            let value = ["FULL", "LENIENT", "true"]
                .into_iter()
                .rfind(|value| set(&mut settings, field, value).is_ok());
            let shown: Vec<_> =
                values(&settings).into_iter().map(|(key, value)| (key, value.to_string())).collect();
            assert_eq!(shown.len(), 1, "{key}");
            assert_eq!((shown[0].0, Some(shown[0].1.trim_matches('"'))), (key, value));
        }
        assert!(field_of("level").is_err());
    }
}
