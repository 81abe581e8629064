//! Compares layouts of the keyspace on different engines. `README.md` contains the numbers and the
//! decision.
//!
//! One run measures one layout over one engine:
//! `layout-bench <lsm|fjall|redb> <a|b|c|d> <keys> <value bytes> <directory>`.

mod engine;
mod layout;
mod load;

use std::path::Path;
use std::process::ExitCode;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [engine, layout, keys, value_bytes, dir] = args.as_slice() else {
        eprintln!("usage: layout-bench <lsm|fjall|redb> <a|b|c|d> <keys> <value bytes> <dir>");
        return ExitCode::FAILURE;
    };
    let keys = keys.parse().expect("<keys> must be a number");
    let value_bytes = value_bytes.parse().expect("<value bytes> must be a number");
    load::run(engine, layout, keys, value_bytes, Path::new(dir));
    ExitCode::SUCCESS
}
