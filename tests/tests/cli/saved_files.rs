//! Settings, secrets, certificates and histories, as editors on Windows save them and as people type them.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rondo_tests::{Cluster, rondo};
use serde_json::{Value, json};

fn marked(text: &str) -> Vec<u8> {
    format!("\u{feff}{}", text.replace('\n', "\r\n")).into_bytes()
}

pub(super) fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

fn save(folder: &Path, name: &str, content: impl AsRef<[u8]>) -> String {
    let path = folder.join(name);
    fs::write(&path, content).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    path.to_str().unwrap().into()
}

#[test]
fn settings_have_any_case_and_units_but_names_stay() {
    let folder = tempfile::tempdir().unwrap();
    let text = "Name = 'Node_A'\nn = '2'\n[LOG]\nlevel = 'INFO, rondo_peers=Debug'\nformat = 'JSON'\n\
                [disk]\nhint-age-s = '1h30m'\nhint_bytes = '1.5 MiB'\n";
    let used = format!("{}/data\r", folder.path().display());
    fs::create_dir(&used).unwrap();
    for saved in [marked(text), utf16(text)] {
        let show = rondo(["config", "show", "--output", "JSON"]);
        let show = show.env("RONDO_CONFIG", save(folder.path(), "rondo.toml", saved) + "\r");
        let show = show.env("RONDO_PUBLIC_METRICS", "Yes\r").env("RONDO_WEIGHT", "1\r").env("RONDO_ZONE", "\r");
        let show = show.env("RONDO_DATA_DIR", &used).env("RONDO_BACKUP_TARGET", "New_Folder\r");
        let rows: Vec<Value> = serde_json::from_slice(&show.run().expect(0).stdout).unwrap();
        let expected = json!({"name": "Node_A", "n": 2, "log.level": "info,rondo_peers=debug", "log.format": "json",
            "disk.hint_age_s": 5_400, "disk.hint_bytes": 3 << 19, "public_metrics": true, "weight": 1,
            "zone": "default", "data_dir": used, "backup_target": "New_Folder"});
        for (key, value) in expected.as_object().unwrap() {
            assert_eq!(&rows.iter().find(|row| row["key"] == *key).unwrap()["value"], value, "{key}");
        }
    }
    let unclear = save(folder.path(), "rondo.toml", "n = 1\nN = 2\n[disk]\nhint_bytes = '64M'\nhint_age_s = '90.5s'");
    rondo(["config", "check", "--config", &unclear]).run().expect(1).says(&["setting \"N\"", "64MiB", "90.5s"]);
}

#[test]
fn nodes_agree_however_their_secrets_and_certificates_were_saved() {
    const TOKEN: &str = "a-token-of-the-operator";
    let temporary = tempfile::tempdir().unwrap();
    let folder = temporary.path();
    let certify = || rondo(["cert", "--dir", folder.to_str().unwrap(), "node"]).run().expect(0);
    certify();
    let read = |name: &str| fs::read_to_string(folder.join(name)).unwrap();
    save(folder, "ca-key.pem", utf16(&read("ca-key.pem")));
    certify();
    let files = [
        ("cluster_secret_file", "a secret that\nhas two lines\n".to_owned()),
        ("admin_token_file", format!("{TOKEN}\n")),
        ("tls_ca_file", read("ca.pem")),
        ("peer_cert_file", read("node.pem")),
        ("peer_key_file", read("node-key.pem")),
    ];
    let editors: [fn(&str) -> Vec<u8>; 3] = [|text| text.into(), marked, utf16];
    let configurations = [0, 1, 2].map(|node| {
        let setting = |(name, text): &(&str, String)| {
            format!("{name} = '{}'\n", save(folder, &format!("{name}{node}"), editors[node](text)))
        };
        save(folder, &format!("{node}.toml"), files.iter().map(setting).collect::<String>()).into()
    });
    let builder = Cluster::builder(3).configurations(&configurations).env("RONDO_REQUIRE_TOKENS", "TRUE");
    let mut cluster = builder.bind();
    cluster.nodes_mut().iter_mut().for_each(|node| node.wait_ready());
    for (index, node) in cluster.nodes().iter().enumerate() {
        let context = node.object("PUT", "b", "k").token(TOKEN).w("QUORUM").body("v").send().expect(204).context();
        for other in cluster.nodes() {
            other.object("DELETE", "b", "k").token(TOKEN).context(&context).send().expect(204);
        }
        let file = |name: &str| folder.join(format!("{name}{}", (index + 1) % 3));
        let ls = || rondo(["token", "ls", "--endpoint", &node.url("")]).env("RONDO_CA_FILE", file("tls_ca_file"));
        ls().run().expect(1).says(&["401"]);
        ls().env("RONDO_TOKEN_FILE", file("admin_token_file")).run().expect(0);
        ls().env("RONDO_CLUSTER_SECRET_FILE", file("cluster_secret_file")).run().expect(0);
        ls().env("RONDO_TOKEN", format!("\u{feff}{TOKEN}\r")).run().expect(0);
    }
}

#[test]
fn a_history_has_the_same_verdict_in_every_form() {
    let write = r#"{"client":1,"key":"a","op":"WRITE","value":"b","begin":1,"end":2,"result":"OK"}"#;
    for (value, code) in [("b", 0), ("B", 1)] {
        let read = json!({"client": 1, "key": "a", "op": "Read", "value": value, "begin": 3, "end": 4});
        let joined = [marked(&format!("{write}\n")), marked(&format!("{read}\n"))].concat();
        for history in [joined, utf16(&format!("[{write},\n{read:#}]"))] {
            rondo(["check", "-"]).stdin(history).run().expect(code);
        }
    }
}
