//! Descriptions of the endpoints, as the rows of the routes give them. `document` converts them to OpenAPI.

mod document;

use ipfs_cluster_protocol::token::TokenScope;
use schemars::{JsonSchema, Schema, SchemaGenerator};

pub(crate) use self::document::document;
use super::service::{Handler, Route};

/// Function that returns a reference to the schema of a type.
type SchemaFn = fn(&mut SchemaGenerator) -> Schema;

/// Description of an endpoint.
#[derive(Clone, Copy)]
pub(crate) struct Operation {
    /// Name of the function in generated clients.
    id: &'static str,
    summary: &'static str,
    parameters: &'static [&'static [Parameter]],
    body: RequestContent,
    response: ResponseContent,
    /// Whether the response contains a position in the log.
    has_position: bool,
    /// Statuses of errors, except 401 and 403.
    errors: &'static [u16],
    /// Whether the response also has this content if its status is 503.
    reports_failure: bool,
}

#[derive(Clone, Copy)]
enum RequestContent {
    Empty,
    Json(SchemaFn),
    /// One JSON value per line.
    Lines(SchemaFn),
    Upload,
    Bytes,
}

#[derive(Clone, Copy)]
enum ResponseContent {
    Empty,
    Json(SchemaFn),
    /// One JSON value per line.
    Lines(SchemaFn),
    /// Lines as above, or an array at the end.
    UploadResults(SchemaFn),
    /// Content of this type.
    Other(&'static str),
}

/// Query parameter.
#[derive(Clone, Copy)]
pub(crate) struct Parameter {
    name: &'static str,
    kind: ParameterKind,
    description: &'static str,
}

#[derive(Clone, Copy)]
pub(crate) enum ParameterKind {
    Text,
    RequiredText,
    Boolean,
    Integer,
    Time,
    Choice(&'static [&'static str]),
    /// All parameters with the prefix `meta-`.
    Metadata,
}

impl Parameter {
    pub(crate) const fn new(
        name: &'static str,
        kind: ParameterKind,
        description: &'static str,
    ) -> Self {
        Self {
            name,
            kind,
            description,
        }
    }
}

impl Route {
    /// Creates a route without parameters and content.
    pub(crate) const fn new(
        method: &'static str,
        path: &'static str,
        scope: TokenScope,
        handler: Handler,
    ) -> Self {
        let operation = Operation {
            id: "",
            summary: "",
            parameters: &[],
            body: RequestContent::Empty,
            response: ResponseContent::Empty,
            has_position: false,
            errors: &[],
            reports_failure: false,
        };
        Self {
            method,
            path,
            scope,
            is_like_go: false,
            is_for_tenants: false,
            is_for_sites: false,
            handler,
            operation,
        }
    }

    /// Keeps status 500 for mistakes of clients, as clients of Go IPFS Cluster expect.
    pub(crate) const fn like_go(mut self) -> Self {
        self.is_like_go = true;
        self
    }

    /// Opens the route to tenants.
    pub(crate) const fn tenants(mut self) -> Self {
        self.is_for_tenants = true;
        self
    }

    /// Opens the route to the tokens for one website.
    pub(crate) const fn sites(mut self) -> Self {
        self.is_for_sites = true;
        self
    }

    /// Sets the operation ID and the summary.
    pub(crate) const fn describe(mut self, id: &'static str, summary: &'static str) -> Self {
        self.operation.id = id;
        self.operation.summary = summary;
        self
    }

    /// Sets the query parameters.
    pub(crate) const fn parameters(mut self, groups: &'static [&'static [Parameter]]) -> Self {
        self.operation.parameters = groups;
        self
    }

    /// Sets the statuses of errors, in addition to 401 and 403.
    pub(crate) const fn errors(mut self, errors: &'static [u16]) -> Self {
        self.operation.errors = errors;
        self
    }

    /// Declares that a failed check has status 503 and the same type of content.
    pub(crate) const fn reports_failure(mut self) -> Self {
        self.operation.reports_failure = true;
        self
    }

    /// Adds the headers with the position in the log to the response.
    pub(crate) const fn position(mut self) -> Self {
        self.operation.has_position = true;
        self
    }

    /// Sets the type of the request body.
    pub(crate) const fn body<T: JsonSchema>(mut self) -> Self {
        self.operation.body = RequestContent::Json(SchemaGenerator::subschema_for::<T>);
        self
    }

    /// Sets the type of the lines in the request body.
    pub(crate) const fn body_lines<T: JsonSchema>(mut self) -> Self {
        self.operation.body = RequestContent::Lines(SchemaGenerator::subschema_for::<T>);
        self
    }

    /// Describes a binary request body.
    pub(crate) const fn body_bytes(mut self) -> Self {
        self.operation.body = RequestContent::Bytes;
        self
    }

    /// Sets the type of the response.
    pub(crate) const fn json<T: JsonSchema>(mut self) -> Self {
        self.operation.response = ResponseContent::Json(SchemaGenerator::subschema_for::<T>);
        self
    }

    /// Sets the type of the lines in the response.
    pub(crate) const fn lines<T: JsonSchema>(mut self) -> Self {
        self.operation.response = ResponseContent::Lines(SchemaGenerator::subschema_for::<T>);
        self
    }

    /// Declares a multipart upload, and the type of its results.
    pub(crate) const fn upload<T: JsonSchema>(mut self) -> Self {
        let results = SchemaGenerator::subschema_for::<T>;
        self.operation.body = RequestContent::Upload;
        self.operation.response = ResponseContent::UploadResults(results);
        self
    }

    /// Sets the content type of a response that is not JSON.
    pub(crate) const fn content(mut self, content_type: &'static str) -> Self {
        self.operation.response = ResponseContent::Other(content_type);
        self
    }
}

impl Operation {
    /// Returns whether the response has one value per line.
    pub(crate) fn is_list(&self) -> bool {
        matches!(
            self.response,
            ResponseContent::Lines(_) | ResponseContent::UploadResults(_)
        )
    }

    pub(crate) fn is_upload(&self) -> bool {
        matches!(self.body, RequestContent::Upload)
    }
}
