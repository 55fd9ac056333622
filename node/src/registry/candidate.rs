//! A schema from a request: parsed, compared with the versions of a subject, and made ready to be stored.
//!
//! Each stored schema has the sum of its text and references alone, and for Avro that of its text with the references
//! written out. A lookup that matches one of these parses only the request. Otherwise the node compares normalized
//! texts with the versions that have the same type and references. It keeps their sums in memory and not in the
//! metadata, so versions of earlier releases are found too, and a release may improve the normal form.

use super::contract::Contract;
use super::error::{Code, RegistryError, excerpt, invalid_schema};
use super::settings::EffectiveSettings;
use super::stored::{self, MAX_REFERENCES, MAX_SCHEMA_BYTES};
use super::{Call, Job};
use aws_lc_rs::digest;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_metadata::registry::{
    Digest, Mode, Refusal, Registry, SchemaKey, SchemaReference, StoredSchema, Subject,
};
use strandline_schema::identity::{self, Identity};
use strandline_schema::json::{Json, java_order};
use strandline_schema::{Schema, SchemaType};

/// Longest name of a record that the metadata keeps, in bytes. No subject has a longer one.
const MAX_RECORD_NAME_BYTES: usize = strandline_metadata::registry::MAX_SUBJECT_BYTES;

/// A schema as a client sends it.
#[derive(Clone, Debug, Default)]
pub struct Content {
    /// Empty for Avro.
    pub schema_type: String,
    /// Empty for that of the latest version, if there are metadata or rules.
    pub text: String,
    pub references: Vec<Reference>,
    pub metadata: Option<String>,
    pub rule_set: Option<String>,
    /// Whether to normalize the text even if the settings do not demand it.
    pub normalize: bool,
}

/// A reference as a client sends it.
#[derive(Clone, Debug)]
pub struct Reference {
    pub name: String,
    pub subject: String,
    /// -1 for the latest.
    pub version: i32,
}

impl Content {
    /// Returns the size in bytes, if it is within the limits.
    pub(super) fn checked_size(&self) -> Result<usize, RegistryError> {
        if self.references.len() > MAX_REFERENCES {
            return Err(Code::TooLarge.because(format!("a schema has at most {MAX_REFERENCES} references")));
        }
        let references =
            self.references.iter().map(|reference| reference.name.len() + reference.subject.len());
        let contract = [&self.metadata, &self.rule_set].into_iter().flatten().map(String::len);
        check_size(self.schema_type.len() + self.text.len() + references.chain(contract).sum::<usize>())
    }
}

fn check_size(bytes: usize) -> Result<usize, RegistryError> {
    match bytes > MAX_SCHEMA_BYTES {
        true => Err(Code::TooLarge.because(format!(
            "the schema has {bytes} bytes, at most {MAX_SCHEMA_BYTES} are allowed; move parts of it into referenced schemas"
        ))),
        false => Ok(bytes),
    }
}

impl Call<'_> {
    /// Gives each reference of a schema for `subject` its version. The caller must be allowed to read that version,
    /// because it could otherwise read it through the new schema.
    pub(super) async fn references(
        &self,
        registry: &Registry,
        subject: &Subject,
        content: &Content,
    ) -> Result<Vec<SchemaReference>, RegistryError> {
        let mut by_name = BTreeMap::new();
        let mut resolve = |reference: &Reference| -> Result<SchemaReference, RegistryError> {
            let name = excerpt(&reference.name);
            let target = Subject::parse_in(&subject.context, &reference.subject);
            target.check().map_err(|why| invalid_schema(format!("reference '{name}': {why}")))?;
            let version = match reference.version {
                -1 => registry
                    .subjects()
                    .get(&target)
                    .and_then(|state| state.living().next_back())
                    .map(|(n, _)| n),
                number @ 1.. => Some(number as u32),
                other => return Err(invalid_schema(format!("reference '{name}' has the version {other}"))),
            };
            self.may_read(registry, &target, version)?;
            let version = version.ok_or_else(|| {
                invalid_schema(format!("reference '{name}': subject '{target}' has no version"))
            })?;
            let meant = (target, version);
            if reference.name.is_empty()
                || *by_name.entry(reference.name.clone()).or_insert(meant.clone()) != meant
            {
                return Err(invalid_schema(format!("reference '{name}' needs a name that no other one has")));
            }
            Ok(SchemaReference {
                name: (*reference.name).into(),
                subject: (*reference.subject).into(),
                version,
            })
        };
        let mut resolved = Vec::with_capacity(content.references.len());
        for reference in &content.references {
            resolved.push(resolve(reference)?);
            // Each check may search thousands of referrers, and other requests share this thread. Workers cannot do
            // it, because they have no access to the rules.
            if self.identity.is_some() {
                tokio::task::yield_now().await;
            }
        }
        Ok(resolved)
    }
}

/// The versions that count as equal to a schema although their texts differ.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Tolerance {
    None,
    /// Those with the same normalized text and references.
    Spelling,
    /// Also the text that Confluent's registry has made of the same descriptor.
    Imported,
}

/// A schema for a subject. One that cannot be parsed can only be imported, and found by its exact text.
pub(super) struct Candidate<'a> {
    job: &'a Job,
    registry: &'a Registry,
    subject: &'a Subject,
    pub settings: EffectiveSettings,
    kind: SchemaType,
    /// The text as it was sent.
    text: &'a str,
    schema: Result<Schema, RegistryError>,
    references: Vec<SchemaReference>,
    /// Metadata and rules as they were sent.
    sent: Contract,
    normalize: bool,
}

impl<'a> Candidate<'a> {
    pub fn parse(
        job: &'a Job,
        subject: &'a Subject,
        content: &'a Content,
        references: Vec<SchemaReference>,
    ) -> Result<Self, RegistryError> {
        let registry = &job.image.registry;
        let sent = Contract::parse_new(content.metadata.as_deref(), content.rule_set.as_deref())?;
        let kind = match &*content.schema_type {
            "" => SchemaType::Avro,
            name => excerpt(name).parse().map_err(invalid_schema)?,
        };
        let (schema, references) = match (content.text.trim().is_empty(), latest(registry, subject)) {
            (false, _) => match job.parse(&subject.context, kind, &content.text, &references) {
                Err(error @ RegistryError::Refused(Code::InvalidSchema, _)) => (Err(error), references),
                parsed => (Ok(parsed?.0), references),
            },
            (true, Some(number)) if sent != Contract::default() => {
                let (key, previous) = stored::at(registry, subject, number)?;
                (Ok(job.parsed(&key, previous)?), previous.references.clone())
            }
            (true, _) => return Err(invalid_schema("the text is empty")),
        };
        let settings = EffectiveSettings::of(registry, subject);
        let normalize = content.normalize || settings.normalizes();
        let kind = schema.as_ref().map_or(kind, Schema::kind);
        let text = &content.text;
        Ok(Candidate { job, registry, subject, settings, kind, text, schema, references, sent, normalize })
    }

    pub fn schema(&self) -> Result<&Schema, RegistryError> {
        self.schema.as_ref().map_err(Clone::clone)
    }

    /// Applies the rules for new schemas, unless the settings turn them off.
    pub fn check_new(&self) -> Result<(), RegistryError> {
        if !self.settings.validates_new_schemas() {
            return Ok(());
        }
        self.schema()?.check_new().map_err(|why| {
            invalid_schema(format!(
                "{why}; to accept it as it is, set validateNewSchemas=false for the subject"
            ))
        })
    }

    /// Metadata and rules of a new version: those that were sent, or else those of the latest version, between the
    /// defaults and the overrides of the settings.
    pub fn merged(&self) -> Result<Contract, RegistryError> {
        let previous = match latest(self.registry, self.subject) {
            Some(number) => stored::contract(stored::at(self.registry, self.subject, number)?.1)?,
            None => Contract::default(),
        };
        let (defaults, overrides) = self.settings.contracts()?;
        let merged =
            defaults.overlaid(self.sent.clone().or(previous)).overlaid(overrides).without_empty_parts();
        // An empty rule set that was sent is part of the guid in Confluent's registry.
        Ok(merged.or(Contract { metadata: None, rule_set: self.sent.rule_set.clone() }))
    }

    /// Finds the version that has this schema, for a client that only asks. `numbers` has the latest first.
    pub fn look_up(&self, numbers: &[u32]) -> Result<Option<u32>, RegistryError> {
        self.find(Some(&self.sent), Tolerance::Imported, numbers)
    }

    /// Finds the version that makes a registration unnecessary. `numbers` has the latest first.
    pub fn registered(&self, numbers: &[u32]) -> Result<Option<u32>, RegistryError> {
        let tolerance = match self.registry.mode(self.subject) {
            // Confluent's registry compares parsed Avro schemas, and the texts of the others.
            Mode::ReadWrite if self.normalize || self.kind == SchemaType::Avro => Tolerance::Spelling,
            Mode::ReadWrite => Tolerance::None,
            // No version can be added, so the client only asks.
            _ => Tolerance::Imported,
        };
        // Defaults and overrides that are newer than a version make another one.
        let is_plain = self.settings.contracts()? == Default::default();
        self.find(is_plain.then_some(&self.sent), tolerance, numbers)
    }

    /// Finds a version by its stored digests, and only then by parsing. Its metadata and rules are `sent` or the
    /// merged ones. Fails if there is none and the schema cannot be parsed.
    fn find(
        &self,
        sent: Option<&Contract>,
        tolerance: Tolerance,
        numbers: &[u32],
    ) -> Result<Option<u32>, RegistryError> {
        let is_meant = |number: &&u32| self.sent.version().is_none_or(|named| named == number.to_string());
        let merged = self.merged()?.essence();
        let best = |rank_of_text: &dyn Fn(&SchemaKey, &Arc<StoredSchema>) -> Option<usize>| {
            let mut found = Vec::new();
            for &number in numbers.iter().filter(is_meant) {
                self.job.go_on()?;
                let (key, stored) = stored::at(self.registry, self.subject, number)?;
                if let Some(text) = rank_of_text(&key, stored)
                    && let Some(contract) = rank_of_contract(stored::contract(stored)?, sent, &merged)
                {
                    found.push(((contract, text), number));
                }
            }
            Ok::<_, RegistryError>(found.into_iter().min_by_key(|(rank, _)| *rank).map(|(_, number)| number))
        };
        let digests = self.text_digests(tolerance);
        let exact = best(&|_, stored| {
            digests
                .iter()
                .position(|digest| stored.text_digest == *digest || stored.resolved_digest == Some(*digest))
        })?;
        if exact.is_some() {
            return Ok(exact);
        }
        let schema = self.schema()?;
        if tolerance == Tolerance::None || numbers.is_empty() {
            return Ok(None);
        }
        let mut digests = stored::comparison_digests(schema);
        if tolerance == Tolerance::Spelling {
            digests.truncate(1);
        }
        let references = reference_set(&self.references);
        best(&|key, stored| {
            if stored.kind != stored::kind(self.kind) || reference_set(&stored.references) != references {
                return None;
            }
            let digest = self.job.comparison_digest(key, stored)?;
            digests.iter().position(|own| *own == digest)
        })
    }

    /// The digests of the texts with which this schema may be stored, the preferred one first.
    fn text_digests(&self, tolerance: Tolerance) -> Vec<Digest> {
        let digest = |text: &str| self.text_digest(text, &self.references);
        let Ok(schema) = &self.schema else { return vec![digest(self.text)] };
        let mut digests = vec![digest(schema.canonical_text())];
        if tolerance != Tolerance::None {
            digests.insert(usize::from(!self.normalize), digest(&schema.normalized_text()));
        }
        digests
    }

    /// The schema as an import stores it: with the text, metadata and rules that the other registry has. Its records
    /// exist, and their consumers parse the text themselves, so it is stored even if this node cannot parse it.
    pub fn as_imported(&self) -> Result<StoredSchema, RegistryError> {
        self.to_stored(
            self.schema.as_ref().map_or(self.text, Schema::canonical_text),
            &self.references,
            &self.sent,
        )
    }

    /// The schema as a registration stores it.
    pub fn as_registered(&self, contract: &Contract) -> Result<StoredSchema, RegistryError> {
        let schema = self.schema()?;
        if !self.normalize {
            return self.to_stored(schema.canonical_text(), &self.references, contract);
        }
        let text = schema.normalized_text();
        check_size(text.len())?;
        let mut sorted = self.references.clone();
        sorted.sort_by(|a, b| java_order(&a.subject, &b.subject).then(a.version.cmp(&b.version)));
        sorted.dedup();
        // A text that cannot be read back would block its subject. Avro's references may depend on their order.
        let reads_back = |references: &[SchemaReference]| {
            self.job.parse(&self.subject.context, self.kind, &text, references)
        };
        if reads_back(&sorted).is_ok() {
            return self.to_stored(&text, &sorted, contract);
        }
        reads_back(&self.references).map_err(|why| {
            Code::InvalidSchema.because(format!(
                "the normalized text cannot be parsed, so register the schema without normalize: {why}"
            ))
        })?;
        self.to_stored(&text, &self.references, contract)
    }

    fn to_stored(
        &self,
        text: &str,
        references: &[SchemaReference],
        contract: &Contract,
    ) -> Result<StoredSchema, RegistryError> {
        let metadata = contract.metadata_text();
        let rule_set = contract.rule_set_text();
        // Merged rules may clash, and a schema that cannot be read back would block its subject.
        Contract::parse(metadata.as_deref(), rule_set.as_deref())?;
        let tree =
            |text: &Option<Arc<str>>| text.as_deref().map(Json::parse).transpose().map_err(invalid_schema);
        let metadata_tree = tree(&metadata)?;
        let rule_tree = tree(&rule_set)?;
        let identity = Identity {
            kind: self.kind,
            text,
            references: &identity_references(references),
            metadata: metadata_tree.as_ref(),
            rule_set: rule_tree.as_ref(),
        };
        let parsed = self.schema.as_ref().ok();
        let resolves = !references.is_empty() && self.kind == SchemaType::Avro;
        let resolved = parsed.filter(|_| resolves).and_then(|schema| schema.formatted("resolved"));
        let schema = StoredSchema {
            kind: stored::kind(self.kind),
            text: stored::compress(text),
            references: references.to_vec(),
            digest: with_contract(identity.digest(), [&metadata, &rule_set]),
            metadata,
            rule_set,
            text_digest: self.text_digest(text, references),
            resolved_digest: resolved.map(|text| self.text_digest(&text, &[])),
            guid: identity.guid(),
            record_name: parsed
                .and_then(Schema::record_name)
                .filter(|name| name.len() <= MAX_RECORD_NAME_BYTES)
                .map(Arc::from),
        };
        check_size(stored::size(&schema, text))?;
        Ok(schema)
    }

    fn text_digest(&self, text: &str, references: &[SchemaReference]) -> Digest {
        let references = &identity_references(references);
        Identity { kind: self.kind, text, references, metadata: None, rule_set: None }.digest()
    }
}

/// Ranks a version's metadata and rules for a request, in the order in which Confluent's registry searches. 0 is the
/// best, and `None` no match.
fn rank_of_contract(stored: Contract, sent: Option<&Contract>, merged_essence: &Contract) -> Option<usize> {
    let is_exact = sent == Some(&stored);
    let has_same_rules = sent.is_some_and(|sent| sent.rule_set == stored.rule_set);
    let essence = stored.essence();
    let is_as_sent = sent.is_some_and(|sent| sent.clone().essence() == essence);
    [is_exact, is_as_sent && has_same_rules, essence == *merged_essence, is_as_sent]
        .iter()
        .position(|holds| *holds)
}

fn reference_set(references: &[SchemaReference]) -> BTreeSet<(&str, &str, u32)> {
    references.iter().map(|reference| (&*reference.name, &*reference.subject, reference.version)).collect()
}

/// Adds the texts of metadata and rules to a digest. [`Identity`] leaves out members that it does not know, but they
/// are stored and returned, so schemas that differ in them must not share an id. Stored digests depend on this.
fn with_contract(identity: Digest, contract: [&Option<Arc<str>>; 2]) -> Digest {
    let mut sum = digest::Context::new(&digest::SHA256);
    sum.update(&identity);
    for text in contract {
        // JSON has no byte 0.
        sum.update(text.as_deref().unwrap_or_default().as_bytes());
        sum.update(&[0]);
    }
    sum.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")
}

fn identity_references(references: &[SchemaReference]) -> Vec<identity::Reference<'_>> {
    references
        .iter()
        .map(|r| identity::Reference { name: &r.name, subject: &r.subject, version: r.version })
        .collect()
}

/// The versions of a subject, the latest first; with `deleted`, soft-deleted ones too.
pub(super) fn versions(registry: &Registry, subject: &Subject, deleted: bool) -> Vec<u32> {
    let all = registry.subjects().get(subject).into_iter().flat_map(|state| state.versions.iter().rev());
    all.filter(|(_, version)| deleted || !version.deleted).map(|(number, _)| *number).collect()
}

/// The latest version that is not marked as deleted.
pub(super) fn latest(registry: &Registry, subject: &Subject) -> Option<u32> {
    registry.subjects().get(subject)?.living().next_back().map(|(number, _)| number)
}

/// Reads a version in a request. `None` is the latest, which is written -1.
pub(super) fn version_number(version: i32) -> Result<Option<u32>, Refusal> {
    match version {
        -1 => Ok(None),
        1.. => Ok(Some(version as u32)),
        _ => Err(Refusal::InvalidVersion(format!(
            "a version is 1 to {}, or -1 for the latest, not {version}",
            i32::MAX
        ))),
    }
}
