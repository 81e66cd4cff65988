//! `GET /openapi.json`: the OpenAPI document, from which API clients can be generated. `tests/tests/api/openapi.rs` and
//! `make schemathesis` compare it with real responses.
//!
//! The document is built on the first request, from three sources: the paths and methods in the route
//! [`table`](super::table), the [`schemas`] that are derived from Rust types, and the files `openapi/*.yaml`, which
//! have everything else. Those files are OpenAPI with some shorthand, which this file expands:
//!
//! - The top-level key `operations` describes each route under the name of its handler in the table.
//! - The top-level keys `schemas`, `parameters` and `headers` become components. A schema with the same name as a
//!   derived schema is merged into it.
//! - `$Name` is a reference to a component. Its position determines the kind: in `headers`, it refers to a header.
//! - `json: SCHEMA` stands for a body of the type `application/json` with that schema.
//! - An operation's `errors` lists responses from `errors.yaml`. Those that any route of its kind can have are added
//!   automatically.
//! - Every GET also gets a HEAD, which is the same without bodies. The key `head` has any further differences.
//!
//! For example, the table has `GET /v1/buckets` with the handler `getBuckets`, and a YAML file has:
//!
//! ```text
//! operations:
//!   getBuckets:
//!     responses: {200: {json: $BucketList}}
//! ```
//!
//! This becomes the `get` and the `head` of the path `/v1/buckets`, each with errors such as 400 and 401. The 200 of
//! the `get` has a JSON body with the schema `#/components/schemas/BucketList`.
//!
//! The document is built from YAML values rather than JSON values, because they keep their keys in order. The order
//! matters: generated clients prefer the first content type, for example. An assignment such as `value["a"]["b"] = x`
//! creates the missing mappings on its way, even if `value` is null.

mod schemas;

use std::sync::LazyLock;

use bytes::Bytes;
use serde_json::json;
use serde_yaml_ng::{Mapping, Value};

use crate::auth::access::RequiredAccess;
use crate::problem::Kind;
use crate::request::query::{Query, SupportedParams};
use crate::router::with_type;
use crate::routes::route::{Path, Route};
use crate::routes::table::{Handler, PATHS};
use crate::routes::{Call, HandlerResult};

const FILES: [&str; 8] = [
    include_str!("openapi/document.yaml"),
    include_str!("openapi/objects.yaml"),
    include_str!("openapi/many_keys.yaml"),
    include_str!("openapi/batch.yaml"),
    include_str!("openapi/transaction.yaml"),
    include_str!("openapi/buckets.yaml"),
    include_str!("openapi/cluster.yaml"),
    include_str!("openapi/errors.yaml"),
];

/// The status of a response to a range request.
const PARTIAL_CONTENT: u16 = 206;

static DOCUMENT: LazyLock<Bytes> =
    LazyLock::new(|| serde_json::to_vec_pretty(&build()).expect("all keys are texts or numbers").into());

/// `GET /openapi.json`
pub(crate) async fn document(Call { parts, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    Ok(with_type("application/json", DOCUMENT.clone()))
}

fn build() -> Value {
    let mut document = merged_sources();

    // These keys are input for the steps below, and are not part of the result in this form.
    let operations = take(&mut document, "operations");
    let mut path_extras = take(&mut document, "paths");
    let errors = take(&mut document, "errors");

    for path in PATHS {
        let mut item = path_item(path, take(&mut path_extras, path.template));
        let mut has_operations = false;
        for route in path.routes {
            // The handler's name, such as `getBuckets`. It is also the `operationId`.
            let id = format!("{:?}", route.handler);

            // Some routes have no description, because OpenAPI cannot express them. The method LOCK is an example.
            if let Some(description) = operations.get(&id) {
                add_route(&mut item, route, id, description.clone(), &errors);
                has_operations = true;
            }
        }
        if has_operations {
            document["paths"][path.template] = item;
        }
    }

    for kind in ["securitySchemes", "parameters", "headers", "schemas", "links"] {
        let components = take(&mut document, kind);
        document["components"][kind] = components;
    }
    let responses: Mapping = entries(errors).map(|(name, entry)| (name, error_response(entry))).collect();
    document["components"]["responses"] = responses.into();

    expand_shorthand(&mut document, "");
    document
}

/// Merges the release's version, the derived schemas, the problem types and all YAML files into one value.
fn merged_sources() -> Value {
    let mut document = yaml(json!({"info": {"version": env!("CARGO_PKG_VERSION")}}));
    merge(&mut document, yaml(json!({"schemas": schemas::derived()})));

    let problem_types: Vec<_> = Kind::ALL.iter().map(|kind| kind.urn()).collect();
    document["schemas"]["ProblemType"] = yaml(json!({"enum": problem_types}));

    for file in FILES {
        merge(&mut document, serde_yaml_ng::from_str(file).expect("a test reads the files"));
    }
    document
}

/// A path's entry in the document, with the parameters that all its methods share, but no operations yet. `item` is
/// what the YAML files say about the path. They declare its variables, other than the bucket and the key.
fn path_item(path: &Path, mut item: Value) -> Value {
    let mut parameters: Vec<Value> = Vec::new();
    for (variable, parameter) in [("{bucket}", "$Bucket"), ("{key}", "$Key")] {
        if path.template.contains(variable) {
            parameters.push(parameter.into());
        }
    }
    parameters.extend(items(take(&mut item, "parameters")));
    parameters.push("$RequestId".into());
    parameters.push("$Traceparent".into());

    item["parameters"] = parameters.into();
    item
}

/// Adds a route's operation to its path's entry. For a GET, it adds the HEAD too.
fn add_route(item: &mut Value, route: &Route, id: String, mut description: Value, errors: &Value) {
    let head_differences = take(&mut description, "head");
    let mut head = None;
    if route.method == "GET" {
        head = Some(head_operation(&id, description.clone(), head_differences));
    }

    description["operationId"] = id.into();
    item[route.method.to_lowercase()] = complete_responses(route, description, errors);
    if let Some(head) = head {
        item["head"] = complete_responses(route, head, errors);
    }
}

/// Turns the description of a GET into that of its HEAD.
fn head_operation(get_id: &str, mut operation: Value, differences: Value) -> Value {
    operation["operationId"] = format!("head{}", get_id.trim_start_matches("get")).into();
    operation["summary"] = "Same as GET, without the body".into();

    // Ranges apply only to GET (RFC 9110, 14.2), so their parameters, errors and status are left out.
    for list in ["parameters", "errors"] {
        if let Some(Value::Sequence(names)) = operation.get_mut(list) {
            names.retain(|name| !name.as_str().is_some_and(|name| name.ends_with("Range")));
        }
    }
    for (status, mut response) in entries(take(&mut operation, "responses")) {
        if status == PARTIAL_CONTENT {
            continue;
        }
        for body_key in ["content", "json", "links"] {
            take(&mut response, body_key);
        }
        operation["responses"][status] = response;
    }

    merge(&mut operation, differences);
    operation
}

/// Adds the error responses and the common headers to an operation. `errors` has the entries of `errors.yaml`.
fn complete_responses(route: &Route, mut operation: Value, errors: &Value) -> Value {
    let listed_errors = take(&mut operation, "errors");
    let mut error_names = implied_errors(route, &operation);
    if let Some(listed) = listed_errors.as_sequence() {
        error_names.extend(listed.iter().filter_map(Value::as_str));
    }

    let mut responses: Vec<(Value, Value)> = Vec::new();
    for (status, response) in entries(take(&mut operation, "responses")) {
        responses.push((status, with_request_id(response)));
    }
    for name in error_names {
        let status = status_of(&problem_kinds(&errors[name]));
        responses.push((status.into(), format!("${name}").into()));
    }

    // Requests on keys (`is_of_data`), and the deletion of a bucket, can get a warning about a likely mistake.
    let can_warn = route.is_of_data() || matches!(route.handler, Handler::deleteBucket);
    if can_warn {
        for (_, response) in &mut responses {
            // Skip the error responses, which are only `$Name` references.
            if response.is_mapping() {
                response["headers"]["Rondo-Warning"] = "$Warning".into();
            }
        }
    }

    // Of several responses with the same status, the last one wins. So a listed error replaces an implied one.
    responses.sort_by_key(|(status, _)| status.as_u64());
    operation["responses"] = Mapping::from_iter(responses).into();
    operation
}

/// The entries of `errors.yaml` that a route gets without listing them. They depend on whether it needs an access token
/// (`need`), needs a node that is in a cluster, and takes a body.
fn implied_errors(route: &Route, operation: &Value) -> Vec<&'static str> {
    let mut names = vec!["BadRequest", "TooLong", "HeadTooLarge"];
    if route.need != RequiredAccess::Nothing {
        names.extend(["Unauthorized", "Forbidden", "Busy"]);
    }
    if route.needs_cluster() {
        names.push("NotReady");
    }
    if operation.get("requestBody").is_some() {
        names.extend(["BodyStalled", "TooLarge"]);
    }
    names
}

/// Turns an entry of `errors.yaml` into an OpenAPI response. Its body is a `Problem` that is restricted to the entry's
/// status and problem types.
fn error_response(mut entry: Value) -> Value {
    let kinds = problem_kinds(&entry);
    let status = status_of(&kinds);
    let types: Vec<_> = kinds.iter().map(|kind| kind.urn()).collect();

    let mut restriction =
        yaml(json!({"properties": {"status": {"type": "integer", "enum": [status]}, "type": {"enum": types}}}));
    if entry.get("required").is_some() {
        restriction["required"] = take(&mut entry, "required");
    }

    let mut content = Value::Null;
    if entry.get("example").is_some() {
        content["example"] = take(&mut entry, "example");
    }
    content["schema"]["allOf"] = vec!["$Problem".into(), restriction].into();

    take(&mut entry, "problems");
    entry["content"]["application/problem+json"] = content;
    if kinds[0].has_retry_after() {
        entry["headers"]["Retry-After"] = "$RetryAfter".into();
    }
    with_request_id(entry)
}

/// The kinds of problem that an entry of `errors.yaml` lists under `problems`.
fn problem_kinds(entry: &Value) -> Vec<Kind> {
    let mut kinds = Vec::new();
    for listed in items(entry["problems"].clone()) {
        let kind = Kind::ALL.iter().find(|kind| {
            let (_status, name, _title) = kind.parts();
            listed == name
        });
        kinds.push(*kind.expect("a test reads the names of problems"));
    }
    kinds
}

/// The HTTP status of an entry of `errors.yaml`, which is that of its first kind of problem.
fn status_of(kinds: &[Kind]) -> u16 {
    let (status, _name, _title) = kinds[0].parts();
    status
}

fn with_request_id(mut response: Value) -> Value {
    response["headers"]["X-Request-Id"] = "$RequestId".into();
    response
}

/// Expands `json` and `$Name` in a part of the document and in everything below it. `kind` is the kind of component
/// that a reference in this position refers to, such as `headers`.
fn expand_shorthand(part: &mut Value, kind: &str) {
    if part.get("json").is_some() {
        let schema = take(part, "json");
        part["content"]["application/json"]["schema"] = schema;
    }
    put_required_properties_first(part);

    match part {
        Value::String(text) => {
            if let Some(name) = text.strip_prefix('$')
                && name.starts_with(char::is_uppercase)
            {
                *part = yaml(json!({"$ref": format!("#/components/{kind}/{name}")}));
            }
        }
        Value::Sequence(items) => {
            for item in items {
                expand_shorthand(item, kind);
            }
        }
        Value::Mapping(members) => {
            for (key, member) in members.iter_mut() {
                expand_shorthand(member, component_kind_below(key, kind));
            }
        }
        _ => {}
    }
}

/// The kind of component that references under `key` refer to. `outer` is the kind that applies around the key.
fn component_kind_below<'a>(key: &'a Value, outer: &'a str) -> &'a str {
    // A schema contains only schemas, even under a property with a name such as `headers`.
    if outer == "schemas" {
        return outer;
    }

    match key.as_str() {
        Some(kind @ ("parameters" | "headers" | "links" | "responses" | "schemas")) => kind,
        Some("schema") => "schemas",
        _ => outer,
    }
}

/// Puts a schema's required properties first, in the order of its list `required`. The constructors in generated
/// clients take their arguments in the order of the properties, and derived schemas have them sorted by name.
fn put_required_properties_first(schema: &mut Value) {
    let Some(Value::Sequence(required)) = schema.get("required").cloned() else { return };
    if schema.get("properties").is_none() {
        return;
    }

    let mut properties: Vec<_> = entries(take(schema, "properties")).collect();
    properties.sort_by_key(|(name, _)| required.iter().position(|listed| listed == name).unwrap_or(usize::MAX));
    schema["properties"] = Mapping::from_iter(properties).into();
}

/// Merges mappings recursively. Any other value in `from`, except null, replaces the one in `into`.
fn merge(into: &mut Value, from: Value) {
    match from {
        Value::Mapping(members) if into.is_mapping() => {
            for (key, member) in members {
                merge(&mut into[key], member);
            }
        }
        Value::Null => {}
        _ => *into = from,
    }
}

/// Removes a key and returns its value, or null if there is none. The other keys keep their order.
fn take(from: &mut Value, name: &str) -> Value {
    from.as_mapping_mut().and_then(|members| members.shift_remove(name)).unwrap_or_default()
}

/// The keys and values of a mapping. Any other value has none.
fn entries(value: Value) -> impl Iterator<Item = (Value, Value)> {
    match value {
        Value::Mapping(members) => members.into_iter(),
        _ => Mapping::new().into_iter(),
    }
}

/// The items of a sequence. Any other value has none.
fn items(value: Value) -> Vec<Value> {
    match value {
        Value::Sequence(items) => items,
        _ => Vec::new(),
    }
}

fn yaml(json: serde_json::Value) -> Value {
    serde_yaml_ng::to_value(json).expect("JSON is YAML")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    fn parsed() -> Value {
        serde_json::from_slice(&DOCUMENT).unwrap()
    }

    #[test]
    fn it_is_of_this_release() {
        assert_eq!(parsed()["info"]["version"], env!("CARGO_PKG_VERSION"));
    }

    #[test]
    fn the_acknowledgements_allow_every_n() {
        let document = parsed();
        let every_n = format!("^[0-9]/[1-{}]$", rondo_ring::ReplicationFactor::MAX);
        for header in ["Acks", "AcksOfGroup"] {
            assert_eq!(document["components"]["headers"][header]["schema"]["pattern"], every_n, "{header}");
        }
    }

    #[test]
    fn a_line_allows_every_word_that_a_write_does() {
        let n = rondo_ring::ReplicationFactor::new(1).unwrap();
        let allowed = rondo_coordinator::ConsistencyLevel::allowed(n, rondo_coordinator::LevelUse::Write);
        let words: Vec<&str> = allowed.split(", ").skip(1).collect();
        assert_eq!(parsed()["components"]["schemas"]["BatchQuorum"]["oneOf"][1]["enum"], serde_json::json!(words));
    }

    #[test]
    fn it_has_every_route_that_openapi_has_a_place_for() {
        let document = parsed();
        let routes = PATHS.iter().flat_map(|path| path.routes.iter().map(|route| (route.method, path.template)));
        let missing = routes.filter(|(method, path)| document["paths"][path][method.to_lowercase()].is_null());
        let state = "/v1/terraform/{bucket}/{name}";
        assert_eq!(missing.collect::<Vec<_>>(), [("LOCK", state), ("UNLOCK", state), ("GET", "/ui")]);
    }

    #[test]
    fn a_write_has_a_body_or_refuses_one() {
        let document = parsed();
        for path in PATHS {
            let names_one_thing = |route: &Route| {
                route.method == "DELETE" && ["{key}", "{name}"].iter().any(|it| path.template.ends_with(it))
            };
            // Terraform's handler decides by the name.
            let is_checked = |route: &&Route| route.method != "GET" && !path.template.contains("terraform");
            for route in path.routes.iter().filter(is_checked) {
                let body = &document["paths"][path.template][route.method.to_lowercase()]["requestBody"];
                assert_eq!(body.is_null() && !names_one_thing(route), route.refuses_body(), "{route:?}");
            }
        }
    }

    /// Generated clients have functions and classes of these names. A renamed type or row would rename them.
    #[test]
    fn the_released_operations_and_schemas_keep_their_names() {
        const NAMES: &str = "\
            AcceptedChange AccessToken AccessTokens Activity BackupList Batch BatchAnswer BatchDelete BatchGet \
            BatchPut BatchQuorum BatchVersion BucketChange BucketList BucketName BucketProperties ClockEntry Cluster \
            Context DeleteStream DrainWanted Drained ETag Events FinishedBackup HeaderText Hints HotBucket Job \
            JoinPlanned Key LastBackup LeaveWanted ListedBackup Listing ListingItem ListingStream Local LocalVersion \
            Log LogLevel Member NewAccessToken NodeActivity NodeId Nodes Place PlaceNode PlannedChange Problem \
            ProblemType Quantiles QuorumWait Readiness RecoverWanted RecoveryLosses RemoveWanted Repair RepairBegun \
            RepairWanted ReplaceWanted Replica Replicas Requests Ring Sibling SiblingList Staleness StalenessEstimate \
            StayWanted Traffic Transfers WantedToken WeightWanted Work ZoneWanted addToObject batch beginBackup \
            beginRepair copyPartition createToken deleteBucket deleteObject deleteObjects deleteState drain getBackups \
            getBucket getBuckets getCluster getConsole getConsoleFile getEvents getHints getLastBackup getLivez \
            getLocal getMetrics getNodes getObject getOpenapi getPartitions getReadyz getRepair getReplicas getRing \
            getStaleness getState getTransfers getWelcome headBackups headBucket headBuckets headCluster headConsole \
            headConsoleFile headEvents headHints headKeys headLastBackup headLivez headLocal headLog headMetrics \
            headNodes headObject headOpenapi headPartitions headReadyz headRepair headReplicas headRing headStaleness \
            headState headTokens headTransfers headWatch headWelcome leave listKeys listTokens noteBackup patchObject \
            planJoin postObject postState putBucket putObject readLog recover remove replace revokeToken setLogLevel \
            setWeight setZone stay watchBucket";
        let document = parsed();
        let operations = document["paths"].as_object().unwrap().values().flat_map(|path| path.as_object().unwrap());
        let ids: Vec<_> = operations.filter_map(|(_, operation)| operation["operationId"].as_str()).collect();
        for name in NAMES.split(' ') {
            assert!(ids.contains(&name) || document["components"]["schemas"][name].is_object(), "{name}");
        }
    }

    #[test]
    fn every_reference_leads_somewhere() {
        fn check(document: &Value, part: &Value) {
            if let Some(target) = part["$ref"].as_str() {
                assert!(document.pointer(target.trim_start_matches('#')).is_some(), "{target}");
            }
            part.as_object().iter().flat_map(|members| members.values()).for_each(|inner| check(document, inner));
            part.as_array().iter().for_each(|items| items.iter().for_each(|inner| check(document, inner)));
        }
        let document = parsed();
        check(&document, &document);
    }
}
