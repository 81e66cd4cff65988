//! Runs the fuzz targets without a fuzzer: over their corpus, and over thousands of inputs that are made from it. Equal
//! runs make equal inputs.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::collections::BTreeSet;
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};

use rondo_decoders::{TARGETS, Target, run};
use rondo_ring::Random;

/// Number of inputs that are made for each target, unless `RONDO_FUZZ_INPUTS` says otherwise.
const MADE: usize = 2_000;
/// Maximum length of such an input.
const BYTES_MAX: usize = 4 << 10;

fn fuzz_directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz")
}

fn names_in(directory: &str) -> BTreeSet<String> {
    let entries = fs::read_dir(fuzz_directory().join(directory)).unwrap();
    entries.map(|entry| entry.unwrap().path().file_stem().unwrap().to_str().unwrap().to_owned()).collect()
}

/// The inputs in the corpus, by name, and the seeds.
fn inputs(target: &Target) -> Vec<Vec<u8>> {
    let mut files: Vec<_> = fs::read_dir(fuzz_directory().join("corpus").join(target.name))
        .unwrap()
        .map(|file| file.unwrap().path())
        .collect();
    files.sort();
    files.into_iter().map(|file| fs::read(file).unwrap()).chain((target.seeds)()).collect()
}

#[test]
fn every_target_has_a_test_a_program_and_a_corpus() {
    assert_eq!(TARGETS.map(|target| target.name), CHECKED);
    let names: BTreeSet<String> = TARGETS.map(|target| target.name.to_owned()).into();
    assert_eq!((names_in("fuzz_targets"), names_in("corpus")), (names.clone(), names));
}

/// A test for each target, so that they run at the same time.
macro_rules! check_targets {
    ($($name:ident)*) => {
        $(#[test]
        fn $name() {
            check_all(stringify!($name));
        })*

        const CHECKED: &[&str] = &[$(stringify!($name)),*];
    };
}

check_targets! {
    http_stream http_request http_body batch_line json_patch cursor context_token handshake peer_batch operation reply
    control membership repair backup_manifest backup_rows object stored_rows table log
}

fn check_all(name: &str) {
    let target = TARGETS.iter().find(|target| target.name == name).unwrap();
    let inputs = inputs(target);
    inputs.iter().for_each(|input| check(target, input));
    let (made, mut random) = (std::env::var("RONDO_FUZZ_INPUTS"), Random::new(7));
    (0..made.map_or(MADE, |made| made.parse().unwrap())).for_each(|_| check(target, &mutated(&inputs, &mut random)));
}

/// Runs the target. Shows an input that breaks a rule, as a command that writes it to a file.
#[allow(clippy::print_stderr, reason = "a finding")]
fn check(target: &Target, input: &[u8]) {
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| run(target.check, input))) {
        let bytes: String = input.iter().map(|byte| format!("\\x{byte:02x}")).collect();
        eprintln!("printf '{bytes}' > tests/fuzz/corpus/{}/NAME", target.name);
        resume_unwind(panic);
    }
}

/// Changes an input in a few places.
fn mutated(inputs: &[Vec<u8>], random: &mut Random) -> Vec<u8> {
    let mut bytes = random.pick(inputs).unwrap().clone();
    for _ in 0..=random.index(4) {
        let at = random.index(bytes.len() + 1);
        let end = (at + 1 + random.index(8)).min(bytes.len());
        match random.index(5) {
            0 => bytes[at..end].iter_mut().for_each(|byte| *byte = random.bits() as u8),
            1 => bytes[at..end].fill([0, 1, 0x7f, 0x80, 0xff][random.index(5)]),
            2 => drop(bytes.drain(at..end)),
            3 => {
                let other = random.pick(inputs).unwrap();
                let from = random.index(other.len() + 1);
                let part = other[from..(from + random.index(100)).min(other.len())].iter().copied();
                drop(bytes.splice(at..end, part));
            }
            _ => bytes.truncate(at),
        }
    }
    bytes.truncate(BYTES_MAX);
    bytes
}

/// `cargo test -p rondo-decoders -- --ignored` writes them, for a fuzzer that begins without a corpus.
#[test]
#[ignore = "writes files"]
fn manual_write_the_seeds() {
    for target in TARGETS {
        let directory = fuzz_directory().join("corpus").join(target.name);
        fs::create_dir_all(&directory).unwrap();
        for (number, seed) in (target.seeds)().iter().enumerate() {
            fs::write(directory.join(format!("seed-{number:02}")), seed).unwrap();
        }
    }
}
