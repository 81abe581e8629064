//! The libFuzzer entry point. It runs the target that `ETCDD_FUZZ_TARGET` names.
//!
//! If `ETCDD_FUZZ_SEEDS` names a directory, the binary instead writes each target's seeds into a
//! subdirectory of it, and prints the names of the targets.
#![no_main]

use std::path::Path;
use std::sync::LazyLock;
use std::{env, fs, io, panic, process};

use fuzz::{TARGETS, Target};

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = env::var("ETCDD_FUZZ_TARGET").unwrap_or_default();
    Target::named(&name).expect("ETCDD_FUZZ_TARGET names a target")
});

libfuzzer_sys::fuzz_target!(init: prepare(), |input: &[u8]| {
    TARGET.check(input);
});

fn prepare() {
    // Remove the panic hook of `libfuzzer-sys`, which aborts even on a panic that the YAML parser
    // catches. The library still aborts on any panic that escapes a check.
    drop(panic::take_hook());
    if let Some(dir) = env::var_os("ETCDD_FUZZ_SEEDS") {
        write_seeds(Path::new(&dir)).expect("the folder is writable");
        process::exit(0);
    }
}

fn write_seeds(dir: &Path) -> io::Result<()> {
    for target in TARGETS {
        let dir = dir.join(target.name);
        fs::create_dir_all(&dir)?;
        for (number, seed) in target.seeds().iter().enumerate() {
            fs::write(dir.join(format!("seed-{number}")), seed)?;
        }
        println!("{}", target.name);
    }
    Ok(())
}
