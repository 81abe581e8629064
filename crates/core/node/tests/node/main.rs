//! Tests of the node: golden scripts against a mock consensus (`tests/scripts`), and small clusters
//! with real consensus implementations.

mod cluster;
mod driver;
mod scripted;

use std::fs;
use std::path::Path;

use driver::Driver;

/// Runs every script in the topic's directory, each with a new node.
fn run(topic: &str) {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts").join(topic);
    let mut scripts: Vec<_> = fs::read_dir(&directory)
        .expect("every topic has a folder")
        .map(|entry| entry.expect("the folder can be listed").path())
        .collect();
    scripts.sort();
    assert!(!scripts.is_empty(), "no scripts in {}", directory.display());
    for script in scripts {
        goldenscript::run(&mut Driver::new(), &script)
            .unwrap_or_else(|error| panic!("{}: {error}", script.display()));
    }
}

/// Defines a test for each topic.
macro_rules! topics {
    ($($topic:ident),*) => {
        $(#[test]
        fn $topic() {
            run(stringify!($topic));
        })*
    };
}

topics!(binding, intake, lanes, membership, proposals, reads, snapshots, trim);
