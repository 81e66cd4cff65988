//! Tests what callers rely on, for both `linux.rs` and `portable.rs`.

macro_rules! promises_of {
    ($system:ident) => {
        mod $system {
            use std::fs::{self, File};
            use std::io::ErrorKind;
            use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
            use std::time::{Duration, Instant};

            use crate::$system::*;

            #[test]
            fn the_steady_time_goes_on() {
                let (before, began) = (steady_time(), Instant::now());
                while began.elapsed() < Duration::from_millis(2) {}
                assert!(steady_time() >= before + Duration::from_millis(1));
            }

            #[test]
            fn memory_and_open_files_are_plausible() {
                let hard = memory_limits().hard;
                assert!((64 << 20..1 << 50).contains(&hard), "{hard}");
                assert!(resident().is_none_or(|used| 0 < used.anonymous && used.anonymous <= used.total));
                let files: Vec<File> = (0..50).map(|_| tempfile::tempfile().unwrap()).collect();
                assert!(open_descriptors().unwrap() >= files.len());
            }

            #[test]
            fn an_extension_keeps_the_content_and_takes_space() {
                let named = tempfile::NamedTempFile::new().unwrap();
                fs::write(&named, "a").unwrap();
                let file = File::options().append(true).open(&named).unwrap();
                extend(&file, 1, 1 << 16).unwrap();
                begin_write_back(&file, 0);
                drop_cached_pages(&file);
                assert_eq!(fs::read(&named).unwrap(), [&b"a"[..], &[0; 1 << 16]].concat());
                assert!(file.metadata().unwrap().blocks() * 512 >= 1 << 16);
            }

            #[test]
            fn a_read_without_waiting_is_right_or_refused() {
                let named = tempfile::NamedTempFile::new().unwrap();
                fs::write(&named, "abc").unwrap();
                let file = File::options().read(true).custom_flags(NO_ACCESS_TIME).open(&named).unwrap();
                let mut bytes = [0; 2];
                match read_without_waiting(&file, &mut bytes, 1) {
                    Ok(()) => assert_eq!(&bytes, b"bc"),
                    Err(error) => assert!(matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Unsupported)),
                }
                assert!(read_without_waiting(&file, &mut bytes, 2).is_err(), "one byte is missing");
            }
        }
    };
}

#[cfg(target_os = "linux")]
promises_of!(linux);
promises_of!(portable);

#[test]
#[cfg(target_os = "linux")]
fn the_least_limit_around_a_process_counts() {
    let root = tempfile::tempdir().unwrap();
    for (path, text) in [
        ("memory.max", "max\n"),
        ("a.slice/memory.max", "300\n"),
        ("a.slice/b.service/memory.max", "500\n"),
        ("memory/memory.limit_in_bytes", "700\n"),
        ("c.slice/memory.high", "400\n"),
        ("c.slice/d/memory.max", "5000\n"),
    ] {
        let path = root.path().join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
    let limits = |groups: &str| {
        let crate::MemoryLimits { hard, soft } = crate::linux::limits_of(groups, root.path(), 1_000);
        (hard, soft)
    };
    assert_eq!(limits("0::/a.slice/b.service"), (300, None));
    assert_eq!(limits("4:memory:/docker/0123\n0::/"), (700, None), "inner groups are not visible in a container");
    assert_eq!(limits("0::/c.slice/d"), (1_000, Some(400)), "the machine has less");
    for groups in ["0::/", "3:cpu,cpuacct:/", "nonsense"] {
        assert_eq!(limits(groups), (1_000, None), "{groups}");
    }
}
