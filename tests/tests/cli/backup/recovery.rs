//! Backups from before a recovery, and from before a change of the defaults.

use rondo_tests::{Cluster, Output, request, rondo};
use serde_json::json;

use super::{backup_by, listed, put, single, small_for_faults};

const KEYS: usize = 40;

fn run(cluster: &Cluster, node: usize, line: &str) -> Output {
    rondo(line.split(' ')).env("RONDO_ENDPOINT", cluster[node].url("")).run()
}

/// B7
#[test]
fn later_backups_spare_the_only_one_with_the_keys_that_a_recovery_has_given_up() {
    let place = tempfile::tempdir().unwrap();
    let folder = place.path().display().to_string();
    let mut cluster = small_for_faults(3).env("RONDO_BACKUP_TARGET", &folder).start();
    cluster.settled(&[0, 1, 2], "healthy");
    cluster[0].set_bucket("cache", &json!({"n": 1})).expect(200);
    cluster.make_linearizable("locks");
    cluster.still();
    (0..KEYS).for_each(|key| put(&cluster, &format!("cache/{key}"), "kept"));
    backup_by(&cluster[2]);
    let names = || Vec::from_iter(listed(place.path()).iter().map(|it| it["name"].as_str().unwrap().to_owned()));
    let before = names().remove(0);

    (0..2).for_each(|node| cluster[node].kill());
    cluster.settled(&[2], "unavailable");
    run(&cluster, 2, "recover --lost n1,n2 --yes").expect(0);
    run(&cluster, 2, "transfers --wait").expect(0);
    let left = || (0..KEYS).filter(|key| cluster[2].get(&format!("/v1/kv/cache/{key}")).status == 200).count();
    assert!(left() < KEYS);

    // The survivor has a copy of each register, but the two others may have agreed on later numbers.
    let next_number = || request("POST", &cluster[2].url("/v1/kv/locks/fence?add=1")).send();
    assert_eq!(next_number().problem(503)["type"], "urn:rondo:problem:bucket-lost");
    run(&cluster, 2, "bucket accept-loss locks --yes").expect(0);
    next_number().expect(200);

    backup_by(&cluster[2]);
    let scheduled = format!("backup {folder} --keep 1");
    run(&cluster, 2, &scheduled).expect(0).says(&[&before, "--drop-before-recovery"]);
    assert_eq!((names().len(), &names()[0]), (2, &before));
    run(&cluster, 2, &format!("restore {folder} --bucket cache")).expect(0).says(&[&format!("from {before}")]);
    run(&cluster, 2, &format!("restore {folder} {before} --bucket cache")).expect(0);
    assert_eq!(left(), KEYS);

    run(&cluster, 2, &format!("{scheduled} --drop-before-recovery")).expect(0);
    assert!(names().len() == 1 && names()[0] != before);
}

#[test]
fn a_bucket_comes_back_with_what_was_set_for_it_although_that_was_the_default() {
    let (cluster, folder) = single();
    let set = json!({"n": 3, "r": "quorum", "w": "quorum"});
    cluster[0].set_bucket("orders", &set).expect(200);
    cluster.make_linearizable("locks");
    ["orders/1", "locks/1"].into_iter().for_each(|path| put(&cluster, path, "a"));
    run(&cluster, 0, &format!("backup {}", folder.display())).expect(0);
    run(&cluster, 0, "bucket defaults n=5 r=1 w=all --yes --wait").expect(0);

    for bucket in ["orders", "locks"] {
        run(&cluster, 0, &format!("restore {} --bucket {bucket} --as old-{bucket}", folder.display())).expect(0);
        let [now, restored] = ["", "old-"].map(|old| cluster[0].get(&format!("/v1/buckets/{old}{bucket}")).json());
        assert_eq!([&now["n"], &now["r"], &now["w"]], [&restored["n"], &restored["r"], &restored["w"]], "{bucket}");
        assert_eq!(restored["n"], 3);
    }
}
