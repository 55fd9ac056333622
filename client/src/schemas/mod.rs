//! The schema registry of the cluster. Begin with [`Client::schemas`].
//!
//! A *subject* is a name with a series of versions, usually `TOPIC-key` or `TOPIC-value`. Each version has a schema,
//! and each schema has an id, which records carry. A *context* is a separate set of subjects and ids; its subjects
//! are written `:.context:subject`.

pub mod code;
#[cfg(feature = "schemas")]
pub mod codec;
mod query;
mod scope;
mod types;

pub use query::{Deleted, RegisterOptions, SchemaFilter, SchemaQuery};
pub use scope::{Compatibility, CompatibilityPolicy, GLOBAL_SCOPE, Mode, Scope, ScopeSettings};
pub use types::{
    CompatibilityCheck, FoundSchema, ReferencedSchema, RegisteredSchema, Registration, SchemaContent,
    SchemaReference, SchemaType, Version,
};

use crate::admin::access::CallerCheck;
use crate::call::{CallFuture, CallResponse, Effect};
use crate::client::Client;
use crate::connection::{Channel, MAX_MESSAGE_BYTES};
use crate::error::{Error, Result};
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use strandline_wire::v1;
use strandline_wire::v1::RegistryRows;
use strandline_wire::v1::registry_client::RegistryClient;

macro_rules! impl_registry_response {
    ($($name:ident),*) => {
        $(impl CallResponse for v1::$name {
            fn error(&self) -> Option<&v1::Error> {
                self.error.as_ref()
            }

            fn registry_code(&self) -> u32 {
                self.registry_code
            }
        })*
    };
}
impl_registry_response!(
    GetSchemaResponse,
    RegisterSchemaResponse,
    CheckSchemaResponse,
    ListRegistryResponse,
    DeleteSchemasResponse,
    RegistryScopeResponse
);

impl Client {
    /// Returns the interface to the schema registry.
    pub fn schemas(&self) -> Schemas {
        Schemas { client: self.clone(), caller: None, first: None }
    }
}

/// Registers, reads and deletes schemas. Created by [`Client::schemas`]; cheap to clone.
///
/// Any node serves the calls. They are retried like those of [`Admin`](crate::Admin), and nothing is cached. A refusal
/// by the registry has a [registry code](Error::registry_code); each method lists those that are specific to it.
///
/// ```no_run
/// use strandline_client::schemas::{SchemaContent, SchemaType};
/// # async fn run(client: strandline_client::Client) -> strandline_client::Result<()> {
/// let text = r#"{"type": "record", "name": "Order", "fields": [{"name": "id", "type": "long"}]}"#;
/// let order = SchemaContent::new(SchemaType::Avro, text);
/// let registered = client.schemas().register("orders-value", &order).await?.schema;
/// println!("version {}, id {}", registered.version, registered.id);
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Schemas {
    client: Client,
    caller: Option<Arc<v1::RegistryCaller>>,
    first: Option<Arc<str>>,
}

/// Does not show the caller's credentials.
impl fmt::Debug for Schemas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Schemas").field("client", &self.client).finish_non_exhaustive()
    }
}

impl Schemas {
    /// Makes all calls with the permissions of a gateway's caller. This client needs the permission `cluster-action`.
    ///
    /// The caller's refusals have the codes [`code::NOT_LOGGED_IN`] and [`code::ACCESS_DENIED`]. A refusal of this
    /// client itself has none.
    #[must_use]
    pub fn on_behalf_of(mut self, caller: &CallerCheck<'_>) -> Self {
        self.caller = Some(Arc::new(caller.for_registry()));
        self
    }

    /// Asks the node at this gRPC address first, for example one on the same machine. Default: any node.
    #[must_use]
    pub fn preferring(mut self, address: Arc<str>) -> Self {
        self.first = Some(address);
        self
    }

    /// Adds a schema as the next version of a subject, unless the subject has it already.
    ///
    /// # Errors
    /// [`code::INVALID_SCHEMA`], [`code::INCOMPATIBLE`], and [`code::NOT_PERMITTED`] if the mode forbids it.
    pub async fn register(&self, subject: &str, content: &SchemaContent) -> Result<Registration> {
        self.register_with(subject, content, &RegisterOptions::default()).await
    }

    /// Like [`Schemas::register`], with options, such as the id and the version of an imported schema.
    pub async fn register_with(
        &self,
        subject: &str,
        content: &SchemaContent,
        options: &RegisterOptions,
    ) -> Result<Registration> {
        // On the wire, 0 lets the registry choose.
        if options.id == Some(0) {
            let error = Error::invalid("invalid schema id 0; ids begin at 1");
            return Err(error.with_registry_code(code::INVALID_SCHEMA));
        }
        let request = v1::RegisterSchemaRequest {
            caller: self.caller(),
            subject: subject.to_owned(),
            content: Some(content.wire()?),
            normalize: options.normalize,
            id: options.id.unwrap_or(0),
            version: version_or_zero(options.version.map(Version::Number))?,
            guid: options.guid.map(|guid| guid.to_string()).unwrap_or_default(),
            format: options.format.clone().unwrap_or_default(),
        };
        let response =
            self.call(format!("register a schema for {subject}"), Effect::Idempotent, |mut wire| {
                wire.register_schema(request.clone())
            });
        let response = response.await?;
        Ok(Registration { schema: RegisteredSchema::from_wire(response.schema)?, created: response.created })
    }

    /// Returns one schema.
    ///
    /// # Errors
    /// [`code::SUBJECT_NOT_FOUND`], [`code::VERSION_NOT_FOUND`] or [`code::SCHEMA_NOT_FOUND`].
    pub async fn get(&self, query: SchemaQuery) -> Result<FoundSchema> {
        let (mut request, what) = query.wire()?;
        request.caller = self.caller();
        let response = self.call(what, Effect::ReadOnly, |mut wire| wire.get_schema(request.clone()));
        let response = response.await?;
        let references = response.references.into_iter().map(|used| {
            Ok(ReferencedSchema { name: used.name, schema: RegisteredSchema::from_wire(used.schema)? })
        });
        Ok(FoundSchema {
            schema: RegisteredSchema::from_wire(response.schema)?,
            references: references.collect::<Result<_>>()?,
            max_id: request.with_max_id.then_some(response.max_id),
        })
    }

    /// Compares a schema with one version of a subject or, without `version`, with those that a registration would
    /// be compared with. Changes nothing. `normalize` is that of [`RegisterOptions`].
    ///
    /// # Errors
    /// [`code::INVALID_SCHEMA`] or [`code::VERSION_NOT_FOUND`]. An incompatible schema is not an error.
    pub async fn check(
        &self,
        subject: &str,
        content: &SchemaContent,
        version: Option<Version>,
        normalize: Option<bool>,
    ) -> Result<CompatibilityCheck> {
        let request = v1::CheckSchemaRequest {
            caller: self.caller(),
            subject: subject.to_owned(),
            content: Some(content.wire()?),
            version: version_or_zero(version)?,
            normalize,
        };
        let response = self.call(format!("check a schema for {subject}"), Effect::ReadOnly, |mut wire| {
            wire.check_schema(request.clone())
        });
        let response = response.await?;
        let level = Compatibility::from_wire(&response.compatibility)?;
        Ok(CompatibilityCheck { level, problems: response.problems })
    }

    /// Returns the selected versions with their schemas, in the order of context, subject and version. A long list
    /// takes several requests, and may or may not have the changes made meanwhile.
    ///
    /// # Errors
    /// Those of [`Schemas::get`], if the filter names a subject, version or schema that does not exist.
    pub async fn list(&self, filter: SchemaFilter) -> Result<Vec<RegisteredSchema>> {
        entries(self.rows(filter, RegistryRows::Schemas).await?)
    }

    /// Like [`Schemas::list`], without texts, references, metadata and rules.
    pub async fn versions(&self, filter: SchemaFilter) -> Result<Vec<RegisteredSchema>> {
        entries(self.rows(filter, RegistryRows::Versions).await?)
    }

    /// Like [`Schemas::list`], with only the name of each subject. Offset and limit count subjects.
    pub async fn subjects(&self, filter: SchemaFilter) -> Result<Vec<String>> {
        Ok(self.rows(filter, RegistryRows::Subjects).await?.names)
    }

    /// Returns the contexts whose names begin with `prefix`, in order: `.` for the default one, then `.name`.
    pub async fn contexts(&self, prefix: &str) -> Result<Vec<String>> {
        Ok(self.rows(SchemaFilter::prefix(prefix), RegistryRows::Contexts).await?.names)
    }

    /// Returns the largest id that each context has given, under the names of [`Schemas::contexts`]. Schemas that were
    /// deleted permanently count, and so do contexts that were removed.
    pub async fn max_ids(&self) -> Result<BTreeMap<String, u32>> {
        let rows = self.rows(SchemaFilter::all(), RegistryRows::MaxIds).await?;
        if rows.names.len() != rows.max_ids.len() {
            return Err(Error::protocol(
                "the response of the registry does not have one id for each context",
            ));
        }
        Ok(rows.names.into_iter().zip(rows.max_ids).collect())
    }

    /// Returns the scopes that have their own settings or mode. `prefix` is that of [`SchemaFilter::prefix`].
    pub async fn scopes(&self, prefix: &str) -> Result<Vec<Scope>> {
        let rows = self.rows(SchemaFilter::prefix(prefix), RegistryRows::Scopes).await?;
        rows.scopes.into_iter().map(Scope::from_wire).collect()
    }

    /// Marks one version of a subject as deleted or, without `version`, all. Their schemas stay readable by id. With
    /// `permanent`, removes versions that are marked; records with their ids may then be unreadable. Returns the
    /// numbers of the versions.
    ///
    /// # Errors
    /// [`code::STILL_REFERENCED`], and the codes from [`code::SUBJECT_NOT_FOUND`] to [`code::VERSION_NOT_DELETED`].
    pub async fn delete(&self, subject: &str, version: Option<Version>, permanent: bool) -> Result<Vec<u32>> {
        // On the wire, a context without a subject stands for the context.
        if subject
            .strip_prefix(":.")
            .is_some_and(|rest| rest.split_once(':').is_none_or(|(_, s)| s.is_empty()))
        {
            let error = Error::invalid(format!("{subject} is a context, not a subject"));
            return Err(error.with_registry_code(code::INVALID_SUBJECT));
        }
        self.call_delete(subject.to_owned(), version_or_zero(version)?, permanent).await
    }

    /// Removes a context, whose name is given with or without its dot.
    ///
    /// # Errors
    /// [`code::CONTEXT_NOT_EMPTY`].
    pub async fn delete_context(&self, context: &str) -> Result<()> {
        let name = context.trim_matches(':');
        if name.contains(':') {
            let error = Error::invalid(format!("invalid context name {context:?}"));
            return Err(error.with_registry_code(code::INVALID_SUBJECT));
        }
        self.call_delete(format!(":.{}:", name.strip_prefix('.').unwrap_or(name)), 0, false).await.map(drop)
    }

    async fn call_delete(&self, subject: String, version: i32, permanent: bool) -> Result<Vec<u32>> {
        let what = format!("delete schemas of {subject}");
        let request = v1::DeleteSchemasRequest { caller: self.caller(), subject, version, permanent };
        // A repetition would delete another "latest" version, or report that nothing is there.
        let response =
            self.call(what, Effect::NotIdempotent, |mut wire| wire.delete_schemas(request.clone()));
        Ok(response.await?.versions.into_iter().map(i32::unsigned_abs).collect())
    }

    /// Returns the rows of all pages of a list.
    fn rows(
        &self,
        filter: SchemaFilter,
        rows: RegistryRows,
    ) -> BoxFuture<'_, Result<v1::ListRegistryResponse>> {
        Box::pin(async move {
            let max_bytes = filter.max_bytes;
            let mut bytes = 0;
            let (mut request, mut left) = filter.wire(rows)?;
            request.caller = self.caller();
            let mut all = v1::ListRegistryResponse::default();
            loop {
                // With a limit of 0, the request still finds out whether the selected thing exists.
                request.limit = left.map_or(0, |left| left.max(1));
                let page = self.call("list schemas".to_owned(), Effect::ReadOnly, |mut wire| {
                    wire.list_registry(request.clone())
                });
                let page = page.await?;
                if left == Some(0) {
                    return Ok(all);
                }
                bytes += prost::Message::encoded_len(&page);
                if bytes > max_bytes {
                    let message =
                        format!("the list exceeds {max_bytes} bytes; ask for a prefix, or for fewer rows");
                    return Err(Error::invalid(message));
                }
                let count = page.schemas.len() + page.names.len() + page.scopes.len();
                left = left.map(|left| left.saturating_sub(u32::try_from(count).unwrap_or(u32::MAX)));
                all.schemas.extend(page.schemas);
                all.names.extend(page.names);
                all.max_ids.extend(page.max_ids);
                all.scopes.extend(page.scopes);
                if page.next.is_empty() || left == Some(0) {
                    return Ok(all);
                }
                if page.next == request.after {
                    return Err(Error::protocol("list schemas: the registry returned the same page twice"));
                }
                (request.after, request.offset) = (page.next, 0);
            }
        })
    }

    fn caller(&self) -> Option<v1::RegistryCaller> {
        self.caller.as_deref().cloned()
    }

    async fn call<T: CallResponse>(
        &self,
        what: String,
        effect: Effect,
        call: impl Fn(RegistryClient<Channel>) -> CallFuture<T> + Sync,
    ) -> Result<T> {
        let call = |channel| call(RegistryClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES));
        let response = self.client.inner.call_service_at(self.first.as_deref(), what, effect, call).await;
        response.map_err(|error| error.lacking("schema registry"))
    }
}

fn version_or_zero(version: Option<Version>) -> Result<i32> {
    version.map_or(Ok(0), Version::wire)
}

fn entries(rows: v1::ListRegistryResponse) -> Result<Vec<RegisteredSchema>> {
    rows.schemas.into_iter().map(|entry| RegisteredSchema::from_wire(Some(entry))).collect()
}

#[cfg(test)]
mod tests;
