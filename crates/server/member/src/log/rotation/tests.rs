//! Tests of rotating, compressing and deleting log files.

use std::fs;
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use flate2::read::GzDecoder;
use jiff::Timestamp;

use super::{RotatedFiles, RotatingFile, rotated_name};
use config::Rotation;

const UNLIMITED: Rotation = Rotation {
    bytes_max: 10,
    files_max: usize::MAX,
    age_max: None,
    is_local_time: false,
    compresses: false,
};

fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).expect("it is a directory");
    let name = |entry: std::io::Result<fs::DirEntry>| {
        entry.expect("it can be read").file_name().into_string().expect("it is text")
    };
    let mut names: Vec<String> = entries.map(name).collect();
    names.sort_unstable();
    names
}

#[test]
fn a_file_is_rotated_at_its_size_limit() {
    let temp = tempfile::tempdir().expect("a temporary directory");
    let path = temp.path().join("logs/etcd.log");
    let mut log = RotatingFile::open(&path, &UNLIMITED).expect("it can be created");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).expect("the test owns the file");
    for line in ["one\n", "two\n", "a line that is too long\n", "three\n"] {
        log.write(line.as_bytes()).expect("it can be written");
    }
    drop(log);
    let directory = temp.path().join("logs");
    let files = names(&directory);
    assert_eq!(files.len(), 3, "{files:?}");
    assert_eq!(files[2], "etcd.log");
    let text = |name: &String| fs::read_to_string(directory.join(name)).expect("it is text");
    let texts: Vec<String> = files.iter().map(text).collect();
    assert_eq!(texts, ["one\ntwo\n", "a line that is too long\n", "three\n"]);
    let mode = fs::metadata(&path).expect("it exists").permissions().mode();
    assert_eq!(mode & 0o777, 0o640, "the new file has the permissions of the old one");

    // After a restart, the member appends to the existing file.
    let mut log = RotatingFile::open(&path, &UNLIMITED).expect("it exists");
    log.write(b"4\n").expect("it can be written");
    assert_eq!(fs::read_to_string(&path).expect("it is text"), "three\n4\n");
    log.write(b"five\n").expect("it can be written");
    assert_eq!(fs::read_to_string(&path).expect("it is text"), "five\n");
}

#[test]
fn rotated_files_are_named_as_in_etcd() {
    let now: Timestamp = "2026-01-31T23:59:59.0126Z".parse().expect("it is a time");
    for (path, name) in [
        ("/var/log/etcd.log", "/var/log/etcd-2026-01-31T23-59-59.012.log"),
        ("etcd", "etcd-2026-01-31T23-59-59.012"),
        ("a.b/etcd.x.log", "a.b/etcd.x-2026-01-31T23-59-59.012.log"),
    ] {
        assert_eq!(rotated_name(Path::new(path), false, now), Path::new(name));
    }
}

#[test]
fn old_files_are_compressed_and_deleted() {
    let temp = tempfile::tempdir().expect("a temporary directory");
    let path = temp.path().join("etcd.log");
    let now: Timestamp = "2026-01-10T00:00:00Z".parse().expect("it is a time");
    let file = |name: &str| fs::write(temp.path().join(name), name).expect("it can be written");
    let others = ["etcd-notes.log", "etcd.log", "other-2026-01-09T00-00-00.000.log"];
    others.into_iter().for_each(file);
    for day in ["01", "02", "07", "08", "09"] {
        file(&format!("etcd-2026-01-{day}T00-00-00.000.log"));
    }
    let clean_up = |config: Rotation| {
        RotatedFiles::new(&path, &config).clean_up(now).expect("the files can be changed");
        let names = names(temp.path()).into_iter();
        names.filter(|name| !others.contains(&name.as_str())).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(clean_up(UNLIMITED).split(' ').count(), 5);
    assert_eq!(
        clean_up(Rotation { files_max: 4, ..UNLIMITED }),
        "etcd-2026-01-02T00-00-00.000.log etcd-2026-01-07T00-00-00.000.log \
         etcd-2026-01-08T00-00-00.000.log etcd-2026-01-09T00-00-00.000.log"
    );
    let five_days = Some(Duration::from_secs(5 * 86_400));
    assert_eq!(
        clean_up(Rotation { age_max: five_days, compresses: true, ..UNLIMITED }),
        "etcd-2026-01-07T00-00-00.000.log.gz etcd-2026-01-08T00-00-00.000.log.gz \
         etcd-2026-01-09T00-00-00.000.log.gz"
    );
    // Compressed files count toward `files_max`, too.
    let last = "etcd-2026-01-09T00-00-00.000.log";
    assert_eq!(clean_up(Rotation { files_max: 1, ..UNLIMITED }), format!("{last}.gz"));
    let file = fs::File::open(temp.path().join(format!("{last}.gz"))).expect("it exists");
    let mut text = String::new();
    GzDecoder::new(file).read_to_string(&mut text).expect("it is compressed text");
    assert_eq!(text, last);
    assert_eq!(names(temp.path()).len(), 1 + others.len());
}
