//! What it costs a key to remember the client's requests.

use rondo_client::Client;
use rondo_tests::request;

use super::{ok, start};

#[test]
fn an_increment_of_a_single_counter_writes_at_most_three_times_what_one_without_a_key_does() {
    let cluster = start(rondo_tests::Cluster::builder(1));
    let db = Client::new(&cluster.endpoints()).unwrap();
    let written = || cluster[0].metric("rondo_engine_log_written_bytes_total");
    let bytes_of = |add: &dyn Fn()| {
        let before = written();
        (0..200).for_each(|_| add());
        written() - before
    };
    let plain = bytes_of(&|| drop(request("POST", &cluster[0].url("/v1/kv/documents/plain?add=1")).send().expect(200)));
    let keyed = bytes_of(&|| assert!(ok(db.add("documents", "keyed", 1)) > 0));
    assert!(plain > 0.0 && keyed <= 3.0 * plain, "{keyed} bytes with keys, {plain} without");
    assert_eq!(ok(db.add("documents", "keyed", 1)), 201);
}
