//! Damage is never passed over in silence, and costs no more than it must.

use std::fs;

use rondo_tests::rondo;

use super::{backup, dump, fill, last_folder, listed, put, restore, rows_file, single, spoil, value};

#[test]
fn a_damaged_backup_is_not_whole_and_nothing_builds_on_it() {
    let (cluster, folder) = single();
    fill(&cluster[0], "b", 20, 10);
    backup(&cluster, &folder, &[]).expect(0);
    backup(&cluster, &folder, &[]).expect(0);
    spoil(&rows_file(&last_folder(&folder)));
    let quick = rondo(["backup", "ls", folder.to_str().unwrap(), "--quick"]).run().expect(0).text();
    assert!(quick.contains("complete") && !quick.contains("intact"), "{quick}");
    backup(&cluster, &folder, &["--since", "latest", "--keep", "2", "--quick"])
        .expect(1)
        .says(&["nothing was removed"]);
    backup(&cluster, &folder, &["--since", "latest", "--keep", "2"]).expect(0).says(&["copies everything"]);
    fs::create_dir(folder.join("2020-01-01T00-00-00Z")).unwrap();
    let states: Vec<_> = listed(&folder).iter().map(|backup| backup["state"].clone()).collect();
    assert_eq!(states, ["whole", "damaged", "damaged", "whole"], "an empty folder is no backup");
}

#[test]
fn a_damaged_manifest_costs_no_key_and_leads_to_no_older_backup() {
    let (cluster, folder) = single();
    put(&cluster, "b/same", "same");
    let [first, last] = ["monday", "tuesday"].map(|day| {
        put(&cluster, "b/k", day);
        backup(&cluster, &folder, &["--since", "latest"]).expect(0);
        last_folder(&folder).join("manifest.json")
    });
    let check = |file: &std::path::Path| {
        put(&cluster, "b/k", "today");
        restore(&cluster, &folder, &[]).expect(1).says(&[file.to_str().unwrap(), "nothing was written"]);
        assert_eq!(value(&cluster, "b/k").unwrap(), "today");
        assert!(restore(&cluster, &folder, &["--skip-damaged"]).expect(0).text().starts_with("2 keys"));
        assert_eq!(value(&cluster, "b/k").unwrap(), "tuesday");
    };
    for file in [&first, &last] {
        spoil(file);
        check(file);
        fs::remove_file(file).unwrap();
        check(file);
    }
    let verify = || rondo(["backup", "verify", folder.to_str().unwrap()]).run();
    verify().expect(1).says(&["manifest.json is missing"]);
    [first, last].iter().for_each(|file| fs::remove_file(file.with_extension("copy")).unwrap());
    verify().expect(5).says(&["no complete backup"]);
}

#[test]
fn the_rest_of_a_damaged_backup_is_restored_on_request() {
    let (cluster, folder) = single();
    fill(&cluster[0], "b", 40, 100);
    backup(&cluster, &folder, &[]).expect(0);
    let rows = rows_file(&last_folder(&folder));
    let lost_in = |bucket: &str| {
        let restored = restore(&cluster, &folder, &["--skip-damaged", "--bucket", "b", "--as", bucket]).expect(1);
        let lost = dump(&cluster[0], "b").len() - dump(&cluster[0], bucket).len();
        restored.says(&[rows.to_str().unwrap(), &format!("bucket {bucket} is missing up to {lost} key")]);
        lost
    };
    spoil(&rows);
    assert_eq!(lost_in("flipped"), 1);
    let rows_of_file = fs::read(&rows).unwrap().windows(4).filter(|text| text == b"k000").count();
    fs::remove_file(&rows).unwrap();
    assert_eq!(lost_in("removed"), rows_of_file);
}
