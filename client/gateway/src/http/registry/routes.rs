//! The table of routes, from which the router and the OpenAPI document are made.
//!
//! The routes only translate: the nodes decide about schemas, ids and permissions, with the caller's credentials. All
//! routes share one handler, because each handler of axum costs build time.

use super::media::V1_JSON;
use utoipa::openapi::path::{HttpMethod, OperationBuilder, ParameterBuilder, ParameterIn};
use utoipa::openapi::request_body::RequestBodyBuilder;
use utoipa::openapi::{Content, ObjectBuilder, OpenApi, Ref, Required, ResponseBuilder, Type};

/// The operation that a route carries out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Register,
    Find,
    Check,
    Version,
    VersionText,
    WithMetadata,
    ById,
    TextById,
    ByGuid,
    Subjects,
    Versions,
    Referrers,
    Schemas,
    SubjectsOfId,
    VersionsOfId,
    IdsOfGuid,
    Contexts,
    Delete,
    DeleteContext,
    Settings,
    SetSettings,
    RemoveSettings,
    Mode,
    SetMode,
    RemoveMode,
    Types,
    Associations,
    ClusterId,
    ProgramVersion,
    Deployment,
}

#[derive(Debug)]
pub(super) struct Route {
    pub method: &'static str,
    pub path: &'static str,
    pub operation: Operation,
    summary: &'static str,
    /// Names of query parameters in [`PARAMETERS`], separated by spaces.
    query: &'static str,
    /// Description of the response.
    response: &'static str,
}

const fn route(
    (method, path): (&'static str, &'static str),
    operation: Operation,
    summary: &'static str,
    query: &'static str,
    response: &'static str,
) -> Route {
    Route { method, path, operation, summary, query, response }
}

const VERSION: &str = "`subject`, `version`, `id`, `guid`, `schemaType` and `schema`; `references`, `metadata` and \
                       `ruleSet` where the schema has them";
const SCHEMA: &str =
    "`guid`, `schemaType` and `schema`; `references`, `metadata` and `ruleSet` where it has them";
const TEXT: &str = "The text of the schema";
const VERDICT: &str = "`is_compatible`, and with `verbose` the reasons in `messages`";
const SETTINGS: &str = "The settings; the level is in `compatibilityLevel`";
const NEW_SETTINGS: &str = "The settings; the level is in `compatibility`";
const OLD_SETTINGS: &str = "The settings as they were";
const NONE: &str = "An empty array: associations are not supported";

#[rustfmt::skip]
pub(super) const ROUTES: &[Route] = {
    use Operation::*;
    &[
        route(("POST", "/subjects/{subject}/versions"), Register,
              "Register a schema", "normalize format", VERSION),
        route(("POST", "/subjects/{subject}"), Find,
              "Find the version that has a schema", "normalize deleted format", VERSION),
        route(("GET", "/subjects"), Subjects,
              "List subjects", "subjectPrefix deleted deletedOnly offset limit", "An array of names"),
        route(("GET", "/subjects/{subject}/versions"), Versions,
              "List the versions of a subject", "deleted deletedOnly deletedAsNegative offset limit",
              "An array of versions"),
        route(("GET", "/subjects/{subject}/versions/{version}"), Version,
              "Read a version", "deleted format referenceFormat", VERSION),
        route(("GET", "/subjects/{subject}/versions/{version}/schema"), VersionText,
              "Read the text of a version", "deleted format", TEXT),
        route(("GET", "/subjects/{subject}/versions/{version}/referencedby"), Referrers,
              "List the schemas that refer to a version", "deleted offset limit", "An array of ids"),
        route(("GET", "/subjects/{subject}/metadata"), WithMetadata,
              "Read the latest version with these properties", "key value deleted format", VERSION),
        route(("DELETE", "/subjects/{subject}"), Delete,
              "Delete all versions of a subject", "permanent", "An array of versions"),
        route(("DELETE", "/subjects/{subject}/versions/{version}"), Delete,
              "Delete a version", "permanent", "The version"),
        route(("GET", "/schemas"), Schemas,
              "List versions with their schemas", "subjectPrefix deleted latestOnly ruleType offset limit",
              "An array of versions, each as it is read alone"),
        route(("GET", "/schemas/types"), Types,
              "List the types of schemas", "", "An array of names"),
        route(("GET", "/schemas/ids/{id}"), ById,
              "Read a schema by its id", "subject format referenceFormat fetchMaxId", SCHEMA),
        route(("GET", "/schemas/ids/{id}/schema"), TextById,
              "Read the text of a schema", "subject format", TEXT),
        route(("GET", "/schemas/ids/{id}/subjects"), SubjectsOfId,
              "List the subjects that have a schema", "subject deleted offset limit", "An array of names"),
        route(("GET", "/schemas/ids/{id}/versions"), VersionsOfId,
              "List the versions that have a schema", "subject deleted offset limit",
              "An array of objects with `subject` and `version`"),
        route(("GET", "/schemas/guids/{guid}"), ByGuid,
              "Read a schema by its guid", "format", SCHEMA),
        route(("GET", "/schemas/guids/{guid}/ids"), IdsOfGuid,
              "List the ids of a schema", "", "An array of objects with `context` and `id`"),
        route(("POST", "/compatibility/subjects/{subject}/versions"), Check,
              "Check a schema as a registration does", "normalize verbose", VERDICT),
        route(("POST", "/compatibility/subjects/{subject}/versions/{version}"), Check,
              "Check a schema against one version", "normalize verbose", VERDICT),
        route(("GET", "/config"), Settings,
              "Read the settings of the default context", "defaultToGlobal", SETTINGS),
        route(("PUT", "/config"), SetSettings,
              "Change settings of the default context", "", NEW_SETTINGS),
        route(("DELETE", "/config"), RemoveSettings,
              "Remove the settings of the default context", "", OLD_SETTINGS),
        route(("GET", "/config/{subject}"), Settings,
              "Read the settings of a subject or context", "defaultToGlobal", SETTINGS),
        route(("PUT", "/config/{subject}"), SetSettings,
              "Change settings of a subject or context", "", NEW_SETTINGS),
        route(("DELETE", "/config/{subject}"), RemoveSettings,
              "Remove the settings of a subject or context", "", OLD_SETTINGS),
        route(("GET", "/mode"), Mode,
              "Read the mode of the default context", "defaultToGlobal", "`mode`"),
        route(("PUT", "/mode"), SetMode,
              "Set the mode of the default context", "force", "`mode`"),
        route(("DELETE", "/mode"), RemoveMode,
              "Remove the mode of the default context", "recursive", "`mode` as it was"),
        route(("GET", "/mode/{subject}"), Mode,
              "Read the mode of a subject or context", "defaultToGlobal", "`mode`"),
        route(("PUT", "/mode/{subject}"), SetMode,
              "Set the mode of a subject or context", "force", "`mode`"),
        route(("DELETE", "/mode/{subject}"), RemoveMode,
              "Remove the mode of a subject or context", "recursive", "`mode` as it was"),
        route(("GET", "/contexts"), Contexts,
              "List contexts", "contextPrefix offset limit",
              "An array of names. Every path of the registry also exists below `/contexts/{context}`"),
        route(("DELETE", "/contexts/{context}"), DeleteContext,
              "Remove an empty context", "", "The context is removed"),
        route(("GET", "/associations/subjects/{subject}"), Associations,
              "List the associations of a subject", "", NONE),
        route(("GET", "/associations/resources/{resource}"), Associations,
              "List the associations of a resource by its id", "", NONE),
        route(("GET", "/associations/resources/{resource}/{name}"), Associations,
              "List the associations of a resource by namespace and name", "", NONE),
        route(("GET", "/v1/metadata/id"), ClusterId,
              "Read the id of the cluster", "", "The id, in `scope.clusters`"),
        route(("GET", "/v1/metadata/version"), ProgramVersion,
              "Read the version of the program", "", "`version` and `commitId`"),
        route(("GET", "/v1/metadata/deployment"), Deployment,
              "Read the attributes of the deployment", "", "`attributes`, which is empty"),
    ]
};

/// Parameters of paths and queries.
const PARAMETERS: &[(&str, Type, &str)] = &[
    (
        "subject",
        Type::String,
        "A subject; `:.CONTEXT:SUBJECT` in a context; `:.CONTEXT:` for the context itself. Write a slash \
         as `%2F`",
    ),
    ("version", Type::String, "A version from 1 on, or `latest`, or -1 for the latest"),
    ("id", Type::Integer, "Id of a schema"),
    ("guid", Type::String, "Guid of a schema, which is the same in every context"),
    ("context", Type::String, "Name of a context, such as `.staging`"),
    ("resource", Type::String, "Id or namespace of a resource"),
    ("name", Type::String, "Name of a resource"),
    ("normalize", Type::Boolean, "Ignore the order of attributes and options; otherwise as the settings say"),
    ("format", Type::String, "`serialized`: Protobuf as a descriptor; `resolved`: Avro with its references"),
    ("referenceFormat", Type::String, "`qualified`: subjects of references have their context"),
    ("deleted", Type::Boolean, "Include versions that are marked as deleted"),
    ("deletedOnly", Type::Boolean, "List only what is marked as deleted"),
    ("deletedAsNegative", Type::Boolean, "Include deleted versions, as negative numbers"),
    ("subjectPrefix", Type::String, "Beginning of the subjects; `:*:` before it stands for all contexts"),
    ("contextPrefix", Type::String, "Beginning of the names"),
    ("latestOnly", Type::Boolean, "List only the latest version of each subject"),
    ("ruleType", Type::String, "List only schemas that have a rule of this type"),
    ("offset", Type::Integer, "Number of rows to leave out"),
    ("limit", Type::Integer, "Maximum number of rows; -1 for all"),
    ("key", Type::String, "Name of a property in `metadata.properties`; may be repeated"),
    ("value", Type::String, "Value for the `key` at the same position"),
    ("permanent", Type::Boolean, "Remove what is marked as deleted, instead of marking it"),
    ("fetchMaxId", Type::Boolean, "Add the largest id of the context as `maxId`"),
    ("verbose", Type::Boolean, "Give the reasons"),
    ("defaultToGlobal", Type::Boolean, "Include what is inherited"),
    ("force", Type::Boolean, "Set `IMPORT` although there are schemas"),
    ("recursive", Type::Boolean, "Also remove the modes of the context's subjects"),
];

type Members = &'static [(&'static str, Type, &'static str)];

const SCHEMA_BODY: Members = &[
    ("schema", Type::String, "Text of the schema"),
    ("schemaType", Type::String, "`AVRO` (default), `PROTOBUF` or `JSON`"),
    ("references", Type::Array, "Objects with `name`, `subject` and `version`"),
    ("metadata", Type::Object, "`tags`, `properties` and `sensitive`"),
    ("ruleSet", Type::Object, "`domainRules`, `migrationRules` and `encodingRules`, for serializers"),
    ("id", Type::Integer, "Id to register, in the mode `IMPORT`"),
    ("version", Type::Integer, "Version to register. It must be the next, except in the mode `IMPORT`"),
];
const SETTINGS_BODY: Members = &[
    (
        "compatibility",
        Type::String,
        "`NONE`; or `BACKWARD`, `FORWARD` or `FULL`, each also with `_TRANSITIVE`",
    ),
    ("compatibilityPolicy", Type::String, "`STRICT` or `LENIENT`, for JSON Schema"),
    (
        "compatibilityGroup",
        Type::String,
        "Property of the metadata; only versions with one value are compared",
    ),
    ("normalize", Type::Boolean, "Normalize all schemas"),
    ("alias", Type::String, "Another subject, for which this one stands"),
    ("validateFields", Type::Boolean, "Stored and returned"),
    ("validateRules", Type::Boolean, "Stored and returned"),
    ("validateNewSchemas", Type::Boolean, "`false` accepts new schemas that only older registries took"),
    ("defaultMetadata", Type::Object, "Metadata to which that of a new schema is added"),
    ("overrideMetadata", Type::Object, "Metadata that is added to that of a new schema"),
    ("defaultRuleSet", Type::Object, "Rules to which those of a new schema are added"),
    ("overrideRuleSet", Type::Object, "Rules that are added to those of a new schema"),
];
const MODE_BODY: Members = &[("mode", Type::String, "`READWRITE`, `READONLY` or `IMPORT`")];
const ERROR_BODY: Members = &[
    (
        "error_code",
        Type::Integer,
        "The HTTP status, often with two more digits. 40101: no valid credentials. 40301: a missing \
         permission. 40401, 40402, 40403: an unknown subject, version or schema. 40404, 40406: the subject \
         or version is already marked as deleted. 40405, 40407: the subject or version must be marked as \
         deleted first. 40408, 40409: the subject has no settings or mode of its own; add \
         `defaultToGlobal=true`. 40901: an incompatible schema. 42201, 42202, 42203, 42204: an invalid \
         schema, version, compatibility level or mode. 42205: the mode forbids the change, the id belongs \
         to another schema, or a deletion names an alias. 42206: another schema refers to the version. \
         42208: an invalid subject. 42209: the schema is too large. 42210: an invalid rule set. 42211: the \
         context is not empty. 50001: the cluster has no majority, or the registry is full. 50002: a timeout",
    ),
    ("message", Type::String, "What failed, and what to do"),
];

/// Adds the routes to an OpenAPI document.
pub(crate) fn document(api: &mut OpenApi) {
    let shapes = [
        ("RegistrySchema", SCHEMA_BODY),
        ("RegistrySettings", SETTINGS_BODY),
        ("RegistryMode", MODE_BODY),
        ("RegistryError", ERROR_BODY),
    ];
    for (name, members) in shapes {
        let object = members.iter().fold(ObjectBuilder::new(), |object, (name, kind, about)| {
            object.property(*name, ObjectBuilder::new().schema_type(kind.clone()).description(Some(*about)))
        });
        api.components.get_or_insert_default().schemas.insert(name.to_owned(), object.into());
    }
    for route in ROUTES {
        let method = match route.method {
            "POST" => HttpMethod::Post,
            "PUT" => HttpMethod::Put,
            "DELETE" => HttpMethod::Delete,
            _ => HttpMethod::Get,
        };
        api.paths.add_path_operation(route.path, vec![method], route.describe());
    }
}

impl Route {
    /// Names and places of the parameters.
    fn parameters(&self) -> impl Iterator<Item = (&'static str, ParameterIn)> {
        let in_path = self.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
        let in_query = self.query.split_whitespace().map(|name| (name, ParameterIn::Query));
        in_path.map(|name| (name, ParameterIn::Path)).chain(in_query)
    }

    fn describe(&self) -> OperationBuilder {
        let content = |shape: &str| Content::new(Some(Ref::from_schema_name(shape)));
        let status = if self.operation == Operation::DeleteContext { "204" } else { "200" };
        let error = ResponseBuilder::new().description("An error with `error_code` and `message`");
        let mut operation = OperationBuilder::new()
            .tag("schemas")
            .summary(Some(self.summary))
            .response(status, ResponseBuilder::new().description(self.response))
            .response("default", error.content(V1_JSON, content("RegistryError")));
        for (name, place) in self.parameters() {
            let Some((_, kind, about)) = PARAMETERS.iter().find(|(known, ..)| *known == name) else {
                continue;
            };
            let required = if place == ParameterIn::Path { Required::True } else { Required::False };
            let parameter = ParameterBuilder::new().name(name).parameter_in(place).required(required);
            let schema = ObjectBuilder::new().schema_type(kind.clone());
            operation = operation.parameter(parameter.description(Some(*about)).schema(Some(schema)));
        }
        let shape = match self.operation {
            Operation::Register | Operation::Find | Operation::Check => "RegistrySchema",
            Operation::SetSettings => "RegistrySettings",
            Operation::SetMode => "RegistryMode",
            _ => return operation,
        };
        let body = RequestBodyBuilder::new().required(Some(Required::True));
        let body = body.content(V1_JSON, content(shape)).content("application/json", content(shape));
        operation.request_body(Some(body.build()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_parameter_is_described() {
        for route in ROUTES {
            for (name, _) in route.parameters() {
                assert!(PARAMETERS.iter().any(|(known, ..)| *known == name), "{name} of {}", route.path);
            }
        }
    }
}
