//! The OpenAPI description of the etcd-compatible API.

use serde_json::json;
use utoipa::ToSchema;
use utoipa::openapi::path::{HttpMethod, Operation};
use utoipa::openapi::request_body::RequestBody;
use utoipa::openapi::{
    Components, Content, Info, ObjectBuilder, OpenApi, PathsBuilder, Ref, RefOr, Response,
    Responses, Schema,
};

use super::operation_docs::{OPERATION_DOCS, OperationDoc};
use super::{calls, health};

const TAG: &str = "etcd";
/// Prefix of this API's schema names, because the native API has types of the same names.
const SCHEMA_PREFIX: &str = "Etcd";
const SCHEMAS: &str = "#/components/schemas/";

/// The calls that respond only when the client holds a lock or leads an election.
const WAITING_CALLS: [&str; 2] = ["/election/campaign", "/lock/lock"];

/// The schemas of a call, and the names of its request and response.
pub(super) struct Messages {
    schemas: Vec<(String, RefOr<Schema>)>,
    request: String,
    response: String,
    is_stream: bool,
}

impl Messages {
    pub(super) fn of<Q: ToSchema, R: ToSchema>() -> Self {
        let mut schemas = Vec::new();
        let request = add::<Q>(&mut schemas);
        let response = add::<R>(&mut schemas);
        Self { schemas, request, response, is_stream: false }
    }

    /// Describes a call whose response is a stream of lines, each with an `R` or a final error.
    pub(super) fn streamed<Q: ToSchema, R: ToSchema>() -> Self {
        let Self { mut schemas, request, response: result, .. } = Self::of::<Q, R>();
        let failure = add::<StreamFailure>(&mut schemas);
        let field = |schema: &str, description: &str| {
            let location = format!("{SCHEMAS}{schema}");
            Ref::builder().ref_location(location).description(Some(description)).build()
        };
        let line = ObjectBuilder::new()
            .description(Some("One line of a response stream: a result or an error."))
            .property("result", field(&result, "The next message."))
            .property("error", field(&failure, "The error that ends the stream."));
        let response = format!("{result}Line");
        schemas.push((response.clone(), line.into()));
        Self { schemas, request, response, is_stream: true }
    }
}

fn add<T: ToSchema>(schemas: &mut Vec<(String, RefOr<Schema>)>) -> String {
    schemas.push((T::name().into_owned(), T::schema()));
    T::schemas(schemas);
    T::name().into_owned()
}

/// An error in the format of etcd's JSON gateway.
#[derive(ToSchema)]
#[expect(
    dead_code,
    reason = "only a schema: the JSON is formatted manually to keep etcd's field order"
)]
struct Failure {
    /// Same as `message`, for older clients.
    error: String,
    /// gRPC status code.
    code: u32,
    /// Error message. Where etcd has the same error, this is etcd's text.
    message: String,
}

/// The error that ends a stream, with the fields of both etcd 3.5 and 3.6.
#[derive(ToSchema)]
#[expect(
    dead_code,
    reason = "only a schema: the JSON is formatted manually to keep etcd's field order"
)]
struct StreamFailure {
    /// gRPC status code.
    grpc_code: u32,
    /// Same as `grpc_code`.
    code: u32,
    /// Equivalent HTTP status code.
    http_code: u16,
    /// Reason phrase of `http_code`.
    http_status: String,
    /// Error message.
    message: String,
}

/// Describes the paths under `/v3`. Those under `/v3beta` are identical and are omitted.
pub(in crate::handlers) fn document() -> OpenApi {
    let mut paths = PathsBuilder::new().path_from::<health::__path_health>().build();
    let mut schemas = Vec::new();
    add::<Failure>(&mut schemas);
    for call in calls() {
        let path = call.path;
        let messages = (call.messages)();
        let mut operation =
            operation(&messages, OPERATION_DOCS.iter().find(|doc| doc.path == path));
        operation.operation_id = Some(path[1..].replace(['/', '-'], "_"));
        if WAITING_CALLS.contains(&path) {
            // A gateway must recognize the long poll under both prefixes.
            let aliases = json!([format!("/v3beta{path}")]);
            let extensions = [("x-long-poll", json!({})), ("x-aliases", aliases)];
            operation.extensions = Some(extensions.into_iter().collect());
        }
        paths.add_path_operation(format!("/v3{path}"), vec![HttpMethod::Post], operation);
        schemas.extend(messages.schemas);
    }
    let mut document = OpenApi::new(Info::default(), paths);
    let mut components = Components::new();
    components.schemas =
        schemas.into_iter().map(|(name, schema)| add_prefix(&name, schema)).collect();
    document.components = Some(components);
    document
}

fn operation(messages: &Messages, doc: Option<&OperationDoc>) -> Operation {
    let content =
        |name: &str| Content::new(Some(Ref::from_schema_name(format!("{SCHEMA_PREFIX}{name}"))));
    let response = |description: &str, name: &str| {
        Response::builder().description(description).content(JSON, content(name)).build()
    };
    let success = if messages.is_stream {
        "A stream of JSON documents, one per line. In HTTP/1.1, each is one chunk."
    } else {
        "The request succeeded."
    };
    let responses = Responses::builder()
        .response("200", response(success, &messages.response))
        .response("default", response("An error with a gRPC status code.", "Failure"));
    let mut request = content(&messages.request);
    request.example = doc.and_then(|doc| serde_json::from_str(doc.example).ok());
    Operation::builder()
        .tag(TAG)
        .summary(doc.map(|doc| doc.summary))
        .description(doc.map(|doc| doc.description))
        .request_body(Some(RequestBody::builder().content(JSON, request).build()))
        .responses(responses.build())
        .build()
}

const JSON: &str = "application/json";

fn add_prefix(name: &str, schema: RefOr<Schema>) -> (String, RefOr<Schema>) {
    let text = serde_json::to_string(&schema).unwrap_or_default();
    let text = text.replace(SCHEMAS, &format!("{SCHEMAS}{SCHEMA_PREFIX}"));
    let mut schema = serde_json::from_str(&text).unwrap_or(schema);
    // oapi-codegen declares a type `…Response` for each operation, which would collide.
    if let (RefOr::T(Schema::Object(object)), Some(stem)) =
        (&mut schema, name.strip_suffix("Response"))
    {
        let go_name = ("x-go-name", format!("{SCHEMA_PREFIX}{stem}Reply"));
        object.extensions = Some([go_name].into_iter().collect());
    }
    (format!("{SCHEMA_PREFIX}{name}"), schema)
}
