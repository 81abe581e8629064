//! Unpacks and checks the archives in `integration/fixtures`, which hold data written by earlier
//! releases.

use std::path::Path;
use std::process::Command;

use integration::{Etcdctl, succeed};
use serde_json::json;

pub(crate) fn unpack(name: &str, into: &Path) {
    let archive = format!("{}/fixtures/{name}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    succeed(Command::new("tar").args(["-xzf", &archive, "-C"]).arg(into));
}

/// Checks that the member has the revision and KV hash that the earlier release reported.
#[track_caller]
pub(crate) fn check_hash(etcdctl: &Etcdctl, revision: i64, hash: u32) {
    etcdctl.run(&["get", "any"]);
    let found = &etcdctl.json(&["endpoint", "hashkv"])[0]["HashKV"];
    assert_eq!((&found["header"]["revision"], &found["hash"]), (&json!(revision), &json!(hash)));
}
