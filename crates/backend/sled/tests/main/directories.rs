//! Tests on the `sled` engine's files: faults name the corrupt file, lost data is detected, and a
//! replaced database stays on disk while views read it.

use std::fs;

use home::testing::{populated_directory, reported_corrupt_file};

use crate::open_small;

home::contents!(open_small);

#[test]
fn a_fault_names_the_corrupt_file() {
    let (_temp_dir, directory) = populated_directory(&open_small);
    let synced = directory.join("content-1/synced");
    fs::write(&synced, [7; 5000]).expect("the file is writable");
    assert_eq!(reported_corrupt_file(&open_small, &directory), synced);
}

/// `sled` itself would silently continue with the remaining data.
#[test]
fn losing_synced_batches_from_the_sled_log_is_corruption() {
    for kept_bytes in [0, 3000] {
        let (_temp_dir, directory) = populated_directory(&open_small);
        let db_path = directory.join("content-1/sled");
        for name in fs::read_dir(&db_path).expect("the directory exists") {
            let path = name.expect("the directory is readable").path();
            if path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("snap")) {
                fs::remove_file(path).expect("the file exists");
            }
        }
        let log = fs::read(db_path.join("db")).expect("the file exists");
        fs::write(db_path.join("db"), &log[..kept_bytes]).expect("the file is writable");
        assert_eq!(reported_corrupt_file(&open_small, &directory), db_path);
    }
}
