//! One row of the table of keys: its notations, and access to its value as text.

use super::keys::NodeConfig;
use super::value::Unit;

/// A row of the table.
pub struct Key {
    pub name: &'static str,
    /// Heading under which the key is listed.
    pub section: &'static str,
    /// Documentation as one line. Lists show its first sentence, which should have at most 80 characters.
    pub documentation: &'static str,
    pub example: &'static str,
    /// Whether the key must be set. Its default has no meaning then.
    pub required: bool,
    /// Whether all nodes need the same value, because behaviour would otherwise depend on the node that leads
    /// a partition or serves a request. `cluster doctor` compares these keys.
    pub same_everywhere: bool,
    pub(super) range: Option<(u64, u64)>,
    pub(super) kind: fn(Unit) -> &'static str,
    pub(super) allowed: fn(Unit) -> &'static str,
    pub(super) get: fn(&NodeConfig, Unit) -> String,
    pub(super) set: fn(&mut NodeConfig, &str, Unit) -> Result<(), String>,
    pub(super) number: fn(&NodeConfig, Unit) -> Option<u64>,
}

impl Key {
    fn unit(&self) -> Unit {
        Unit::of(self.name)
    }

    /// The key as a flag: `broker-session-timeout-ms`, without the leading dashes.
    pub fn flag(&self) -> String {
        self.name.replace('.', "-")
    }

    /// The key as an environment variable: `STRANDLINE_BROKER_SESSION_TIMEOUT_MS`.
    pub fn env(&self) -> String {
        format!("STRANDLINE_{}", self.name.to_uppercase().replace(['.', '-'], "_"))
    }

    /// Type of the value in one or two words.
    pub fn kind(&self) -> &'static str {
        (self.kind)(self.unit())
    }

    /// The lowest and the highest allowed number in the key's unit, if the table limits it.
    pub fn range(&self) -> Option<(u64, u64)> {
        self.range
    }

    /// Description of the allowed values.
    pub fn allowed(&self) -> String {
        let words = (self.allowed)(self.unit());
        match self.range {
            Some((low, u64::MAX)) => format!("{words}; at least {low}"),
            Some((low, high)) => format!("{words}; {low} to {high}"),
            None => words.to_owned(),
        }
    }

    /// Returns the value in `config` as text that [`Key::set`] can read; empty if there is none.
    pub fn get(&self, config: &NodeConfig) -> String {
        (self.get)(config, self.unit())
    }

    /// Returns the default as text, or `None` if there is none.
    pub fn default(&self) -> Option<String> {
        let text = self.get(&NodeConfig::default());
        (!self.required && !text.is_empty()).then_some(text)
    }

    /// Sets the value from text. The error describes what is wrong with the text, not what is allowed.
    pub fn set(&self, config: &mut NodeConfig, text: &str) -> Result<(), String> {
        (self.set)(config, text, self.unit())?;
        self.check_range(config)
    }

    /// Checks that the value is within the key's range.
    pub(super) fn check_range(&self, config: &NodeConfig) -> Result<(), String> {
        let (Some((low, high)), Some(number)) = (self.range, (self.number)(config, self.unit())) else {
            return Ok(());
        };
        if number < low {
            return Err(format!("{number} is too small"));
        }
        if number > high {
            return Err(format!("{number} is too large"));
        }
        Ok(())
    }
}
