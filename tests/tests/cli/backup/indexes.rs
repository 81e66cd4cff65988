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
    run(&cluster, &["bucket", "set", "orders", "indexes.mail=null"]).expect(2).says(&["all indexes at once"]);
    assert!(run(&cluster, &["bucket", "ls"]).expect(0).text().contains(r#""mail":["/mail"]"#));
    assert_eq!(found(&cluster, "orders", "mail", "ann@example.org"), "1\n");
    assert_eq!(apply("later", "{status: [/status], mail: [/mail]}"), "bucket orders: unchanged\n");
    assert_eq!(apply("earlier", "{status: [/status]}"), "bucket orders: changed\n");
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
