//! Lists of versions, subjects, contexts and scopes, in pages. They have only what the caller may see.

use super::alter::ScopeView;
use super::candidate::version_number;
use super::error::RegistryError;
use super::permissions::named;
use super::read::{Entry, parse_guid, unknown_guid};
use super::{Call, settings, stored};
use crate::error::ServeError;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_metadata::AclOperation::Describe;
use strandline_metadata::registry::{
    DEFAULT_CONTEXT, Refusal, Registry, SchemaKey, Scope, Subject, SubjectState,
};

/// Most schemas with their content in one page.
const PAGE_SCHEMAS: usize = 1000;
/// Most other rows in one page.
const PAGE_ROWS: usize = 10_000;
/// Bytes after which a page ends. With one more row it stays below gRPC's usual limit of 4 MiB.
const PAGE_BYTES: usize = 2 << 20;
/// Size of a row without its texts, in bytes.
const ROW_BYTES: usize = 100;
/// The beginning of a prefix that stands for all contexts.
const ALL_CONTEXTS: &str = ":*:";

/// A request for one page of a list.
#[derive(Debug)]
pub struct ListRequest {
    pub rows: Rows,
    pub subject: String,
    pub selection: Selection,
    pub deleted: DeletedFilter,
    /// Only the last selected version of each subject.
    pub latest_only: bool,
    /// Rows to leave out.
    pub offset: usize,
    pub limit: Option<usize>,
    /// [`Page::next`] of the page before; empty for the first.
    pub after: String,
}

/// The kind of rows in a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rows {
    Versions,
    /// Versions with their content.
    Schemas,
    Subjects,
    Contexts,
    /// Subjects and contexts with their own settings or mode.
    Scopes,
    /// Contexts that have given an id, also removed ones, each with the largest.
    MaxIds,
}

/// The versions in a list.
#[derive(Debug)]
pub enum Selection {
    /// Those of all subjects that begin with [`ListRequest::subject`].
    Prefix,
    /// Those of that subject.
    Subject,
    Id(u32),
    Guid(String),
    /// Those that refer to this version of the subject; -1 is the latest.
    ReferringTo(i32),
}

/// Whether a list has versions that are marked as deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeletedFilter {
    Without,
    With,
    Only,
}

/// One page. Its rows are in the field that [`Rows`] selects.
#[derive(Debug, Default)]
pub struct Page {
    pub entries: Vec<Entry>,
    pub names: Vec<String>,
    /// With [`Rows::MaxIds`], one for each of `names`.
    pub max_ids: Vec<u32>,
    pub scopes: Vec<ScopeView>,
    /// Empty after the last row.
    pub next: String,
}

/// A row's place in the order of every list. The version is 0 in rows that are not versions.
type Position = (Subject, u32);
type Positions<'a> = Box<dyn Iterator<Item = Position> + 'a>;

impl Call<'_> {
    /// Returns one page of a list.
    pub async fn list(&self, request: ListRequest) -> Result<Page, RegistryError> {
        let image = self.current().await?;
        self.page(&image.registry, &request)
    }

    fn page(&self, registry: &Registry, request: &ListRequest) -> Result<Page, RegistryError> {
        let after = read_position(&request.after)?;
        let from = after.as_ref().map(|(subject, _)| subject);
        let positions: Positions<'_> = match request.rows {
            Rows::Contexts => {
                Box::new(self.contexts(registry, &request.subject).into_iter().map(|name| (name, 0)))
            }
            Rows::Scopes => {
                Box::new(self.scopes(registry, &request.subject, from).into_iter().map(|name| (name, 0)))
            }
            Rows::MaxIds => Box::new(self.contexts_with_ids(registry).map(|name| (name, 0))),
            Rows::Versions | Rows::Schemas | Rows::Subjects => self.versions(registry, request, from)?,
        };
        let rest = positions.filter(|position| after.as_ref().is_none_or(|after| position > after));
        let mut rest = rest.skip(request.offset).peekable();
        let most = if request.rows == Rows::Schemas { PAGE_SCHEMAS } else { PAGE_ROWS };
        let mut page = Page::default();
        let mut bytes = 0;
        for _ in 0..request.limit.map_or(most, |limit| limit.min(most)) {
            let Some((subject, number)) = rest.next() else { break };
            page.next = format!("{number} {subject}");
            bytes += ROW_BYTES + page.next.len() + page.push(registry, request.rows, subject, number)?;
            if bytes >= PAGE_BYTES {
                break;
            }
        }
        if rest.peek().is_none() {
            page.next.clear();
        }
        Ok(page)
    }

    fn contexts(&self, registry: &Registry, prefix: &str) -> BTreeSet<Subject> {
        let sees_all = self.sees_cluster(Describe);
        let listed = registry.contexts().iter().filter(|(_, state)| state.listed);
        let seen = listed.map(|(name, _)| Subject::new(name.clone(), "")).filter(|context| {
            sees_all || registry.subjects_from(context).any(|(subject, _)| self.sees(Describe, subject))
        });
        let all = seen.chain([Subject::new(DEFAULT_CONTEXT, "")]);
        all.filter(|context| context.context.starts_with(prefix)).collect()
    }

    /// The contexts that have given an id, in order. A rule for all subjects of a context also shows an empty one.
    fn contexts_with_ids<'a>(&'a self, registry: &'a Registry) -> impl Iterator<Item = Subject> + 'a {
        let sees_all = self.sees_cluster(Describe);
        let used = registry.contexts().iter().filter(|(_, state)| state.max_id > 0);
        used.map(|(name, _)| Subject::new(name.clone(), "")).filter(move |context| {
            sees_all
                || self.sees(Describe, context)
                || registry.subjects_from(context).any(|(subject, _)| self.sees(Describe, subject))
        })
    }

    fn scopes(&self, registry: &Registry, prefix: &str, from: Option<&Subject>) -> BTreeSet<Subject> {
        let contexts = registry.contexts().keys().map(|name| Subject::new(name.clone(), ""));
        let contexts =
            contexts.filter(|context| prefix == ALL_CONTEXTS || Subject::parse(prefix) == *context);
        let all = contexts.chain(with_prefix(registry, prefix, from).map(|(subject, _)| subject.clone()));
        let has_own = |scope: &Subject| registry.scope(scope).is_some_and(|own| *own != Scope::default());
        all.filter(|scope| has_own(scope) && self.sees_scope(scope)).collect()
    }

    /// The selected versions or their subjects, in order. Those of subjects before `from` may be missing.
    fn versions<'a>(
        &'a self,
        registry: &'a Registry,
        request: &'a ListRequest,
        from: Option<&Subject>,
    ) -> Result<Positions<'a>, RegistryError> {
        let all_of = |state: &SubjectState| state.versions.keys().copied().collect::<Vec<u32>>();
        let holding = |keys: &mut dyn Iterator<Item = &SchemaKey>| {
            let mut found: BTreeMap<Subject, Vec<u32>> = BTreeMap::new();
            for (subject, number, _) in keys.flat_map(|key| registry.holders(key)) {
                if self.sees_version(registry, &subject, number) {
                    found.entry(subject).or_default().push(number);
                }
            }
            found.values_mut().for_each(|numbers| numbers.sort_unstable());
            found
        };
        let selected: Box<dyn Iterator<Item = (Subject, Vec<u32>)> + 'a> = match &request.selection {
            Selection::Prefix => {
                let seen = with_prefix(registry, &request.subject, from)
                    .filter(|(name, _)| self.sees(Describe, name));
                Box::new(seen.map(move |(subject, state)| (subject.clone(), all_of(state))))
            }
            Selection::Subject => {
                let subject = named(settings::resolve(registry, &request.subject))?;
                self.may_read(registry, &subject, None)?;
                let exists = |state: &&Arc<SubjectState>| match request.deleted {
                    DeletedFilter::Without => state.living().next().is_some(),
                    DeletedFilter::With | DeletedFilter::Only => !state.versions.is_empty(),
                };
                let state = registry.subjects().get(&subject).filter(exists);
                let numbers = all_of(state.ok_or_else(|| Refusal::UnknownSubject(subject.clone()))?);
                Box::new(std::iter::once((subject, numbers)))
            }
            Selection::Id(id) => {
                let (subject, _) = self.locate_id(registry, *id, &request.subject)?;
                Box::new(holding(&mut std::iter::once(&SchemaKey::new(subject.context, *id))).into_iter())
            }
            Selection::Guid(guid) => match holding(&mut registry.schemas_of_guid(parse_guid(guid)?)) {
                found if found.is_empty() => return Err(unknown_guid(guid)),
                found => Box::new(found.into_iter()),
            },
            Selection::ReferringTo(version) => {
                let (subject, number) =
                    self.locate_version(registry, &request.subject, version_number(*version)?, true)?;
                Box::new(holding(&mut registry.referrers(&subject, number)).into_iter())
            }
        };
        Ok(Box::new(selected.flat_map(move |(subject, numbers)| {
            let numbers = shown(registry, request, &subject, numbers);
            numbers.into_iter().map(move |number| (subject.clone(), number))
        })))
    }
}

/// Those of a subject's selected versions that make rows; only 0 if the subject itself is the row.
fn shown(registry: &Registry, request: &ListRequest, subject: &Subject, mut numbers: Vec<u32>) -> Vec<u32> {
    let selected = numbers.len();
    let is_deleted = |number: &u32| registry.version(subject, *number).is_some_and(|version| version.deleted);
    numbers.retain(|number| {
        request.deleted == DeletedFilter::With
            || is_deleted(number) == (request.deleted == DeletedFilter::Only)
    });
    match request.rows {
        Rows::Subjects if request.deleted == DeletedFilter::Only && numbers.len() < selected => Vec::new(),
        Rows::Subjects => numbers.first().map(|_| 0).into_iter().collect(),
        _ if request.latest_only => numbers.pop().into_iter().collect(),
        _ => numbers,
    }
}

/// The subjects with a prefix, in order and beginning at `from`.
fn with_prefix<'a>(
    registry: &'a Registry,
    prefix: &'a str,
    from: Option<&Subject>,
) -> Box<dyn Iterator<Item = (&'a Subject, &'a Arc<SubjectState>)> + 'a> {
    if let Some(prefix) = prefix.strip_prefix(ALL_CONTEXTS) {
        let all = registry.subjects().range(from.cloned().unwrap_or_else(|| Subject::new("", ""))..);
        return Box::new(all.filter(move |(subject, _)| subject.name.starts_with(prefix)));
    }
    let prefix = Subject::parse(prefix);
    let all = registry.subjects().range(from.map_or(&prefix, |from| from.max(&prefix)).clone()..);
    Box::new(all.take_while(move |(subject, _)| {
        subject.context == prefix.context && subject.name.starts_with(&*prefix.name)
    }))
}

/// Reads [`Page::next`].
fn read_position(text: &str) -> Result<Option<Position>, ServeError> {
    if text.is_empty() {
        return Ok(None);
    }
    let position =
        text.split_once(' ').and_then(|(number, name)| Some((Subject::parse(name), number.parse().ok()?)));
    position
        .map(Some)
        .ok_or_else(|| ServeError::InvalidRequest("`after` is not the `next` of a response".to_owned()))
}

impl Page {
    /// Adds a row, and returns the size of its texts in bytes.
    fn push(
        &mut self,
        registry: &Registry,
        rows: Rows,
        subject: Subject,
        number: u32,
    ) -> Result<usize, RegistryError> {
        match rows {
            Rows::Contexts => self.names.push(subject.context.to_string()),
            Rows::MaxIds => {
                self.names.push(subject.context.to_string());
                self.max_ids.push(registry.contexts().get(&subject.context).map_or(0, |state| state.max_id));
            }
            Rows::Subjects => self.names.push(subject.to_string()),
            Rows::Versions => self.entries.push(Entry::at(registry, subject, number)?),
            Rows::Schemas => {
                let entry = Entry::at(registry, subject, number)?;
                let text = stored::text(&entry.schema)?;
                let bytes = stored::size(&entry.schema, &text);
                self.entries.push(Entry { text: Some(text), ..entry });
                return Ok(bytes);
            }
            Rows::Scopes => {
                let scope = ScopeView::of(registry, subject);
                let bytes = scope
                    .own
                    .settings
                    .values()
                    .chain(scope.settings_in_force.values())
                    .map(|v| v.len())
                    .sum();
                self.scopes.push(scope);
                return Ok(bytes);
            }
        }
        Ok(0)
    }
}
