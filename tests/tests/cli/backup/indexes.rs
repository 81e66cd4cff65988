//! Indexes are properties of a bucket: commands set and drop them, and a restore brings them back.

use serde_json::json;

use super::*;

fn run(cluster: &Cluster, command: &[&str]) -> Output {
    rondo(args(command, &cluster.endpoints())).run()
}

fn indexes(cluster: &Cluster, bucket: &str) -> Value {
    cluster[0].get(&format!("/v1/buckets/{bucket}")).expect(200).json()["indexes"].clone()
}

fn found(cluster: &Cluster, bucket: &str, index: &str, value: &str) -> String {
    run(cluster, &["ls", bucket, "--index", index, "--eq", value, "--timeout", "60s"]).expect(0).text()
}

#[test]
fn indexes_are_set_applied_undone_and_restored() {
    let (cluster, folder) = single();
    let file = |name: &str| cluster.directory().join(name).display().to_string();
    let apply = |name: &str, indexes: &str| {
        fs::write(file(name), format!("buckets:\n  orders:\n    indexes: {indexes}\n")).unwrap();
        run(&cluster, &["apply", &file(name)]).expect(0).text()
    };
    let order = r#"{"status":"open","mail":"ann@example.org"}"#;
    run(&cluster, &["put", "orders/1", order]).expect(0);
    let (one, both) = (json!({"status": ["/status"]}), json!({"status": ["/status"], "mail": ["/mail"]}));

    run(&cluster, &["bucket", "set", "orders", &format!("indexes={both}")]).expect(0);
    run(&cluster, &["bucket", "set", "orders", "indexes.mail=null"]).expect(2).says(&["all indexes together"]);
    assert!(run(&cluster, &["bucket", "ls"]).expect(0).text().contains(r#""mail":["/mail"]"#));
    assert_eq!(found(&cluster, "orders", "mail", "ann@example.org"), "1\n");
    assert_eq!(apply("later", "{status: [/status], mail: [/mail]}"), "bucket orders: unchanged\n");
    assert_eq!(apply("earlier", "{status: [/status]}"), "bucket orders: changed\nindex mail of orders: dropped\n");
    run(&cluster, &["ls", "orders", "--index", "mail"]).expect(1).says(&["status"]);
    apply("later", &both.to_string());
    run(&cluster, &["apply", &file("earlier"), "--undo", &file("later")]).expect(0);
    assert_eq!(indexes(&cluster, "orders"), one);

    // The second cluster has the bucket `claims` already, in another mode and with an index of its own.
    run(&cluster, &["bucket", "set", "claims", "mode=linearizable"]).expect(0);
    run(&cluster, &["put", "claims/2", order]).expect(0);
    backup(&cluster, &folder, &[]).expect(0);
    let other = small(1).start();
    run(&other, &["bucket", "set", "claims", &format!("indexes={both}")]).expect(0);
    restore(&other, &folder, &[]).expect(0);
    assert_eq!((indexes(&other, "orders"), indexes(&other, "claims")), (one, both));
    assert_eq!([found(&other, "orders", "status", "open"), found(&other, "claims", "status", "open")], ["1\n", "2\n"]);

    fs::write(file("none"), "{}").unwrap();
    run(&cluster, &["apply", &file("none"), "--undo", &file("earlier")]).expect(0);
    run(&other, &["bucket", "set", "orders", "indexes=null"]).expect(0);
    assert_eq!([indexes(&cluster, "orders"), indexes(&other, "orders")], [Value::Null, Value::Null]);
}

#[test]
fn single_indexes_are_added_restored_with_their_options_and_dropped_by_name() {
    let (cluster, folder) = single();
    let said = |cluster: &Cluster, line: &str| run(cluster, &Vec::from_iter(line.split(' '))).expect(0).text();
    said(&cluster, r#"put tasks/1 {"status":"Open"}"#);
    assert!(said(&cluster, "index add tasks status /status /due --ignore-case").starts_with("index status: added"));
    assert!(said(&cluster, "index add tasks due /due --skip-missing --no-arrays").contains("options: -"));
    run(&cluster, &["index", "add", "tasks", "due", "/other"]).expect(6).says(&["/due"]);
    backup(&cluster, &folder, &[]).expect(0);

    let other = small(1).start();
    restore(&other, &folder, &[]).expect(0);
    assert_eq!(said(&other, "index ls tasks"), said(&cluster, "index ls tasks"));
    assert_eq!(said(&other, "ls tasks --index status --eq OPEN --count --timeout 60s"), "1\n");
    assert!(said(&other, "index drop tasks due").starts_with("index due: dropped (/due"));
    assert!(said(&other, "bucket reset tasks").ends_with("dropped indexes: status\n"));
}

#[test]
fn an_apply_names_indexes_before_it_sends_the_change_that_drops_them() {
    let (cluster, _) = single();
    let file = cluster.directory().join("declared").display().to_string();
    for index in ["gone", "other", "same"] {
        run(&cluster, &["index", "add", "a", index, "/mail"]).expect(0);
    }
    fs::write(&file, "buckets: {a: {n: 0, indexes: {other: [/name], same: {fields: [/mail], ignore_case: false}}}}")
        .unwrap();
    let refused = run(&cluster, &["apply", &file]).expect(1);
    refused.says(&["dropping index gone of a\ndropping index other of a\nrondo: stopped at bucket a"]);
}

#[test]
fn an_apply_that_stops_names_the_indexes_that_it_has_dropped() {
    let (cluster, _) = single();
    let file = cluster.directory().join("declared").display().to_string();
    fs::write(&file, "buckets: {a: {indexes: null}, b: {n: 0}}").unwrap();
    run(&cluster, &["index", "add", "a", "mail", "/mail"]).expect(0);
    run(&cluster, &["apply", &file]).expect(1).says(&["index mail of a: dropped", "stopped at bucket b"]);
}

#[test]
fn listed_and_watched_values_keep_their_bytes_unless_asked() {
    let (cluster, sent) = (single().0, "{\"by\": \"ann\"}\n");
    run(&cluster, &["bucket", "set", "b", "keep_changes=1h"]).expect(0);
    let page = cluster[0].get("/v1/kv/b?watch=true").expect(200).json();
    run(&cluster, &["put", "b/k", sent, "--content-type", "application/json"]).expect(0);
    let watch = format!("watch b --after {} --limit 1 --output json --values", page["watch_id"].as_str().unwrap());
    for command in ["ls b --values", &watch] {
        let printed =
            |line: &str| -> Value { run(&cluster, &Vec::from_iter(line.split(' '))).expect(0).text().parse().unwrap() };
        let (exact, readable) = (printed(command), printed(&format!("{command} --readable")));
        assert!(exact["text"] == sent && exact["etag"].is_string(), "{exact}");
        assert_eq!(readable["value"], json!({"by": "ann"}));
    }
}
