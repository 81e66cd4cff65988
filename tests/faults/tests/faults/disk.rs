//! Tests of the harness's simulated disk. The process on that disk is this test program itself.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use rondo_tests::{Disk, Hang, ticks};

/// Environment variable with the path of the file that the process uses.
const FILE: &str = "FILE_OF_THE_DISK_TEST";

/// Runs one of the `child_…` tests as a process on this disk.
fn run(child: &str, disk: &Disk, directory: &Path) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args([&format!("faults::disk::{child}"), "--exact", "--ignored", "--nocapture", "--test-threads=1"]);
    command.envs(disk.environment(directory)).env(FILE, directory.join("file"));
    command
}

fn file() -> PathBuf {
    std::env::var_os(FILE).expect("another test starts this one").into()
}

fn output_of(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
#[ignore = "run by another test"]
fn child_writes() {
    let mut file = File::create(file()).unwrap();
    let results: Vec<_> = (0..5).map(|_| file.write(b"four").map_err(|error| error.raw_os_error().unwrap())).collect();
    println!("{results:?}");
}

#[test]
#[ignore = "run by another test"]
fn child_reads_through_a_map() {
    let file = File::open(file()).unwrap();
    #[allow(unsafe_code, reason = "there is no other way to map a file; nothing changes this one")]
    let map = unsafe { memmap2::Mmap::map(&file) }.unwrap();
    println!("it read {}", map[0]);
}

#[test]
#[cfg_attr(not(has = "shims"), ignore = "needs Linux on x86-64")]
fn the_planned_calls_fail_and_no_others() {
    let directory = tempfile::tempdir().unwrap();
    let disk = Disk::with_plan("eio 2 * write f*\nshort 2 * write file");
    let output = run("child_writes", &disk, directory.path()).output().unwrap();
    assert!(output_of(&output).contains("[Ok(4), Err(5), Ok(4), Ok(2), Err(28)]"), "{output:?}");
    assert_eq!(std::fs::read(directory.path().join("file")).unwrap(), b"fourfourfo");
    assert_eq!(disk.counters().met, 2);
}

#[test]
#[cfg_attr(not(has = "shims"), ignore = "needs Linux on x86-64")]
fn a_disk_that_hangs_holds_its_process_until_it_goes_on() {
    let directory = tempfile::tempdir().unwrap();
    let disk = Disk::new();
    let hung = disk.hang(Hang::All);
    let mut child = run("child_writes", &disk, directory.path()).stdout(Stdio::null()).spawn().unwrap();
    let is_held = ticks(10, std::time::Duration::from_millis(20)).all(|_| child.try_wait().unwrap().is_none());
    assert!(is_held && !directory.path().join("file").exists());
    drop(hung);
    assert!(child.wait().unwrap().success());
    assert_eq!(std::fs::read(directory.path().join("file")).unwrap().len(), 20);
}

#[test]
#[cfg_attr(not(has = "shims"), ignore = "needs Linux on x86-64")]
fn a_process_that_reads_a_failed_map_ends() {
    use std::os::unix::process::ExitStatusExt;
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("file"), b"a").unwrap();
    let output = run("child_reads_through_a_map", &Disk::new(), directory.path()).output().unwrap();
    assert!(output.status.signal().is_some() && !output_of(&output).contains("it read"), "{output:?}");
}
