//! Parameters in the path and the query of a request.

use super::error::{RegistryError, Result};
use strandline_client::schemas::code::{INVALID_SUBJECT, SCHEMA_NOT_FOUND};
use strandline_client::schemas::{SchemaFilter, Version};

/// Stands for all contexts in front of a subject's prefix.
pub(super) const ALL_CONTEXTS: &str = ":*:";
/// The largest id and version. Records and clients hold them as signed 32-bit numbers.
pub(super) const MAX_NUMBER: u32 = i32::MAX as u32;

/// Decoded parameters. Unknown ones are ignored, since clients send those of newer registries.
#[derive(Debug, Default)]
pub(super) struct Parameters {
    path: Vec<(String, String)>,
    query: Vec<(String, String)>,
    /// The context in the path, as `:.name:`; empty for the default one.
    context: String,
}

/// The part of a list that a request asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Window {
    offset: u32,
    limit: Option<u32>,
}

impl Window {
    /// Lets the node select the rows.
    pub fn on(self, filter: SchemaFilter) -> SchemaFilter {
        filter.offset(self.offset).limit(self.limit)
    }

    /// Selects the rows of a list that the gateway has changed.
    pub fn of<T>(self, rows: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
        rows.into_iter().skip(self.offset as usize).take(self.limit.unwrap_or(u32::MAX) as usize)
    }
}

/// Splits `:.context:name` into `.context` and `name`. The default context is `.`.
pub(super) fn split_subject(subject: &str) -> (&str, &str) {
    match subject.strip_prefix(':').filter(|rest| rest.starts_with('.')) {
        Some(rest) => rest.split_once(':').unwrap_or((rest, "")),
        None => (".", subject),
    }
}

fn find<'a>(pairs: &'a [(String, String)], name: &str) -> Option<&'a str> {
    pairs.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
}

impl Parameters {
    pub fn new(path: Vec<(String, String)>, query: Vec<(String, String)>) -> Result<Parameters> {
        let written = find(&path, "context").unwrap_or_default();
        let name = written.strip_prefix(':').unwrap_or(written);
        let name = name.strip_suffix(':').unwrap_or(name);
        let context = match name.strip_prefix('.').unwrap_or(name) {
            "" => String::new(),
            name if name.contains(':') => {
                let message = format!("invalid context {written:?}: its name must not contain a colon");
                return Err(RegistryError::invalid(message));
            }
            name => format!(":.{name}:"),
        };
        Ok(Parameters { path, query, context })
    }

    /// The context in the path, as `:.name:`; empty for the default one.
    pub fn context(&self) -> &str {
        &self.context
    }

    /// Puts a name into the context of the path, unless it has its own.
    fn qualified(&self, name: &str) -> String {
        match name.starts_with(":.") || name.starts_with(ALL_CONTEXTS) {
            true => name.to_owned(),
            false => format!("{}{name}", self.context),
        }
    }

    /// The subject in the path; without one, the context.
    pub fn scope(&self) -> String {
        self.qualified(find(&self.path, "subject").unwrap_or_default())
    }

    /// The subject in the path, which must not be a context alone.
    pub fn subject(&self) -> Result<String> {
        let subject = self.scope();
        if split_subject(&subject).1.is_empty() {
            let message = format!("{subject:?} is a context; add the name of a subject");
            return Err(RegistryError::new(INVALID_SUBJECT, message));
        }
        Ok(subject)
    }

    /// The subject or context in which an id is looked up.
    pub fn scope_of_id(&self) -> String {
        self.qualified(self.text("subject").unwrap_or_default())
    }

    /// The prefix of listed subjects. `default` counts if neither the query nor the path says anything.
    pub fn subject_prefix(&self, default: &str) -> String {
        match find(&self.query, "subjectPrefix") {
            None if find(&self.path, "context").is_none() => default.to_owned(),
            prefix => self.qualified(prefix.unwrap_or_default()),
        }
    }

    /// The version in the path, if the route has one.
    pub fn version(&self) -> Result<Option<Version>> {
        Ok(find(&self.path, "version").map(|text| text.trim().parse()).transpose()?)
    }

    pub fn id(&self) -> Result<u32> {
        let text = find(&self.path, "id").unwrap_or_default();
        text.parse().ok().filter(|id| (1..=MAX_NUMBER).contains(id)).ok_or_else(|| {
            let message = format!("schema {text:?} not found: ids are numbers from 1 to {MAX_NUMBER}");
            RegistryError::new(SCHEMA_NOT_FOUND, message)
        })
    }

    pub fn guid(&self) -> &str {
        find(&self.path, "guid").unwrap_or_default()
    }

    /// A query parameter that is not empty.
    pub fn text(&self, name: &str) -> Option<&str> {
        find(&self.query, name).filter(|value| !value.is_empty())
    }

    /// All values of a repeated query parameter.
    pub fn all(&self, name: &str) -> Vec<&str> {
        self.query.iter().filter(|(key, _)| key == name).map(|(_, value)| value.as_str()).collect()
    }

    /// A query parameter that is false unless it is given. Python's client writes `True` and `False`.
    pub fn flag(&self, name: &str) -> Result<bool> {
        match self.text(name).unwrap_or("false") {
            text if text.eq_ignore_ascii_case("true") => Ok(true),
            text if text.eq_ignore_ascii_case("false") => Ok(false),
            text => Err(RegistryError::invalid(format!("{name} must be true or false, not {text:?}"))),
        }
    }

    /// `offset` and `limit`. A limit of 0 or less stands for none.
    pub fn window(&self) -> Result<Window> {
        let number = |name: &str| {
            let text = self.text(name).unwrap_or("0");
            let invalid = |_| RegistryError::invalid(format!("{name} must be a whole number, not {text:?}"));
            text.parse::<i64>().map_err(invalid)
        };
        let offset = u32::try_from(number("offset")?);
        let offset =
            offset.map_err(|_| RegistryError::invalid(format!("offset must be 0 to {}", u32::MAX)))?;
        Ok(Window { offset, limit: u32::try_from(number("limit")?).ok().filter(|limit| *limit > 0) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parameters(path: &[(&str, &str)], query: &[(&str, &str)]) -> Result<Parameters> {
        let owned = |pairs: &[(&str, &str)]| pairs.iter().map(|&(a, b)| (a.into(), b.into())).collect();
        Parameters::new(owned(path), owned(query))
    }

    #[test]
    fn a_context_in_the_path_qualifies_subjects_that_have_none() {
        for (context, subject, expected) in [
            (".a", "s", ":.a:s"),
            ("a", "s", ":.a:s"),
            (":.a:", "s", ":.a:s"),
            (".a", ":.b:s", ":.b:s"),
            (".a", ":s", ":.a::s"),
            (".", "s", "s"),
            (":.:", "s", "s"),
        ] {
            let parameters = parameters(&[("context", context), ("subject", subject)], &[]).unwrap();
            assert_eq!(parameters.subject().unwrap(), expected);
        }
        assert_eq!(parameters(&[("context", "a:b")], &[]).unwrap_err().code, 400);
        assert_eq!(parameters(&[("subject", ":.a:")], &[]).unwrap().subject().unwrap_err().code, 42208);
    }

    #[test]
    fn subjects_of_all_contexts_are_listed_only_if_the_request_names_none() {
        let prefix = |path, query| parameters(path, query).unwrap().subject_prefix(ALL_CONTEXTS);
        assert_eq!(prefix(&[], &[]), ":*:");
        assert_eq!(prefix(&[], &[("subjectPrefix", "")]), "");
        assert_eq!(prefix(&[("context", ".")], &[]), "");
        assert_eq!(prefix(&[("context", ".a")], &[("subjectPrefix", "s")]), ":.a:s");
        assert_eq!(prefix(&[("context", ".a")], &[("subjectPrefix", ":*:s")]), ":*:s");
    }
}
