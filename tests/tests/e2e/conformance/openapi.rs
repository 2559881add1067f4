//! Validates responses against the OpenAPI document of the peer.

use std::collections::BTreeMap;

use ipfs_cluster_tests::{Cluster, Peer, Response, Setup, run_test};
use serde_json::{Value, json};

#[derive(Debug)]
pub(crate) struct OpenApi {
    document: Value,
    schemas: BTreeMap<String, jsonschema::Validator>,
}

impl OpenApi {
    /// Requests the document.
    pub(crate) async fn of(peer: &Peer, authorization: &str) -> Self {
        let port = peer.rest_port();
        let response =
            ipfs_cluster_tests::http::send(port, "GET", "/openapi.json", authorization, b"");
        Self {
            document: response.await.unwrap().json().unwrap(),
            schemas: BTreeMap::new(),
        }
    }

    /// Returns the differences between a response and its schema. Ignores requests without a
    /// documented operation, such as preflights and redirects.
    pub(crate) fn verify(&mut self, method: &str, path: &str, actual: &Response) -> Vec<String> {
        let path = path.split('?').next().unwrap_or_default();
        let Some(responses) = self.responses(method, path) else {
            return Vec::new();
        };
        if [301, 307, 405].contains(&actual.status) {
            return Vec::new();
        }
        let Some(response) = responses.get(actual.status.to_string()) else {
            return vec![format!("undocumented status {}", actual.status)];
        };
        let reference = response["$ref"].as_str().unwrap_or_default();
        let shared = self.document.pointer(reference.trim_start_matches('#'));
        let shared = shared.filter(|_| !reference.is_empty()).cloned();
        let response = shared.as_ref().unwrap_or(response);
        let content = response["content"].as_object();
        let Some((media_type, content)) = content.and_then(|c| c.iter().next()) else {
            return Vec::new();
        };
        if actual.header("content-type") != Some(media_type) {
            return vec![format!("the documented content type is {media_type}")];
        }
        let (schema, items) = match (&content["schema"], &content["x-item-schema"]) {
            (Value::Null, Value::Null) => return Vec::new(),
            (schema, Value::Null) => (schema.clone(), actual.json().into_iter().collect()),
            (_, item) => (item.clone(), actual.items().unwrap_or_default()),
        };
        let items = items.into_iter().flat_map(|item| match item {
            // An upload can return its results as one array.
            Value::Array(list) if !content["x-item-schema"].is_null() => list,
            item => vec![item],
        });
        let validator = self.validator(&schema);
        let wrong = |item: Value| {
            let found = validator.iter_errors(&item).next();
            found.map(|e| format!("schema violated: {} at {}", e, e.instance_path))
        };
        items.filter_map(wrong).take(3).collect()
    }

    fn responses(&self, method: &str, path: &str) -> Option<Value> {
        let wanted: Vec<&str> = path.split('/').collect();
        let paths = self.document["paths"].as_object()?;
        let matches = |pattern: &str| {
            let parts: Vec<&str> = pattern.split('/').collect();
            let tail = pattern.ends_with("{path}");
            let same = |(part, segment): (&&str, &&str)| {
                part.starts_with('{') && !segment.is_empty() || part == segment
            };
            (parts.len() == wanted.len() || tail && wanted.len() > parts.len())
                && parts.iter().zip(&wanted).all(same)
        };
        // Paths without parameters have priority.
        let mut found: Vec<&String> = paths.keys().filter(|p| matches(p)).collect();
        found.sort_by_key(|p| p.matches('{').count());
        let method = method.to_lowercase();
        let operation = found.into_iter().find_map(|p| paths[p].get(&method))?;
        Some(operation["responses"].clone())
    }

    fn validator(&mut self, schema: &Value) -> &jsonschema::Validator {
        let components = &self.document["components"];
        self.schemas.entry(schema.to_string()).or_insert_with(|| {
            let mut root = json!({"components": components});
            let own = schema.as_object().unwrap().clone();
            root.as_object_mut().unwrap().extend(own);
            jsonschema::draft202012::new(&root).unwrap()
        })
    }
}

#[test]
fn rejection_of_long_url_is_documented() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let path = format!("/pins?min-index={}", "1".repeat(70_000));
        let response = peer.request("GET", &path).await.unwrap();
        assert_eq!(response.status, 414);
        let mut document = OpenApi::of(peer, "").await;
        assert_eq!(document.verify("GET", &path, &response), [""; 0]);
    });
}
