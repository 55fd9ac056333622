//! Reads of one schema.
//!
//! An id or guid that this node knows is served from its image, without a request to other nodes: it means one schema
//! until that is deleted permanently. The same applies to a version with its number if deleted ones count, which is how
//! clients fetch references; there the node asks first, and responds without a majority too.
//!
//! The node waits 1 s for that majority. A known id with a subject that does not have it is treated alike if there is
//! one context; otherwise another context may have both. So consumers keep decoding while the metadata has no majority,
//! and may see a schema that another node has just deleted permanently.
//!
//! Every other read needs Raft's index, and fails with error 50001 after 3 s: a miss or a list from a lagging node
//! would be wrong. Requests share these rounds, which bounds the load that unknown ids can cause.

use super::candidate::{self, Candidate, Content, version_number};
use super::error::{Code, RegistryError, excerpt};
use super::permissions::named;
use super::{Call, settings, stored};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::registry::{Refusal, Registry, SchemaKey, StoredSchema, Subject, Version};
use strandline_metadata::{AclOperation, Image};
use strandline_schema::SchemaType;
use tokio::time::timeout;
use uuid::Uuid;

/// Wait for a majority, in a read that can do without one.
const PATIENCE: Duration = Duration::from_secs(1);

/// A request for one schema.
#[derive(Debug)]
pub struct ReadRequest {
    /// With an id: optional, a subject or a context in which to look.
    pub subject: String,
    pub by: Selector,
    /// Whether versions count that are marked as deleted.
    pub deleted: bool,
    /// Format of the text; empty or unknown for the canonical one.
    pub format: String,
    pub with_references: bool,
}

/// The way in which a request names a schema.
#[derive(Debug)]
pub enum Selector {
    Id(u32),
    Guid(String),
    /// -1 for the latest.
    Version(i32),
    Content(Content),
    /// The latest version whose metadata has these properties.
    Properties(BTreeMap<String, String>),
}

/// A version of a subject with its schema.
#[derive(Debug)]
pub struct Entry {
    pub subject: Subject,
    pub number: u32,
    pub version: Version,
    pub schema: Arc<StoredSchema>,
    /// `None` in lists without content.
    pub text: Option<String>,
}

impl Entry {
    /// The entry of a version, without its text.
    pub(super) fn at(registry: &Registry, subject: Subject, number: u32) -> Result<Self, Refusal> {
        let schema = stored::at(registry, &subject, number)?.1.clone();
        let version = registry.version(&subject, number).expect("a version with a schema exists");
        Ok(Entry { subject, number, version, schema, text: None })
    }

    pub fn schema_type(&self) -> SchemaType {
        stored::schema_type(self.schema.kind)
    }
}

/// The response to a [`ReadRequest`].
#[derive(Debug)]
pub struct SchemaLookup {
    pub entry: Entry,
    /// All that the schema needs, by the names of the references, dependencies first.
    pub references: Vec<(String, Entry)>,
    /// The largest id of the schema's context.
    pub max_id: u32,
}

/// A subject and the number of one of its versions.
pub(super) type SubjectVersion = (Subject, u32);

impl Call<'_> {
    /// Finds one schema.
    pub async fn read(&self, request: ReadRequest) -> Result<SchemaLookup, RegistryError> {
        let ReadRequest { subject, by, deleted, format, with_references } = request;
        let (image, (subject, number)) = match by {
            Selector::Id(id) => self.read_id(id, &subject).await?,
            Selector::Guid(guid) => self.read_guid(&guid).await?,
            Selector::Version(version) => {
                self.read_version(&subject, version_number(version)?, deleted).await?
            }
            Selector::Content(content) => Box::pin(self.read_content(&subject, content, deleted)).await?,
            Selector::Properties(wanted) => Box::pin(self.read_properties(&subject, wanted, deleted)).await?,
        };
        let registry = &image.registry;
        let entry = self.with_text(&image, Entry::at(registry, subject, number)?, format).await?;
        let mut references = Vec::new();
        if with_references {
            for needed in stored::needed(registry, &entry.subject.context, &entry.schema.references)? {
                let entry = Entry::at(registry, needed.subject, needed.number)?;
                references.push((needed.import.name, Entry { text: Some(needed.import.text), ..entry }));
            }
        }
        let max_id = registry.contexts().get(&entry.subject.context).map_or(0, |context| context.max_id);
        Ok(SchemaLookup { entry, references, max_id })
    }

    /// Adds the text in `format` to an entry.
    pub(super) async fn with_text(
        &self,
        image: &Arc<Image>,
        entry: Entry,
        format: String,
    ) -> Result<Entry, RegistryError> {
        let mut text = None;
        if !format.is_empty() {
            let _admitted = self.admit(format.len())?;
            let key = SchemaKey::new(entry.subject.context.clone(), entry.version.id);
            let schema = entry.schema.clone();
            text = self.work(image, move |job| Ok(job.parsed(&key, &schema)?.formatted(&format))).await?;
        }
        let text = text.map_or_else(|| stored::text(&entry.schema), Ok)?;
        Ok(Entry { text: Some(text), ..entry })
    }

    /// Returns the current image, or this node's if no majority responds soon.
    async fn current_if_possible(&self) -> Arc<Image> {
        timeout(PATIENCE, self.current())
            .await
            .ok()
            .and_then(Result::ok)
            .unwrap_or_else(|| self.registry.metadata.image())
    }

    async fn read_id(&self, id: u32, hint: &str) -> Result<(Arc<Image>, SubjectVersion), RegistryError> {
        let image = self.registry.metadata.image();
        let subject = settings::resolve(&image.registry, hint);
        if let Some(subject_version) = self.holder_in(&image.registry, &subject, id) {
            return Ok((image, subject_version));
        }
        // The subject does not have the id, as far as this node knows. With a single context that does not matter.
        let has_one_context =
            |registry: &Registry| registry.contexts().values().filter(|c| c.listed).count() == 1;
        let image =
            match self.locate_id(&image.registry, id, hint).is_ok() && has_one_context(&image.registry) {
                true => self.current_if_possible().await,
                false => self.current().await?,
            };
        let subject_version = self.locate_id(&image.registry, id, hint)?;
        Ok((image, subject_version))
    }

    /// Finds a version with this id: in the subject that `hint` names, in subjects of that name in other contexts, or
    /// else anywhere in the subject's context.
    pub(super) fn locate_id(
        &self,
        registry: &Registry,
        id: u32,
        hint: &str,
    ) -> Result<SubjectVersion, RegistryError> {
        let subject = settings::resolve(registry, hint);
        let in_subject =
            namesakes(registry, &subject).find_map(|subject| self.holder_in(registry, &subject, id));
        let found =
            in_subject.or_else(|| self.holder(registry, &SchemaKey::new(subject.context.clone(), id)));
        found.ok_or_else(|| Code::UnknownSchema.because(format!("Schema {id} not found")))
    }

    /// A readable version with this id in a subject, or in a whole context.
    fn holder_in(&self, registry: &Registry, scope: &Subject, id: u32) -> Option<SubjectVersion> {
        if scope.is_context() {
            return self.holder(registry, &SchemaKey::new(scope.context.clone(), id));
        }
        let (number, _) =
            registry.versions_with(scope, id).max_by_key(|(number, version)| (!version.deleted, *number))?;
        self.sees_version(registry, scope, number).then(|| (scope.clone(), number))
    }

    /// A readable version that has a schema, if possible a living one.
    fn holder(&self, registry: &Registry, key: &SchemaKey) -> Option<SubjectVersion> {
        let readable = |deleted: bool| {
            let mut all = registry.holders(key).filter(|(.., version)| version.deleted == deleted);
            all.find(|(subject, number, _)| self.sees_version(registry, subject, *number))
        };
        readable(false).or_else(|| readable(true)).map(|(subject, number, _)| (subject, number))
    }

    async fn read_guid(&self, guid: &str) -> Result<(Arc<Image>, SubjectVersion), RegistryError> {
        let parsed = parse_guid(guid)?;
        let find = |image: Arc<Image>| {
            let subject_version =
                image.registry.schemas_of_guid(parsed).find_map(|key| self.holder(&image.registry, key));
            subject_version.map(|subject_version| (image, subject_version))
        };
        match find(self.registry.metadata.image()) {
            Some(found) => Ok(found),
            None => find(self.current().await?).ok_or_else(|| unknown_guid(guid)),
        }
    }

    async fn read_version(
        &self,
        name: &str,
        number: Option<u32>,
        deleted: bool,
    ) -> Result<(Arc<Image>, SubjectVersion), RegistryError> {
        let is_known = |image: &Image| {
            let subject = settings::resolve(&image.registry, name);
            deleted && number.is_some_and(|number| image.registry.version(&subject, number).is_some())
        };
        let image = match is_known(&self.registry.metadata.image()) {
            true => self.current_if_possible().await,
            false => self.current().await?,
        };
        let subject_version = self.locate_version(&image.registry, name, number, deleted)?;
        Ok((image, subject_version))
    }

    /// Finds a version (`None`: the latest living one) in a subject, or else in those of its name in other contexts.
    pub(super) fn locate_version(
        &self,
        registry: &Registry,
        name: &str,
        number: Option<u32>,
        deleted: bool,
    ) -> Result<SubjectVersion, RegistryError> {
        let subject = named(settings::resolve(registry, name))?;
        let in_subject = |subject: Subject| {
            let found = number.or_else(|| candidate::latest(registry, &subject))?;
            registry.version(&subject, found).filter(|version| deleted || !version.deleted)?;
            Some((subject, found))
        };
        if let Some(subject_version) = in_subject(subject.clone()) {
            self.may_read(registry, &subject, number)?;
            return Ok(subject_version);
        }
        let is_readable = |other: &Subject| self.sees(AclOperation::Describe, other);
        if let Some(subject_version) = namesakes(registry, &subject).filter(is_readable).find_map(in_subject)
        {
            return Ok(subject_version);
        }
        self.may_read(registry, &subject, None)?;
        Err(match number {
            _ if candidate::versions(registry, &subject, deleted).is_empty() => {
                Refusal::UnknownSubject(subject).into()
            }
            Some(number) => Refusal::UnknownVersion(subject, number).into(),
            None => Code::UnknownVersion.because(format!("all versions of subject '{subject}' are deleted")),
        })
    }

    async fn read_content(
        &self,
        name: &str,
        content: Content,
        deleted: bool,
    ) -> Result<(Arc<Image>, SubjectVersion), RegistryError> {
        let _admitted = self.admit(content.checked_size()?)?;
        let content = Arc::new(content);
        let image = self.current().await?;
        let registry = &image.registry;
        let subject = named(settings::resolve(registry, name))?;
        let readable = namesakes(registry, &subject).filter(|other| self.sees(AclOperation::Describe, other));
        for other in readable.collect::<Vec<_>>() {
            match self.look_up(&image, &other, &content, deleted).await {
                Ok(Some(number)) => return Ok((image.clone(), (other, number))),
                // The references need not resolve in another context.
                Err(RegistryError::Refused(Code::InvalidSchema, _)) if other != subject => {}
                Ok(None) => {}
                Err(error) => return Err(error),
            }
        }
        self.may_read(registry, &subject, None)?;
        Err(not_found(registry, subject, deleted))
    }

    async fn look_up(
        &self,
        image: &Arc<Image>,
        subject: &Subject,
        content: &Arc<Content>,
        deleted: bool,
    ) -> Result<Option<u32>, RegistryError> {
        let numbers = candidate::versions(&image.registry, subject, deleted);
        if numbers.is_empty() {
            return Ok(None);
        }
        let references = self.references(&image.registry, subject, content).await?;
        let subject = subject.clone();
        let content = content.clone();
        self.work(image, move |job| Candidate::parse(job, &subject, &content, references)?.look_up(&numbers))
            .await
    }

    async fn read_properties(
        &self,
        name: &str,
        wanted: BTreeMap<String, String>,
        deleted: bool,
    ) -> Result<(Arc<Image>, SubjectVersion), RegistryError> {
        let _admitted = self.admit(wanted.iter().map(|(key, value)| key.len() + value.len()).sum())?;
        let image = self.current().await?;
        let subject = named(settings::resolve(&image.registry, name))?;
        self.may_read(&image.registry, &subject, None)?;
        let search = move |job: &super::Job| {
            let registry = &job.image.registry;
            for number in candidate::versions(registry, &subject, deleted) {
                job.go_on()?;
                let contract = stored::contract(stored::at(registry, &subject, number)?.1)?;
                let has = |(key, value): (&String, &String)| contract.property(key) == Some(value);
                if contract.metadata.is_some() && wanted.iter().all(has) {
                    return Ok((subject, number));
                }
            }
            Err(not_found(registry, subject, deleted))
        };
        let subject_version = self.work(&image, search).await?;
        Ok((image, subject_version))
    }
}

/// A subject and, if it is in the default context, the subjects of the same name in other contexts. Consumers name no
/// context, and so find schemas that were imported into one.
fn namesakes<'a>(registry: &'a Registry, subject: &'a Subject) -> impl Iterator<Item = Subject> + 'a {
    let searches = subject.in_default_context() && !subject.is_context();
    let contexts =
        registry.contexts().keys().take_while(move |_| searches).filter(|name| **name != subject.context);
    let others = contexts.map(|context| Subject::new(context.clone(), subject.name.clone()));
    std::iter::once(subject.clone()).chain(others.filter(|other| registry.subjects().contains_key(other)))
}

/// Serializers tell an unknown subject from one that lacks the schema.
fn not_found(registry: &Registry, subject: Subject, deleted: bool) -> RegistryError {
    match candidate::versions(registry, &subject, deleted).is_empty() {
        true => Refusal::UnknownSubject(subject).into(),
        false => Code::UnknownSchema.because(format!("Schema not found in subject '{subject}'")),
    }
}

pub(super) fn parse_guid(guid: &str) -> Result<Uuid, RegistryError> {
    guid.parse().map_err(|_| unknown_guid(guid))
}

pub(super) fn unknown_guid(guid: &str) -> RegistryError {
    Code::UnknownSchema.because(format!("Schema {} not found", excerpt(guid)))
}
