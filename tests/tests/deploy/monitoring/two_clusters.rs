//! One Prometheus watches several clusters. No rule and no panel mixes them up.

use std::collections::BTreeSet;
use std::fs;

use rondo_tests::workspace;
use serde_json::{Value, json};

use super::{DASHBOARD, RULES, promtool};

/// Series with their values in a cluster where everything is wrong, and in a busier one where nothing is.
const SERIES: &[[&str; 3]] = &[
    ["rondo_ready{", "0", "1"],
    ["rondo_partitions{owners='below_quorum',", "1", "0"],
    ["rondo_members{state='down',", "1", "0"],
    ["rondo_disk_available_bytes{", "99-9", "99"],
    ["rondo_disk_used_bytes{", "99", "1"],
    ["rondo_http_requests_total{status='503',", "0+99", "0"],
    ["rondo_http_requests_total{status='429',", "0+99", "0"],
    ["rondo_http_requests_total{status='200',", "0", "0+999999"],
    ["rondo_http_request_duration_seconds_bucket{operation='get',le='0.1',", "0", "0+999999"],
    ["rondo_http_request_duration_seconds_bucket{operation='get',le='1',", "0+1", "0+999999"],
    ["rondo_http_request_duration_seconds_bucket{operation='get',le='+Inf',", "0+1", "0+999999"],
    ["rondo_batch_line_duration_seconds_bucket{op='get',le='1',", "0+1", "0"],
    ["rondo_batch_line_duration_seconds_bucket{op='get',le='+Inf',", "0+1", "0"],
    ["rondo_build_info{version='1',", "1", "1"],
    ["rondo_build_info{version='2',", "1", "_"],
    ["rondo_engine_failing{", "1", "0"],
    ["rondo_store_low_disk{", "1", "0"],
];
const SICK: &str = "namespace='shop',job='rondo'";
/// Each differs from the sick one in one label.
const HEALTHY: [&str; 2] = ["namespace='staging',job='rondo'", "namespace='shop',job='other'"];

fn read(file: &str) -> String {
    fs::read_to_string(workspace().join(file)).unwrap()
}

/// Every metric of the rules and panels, for one cluster. Those that the table lacks rise if it is sick.
fn series(cluster: &str, is_sick: bool) -> Vec<Value> {
    let text = read(RULES) + &read(DASHBOARD);
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let names =
        words.filter(|word| word.starts_with("rondo_") || word.starts_with("process_")).map(|name| format!("{name}{{"));
    let others = names.filter(|name| !SERIES.iter().any(|[known, ..]| known.starts_with(name)));
    let checks = text.split("check=\"").skip(1).map(|rest| rest.split('"').next().unwrap());
    let mut all = BTreeSet::from_iter(others.map(|name| (name, "1+20", "0")));
    all.extend(checks.map(|check| (format!("rondo_check_failing{{instance='n2',check='{check}',"), "1", "0")));
    all.extend(SERIES.iter().map(|&[name, sick, healthy]| (name.into(), sick, healthy)));
    let one = |(name, sick, healthy)| json!({"series": format!("{name}{cluster}}}"), "values": format!("{}x10", if is_sick { sick } else { healthy })});
    all.into_iter().map(one).collect()
}

/// Checks that each query has exactly one result, with these labels.
fn check(series: &[Value], queries: impl Iterator<Item = (String, &'static str)>) {
    let case = |(query, labels)| json!({"expr": query, "eval_time": "5m", "exp_samples": [{"labels": format!("{{{labels}}}"), "value": 1}]});
    let cases = Vec::from_iter(queries.map(case));
    assert!(cases.len() > 20);
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(
        &file,
        json!({"tests": [{"interval": "30s", "input_series": series, "promql_expr_test": cases}]}).to_string(),
    )
    .unwrap();
    promtool(&["test", "rules", file.path().to_str().unwrap()], None);
}

#[test]
#[cfg_attr(not(all(has = "prometheus", has = "promtool")), ignore = "needs Prometheus and promtool")]
fn every_rule_names_the_sick_cluster_and_no_other() {
    const DEAD: &str = "namespace='dead',job='rondo'";
    let dead = vec![json!({"series": format!("rondo_ready{{{DEAD}}}"), "values": "1 stale"})];
    let all = [series(SICK, true), series(HEALTHY[0], false), series(HEALTHY[1], false), dead].concat();
    let rules: Value = serde_yaml_ng::from_str(&read(RULES)).unwrap();
    let query = |rule: &Value| {
        let query = format!("group by (namespace, job) ({})", rule["expr"].as_str().unwrap());
        (query, if rule["alert"] == "RondoNoMetrics" { DEAD } else { SICK })
    };
    check(&all, rules["groups"][0]["rules"].as_array().unwrap().iter().map(query));
}

#[test]
#[cfg_attr(not(all(has = "prometheus", has = "promtool")), ignore = "needs Prometheus and promtool")]
fn every_panel_shows_only_the_chosen_cluster() {
    let dashboard: Value = serde_json::from_str(&read(DASHBOARD)).unwrap();
    let targets = dashboard["panels"].as_array().unwrap().iter().flat_map(|panel| panel["targets"].as_array());
    let query = |target: &Value| {
        let of = |namespace| target["expr"].as_str().unwrap().replace("$job", "rondo").replace("$namespace", namespace);
        (format!("group({}) unless group({})", of("staging"), of("shop")), "")
    };
    // Two clusters have something for every panel. The third has nothing, and must show nothing.
    check(&HEALTHY.map(|cluster| series(cluster, true)).concat(), targets.flatten().map(query));
}
