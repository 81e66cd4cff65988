//! `GET /openapi.json`: a description of the interface for programs. `tests/tests/api/openapi.rs` and `make schemathesis`
//! compare it with real responses.
//!
//! Paths and methods come from the [`table`](super::table), and [`schemas`] from the types. The files `openapi/*.yaml` say
//! the rest. They are OpenAPI, with these short forms:
//!
//! - `operations` has each route under its name in the table. `schemas`, `parameters` and `headers` are components. A
//!   schema with the name of a derived one adds to it.
//! - `$Name` refers to the component of the kind that belongs in its place.
//! - `json` is the schema of a body of the type `application/json`.
//! - `errors` names responses of `errors.yaml`. Those that follow from the row and from a body need no mention.
//! - A HEAD is its GET without bodies. `head` has what differs otherwise.
//!
//! The document is built of YAML values, which keep their order. Generated clients prefer the first content type.

mod schemas;

use std::sync::LazyLock;

use bytes::Bytes;
use serde_json::json;
use serde_yaml_ng::{Mapping, Value};

use crate::auth::access::Need;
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

static DOCUMENT: LazyLock<Bytes> =
    LazyLock::new(|| serde_json::to_vec_pretty(&build()).expect("all keys are texts or numbers").into());

/// `GET /openapi.json`
pub(crate) async fn document(Call { parts, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    Ok(with_type("application/json", DOCUMENT.clone()))
}

fn build() -> Value {
    let types: Vec<_> = Kind::ALL.iter().map(|kind| kind.urn()).collect();
    let mut document = yaml(json!({"info": {"version": env!("CARGO_PKG_VERSION")}}));
    merge(&mut document, yaml(json!({"schemas": schemas::derived()})));
    document["schemas"]["ProblemType"] = yaml(json!({"enum": types}));
    FILES.iter().for_each(|file| merge(&mut document, serde_yaml_ng::from_str(file).expect("a test reads the files")));
    let [operations, mut own, errors] = ["operations", "paths", "errors"].map(|name| take(&mut document, name));
    for path in PATHS {
        let mut item = path_item(path, take(&mut own, path.template));
        for route in path.routes {
            let id = format!("{:?}", route.handler);
            // OpenAPI has no place for some routes, such as LOCK.
            let Some(mut described) = operations.get(&id).cloned() else { continue };
            let differences = take(&mut described, "head");
            let head = (route.method == "GET").then(|| head(&id, described.clone(), differences));
            described["operationId"] = id.into();
            for (method, described) in [(route.method, Some(described)), ("HEAD", head)] {
                let Some(described) = described else { continue };
                item[method.to_lowercase()] = operation(route, described, &errors);
                document["paths"][path.template] = item.clone();
            }
        }
    }
    for kind in ["securitySchemes", "parameters", "headers", "schemas", "links"] {
        document["components"][kind] = take(&mut document, kind);
    }
    document["components"]["responses"] = entries(errors).map(|(name, e)| (name, error(e))).collect::<Mapping>().into();
    expand(&mut document, "");
    document
}

/// `own` has the variables other than bucket and key.
fn path_item(path: &Path, mut own: Value) -> Value {
    let variables = [("{bucket}", "$Bucket"), ("{key}", "$Key")].into_iter();
    let variables = variables.filter(|(name, _)| path.template.contains(name)).map(|(_, parameter)| parameter.into());
    let all = variables.chain(items(take(&mut own, "parameters"))).chain(["$RequestId".into(), "$Traceparent".into()]);
    own["parameters"] = all.collect();
    own
}

/// The HEAD that belongs to a GET. Ranges are only for GET (RFC 9110, 14.2).
fn head(id: &str, mut head: Value, differences: Value) -> Value {
    head["operationId"] = format!("head{}", id.trim_start_matches("get")).into();
    head["summary"] = "Same as GET, without the body".into();
    for list in ["parameters", "errors"] {
        if let Some(Value::Sequence(names)) = head.get_mut(list) {
            names.retain(|name| !name.as_str().is_some_and(|name| name.ends_with("Range")));
        }
    }
    for (status, mut response) in entries(take(&mut head, "responses")).filter(|(status, _)| *status != 206) {
        ["content", "json", "links"].into_iter().for_each(|part| drop(take(&mut response, part)));
        head["responses"][status] = response;
    }
    merge(&mut head, differences);
    head
}

/// Adds the error responses.
fn operation(route: &Route, mut operation: Value, errors: &Value) -> Value {
    let mut names = vec!["BadRequest", "TooLong", "HeadTooLarge"];
    if route.need != Need::Nothing {
        names.extend(["Unauthorized", "Forbidden", "Busy"]);
    }
    // A later error with the same status takes the place of this one.
    if route.needs_cluster() {
        names.push("NotReady");
    }
    if operation.get("requestBody").is_some() {
        names.extend(["BodyStalled", "TooLarge"]);
    }
    let own = take(&mut operation, "errors");
    let named = names.into_iter().chain(own.as_sequence().into_iter().flatten().filter_map(Value::as_str));
    let named = named.map(|name| (kinds(&errors[name])[0].parts().0.into(), format!("${name}").into()));
    let described = entries(take(&mut operation, "responses")).map(|(status, one)| (status, with_request_id(one)));
    let mut responses: Vec<(Value, Value)> = described.chain(named).collect();
    if route.is_of_data() || matches!(route.handler, Handler::deleteBucket) {
        for (_, response) in responses.iter_mut().filter(|(_, response)| response.is_mapping()) {
            response["headers"]["Rondo-Warning"] = "$Warning".into();
        }
    }
    responses.sort_by_key(|(status, _)| status.as_u64());
    operation["responses"] = Mapping::from_iter(responses).into();
    operation
}

/// The response for an entry of `errors.yaml`.
fn error(mut error: Value) -> Value {
    let kinds = kinds(&error);
    let (status, types) = (kinds[0].parts().0, kinds.iter().map(|kind| kind.urn()).collect::<Vec<_>>());
    let mut own =
        yaml(json!({"properties": {"status": {"type": "integer", "enum": [status]}, "type": {"enum": types}}}));
    let mut content = Value::Null;
    for (name, to) in [("required", &mut own), ("example", &mut content)] {
        if error.get(name).is_some() {
            to[name] = take(&mut error, name);
        }
    }
    content["schema"]["allOf"] = vec!["$Problem".into(), own].into();
    take(&mut error, "problems");
    error["content"]["application/problem+json"] = content;
    if kinds[0].has_retry_after() {
        error["headers"]["Retry-After"] = "$RetryAfter".into();
    }
    with_request_id(error)
}

fn kinds(error: &Value) -> Vec<Kind> {
    let kind = |name: Value| Kind::ALL.iter().copied().find(|kind| name == kind.parts().1);
    items(error["problems"].clone()).map(|name| kind(name).expect("a test reads the names of problems")).collect()
}

fn with_request_id(mut response: Value) -> Value {
    response["headers"]["X-Request-Id"] = "$RequestId".into();
    response
}

/// Writes out `json` and `$Name`. `kind` is the kind of component that belongs in this place.
fn expand(part: &mut Value, kind: &str) {
    if part.get("json").is_some() {
        part["content"]["application/json"]["schema"] = take(part, "json");
    }
    // Generated constructors take the required fields in this order. Derived schemas have them by name.
    if let (Some(Value::Sequence(required)), true) = (part.get("required").cloned(), part.get("properties").is_some()) {
        let mut properties: Vec<_> = entries(take(part, "properties")).collect();
        properties.sort_by_key(|(name, _)| required.iter().position(|first| first == name).unwrap_or(usize::MAX));
        part["properties"] = Mapping::from_iter(properties).into();
    }
    match part {
        Value::String(text) if text.strip_prefix('$').is_some_and(|name| name.starts_with(char::is_uppercase)) => {
            *part = yaml(json!({"$ref": format!("#/components/{kind}/{}", &text[1..])}));
        }
        Value::Sequence(items) => items.iter_mut().for_each(|item| expand(item, kind)),
        Value::Mapping(members) => members.iter_mut().for_each(|(name, member)| match name.as_str() {
            _ if kind == "schemas" => expand(member, kind),
            Some(kind @ ("parameters" | "headers" | "links" | "responses" | "schemas")) => expand(member, kind),
            Some("schema") => expand(member, "schemas"),
            _ => expand(member, kind),
        }),
        _ => {}
    }
}

fn merge(into: &mut Value, from: Value) {
    match from {
        Value::Mapping(_) if into.is_mapping() => entries(from).for_each(|(name, part)| merge(&mut into[name], part)),
        Value::Null => {}
        _ => *into = from,
    }
}

fn take(from: &mut Value, name: &str) -> Value {
    from.as_mapping_mut().and_then(|members| members.shift_remove(name)).unwrap_or_default()
}

fn entries(of: Value) -> impl Iterator<Item = (Value, Value)> {
    if let Value::Mapping(members) = of { members } else { Mapping::new() }.into_iter()
}

fn items(of: Value) -> impl Iterator<Item = Value> {
    if let Value::Sequence(items) = of { items } else { Vec::new() }.into_iter()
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
