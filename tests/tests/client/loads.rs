//! The requests of `rondo load`, as a proxy sees them.

use rondo_tests::rondo;

use super::proxy::{Sent, page, with_proxy};
use super::shared;

const RECORDS: usize = 200;

/// Every second value has line feeds. The last records repeat earlier keys.
fn records() -> Vec<(String, String)> {
    let value = |number: usize| format!("{{ \"n\":{}{number}.0 }}", ["\r\n", "\r\t"][number % 2]);
    Vec::from_iter((0..RECORDS).map(|number| (format!("a//\"{}", number % (RECORDS - 10)), value(number))))
}

/// Loads the records through a proxy that refuses larger bodies. Returns the requests that it has passed on.
fn load(bucket: &str, body_bytes_max: usize) -> usize {
    let (cluster, _) = shared();
    let line = |(key, value): &(String, String)| format!("{{\"key\":{key:?},\"value\":{value}}}\n");
    let text = String::from_iter(records().iter().map(line));
    let fits = |sent: &Sent| sent.body.len() <= body_bytes_max;
    let answer = |sent: &Sent| if fits(sent) { sent.forward(&cluster[0]) } else { page("413 Content Too Large") };
    let (output, seen) = with_proxy(answer, |url| {
        rondo(["load", "-", "--bucket", bucket, "--w", "all", "--concurrency", "2", "--endpoint", url])
            .stdin(text)
            .run()
    });
    assert!(output.expect(0).text().contains(&format!("{RECORDS} records")));
    for (key, value) in &records()[RECORDS - 20..] {
        let read = cluster[1].object("GET", bucket, key).send().expect(200);
        assert_eq!((&read.text(), read.header("Content-Type")), (value, Some("application/json")));
    }
    seen.iter().filter(|sent| fits(sent)).count()
}

#[test]
fn records_share_requests_and_keep_their_bytes_and_their_order() {
    let requests = load("loaded-in-batches", usize::MAX);
    assert!(requests < RECORDS / 2, "{requests}");
}

#[test]
fn a_batch_that_is_too_large_for_a_proxy_is_divided() {
    assert!(load("loaded-in-parts", 1_000) > RECORDS / 20);
}
