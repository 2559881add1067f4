//! OpenAPI document of the REST API.
//!
//! The document is generated from the routes and the types of the requests and responses. The doc
//! comments of the types are the descriptions of their schemas.

use std::collections::BTreeMap;

use ipfs_cluster_protocol::{
    api::{error::ErrorBody, hint::HINT_HEADER, peers::API_VERSION},
    id::{Cid, PeerId},
};
use schemars::{Schema, SchemaGenerator, generate::SchemaSettings, transform::RecursiveTransform};
use serde_json::{Map, Value, json};

use super::{Operation, Parameter, ParameterKind, RequestContent, ResponseContent};
use crate::{service::Route, users::is_open_request};

impl Parameter {
    fn to_json(self) -> Value {
        let mut parameter = json!({
            "name": self.name,
            "in": "query",
            "description": self.description,
            "schema": match self.kind {
                ParameterKind::Text | ParameterKind::RequiredText => json!({"type": "string"}),
                ParameterKind::Boolean => json!({"type": "boolean"}),
                ParameterKind::Integer => json!({"type": "integer"}),
                ParameterKind::Time => json!({"type": "string", "format": "date-time"}),
                ParameterKind::Choice(values) => json!({"enum": values}),
                ParameterKind::Metadata => json!({
                    "type": "object",
                    "propertyNames": {"pattern": "^meta-.+"},
                    "additionalProperties": {"type": "string"},
                }),
            },
        });
        match self.kind {
            ParameterKind::RequiredText => parameter["required"] = true.into(),
            ParameterKind::Metadata => {
                parameter["style"] = "form".into();
                parameter["explode"] = true.into();
            }
            _ => {}
        }
        parameter
    }
}

impl Operation {
    fn to_json(self, path: &str, schemas: &mut SchemaGenerator) -> Value {
        let segments = path.split('/');
        let names = segments.filter_map(|s| s.strip_prefix('{')?.strip_suffix('}'));
        let mut parameters: Vec<Value> = names.map(|name| path_parameter(name, schemas)).collect();
        parameters.extend(
            self.parameters
                .iter()
                .copied()
                .flatten()
                .map(|p| p.to_json()),
        );
        parameters.extend(self.is_list().then(|| json!({
            "name": crate::arrays::PARAMETER,
            "in": "query",
            "required": true,
            "description": "Selects the response of this document. Without it or `Accept: application/json`, the \
                            response has one value per line, and an empty list has status 204.",
            "schema": {"type": "boolean", "default": true},
        })));
        let mut operation = json!({
            "operationId": self.id,
            "summary": self.summary,
            "parameters": parameters,
            "responses": self.responses(path, schemas),
        });
        let content = match self.body {
            RequestContent::Empty => None,
            RequestContent::Json(schema) => {
                Some(json!({"application/json": {"schema": schema(schemas)}}))
            }
            RequestContent::Lines(schema) => {
                // Generators know only the second type.
                let lines = json!({"schema": {"type": "string", "format": "binary"}, "x-item-schema": schema(schemas)});
                Some(json!({"application/x-ndjson": lines, "application/octet-stream": lines}))
            }
            RequestContent::Bytes => Some(
                json!({"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}}),
            ),
            RequestContent::Upload => Some(json!({"multipart/form-data": {"schema": {
                "type": "object",
                "properties": {"file": {
                    "type": "array",
                    "items": {"type": "string", "format": "binary", "contentMediaType": "application/octet-stream"},
                }},
            }}})),
        };
        if let Some(content) = content {
            operation["requestBody"] = json!({"required": true, "content": content});
        }
        operation
    }

    fn responses(self, path: &str, schemas: &mut SchemaGenerator) -> Value {
        let mut responses = Map::new();
        let mut success = match self.response {
            ResponseContent::Empty => json!({"description": "Success."}),
            ResponseContent::Json(schema) => json!({
                "description": "Success.",
                "content": {"application/json": {"schema": schema(schemas)}},
            }),
            ResponseContent::Lines(schema) | ResponseContent::UploadResults(schema) => json!({
                "description": if self.is_upload() { "Results, the root last." } else { "List." },
                "content": {"application/json": {
                    "schema": {"type": "array", "items": schema(schemas)},
                    "x-item-schema": schema(schemas),
                }},
            }),
            ResponseContent::Other(content_type) => json!({
                "description": "Success.",
                "content": {content_type: {"schema": {"type": "string", "format": "binary"}}},
            }),
        };
        if matches!(self.response, ResponseContent::Lines(_)) {
            responses.insert(
                "204".to_owned(),
                json!({"description": "The list is empty, and `array` is missing."}),
            );
        }
        if self.has_position {
            success["headers"] = json!({
                "X-Cluster-Index": {
                    "description": "Log index of the write, or of the state that was read.",
                    "schema": {"type": "integer"},
                },
                "X-Cluster-Epoch": {
                    "description": "Epoch of the index.",
                    "schema": {"type": "integer"},
                },
            });
        }
        if self
            .parameters
            .iter()
            .copied()
            .flatten()
            .any(|parameter| parameter.name == "cursor")
        {
            success["headers"]["X-Cluster-Cursor"] = json!({
                "description": "Cursor of the next page. Empty after the last one.",
                "schema": {"type": "string"},
            });
        }
        let status = match self.response {
            ResponseContent::Empty => "204",
            _ => "200",
        };
        if self.reports_failure {
            let mut failure = success.clone();
            failure["description"] = "A check failed.".into();
            responses.insert("503".to_owned(), failure);
        }
        responses.insert(status.to_owned(), success);
        // Some values of a parameter, such as an empty one, lead to no route.
        let no_route = path.contains('{').then_some(&404);
        for status in [401, 403].iter().chain(no_route).chain(self.errors) {
            let error = json!({"$ref": "#/components/responses/Error"});
            responses.insert(status.to_string(), error);
        }
        for status in ["414", "431"] {
            let rejection = json!({"$ref": "#/components/responses/HeadTooLarge"});
            responses.insert(status.to_owned(), rejection);
        }
        responses.into()
    }
}

fn path_parameter(name: &str, schemas: &mut SchemaGenerator) -> Value {
    let schema = match name {
        "hash" => schemas.subschema_for::<Cid>().into(),
        "peer" => schemas.subschema_for::<PeerId>().into(),
        "namespace" => json!({"enum": ["ipfs", "ipns", "ipld"]}),
        _ => json!({"type": "string"}),
    };
    json!({"name": name, "in": "path", "required": true, "schema": schema})
}

/// Converts a choice of described texts to an `enum`. Generators fail on all constants but the first.
fn join_constants(schema: &mut Schema) {
    let choices = schema.get("oneOf").and_then(Value::as_array);
    let texts = |choice: &Value| match (&choice["const"], &choice["enum"]) {
        (Value::String(_), _) => Some(vec![choice["const"].clone()]),
        (_, Value::Array(all)) if all.iter().all(Value::is_string) => Some(all.clone()),
        _ => None,
    };
    let Some(choices) = choices else { return };
    let Some(values) = choices.iter().map(texts).collect::<Option<Vec<_>>>() else {
        return;
    };
    let described = |choice: &Value| {
        Some(format!(
            "\n- `{}`: {}",
            choice["const"].as_str()?,
            choice["description"].as_str()?
        ))
    };
    let own = schema
        .get("description")
        .and_then(Value::as_str)
        .unwrap_or_default();
    let description = own.to_owned() + &String::from_iter(choices.iter().filter_map(described));
    schema.remove("oneOf");
    schema.insert("type".to_owned(), "string".into());
    schema.insert("enum".to_owned(), values.concat().into());
    schema.insert("description".to_owned(), description.into());
}

/// Returns the document for the routes of an API.
pub(crate) fn document(routes: &[Route]) -> Value {
    let settings = SchemaSettings::draft2020_12().for_serialize();
    let settings = settings.with(|s| {
        s.definitions_path = "/components/schemas".into();
        s.meta_schema = None;
    });
    let mut schemas = settings
        .with_transform(RecursiveTransform(join_constants))
        .into_generator();
    let error = schemas.subschema_for::<ErrorBody>();
    let mut paths: BTreeMap<&str, Map<String, Value>> = BTreeMap::new();
    for route in routes {
        let mut operation = route.operation.to_json(route.path, &mut schemas);
        match route
            .method
            .parse()
            .is_ok_and(|method| is_open_request(&method, route.path))
        {
            true => operation["security"] = json!([]),
            false => operation["x-scope"] = route.scope.as_str().into(),
        }
        if route.is_like_go {
            operation["x-go-cluster"] = true.into();
        }
        mark_limits(route, &mut operation);
        let methods = paths.entry(route.path).or_default();
        methods.insert(route.method.to_lowercase(), operation);
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "IPFS Cluster REST API",
            "version": API_VERSION,
            "description": "REST API of Go IPFS Cluster 1.1.6 with extensions: consistent reads, \
                            repair, content and metrics. The API ignores unknown parameters. \
                            `x-scope` is the scope that a token needs for an operation. \
                `x-tenants` and `x-site-tokens` mark the operations for tenants and for the tokens of one site. \
                With the header `X-Cluster-Tenant`, an administrator acts as a tenant. \
                            `x-go-cluster` marks the operations of Go IPFS Cluster, which reject some bad requests with status 500. \
                            The trailer X-Stream-Error reports an error during a streamed response. \
                            Behind a proxy that drops trailers, request frames with `X-Cluster-Stream: frames`.",
            "license": {"name": "MIT", "identifier": "MIT"},
        },
        "servers": [{"url": "/"}],
        "security": [{}, {"basic": []}, {"bearer": []}],
        "paths": paths,
        "components": {
            "schemas": schemas.take_definitions(true),
            "responses": {"Error": {
                "description": "Error object.",
                "headers": {HINT_HEADER: {
                    "description": "Next step. `%` and characters outside of ASCII are \
                                    percent-encoded.",
                    "schema": {"type": "string"},
                }},
                "content": {"application/json": {"schema": error}},
            }, "HeadTooLarge": {
                "description": "The URL exceeds 64 KiB, or the headers exceed \
                                `api.restapi.max_header_bytes`.",
                "content": {"application/json": {"schema": {
                    "type": "object",
                    "required": ["code", "message"],
                }}},
            }},
            "securitySchemes": {
                "basic": {"type": "http", "scheme": "basic"},
                "bearer": {"type": "http", "scheme": "bearer", "bearerFormat": "JWT"},
            },
        },
    })
}

/// Marks the operations for tenants and for the tokens of one site, with their further errors.
fn mark_limits(route: &Route, operation: &mut Value) {
    for (key, is_set) in [
        ("x-tenants", route.is_for_tenants),
        ("x-site-tokens", route.is_for_sites),
    ] {
        if is_set {
            operation[key] = true.into();
            for status in ["404", "409", "429"] {
                operation["responses"][status] = json!({"$ref": "#/components/responses/Error"});
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use ipfs_cluster_protocol::{
        api::{
            add::{AddParams, ImportTuning},
            pin::PinOptions,
        },
        time::Timestamp,
        token::TokenScope,
    };

    use super::*;
    use crate::rest::ROUTES;

    #[test]
    fn every_route_is_described() {
        let document = document(ROUTES);
        let mut ids = BTreeSet::new();
        for route in ROUTES {
            let operation = &document["paths"][route.path][route.method.to_lowercase()];
            let id = operation["operationId"].as_str().unwrap();
            assert!(
                !id.is_empty() && ids.insert(id.to_owned()),
                "{}",
                route.path
            );
            assert_ne!(operation["summary"], "", "{}", route.path);
        }
    }

    #[test]
    fn routes_keep_their_scopes() {
        for (scope, ids) in [
            (
                TokenScope::Read,
                "copies id version peers peerImpact verification sites names nameResolve denylist \
                 denyCheck allocations allocation statusAll status explain contentStat \
                 contentList contentRead overview healthLive healthReady healthCluster graph \
                 alerts bandwidth metrics metricNames repair announcements balance balancePlan \
                 events prometheus console consoleFile openapi health claims",
            ),
            (
                TokenScope::Pin,
                "siteSet namePublish add pinBulk recover recoverAll pin pinPath unpin unpinPath",
            ),
            (
                TokenScope::Admin,
                "backupAll restoreRecords \
                 peerAdd peerRemove peerCordon peerUncordon peerDrain tokens tokenCreate \
                 tokenRevoke verifyStart verifyCancel siteRemove nameKeep nameRemove keyAdd \
                 keyExport keyRename keyRemove backupNames restoreName denyAdd denyRemove \
                 backup repoGc extraPins extraPinRemove token repairPause repairResume balanceStart balanceCancel",
            ),
        ] {
            for id in ids.split(' ') {
                let route = ROUTES.iter().find(|route| route.operation.id == id);
                assert_eq!(route.map(|route| route.scope), Some(scope), "{id}");
            }
        }
        for route in crate::pinning_service::ROUTES {
            let scope = match (route.method, route.path) {
                ("GET", _) => TokenScope::Read,
                (_, "/token") => TokenScope::Admin,
                _ => TokenScope::Pin,
            };
            assert_eq!(route.scope, scope, "{} {}", route.method, route.path);
        }
        let document = document(ROUTES);
        assert_eq!(document["paths"]["/add"]["post"]["x-scope"], "pin");
    }

    #[test]
    fn every_reference_resolves() {
        let document = document(ROUTES);
        let mut open = vec![&document];
        while let Some(value) = open.pop() {
            match value {
                Value::Object(map) => {
                    if let Some(Value::String(to)) = map.get("$ref") {
                        let found = document.pointer(to.trim_start_matches('#'));
                        assert!(found.is_some(), "{to}");
                    }
                    open.extend(map.values());
                }
                Value::Array(list) => open.extend(list),
                _ => {}
            }
        }
    }

    #[test]
    fn every_upload_parameter_is_described() {
        let params = AddParams {
            options: PinOptions {
                expire_at: Some(Timestamp(1)),
                origins: vec!["/dns4/a".to_owned()],
                ..PinOptions::default()
            },
            tuning: ImportTuning {
                inline: Some(1),
                file_links: Some(1),
                directory_links: Some(1),
                hamt_fanout: Some(1),
                mode: Some(1),
                mtime: Some(1),
                mtime_nsecs: Some(1),
                preserve_mode: true,
                preserve_mtime: true,
            },
            ..AddParams::default()
        };
        let document = document(ROUTES);
        let described = document["paths"]["/add"]["post"]["parameters"].as_array();
        let described = described
            .unwrap()
            .iter()
            .map(|p| p["name"].as_str().unwrap());
        let described: BTreeSet<&str> = described.collect();
        for (name, _) in params.to_query().pairs() {
            assert!(described.contains(name), "{name}");
        }
    }
}
