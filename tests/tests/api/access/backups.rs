//! The scope `backup`, and tokens in backups.

use rondo_tests::{Cluster, rondo};

use super::{Guarded, ask, write};

#[test]
fn a_token_for_backups_does_nothing_else_and_tokens_come_back_on_request() {
    let [lost, new] = [(); 2].map(|()| Guarded::of(Cluster::builder(1).env("RONDO_PARTITIONS", 4)));
    let (node, folder) = (&lost.cluster[0], lost.cluster.directory().join("hidden-place").display().to_string());
    let run = |on: &Guarded, token: &str, command: &[&str]| {
        rondo(command).env("RONDO_ENDPOINT", on.cluster.endpoints()).env("RONDO_TOKEN", token).run()
    };
    let cron = lost.create(&["cron", "--scope", "backup"]);
    let app = lost.create(&["app", "--bucket", "b", "--expires", "9d", "--value-bytes", "99"]);
    let [former, admin] = [&lost, &new].map(|on| on.create(&["root", "--scope", "write,admin"]));
    lost.token(&["create", "some", "--scope", "backup", "--bucket", "b"]).expect(1).says(&["with the scope backup"]);
    write(node, "/v1/kv/b/k", &app, "v").expect(204);
    run(&lost, &app, &["backup", &folder]).expect(1).says(&["needs the scope backup"]);
    run(&lost, &cron, &["backup", &folder]).expect(0);
    for path in ["/v1/kv/b", "/v1/tokens", "/v1/admin/tokens", "/v1/admin/leave", "/v1/buckets/b"] {
        ask(node, "POST", path, &cron).problem(403);
    }
    for path in ["/v1/admin/backup", "/v1/events"] {
        let sees =
            [&cron, &former, &app].map(|token| ask(node, "GET", path, token).expect(200).text().contains(&folder));
        assert_eq!(sees, [true, true, false], "{path}");
    }

    let read = |token: &str| ask(&new.cluster[0], "GET", "/v1/kv/b/k", token);
    run(&new, &admin, &["restore", &folder]).expect(0);
    read(&app).problem(401);
    for count in ["2 tokens", "0 tokens"] {
        let restored = run(&new, &admin, &["restore", &folder, "--tokens"]).expect(0).says(&["token root is skipped"]);
        assert!(restored.text().contains(count), "{restored:?}");
    }
    assert_eq!(read(&app).expect(200).text(), "v");
    read(&former).problem(401);
    run(&new, &admin, &["backup", &folder, "--take-over"]).expect(0);
    run(&new, &cron, &["backup", &folder, "--since", "latest", "--keep", "48"]).expect(0);
    let first =
        |on: &Guarded, token| ask(&on.cluster[0], "GET", "/v1/tokens", token).expect(200).json()["tokens"][0].take();
    assert_eq!(first(&new, &admin), first(&lost, &former));
}
