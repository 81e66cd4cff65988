//! Only a restore needs the private key.

use std::fs;

use age::secrecy::ExposeSecret;
use age::x25519::Identity;
use rondo_tests::{request, rondo};

use super::{backup, backup_by, dump, fill, last_folder, listed, put, restore, rows_file, small, spoil};

#[test]
fn encrypted_backups_are_continued_checked_and_pruned_without_the_private_key() {
    #[expect(deprecated, reason = "backups use X25519 keys")]
    let (directory, keys) = (tempfile::tempdir().unwrap(), [(); 3].map(|()| Identity::generate()));
    let (folder, public) =
        (directory.path().join("backups"), format!("{},{}", keys[0].to_public(), keys[1].to_public()));
    let cluster = small(1).env("RONDO_BACKUP_TARGET", folder.display()).env("RONDO_BACKUP_ENCRYPT_TO", &public).start();
    fill(&cluster[0], "b", 20, 100);
    request("POST", &cluster[0].url("/v1/tokens")).body(r#"{"name":"private","scopes":["read"]}"#).send().expect(201);
    backup(&cluster, &folder, &[]).expect(0);
    let increment =
        || backup(&cluster, &folder, &["--since", "latest", "--keep", "1", "--encrypt-to", &public]).expect(0);
    increment().says(&["has different encryption settings"]);
    backup_by(&cluster[0]);
    put(&cluster, "b/private", "private");
    increment();
    let all = listed(&folder);
    assert!(all.len() == 2 && all[1]["builds_on"] == all[0]["name"] && all[1]["state"] == "whole", "{all:?}");
    let files = all.iter().flat_map(|backup| fs::read_dir(folder.join(backup["name"].as_str().unwrap())).unwrap());
    for file in files.map(|file| file.unwrap().path()).chain([folder.join(".ledger")]) {
        let bytes = fs::read(file).unwrap();
        assert!(!bytes.windows(7).any(|text| text == b"private" || text == b"xxxxxxx"));
    }

    let (other, file) = (small(1).start(), directory.path().join("key"));
    let with = |key: &Identity| {
        fs::write(&file, format!("\u{feff}# a comment\r\n{}\r\n", key.to_string().expose_secret())).unwrap();
        restore(&other, &folder, &["--tokens", "--identity", file.to_str().unwrap()])
    };
    restore(&other, &folder, &[]).expect(1).says(&["--identity"]);
    with(&keys[2]).expect(1).says(&["needs the private key of age1"]);
    assert!(with(&keys[0]).expect(0).text().contains("1 token "));
    with(&keys[1]).expect(0);
    assert_eq!(dump(&other[0], "b"), dump(&cluster[0], "b"));
    spoil(&rows_file(&last_folder(&folder)));
    rondo(["backup", "verify", folder.to_str().unwrap()]).run().expect(1).says(&["is damaged"]);
    with(&keys[0]).expect(1).says(&["is damaged"]);
    let is_named = || cluster[0].get("/v1/cluster").text().contains("the last backup is not encrypted");
    assert!(!is_named());
    backup(&cluster, &folder, &[]).expect(0).says(&["warning: this backup is not encrypted"]);
    assert!(is_named());
    increment();
    assert!(!is_named());
    let mistaken = backup(&cluster, &folder, &["--encrypt-to", keys[0].to_string().expose_secret()]).expect(2);
    assert!(!mistaken.stderr.contains("AGE-SECRET"), "{mistaken:?}");
}
