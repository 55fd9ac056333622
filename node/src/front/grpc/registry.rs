//! The service `Registry`: schemas, subjects and their settings. `crate::registry` decides.

use super::access::gateway_caller;
use super::login::Login;
use super::{RpcResult, convert};
use crate::access::{Identity, Resource};
use crate::context::Context;
use crate::error::ServeError;
use crate::registry::{
    Call, Code, Content, DeletedFilter, Entry, ListRequest, ReadRequest, Reference, Registration,
    RegistryError, Rows, ScopeEdit, ScopeView, Selection, Selector, key,
};
use std::sync::Arc;
use strandline_limits::{ClientName, Owner};
use strandline_metadata::AclOperation;
use strandline_metadata::registry::Settings;
use strandline_wire::v1::registry_server::Registry;
use strandline_wire::v1::{self, *};
use tonic::{Request, Response};

/// Code of a refused login in Confluent's API.
const UNAUTHENTICATED: u32 = 40101;
/// Code of a missing permission in Confluent's API.
const DENIED: u32 = 40301;

pub struct RegistryFront {
    pub context: Arc<Context>,
}

/// The two fields with which the response to a failed request begins.
struct Failure {
    error: v1::Error,
    registry_code: u32,
}

/// Serves a request with a method of [`RegistryFront`]. Every response has the fields of [`Failure`].
macro_rules! serve {
    ($front:ident . $method:ident($request:ident), $name:literal, $response:ident) => {{
        let mut request = $request;
        let login = Login::take(&mut request);
        let mut request = request.into_inner();
        let behind = request.caller.take();
        let served = match $front.call(&login, behind.as_ref(), $name).await {
            Ok(call) => $method(&call, request).await.map_err(|error| $front.failure(error)),
            Err(failure) => Err(failure),
        };
        Ok(Response::new(served.unwrap_or_else(|failure| $response {
            error: Some(failure.error),
            registry_code: failure.registry_code,
            ..Default::default()
        })))
    }};
}

impl Registry for RegistryFront {
    async fn get_schema(&self, request: Request<GetSchemaRequest>) -> RpcResult<GetSchemaResponse> {
        serve!(self.get(request), "GetSchema", GetSchemaResponse)
    }

    async fn register_schema(
        &self,
        request: Request<RegisterSchemaRequest>,
    ) -> RpcResult<RegisterSchemaResponse> {
        serve!(self.register(request), "RegisterSchema", RegisterSchemaResponse)
    }

    async fn check_schema(&self, request: Request<CheckSchemaRequest>) -> RpcResult<CheckSchemaResponse> {
        serve!(self.check(request), "CheckSchema", CheckSchemaResponse)
    }

    async fn list_registry(&self, request: Request<ListRegistryRequest>) -> RpcResult<ListRegistryResponse> {
        serve!(self.list(request), "ListRegistry", ListRegistryResponse)
    }

    async fn delete_schemas(
        &self,
        request: Request<DeleteSchemasRequest>,
    ) -> RpcResult<DeleteSchemasResponse> {
        serve!(self.delete(request), "DeleteSchemas", DeleteSchemasResponse)
    }

    async fn scope(&self, request: Request<RegistryScopeRequest>) -> RpcResult<RegistryScopeResponse> {
        serve!(self.scope(request), "Scope", RegistryScopeResponse)
    }
}

/// Names the caller of a gateway, which has no client id.
fn client_behind_gateway(identity: &Identity) -> Owner {
    Owner::Client(ClientName {
        user: identity.principal.clone(),
        ..ClientName::of_address(identity.host.clone())
    })
}

impl RegistryFront {
    /// Determines whose permissions apply: the client's, or those of the caller `behind` a gateway.
    async fn call<'a>(
        &'a self,
        login: &Login,
        behind: Option<&'a RegistryCaller>,
        name: &'a str,
    ) -> Result<Call<'a>, Failure> {
        let context = &*self.context;
        let access = &self.context.access;
        let Some(behind) = behind else {
            let client = Owner::Client(login.caller.name());
            return Ok(Call {
                registry: &context.registry,
                identity: login.identity().cloned(),
                client,
                name,
            });
        };
        let of_gateway = |error| Failure { error: convert::error(context, &error), registry_code: 0 };
        login.caller.may(AclOperation::ClusterAction, Resource::Cluster).map_err(of_gateway)?;
        // While a running cluster is secured, node by node, this one would still allow everything.
        if behind.login_required && !access.has_logins() || behind.rules_apply && !access.rules_apply() {
            let why = "this node does not check credentials and permissions as the others do; restart it with their settings";
            return Err(self.failure(ServeError::ClusterNotReady(why.to_owned()).into()));
        }
        let name = if behind.request.is_empty() { name } else { &behind.request };
        let service = &login.caller.service;
        if service.is_open() && !behind.login_required {
            let client = client_behind_gateway(&Identity::anonymous(&behind.host));
            return Ok(Call { registry: &context.registry, identity: None, client, name });
        }
        match gateway_caller(service, &behind.authorization, &behind.host, behind.login_required).await {
            Ok(Ok(identity)) => {
                let client = client_behind_gateway(&identity);
                Ok(Call { registry: &context.registry, identity: Some(identity), client, name })
            }
            Ok(Err(why)) => Err(self.refusal(ErrorCode::AccessDenied, UNAUTHENTICATED, why)),
            Err(error) => Err(self.failure(error.into())),
        }
    }

    fn failure(&self, error: RegistryError) -> Failure {
        match error {
            RegistryError::Refused(Code::Timeout, why) => {
                self.refusal(ErrorCode::RequestTimedOut, Code::Timeout as u32, why)
            }
            RegistryError::Refused(code, why) => self.refusal(ErrorCode::Rejected, code as u32, why),
            RegistryError::Busy => self.refusal(ErrorCode::Throttled, 0, error.to_string()),
            RegistryError::Serve(error) => {
                let registry_code = match error {
                    ServeError::Denied { .. } => DENIED,
                    ServeError::ClusterNotReady(_) | ServeError::ShuttingDown => Code::Store as u32,
                    ServeError::ProposalUnknown(_) => Code::Timeout as u32,
                    _ => 0,
                };
                Failure { error: convert::error(&self.context, &error), registry_code }
            }
        }
    }

    fn refusal(&self, code: ErrorCode, registry_code: u32, message: String) -> Failure {
        self.context.meters.grpc.failed(code);
        Failure { error: v1::Error { code: code as i32, message, ..Default::default() }, registry_code }
    }
}

async fn get(call: &Call<'_>, request: GetSchemaRequest) -> Result<GetSchemaResponse, RegistryError> {
    use get_schema_request::By;
    let GetSchemaRequest { subject, by, deleted, normalize, format, with_references, with_max_id, .. } =
        request;
    let by = match by.ok_or_else(|| invalid("it names no id, guid, version, content or metadata"))? {
        By::Id(id) => Selector::Id(id),
        By::Guid(guid) => Selector::Guid(guid),
        By::Version(version) => Selector::Version(version),
        By::Content(wire) => Selector::Content(content(wire, normalize)),
        By::Metadata(metadata) => Selector::Properties(metadata.properties),
    };
    let found = call.read(ReadRequest { subject, by, deleted, format, with_references }).await?;
    let referenced = |(name, schema)| ReferencedSchema { name, schema: Some(entry(schema)) };
    Ok(GetSchemaResponse {
        schema: Some(entry(found.entry)),
        references: found.references.into_iter().map(referenced).collect(),
        max_id: if with_max_id { found.max_id } else { 0 },
        ..Default::default()
    })
}

async fn register(
    call: &Call<'_>,
    request: RegisterSchemaRequest,
) -> Result<RegisterSchemaResponse, RegistryError> {
    let registration = Registration {
        subject: request.subject,
        content: content(request.content.unwrap_or_default(), request.normalize),
        id: (request.id != 0).then_some(request.id),
        version: request.version,
        guid: given(request.guid),
        format: request.format,
    };
    let (registered, created) = call.register(registration).await?;
    Ok(RegisterSchemaResponse { schema: Some(entry(registered)), created, ..Default::default() })
}

async fn check(call: &Call<'_>, request: CheckSchemaRequest) -> Result<CheckSchemaResponse, RegistryError> {
    let content = content(request.content.unwrap_or_default(), request.normalize);
    let verdict = call.check(&request.subject, content, request.version).await?;
    Ok(CheckSchemaResponse {
        problems: verdict.problems,
        compatibility: verdict.level.to_owned(),
        ..Default::default()
    })
}

async fn list(call: &Call<'_>, request: ListRegistryRequest) -> Result<ListRegistryResponse, RegistryError> {
    use list_registry_request::Of;
    let unknown = |_| invalid("this node does not know the kind of list; upgrade the node");
    let request = ListRequest {
        rows: match RegistryRows::try_from(request.rows).map_err(unknown)? {
            RegistryRows::Versions => Rows::Versions,
            RegistryRows::Schemas => Rows::Schemas,
            RegistryRows::Subjects => Rows::Subjects,
            RegistryRows::Contexts => Rows::Contexts,
            RegistryRows::Scopes => Rows::Scopes,
            RegistryRows::MaxIds => Rows::MaxIds,
        },
        deleted: match DeletedVersions::try_from(request.deleted).map_err(unknown)? {
            DeletedVersions::Without => DeletedFilter::Without,
            DeletedVersions::With => DeletedFilter::With,
            DeletedVersions::Only => DeletedFilter::Only,
        },
        selection: match request.of {
            None | Some(Of::WholeName(false)) => Selection::Prefix,
            Some(Of::WholeName(true)) => Selection::Subject,
            Some(Of::Id(id)) => Selection::Id(id),
            Some(Of::Guid(guid)) => Selection::Guid(guid),
            Some(Of::ReferringTo(version)) => Selection::ReferringTo(version),
        },
        subject: request.subject,
        latest_only: request.latest_only,
        offset: request.offset as usize,
        limit: (request.limit != 0).then_some(request.limit as usize),
        after: request.after,
    };
    let page = call.list(request).await?;
    Ok(ListRegistryResponse {
        schemas: page.entries.into_iter().map(entry).collect(),
        names: page.names,
        max_ids: page.max_ids,
        scopes: page.scopes.into_iter().map(wire_scope).collect(),
        next: page.next,
        ..Default::default()
    })
}

async fn delete(
    call: &Call<'_>,
    request: DeleteSchemasRequest,
) -> Result<DeleteSchemasResponse, RegistryError> {
    let numbers = call.delete(&request.subject, request.version, request.permanent).await?;
    Ok(DeleteSchemasResponse {
        versions: numbers.into_iter().map(|number| number as i32).collect(),
        ..Default::default()
    })
}

async fn scope(
    call: &Call<'_>,
    request: RegistryScopeRequest,
) -> Result<RegistryScopeResponse, RegistryError> {
    use registry_scope_request::Change;
    let edit = match request.change {
        None | Some(Change::RemoveSettings(false) | Change::RemoveMode(false)) => None,
        Some(Change::SetSettings(set)) => Some(ScopeEdit::Settings(edits(set, &request.unset)?)),
        Some(Change::RemoveSettings(true)) => Some(ScopeEdit::RemoveSettings),
        Some(Change::SetMode(name)) => Some(ScopeEdit::Mode { name, force: request.force }),
        Some(Change::RemoveMode(true)) => Some(ScopeEdit::RemoveMode),
    };
    let view = match edit {
        Some(edit) => call.alter_scope(&request.name, edit).await?,
        None => call.scope(&request.name).await?,
    };
    Ok(RegistryScopeResponse { scope: Some(wire_scope(view)), ..Default::default() })
}

fn invalid(why: &str) -> ServeError {
    ServeError::InvalidRequest(why.to_owned())
}

fn given(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

fn content(wire: SchemaContent, normalize: Option<bool>) -> Content {
    let reference = |SchemaReference { name, subject, version }| Reference { name, subject, version };
    Content {
        schema_type: wire.schema_type,
        text: wire.text,
        references: wire.references.into_iter().map(reference).collect(),
        metadata: given(wire.metadata),
        rule_set: given(wire.rule_set),
        normalize: normalize == Some(true),
    }
}

fn entry(entry: Entry) -> SchemaEntry {
    let mut content =
        SchemaContent { schema_type: entry.schema_type().as_str().to_owned(), ..Default::default() };
    let Entry { subject, number, version, schema, text } = entry;
    if let Some(text) = text {
        let references = schema.references.iter().map(|reference| SchemaReference {
            name: reference.name.to_string(),
            subject: reference.subject.to_string(),
            version: reference.version as i32,
        });
        content.text = text;
        content.references = references.collect();
        content.metadata = schema.metadata.as_deref().unwrap_or_default().to_owned();
        content.rule_set = schema.rule_set.as_deref().unwrap_or_default().to_owned();
    }
    SchemaEntry {
        subject: subject.to_string(),
        version: number as i32,
        id: version.id,
        guid: schema.guid.to_string(),
        deleted: version.deleted,
        content: Some(content),
        registered_at_ms: version.registered_at_ms,
    }
}

/// The settings that a request sets (`Some`) and removes (`None`), by their names in the metadata.
fn edits(set: RegistrySettings, unset: &[String]) -> Result<Vec<(&'static str, Option<String>)>, ServeError> {
    let flag = |flag: Option<bool>| flag.map(|flag| flag.to_string());
    let fields = [
        ("compatibility", key::LEVEL, set.compatibility),
        ("compatibility_policy", key::POLICY, set.compatibility_policy),
        ("compatibility_group", key::GROUP, set.compatibility_group),
        ("normalize", key::NORMALIZE, flag(set.normalize)),
        ("alias", key::ALIAS, set.alias),
        ("validate_fields", key::VALIDATE_FIELDS, flag(set.validate_fields)),
        ("validate_rules", key::VALIDATE_RULES, flag(set.validate_rules)),
        ("validate_new_schemas", key::VALIDATE_NEW_SCHEMAS, flag(set.validate_new_schemas)),
        ("default_metadata", key::DEFAULT_METADATA, set.default_metadata),
        ("override_metadata", key::OVERRIDE_METADATA, set.override_metadata),
        ("default_rule_set", key::DEFAULT_RULE_SET, set.default_rule_set),
        ("override_rule_set", key::OVERRIDE_RULE_SET, set.override_rule_set),
    ];
    if unset.iter().any(|name| fields.iter().all(|(field, ..)| field != name)) {
        return Err(invalid("`unset` names a setting that this node does not know"));
    }
    let named = fields
        .into_iter()
        .filter(|(field, _, value)| value.is_some() || unset.iter().any(|name| name == field));
    // Confluent's clients remove an alias or a group with an empty text. An empty level or policy is a mistake.
    let is_value = |key, value: &str| !value.is_empty() || [key::LEVEL, key::POLICY].contains(&key);
    Ok(named.map(|(_, key, value)| (key, value.filter(|value| is_value(key, value)))).collect())
}

fn wire_settings(settings: &Settings) -> RegistrySettings {
    let text = |key: &str| settings.get(key).map(|value| value.to_string());
    let flag = |key: &str| settings.get(key).map(|value| &**value == "true");
    RegistrySettings {
        compatibility: text(key::LEVEL),
        compatibility_policy: text(key::POLICY),
        compatibility_group: text(key::GROUP),
        normalize: flag(key::NORMALIZE),
        alias: text(key::ALIAS),
        validate_fields: flag(key::VALIDATE_FIELDS),
        validate_rules: flag(key::VALIDATE_RULES),
        validate_new_schemas: flag(key::VALIDATE_NEW_SCHEMAS),
        default_metadata: text(key::DEFAULT_METADATA),
        override_metadata: text(key::OVERRIDE_METADATA),
        default_rule_set: text(key::DEFAULT_RULE_SET),
        override_rule_set: text(key::OVERRIDE_RULE_SET),
    }
}

fn wire_scope(view: ScopeView) -> RegistryScope {
    RegistryScope {
        name: view.name.to_string(),
        settings: (!view.own.settings.is_empty()).then(|| wire_settings(&view.own.settings)),
        mode: view.own.mode.map_or("", |mode| mode.name()).to_owned(),
        settings_in_force: Some(wire_settings(&view.settings_in_force)),
        mode_in_force: view.mode_in_force.name().to_owned(),
    }
}
