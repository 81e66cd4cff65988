//! `rondo load` stores each format, from a file and from a pipe.

use std::fs;
use std::io::Write;
use std::process::{Command, Stdio};

use rondo_tests::{Cluster, binary, rondo};

#[test]
fn every_format_arrives_with_its_bytes_and_its_type() {
    let cluster = Cluster::start(3);
    cluster.make_linearizable("piped");
    let (json, text, bytes) = ("application/json", "text/plain", "application/octet-stream");
    let etcd = r#"{"header":{"revision":2},"kvs":[{"key":"Ly8uLi9l","value":"AP8="}],"count":1}"#;
    let cases: [(_, &[_], _, &[u8], _); 7] = [
        (r#"{"key":17,"value":1.10}"#, &[], "17", b"1.10", json),
        // Two writes of one line must not count as one that is repeated.
        (r#"[{"key":"twice","value":1},{"key":"twice","value":2}]"#, &[], "twice", b"2", json),
        ("{\"key\":\"mark\",\"text\":\"\u{feff}é\\r\\n\"}\r\n", &[], "mark", "\u{feff}é\r\n".as_bytes(), text),
        ("Prices\r\n\r\nName;Price\r\nFig;1,50\r\n", &["--key", "name", "--value", "price"], "Fig", b"1,50", text),
        (etcd, &[], "//../e", b"\0\xff", bytes),
        (r#"[{"key":"folder/","flags":0,"value":""}]"#, &[], "folder/", b"", text),
        (r#"{"Item":{"id":{"S":"u"},"n":{"N":"1"}}}"#, &["--key", "id"], "u", br#"{"id":"u","n":1}"#, json),
    ];
    let (path, endpoint) = (cluster.directory().join("file"), cluster[0].url(""));
    for (content, flags, key, value, content_type) in cases {
        let arguments = |file, bucket| [&["load", file, "--bucket", bucket, "--endpoint", &endpoint], flags].concat();
        fs::write(&path, super::saved_files::utf16(content)).unwrap();
        rondo(arguments(path.to_str().unwrap(), "saved")).run().expect(0);

        let mut command = Command::new(binary());
        command.args(arguments("/dev/stdin", "piped")).stdin(Stdio::piped()).stdout(Stdio::null());
        let mut load = command.spawn().unwrap();
        load.stdin.take().unwrap().write_all(content.as_bytes()).unwrap();
        assert!(load.wait().unwrap().success(), "{content}");

        for bucket in ["saved", "piped"] {
            let read = cluster[1].object("GET", bucket, key).send().expect(200);
            assert_eq!((&read.body[..], read.header("Content-Type")), (value, Some(content_type)), "{bucket}/{key}");
        }
    }
}
