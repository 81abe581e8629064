//! Tests of the `redb` engine on real files: the conformance suite, corruption, full disks and
//! power failures.

use std::path::Path;

use backend::{Backend, Fault};
use backend_redb::{Options, RedbBackend};

const SMALL: Options = Options { cache_bytes: 64 << 10 };

fn open_small(directory: &Path) -> Result<Box<dyn Backend>, Fault> {
    Ok(Box::new(RedbBackend::open(directory, SMALL)?))
}

/// The releases up to 0.1.4 wrote their files with `redb` 4.
mod old_files {
    use flate2::read::GzDecoder;
    use home::testing::{assert_records_exist, put};

    use crate::open_small;

    /// Two directories with 20 synced records: one after a clean shutdown, and one after a crash.
    const FIXTURE: &[u8] = include_bytes!("../fixtures/redb-4.tar.gz");

    #[test]
    fn a_file_of_redb_4_opens_and_accepts_writes() {
        let root = tempfile::tempdir().expect("a temporary directory");
        tar::Archive::new(GzDecoder::new(FIXTURE)).unpack(root.path()).expect("a valid archive");
        for name in ["closed", "crashed"] {
            let directory = root.path().join(name);
            let engine = open_small(&directory).expect(name);
            assert_records_exist(&*engine, 20);
            put(&*engine, 20..40);
            engine.sync().expect("the sync succeeds");
            drop(engine);
            assert_records_exist(&*open_small(&directory).expect(name), 40);
        }
    }
}

/// Faults name the corrupt file, and a replaced database stays on disk while views read it.
mod directories {
    use std::fs;

    use home::testing::{populated_directory, reported_corrupt_file};

    use crate::open_small;

    home::contents!(open_small);

    #[test]
    fn a_fault_names_the_corrupt_file() {
        for keep_empty_file in [true, false] {
            let (_temp_dir, directory) = populated_directory(&open_small);
            let file = directory.join("content-1/redb");
            fs::remove_file(&file).expect("the file exists");
            if keep_empty_file {
                fs::write(&file, "").expect("the directory is the test's");
            }
            assert_eq!(reported_corrupt_file(&open_small, &directory), file);
        }
    }
}

/// Tests on a real full disk: a small tmpfs, if the test is allowed to mount one.
mod full_disks {
    use std::path::Path;

    use backend::{Backend, Fault};
    use backend_redb::{Options, RedbBackend};
    use home::testing::{TmpfsDisk, assert_records_exist, put};

    const OPTIONS: Options = Options { cache_bytes: 8 << 20 };

    fn open(directory: &Path) -> Result<Box<dyn Backend>, Fault> {
        Ok(Box::new(RedbBackend::open(directory, OPTIONS)?))
    }

    #[test]
    fn a_sync_on_a_full_disk_fails_early_and_can_be_retried() {
        let disk = TmpfsDisk::mount();
        let engine = disk.open(&open);
        put(&*engine, 0..1000);
        engine.sync().expect("there is room");
        disk.fill();
        // Write no more than fits into the page cache.
        put(&*engine, 1000..1200);
        for _ in 0..3 {
            assert!(matches!(engine.sync(), Err(Fault::Full { .. })));
            assert!(engine.stats().cramped);
        }
        assert_records_exist(&*engine, 1200);
        disk.free_space();
        engine.sync().expect("there is room");
        assert!(!engine.stats().cramped);
        drop(engine);
        assert_records_exist(&*disk.open(&open), 1200);
    }

    home::full_disks!(open; a_replacement_on_a_full_disk_keeps_the_old_data);
}

/// The power fails while the engine writes, syncs and replaces.
mod power_cuts {
    home::power_cuts!(crate::open_small, may_fail_to_open: false);
}

/// Runs the conformance suite with a cache so small that dirty pages are constantly written out.
/// `engine/tests.rs` runs it with simulated power failures.
mod suite {
    use crate::open_small;

    backend::suite!(home::testing::Subject::new(open_small));
    backend::returns_space!(home::testing::Subject::new(open_small));
}
