//! What the Rust client does while its token file is being replaced.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use rondo_client::{Builder, Client, ErrorKind};
use rondo_tests::{eventually, holds};
use tempfile::NamedTempFile;

use super::proxy::{Sent, page, with_proxy};
use super::{SOON, ok, wait};

const REFUSED: &str = "401 Unauthorized";

fn file_with(token: &str) -> NamedTempFile {
    NamedTempFile::new().inspect(|file| fs::write(file, token).unwrap()).unwrap()
}

fn client(url: &str, file: impl AsRef<Path>) -> Client {
    Builder::parse(url).unwrap().token_file(file).without_routing().without_hedging().build().unwrap()
}

fn token_of(sent: &Sent) -> &str {
    sent.head.lines().find_map(|line| line.split_once("Bearer ")).unwrap().1
}

fn success(body: &str) -> Vec<u8> {
    format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len()).into()
}

#[test]
fn an_empty_missing_or_incomplete_file_fails_no_call() {
    let (file, is_rotated) = (file_with("old"), AtomicBool::new(false));
    let answer = |sent: &Sent| match (token_of(sent), is_rotated.load(Ordering::Relaxed)) {
        ("old", false) | ("new", _) => success(r#"{"status":204}"#),
        _ => page(REFUSED),
    };
    let has_seen_half = AtomicBool::new(false);
    let noting = |sent: &Sent| {
        has_seen_half.fetch_or(token_of(sent) == "ne", Ordering::Relaxed);
        answer(sent)
    };
    let ((), seen) = with_proxy(noting, |url| {
        let db = client(url, &file);
        let write = || drop(ok(db.batch([db.put("b", "k", "v")])).remove(0).unwrap());
        fs::write(&file, "ne").unwrap();
        eventually(SOON, "a request with half a token", || {
            write();
            holds(has_seen_half.load(Ordering::Relaxed), String::new)
        });
        fs::write(&file, "").unwrap();
        write();
        fs::remove_file(&file).unwrap();
        write();
        fs::write(&file, "new").unwrap();
        is_rotated.store(true, Ordering::Relaxed);
        write();
    });
    assert_eq!(token_of(seen.last().unwrap()), "new");
}

#[test]
fn the_lines_of_a_batch_that_a_revocation_has_cut_off_are_sent_with_the_new_token() {
    let file = file_with("old");
    let answer = |sent: &Sent| {
        fs::write(&file, "new").unwrap();
        match (token_of(sent), sent.body.starts_with(br#"{"end""#)) {
            ("old", false) => success("{\"status\":204}\n{\"status\":401}"),
            ("old", true) => page(REFUSED),
            _ => success("{\"status\":204}\n{\"status\":204}"),
        }
    };
    let (results, seen) = with_proxy(answer, |url| {
        let db = client(url, &file);
        ok(db.batch([db.put("b", "done", "v"), db.put("b", "cut", "v")]))
    });
    let last = String::from_utf8_lossy(&seen.last().unwrap().body);
    assert!(results.iter().all(Result::is_ok) && last.contains("cut") && !last.contains("done"), "{seen:?}");
}

#[test]
fn a_wrong_token_is_tried_once_and_a_missing_file_is_named() {
    let file = file_with("wrong");
    let (error, seen) = with_proxy(|_| page(REFUSED), |url| wait(client(url, &file).get("b", "k")).unwrap_err());
    assert_eq!((error.problem().unwrap().status, seen.len()), (401, 1));
    let error = Builder::parse("127.0.0.1:1").unwrap().token_file("no-such-token").build().unwrap_err();
    assert!(error.kind() == ErrorKind::Invalid && error.message().starts_with("no-such-token: "), "{error:?}");
}
