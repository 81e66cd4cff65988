//! ARCHITECTURE.md says which files a PUT and a GET pass, in which order. Here a real request is followed through the
//! nodes, and its way is compared with these lists.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::time::Duration;

use rondo_tests::{Answer, Cluster, Node, eventually, holds, workspace};

/// Returns the files in the numbered lists of a section, one list each for the coordinating node and the other replicas.
fn documented(section: &str) -> Vec<Vec<String>> {
    let text = std::fs::read_to_string(workspace().join("ARCHITECTURE.md")).unwrap();
    let section = text.split("\n## ").find(|part| part.starts_with(section)).unwrap();
    let lists = section.split("\nOn ").skip(1).map(|list| {
        let numbered = list.lines().skip(2).take_while(|line| !line.is_empty());
        let words = numbered.flat_map(|line| line.split('`').skip(1).step_by(2));
        words.filter(|word| word.ends_with(".rs")).map(str::to_string).collect()
    });
    lists.collect()
}

/// Returns the files that have logged a step since the log had `from` bytes, each once, in their order.
fn passed(node: &Node, from: usize) -> Vec<String> {
    let mut files: Vec<String> = Vec::new();
    for line in node.log_text()[from..].lines().filter(|line| line.contains(" TRACE ")) {
        let file = line.split_whitespace().find_map(|word| word.strip_suffix(':').filter(|word| word.ends_with(".rs")));
        files.extend(file.map(str::to_string).filter(|file| !files.contains(file)));
    }
    files
}

#[track_caller]
fn compare(cluster: &Cluster, section: &str, send: impl Fn(&Node) -> Answer) {
    let lists = documented(section);
    assert!(lists.len() == 2 && lists.iter().all(|list| list.len() >= 4), "{lists:?}");
    // A background write can get between the steps of a request, so a second request may be needed.
    eventually(Duration::from_secs(20), section, || {
        let before: Vec<usize> = cluster.nodes().iter().map(|node| node.log_text().len()).collect();
        send(&cluster[0]);
        for (index, node) in cluster.nodes().iter().enumerate() {
            let (way, list) = (passed(node, before[index]), &lists[usize::from(index > 0)]);
            holds(way == *list, || format!("{}: it passed {way:#?}, documented is {list:#?}", node.name()))?;
        }
        Ok(())
    });
}

#[test]
fn a_request_passes_the_documented_files() {
    let cluster = Cluster::builder(3).env("RONDO_LOG__LEVEL", "info,rondo::step=trace").start();
    compare(&cluster, "Life of a PUT", |node| node.object("PUT", "fruit", "apple").w(3).body("v").send().expect(204));
    compare(&cluster, "Life of a GET", |node| node.object("GET", "fruit", "apple").r(3).send().expect(200));
}
