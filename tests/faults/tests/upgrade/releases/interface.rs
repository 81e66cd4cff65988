//! What a program can rely on, as a list of facts. The list may only grow from release to release.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use rondo_tests::{Builder, Cluster, Node, binary, eventually, holds, request, workspace};
use serde_json::Value;

use super::chart::{self, CHART};
use super::fixture::{FIRST, folder, releases};
use super::record::{run, try_run};
use super::sample::PATIENCE;

/// Parts of the facts of 167efcc that f0c303f has changed. Nothing may be added.
const CONFLICTS: [&str; 5] = [
    // `CHANGELOG.md` lists these.
    "rondo get c/k2: exit 1",
    "--if-none-match: exit 1",
    "not-in-this-release",
    // Only the description lacks these. The answer to `?siblings=json` has them, and is among the facts.
    "route GET /v1/kv/{bucket}/{key} gives .context",
    "route GET /v1/kv/{bucket}/{key} gives .siblings",
];
const REQUESTS: &str = "PUT kv/b/k, PUT kv/two/k, PUT kv/two/k, POST kv/c, DELETE kv/b/gone, GET kv/b/k, GET kv/b/none, \
    GET kv/two/k, GET kv/b/k?siblings=json, GET kv/b, GET kv/b/k?r=9, GET buckets/two, GET ring?bucket=b&key=k, GET local/b/k";
const COMMANDS: &str = "status, status --ready, members, ring, ring k, hints, ls b, bucket get two, bucket set z w=1, \
    load records, put c/k v, get c/k, put c/k v --if-none-match, del c/k, get c/k2, get k --bucket b, put k v --bucket c, \
    del k --bucket c, inspect b/k, transfers, backup backups, backup ls backups, backup verify backups, restore backups, \
    bucket set docs conflict=merge, patch docs/k {}, add docs/n, get docs/n, ls b --reverse, token create t --scope read, \
    token ls, token revoke t, upgrade finish, upgrade hold, renew b/k --ttl 1h, batch operations, ls b --values, \
    bucket set docs keep_changes=1d indexes={\"all\":[\"\"]}, ls docs --index all --gte 0, watch docs --once --state place, \
    regions eu=2 --wait, regions, ls b --count, index add b n /n, index ls b, index drop b n, bucket defaults, \
    bucket set exact mode=linearizable, transaction transfer, bucket set exact quota=1GB strict=true, bucket get exact, \
    token create s --scope read --single-keys, del b/k, restore backups --bucket b --missing --dry-run --diff, \
    restore backups --bucket b --missing, bucket drop c --all --yes";

pub(super) type Facts = BTreeSet<String>;

#[test]
fn nothing_that_a_release_has_offered_is_gone() {
    let cluster = start(Cluster::builder(2));
    let mut now = facts(binary(), &cluster);
    now.extend(chart::facts(|name| fs::read_to_string(workspace().join(CHART).join(name)).unwrap()));
    for release in releases() {
        // A retired setting is not shown, but a file may still have it.
        run(binary(), &folder(&release), "", "config check --config rondo.toml");
        let read = |name| fs::read_to_string(folder(&release).join(name)).unwrap();
        now.extend(read("rondo.toml").lines().filter_map(|line| Some(format!("setting {}", line.split_once(' ')?.0))));
        let before = read("interface.txt");
        assert!(before.lines().count() > 500);
        let conflicts = |fact: &str| release == FIRST && CONFLICTS.iter().any(|part| fact.contains(part));
        // Some metrics appear only when the nodes have talked for a while.
        eventually(PATIENCE, "everything that the release had", || {
            now.extend(metrics(&cluster[0]));
            let gone: Vec<_> = before.lines().filter(|fact| !now.contains(*fact) && !conflicts(fact)).collect();
            assert!(gone.iter().all(|fact| fact.starts_with("metric")), "gone since {release}:\n{}", gone.join("\n"));
            holds(gone.is_empty(), || gone.join("\n"))
        });
    }
}

/// The facts of a release's binary. It may not know all settings of [`Cluster::builder`].
pub(super) fn record(binary: &Path) -> Facts {
    facts(binary, &start(Cluster::for_faults(2).binary(binary)))
}

fn start(builder: Builder) -> Cluster {
    let cluster = builder.env("RONDO_N", 2).env("RONDO_PARTITIONS", 8).start();
    cluster.settled(&[0, 1], "healthy");
    cluster
}

fn facts(binary: &Path, cluster: &Cluster) -> Facts {
    let mut facts: Facts = settings(binary).into_iter().map(|(key, _)| format!("setting {key}")).collect();
    commands(binary, "", &mut facts);
    routes(&cluster[0].get("/openapi.json").json(), &mut facts);
    answers(&cluster[0], &mut facts);
    outputs(binary, cluster, &mut facts);
    facts.extend(metrics(&cluster[0]));
    facts
}

pub(super) fn settings(binary: &Path) -> Vec<(String, Value)> {
    let rows: Vec<Value> =
        serde_json::from_str(&run(binary, &workspace(), "", "config show --name n1 --output json")).unwrap();
    rows.iter().map(|row| (row["key"].as_str().unwrap().into(), row["value"].clone())).collect()
}

/// The commands with their flags and variables, from the help.
fn commands(binary: &Path, path: &str, facts: &mut Facts) {
    let help = run(binary, &workspace(), "", &format!("{path} --help"));
    facts.insert(format!("command rondo{path}"));
    for line in help.lines().filter(|line| line.starts_with("  -") || line.starts_with("      --")) {
        let flags = line.split_whitespace().take_while(|word| word.starts_with('-'));
        facts.extend(flags.map(|flag| format!("flag rondo{path} {}", flag.split([',', '[', '=']).next().unwrap())));
    }
    facts.extend(help.split("[env: ").skip(1).filter_map(|rest| Some(format!("variable {}", rest.split_once('=')?.0))));
    for name in rondo_tests::manual::listed_commands(&help) {
        commands(binary, &format!("{path} {name}"), facts);
    }
}

/// The routes with their parameters, headers and fields. Other tests compare this document with real answers.
fn routes(api: &Value, facts: &mut Facts) {
    for (path, methods) in members(&api["paths"]) {
        for (method, operation) in members(methods).filter(|(_, operation)| operation["responses"].is_object()) {
            let route = format!("route {} {path}", method.to_uppercase());
            for taken in [&methods["parameters"], &operation["parameters"], &operation["requestBody"]] {
                described(api, &format!("{route} takes "), taken, facts);
            }
            for (status, response) in members(&operation["responses"]) {
                let owner = if status.as_str() < "400" { format!("{route} gives ") } else { "problem ".into() };
                described(api, &owner, response, facts);
            }
            facts.insert(route);
        }
    }
}

fn described(api: &Value, path: &str, part: &Value, facts: &mut Facts) {
    // Schemas may contain themselves.
    if path.matches('.').count() > 6 {
        return;
    }
    part.as_array().into_iter().flatten().for_each(|inner| described(api, path, inner, facts));
    for (word, inner) in members(part) {
        match word.as_str() {
            "$ref" => described(api, path, api.pointer(&inner.as_str().unwrap()[1..]).unwrap(), facts),
            "name" => drop(facts.insert(format!("{path}{}", inner.as_str().unwrap()))),
            "headers" => facts.extend(members(inner).map(|(name, _)| format!("{path}{name}"))),
            "enum" => facts.extend(inner.as_array().unwrap().iter().map(|value| format!("{path}={value}"))),
            "content" => members(inner).for_each(|(_, body)| described(api, path, body, facts)),
            "schema" | "items" | "allOf" | "oneOf" | "anyOf" | "additionalProperties" => {
                described(api, &format!("{path}{}", part["name"].as_str().unwrap_or_default()), inner, facts);
            }
            "properties" => members(inner).for_each(|(name, field)| {
                facts.insert(format!("{path}.{name}"));
                described(api, &format!("{path}.{name}"), field, facts);
            }),
            _ => {}
        }
    }
}

fn answers(node: &Node, facts: &mut Facts) {
    request("PUT", &node.url("/v1/buckets/two")).body(r#"{"blind_put":"sibling"}"#).send().expect(200);
    for line in REQUESTS.split(", ") {
        let (method, path) = line.split_once(' ').unwrap();
        let asked = request(method, &node.url(&format!("/v1/{path}")));
        let answer =
            if method.starts_with('P') { asked.header("Content-Type", "text/plain").body("v") } else { asked }.send();
        let owner = format!("answer {method} /v1/{path}: ");
        facts.insert(format!("{owner}status {}", answer.status));
        facts.extend(answer.header_names().map(|name| format!("{owner}{name}")));
        facts.extend(typed_fields(&owner, &answer.body));
    }
}

/// Exit codes and JSON of the commands. One that a release does not understand promises nothing.
fn outputs(binary: &Path, cluster: &Cluster, facts: &mut Facts) {
    fs::write(cluster.directory().join("records"), "{\"key\":\"a\",\"value\":1}\n").unwrap();
    fs::write(cluster.directory().join("operations"), r#"{"op":"get","bucket":"b","key":"k"}"#).unwrap();
    fs::write(cluster.directory().join("transfer"), r#"{"op":"add","bucket":"exact","key":"k","add":1}"#).unwrap();
    for line in COMMANDS.split(", ") {
        let output = try_run(binary, cluster.directory(), &cluster[0].url(""), &format!("{line} --output json"));
        if let Some(code) = output.status.code().filter(|&code| code != 2) {
            facts.insert(format!("output rondo {line}: exit {code}"));
            facts.extend(typed_fields(&format!("output rondo {line}: "), &output.stdout));
        }
    }
}

/// The names of the metrics, of their labels, and of the checks.
fn metrics(node: &Node) -> Facts {
    let mut facts = Facts::new();
    for sample in node.get("/metrics").expect(200).text().lines().filter(|line| !line.starts_with('#')) {
        let Some((name, labels)) = sample.split_once(['{', ' ']) else { continue };
        facts.insert(format!("metric {name}"));
        facts.extend(
            labels.split("\",").filter_map(|label| Some(format!("metric {name} {}", label.split_once('=')?.0))),
        );
        if name == "rondo_check_failing" {
            facts.extend(labels.split('"').nth(1).map(|check| format!("metric {name} check={check}")));
        }
    }
    facts
}

fn typed_fields(owner: &str, json: &[u8]) -> Facts {
    let values = serde_json::Deserializer::from_slice(json).into_iter().map_while(Result::ok);
    let all = values.flat_map(|value: Value| fields(owner, &value));
    all.filter_map(|(path, kind)| Some(format!("{path} {}", kind?))).collect()
}

/// The paths in a value, each with its type if it is a plain one.
pub(super) fn fields(path: &str, value: &Value) -> Vec<(String, Option<&'static str>)> {
    let kinds = [(value.is_string(), "text"), (value.is_number(), "number"), (value.is_boolean(), "boolean")];
    let own =
        (!path.ends_with(' ')).then(|| (path.into(), kinds.into_iter().find_map(|(is, kind)| is.then_some(kind))));
    let named = members(value).flat_map(|(name, inner)| fields(&format!("{path}.{name}"), inner));
    let items = value.as_array().into_iter().flatten().flat_map(|inner| fields(&format!("{path}[]"), inner));
    own.into_iter().chain(named).chain(items).collect()
}

pub(super) fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}
