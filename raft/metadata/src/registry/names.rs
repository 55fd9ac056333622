//! Names of subjects and contexts, as Confluent's registry spells them.

use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Context of the subjects whose names have none.
pub const DEFAULT_CONTEXT: &str = ".";
/// Context whose settings and mode apply to all others. It has no subjects.
pub const GLOBAL_CONTEXT: &str = ".__GLOBAL";
/// Longest name of a subject with its context, in bytes.
pub const MAX_SUBJECT_BYTES: usize = 1024;

/// A subject within its context. With an empty name it stands for the context itself.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Subject {
    /// Begins with a dot.
    pub context: Arc<str>,
    pub name: Arc<str>,
}

impl Subject {
    pub fn new(context: impl Into<Arc<str>>, name: impl Into<Arc<str>>) -> Self {
        Subject { context: context.into(), name: name.into() }
    }

    /// Reads `name`, `:.context:name` or `:.context:`.
    pub fn parse(qualified: &str) -> Self {
        match qualified.strip_prefix(':').filter(|rest| rest.starts_with('.')) {
            Some(rest) => {
                let (context, name) = rest.split_once(':').unwrap_or((rest, ""));
                Subject::new(context, name)
            }
            None => Subject::new(DEFAULT_CONTEXT, qualified),
        }
    }

    /// Reads a name that is written in `context`: without its own context, it has that one.
    pub fn parse_in(context: &Arc<str>, written: &str) -> Self {
        match written.starts_with(":.") {
            true => Subject::parse(written),
            false => Subject::new(context.clone(), written),
        }
    }

    /// Whether this stands for a whole context.
    pub fn is_context(&self) -> bool {
        self.name.is_empty()
    }

    pub fn in_default_context(&self) -> bool {
        &*self.context == DEFAULT_CONTEXT
    }

    /// Checks the name of a subject that will have versions. The error says what is wrong.
    pub fn check(&self) -> Result<(), String> {
        match (self.is_context(), &*self.context) {
            (true, _) => Err("the name of the subject is empty".to_owned()),
            (_, GLOBAL_CONTEXT) => Err(format!("the context {GLOBAL_CONTEXT} has no subjects")),
            _ => self.check_scope(),
        }
    }

    /// Checks the name of a subject or context that will have settings. The error says what is wrong.
    pub fn check_scope(&self) -> Result<(), String> {
        let Subject { context, name } = self;
        let why = if self.to_string().len() > MAX_SUBJECT_BYTES {
            format!("the name of a subject has at most {MAX_SUBJECT_BYTES} bytes")
        } else if context.chars().chain(name.chars()).any(char::is_control) {
            "the name of a subject has no control characters".to_owned()
        } else if !context.starts_with('.') || context.contains(':') {
            format!("'{context}' is not the name of a context, which begins with a dot and has no colon")
        } else if matches!(&**name, "__GLOBAL" | "__EMPTY") {
            format!("the name '{name}' is reserved")
        } else if name.starts_with(":.") || name.starts_with(":*:") {
            format!("the name '{name}' begins like that of a context")
        } else if &**context == GLOBAL_CONTEXT && !name.is_empty() {
            format!("the context {GLOBAL_CONTEXT} has no subjects")
        } else {
            return Ok(());
        };
        Err(why)
    }
}

/// The qualified name, which [`Subject::parse`] reads.
impl std::fmt::Display for Subject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.in_default_context() {
            true => f.write_str(&self.name),
            false => write!(f, ":{}:{}", self.context, self.name),
        }
    }
}

/// The id of a schema within its context.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SchemaKey {
    pub context: Arc<str>,
    pub id: u32,
}

impl SchemaKey {
    pub fn new(context: impl Into<Arc<str>>, id: u32) -> Self {
        SchemaKey { context: context.into(), id }
    }
}
