use super::*;
use crate::ErrorCode;
use crate::inner::Task;
use crate::mock::fixtures::serve;
use parking_lot::Mutex;
use strandline_wire::v1::registry_server::{Registry, RegistryServer};
use tonic::transport::Server;
use tonic::{Request, Response, Status};

type Reply<T> = std::result::Result<Response<T>, Status>;

/// Number of subjects of a [`Node`], and of those in one response.
const SUBJECTS: u32 = 7;
const PAGE: u32 = 3;

/// A registry that has only names of subjects, and whose responses to changes are lost.
#[derive(Clone, Default)]
struct Node {
    /// Its release has no registry.
    is_old: bool,
    /// The changes that have arrived.
    changes: Arc<Mutex<Vec<&'static str>>>,
    /// The response to requests for a schema, in place of a refusal.
    response: Arc<Mutex<Option<v1::GetSchemaResponse>>>,
}

fn refusal(code: v1::ErrorCode, message: &str) -> Option<v1::Error> {
    Some(v1::Error { code: code as i32, message: message.to_owned(), ..Default::default() })
}

impl Registry for Node {
    async fn get_schema(&self, request: Request<v1::GetSchemaRequest>) -> Reply<v1::GetSchemaResponse> {
        if let Some(response) = self.response.lock().clone() {
            return Ok(Response::new(response));
        }
        let asker = request.into_inner().caller.map(|caller| caller.authorization).unwrap_or_default();
        Ok(Response::new(v1::GetSchemaResponse {
            error: refusal(v1::ErrorCode::Rejected, &format!("nothing for '{asker}'")),
            registry_code: code::SCHEMA_NOT_FOUND,
            ..Default::default()
        }))
    }

    async fn register_schema(
        &self,
        _: Request<v1::RegisterSchemaRequest>,
    ) -> Reply<v1::RegisterSchemaResponse> {
        self.changes.lock().push("register");
        Err(Status::unavailable("the answer is lost"))
    }

    async fn delete_schemas(&self, _: Request<v1::DeleteSchemasRequest>) -> Reply<v1::DeleteSchemasResponse> {
        self.changes.lock().push("delete");
        Err(Status::unavailable("the answer is lost"))
    }

    async fn list_registry(
        &self,
        request: Request<v1::ListRegistryRequest>,
    ) -> Reply<v1::ListRegistryResponse> {
        if self.is_old {
            return Err(Status::unimplemented("there is no such method"));
        }
        let request = request.into_inner();
        let first = request.after.parse().unwrap_or(0) + request.offset;
        let end = SUBJECTS.min(first + if request.limit == 0 { PAGE } else { PAGE.min(request.limit) });
        Ok(Response::new(v1::ListRegistryResponse {
            names: (first..end).map(|number| number.to_string()).collect(),
            next: if end < SUBJECTS { end.to_string() } else { String::new() },
            ..Default::default()
        }))
    }

    async fn check_schema(&self, _: Request<v1::CheckSchemaRequest>) -> Reply<v1::CheckSchemaResponse> {
        Err(Status::unimplemented("the tests do not call this"))
    }

    async fn scope(&self, _: Request<v1::RegistryScopeRequest>) -> Reply<v1::RegistryScopeResponse> {
        Err(Status::unimplemented("the tests do not call this"))
    }
}

fn start(nodes: &[Node]) -> (Client, Vec<Task>) {
    serve(nodes.iter().map(|node| Server::builder().add_service(RegistryServer::new(node.clone()))))
}

#[tokio::test(start_paused = true)]
async fn offset_and_limit_hold_for_the_whole_list_whichever_nodes_serve_its_pages() {
    let (client, _servers) =
        start(&[Node { is_old: true, ..Node::default() }, Node::default(), Node::default()]);
    for (offset, limit, expected) in
        [(0, None, "0123456"), (2, None, "23456"), (1, Some(4), "1234"), (5, Some(9), "56"), (0, Some(0), "")]
    {
        let names = client.schemas().subjects(SchemaFilter::all().offset(offset).limit(limit)).await.unwrap();
        assert_eq!(names.concat(), expected, "offset {offset}, limit {limit:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_cluster_of_an_older_release_is_said_to_have_no_registry() {
    let (client, _servers) = start(&[Node { is_old: true, ..Node::default() }]);
    let error = client.schemas().contexts("").await.unwrap_err();
    assert_eq!((error.code(), error.registry_code()), (Some(ErrorCode::Rejected), None));
    assert!(
        error.message().contains("has no schema registry") && error.message().contains("upgrade"),
        "{error}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_refusal_has_the_code_of_the_registry_and_a_gateway_names_its_caller() {
    let (client, _servers) = start(&[Node::default()]);
    let schemas = client.schemas().on_behalf_of(&client.admin().check_caller("Bearer secret", "10.0.0.7"));
    assert!(!format!("{schemas:?}").contains("secret"));
    let error = schemas.get(SchemaQuery::id(7)).await.unwrap_err();
    assert_eq!(error.registry_code(), Some(code::SCHEMA_NOT_FOUND));
    assert_eq!(error.message(), "get schema 7: nothing for 'Bearer secret'");
}

#[tokio::test(start_paused = true)]
async fn a_registration_is_repeated_after_a_lost_response_and_a_deletion_is_not() {
    let node = Node::default();
    let (client, _servers) = start(std::slice::from_ref(&node));
    let error = client.schemas().delete("s", Some(Version::Latest), false).await.unwrap_err();
    assert!(error.may_have_happened() && !error.is_retriable(), "{error:?}");
    let error = client.schemas().register("s", &SchemaContent::default()).await.unwrap_err();
    assert!(error.may_have_happened() && error.is_retriable(), "{error:?}");
    assert_eq!(node.changes.lock()[..3], ["delete", "register", "register"]);
}

#[tokio::test(start_paused = true)]
async fn arguments_that_mean_something_else_on_the_wire_are_not_sent() {
    let node = Node::default();
    let (client, _servers) = start(std::slice::from_ref(&node));
    let schemas = client.schemas();
    for (subject, version, expected) in [
        ("s", Some(0), code::INVALID_VERSION),
        ("s", Some(u32::MAX), code::INVALID_VERSION),
        (":.context:", None, code::INVALID_SUBJECT),
    ] {
        let error = schemas.delete(subject, version.map(Version::Number), true).await.unwrap_err();
        assert_eq!(error.registry_code(), Some(expected), "{error}");
    }
    assert!(schemas.delete_context("context:subject").await.is_err());
    let options = RegisterOptions { id: Some(0), ..RegisterOptions::default() };
    assert!(schemas.register_with("s", &SchemaContent::default(), &options).await.is_err());
    assert!(node.changes.lock().is_empty());
}

#[cfg(feature = "schemas")]
#[tokio::test(start_paused = true)]
async fn a_serializer_keeps_its_schema_without_a_majority_but_not_after_a_refusal() {
    let node = Node::default();
    let (client, _servers) = start(std::slice::from_ref(&node));
    let serializer = codec::Serializer::latest(&codec::Codec::new(client.schemas()));
    let found = |id| {
        let content =
            v1::SchemaContent { schema_type: "AVRO".into(), text: r#""int""#.into(), ..Default::default() };
        let guid = uuid::Uuid::nil().to_string();
        let schema = v1::SchemaEntry { id, version: 1, guid, content: Some(content), ..Default::default() };
        Some(v1::GetSchemaResponse { schema: Some(schema), ..Default::default() })
    };
    let error = refusal(v1::ErrorCode::ClusterNotReady, "no majority");
    let unavailable =
        Some(v1::GetSchemaResponse { error, registry_code: code::STORE_FAILED, ..Default::default() });
    for (response, id) in [(found(1), Some(1)), (unavailable, Some(1)), (found(2), Some(2)), (None, None)] {
        *node.response.lock() = response;
        for _ in 0..2 {
            assert_eq!(serializer.serialize("t", &7).await.ok().map(|payload| payload[4]), id);
        }
        tokio::time::sleep(std::time::Duration::from_secs(61)).await;
    }
}
