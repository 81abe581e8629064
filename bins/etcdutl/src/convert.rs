//! The `convert` command, which copies a data directory to another storage engine or Raft log, or
//! to etcd's format. A member of a mixed cluster can also be converted in place.

use std::path::PathBuf;

use cmdline::failure::{CliFailure, write_stdout};
use cmdline::flags::{Flag, FlagType, ParsedArgs};
use datadir::{Conversion, Converted, Parts, etcd};
use serde_json::json;

use crate::support::{ResultFormat, non_empty, progress_printer, require, retry_while_locked};

/// The flags, sorted by name.
pub(crate) static FLAGS: [Flag; 6] = [
    Flag::new(
        "backend",
        FlagType::String,
        "new storage engine: lsm, fjall, redb, rocksdb or sled; if empty, the source's",
    ),
    Flag::new("data-dir", FlagType::String, "data directory to convert"),
    Flag::new(
        "output-dir",
        FlagType::String,
        "data directory to create; without it, --to=etcd converts in place",
    ),
    Flag::new(
        "raft-log",
        FlagType::String,
        "new raft log: wal, rocksdb or sled; if empty, the source's",
    ),
    Flag::new("to", FlagType::String, "server that will use the new directory: etcdd or etcd")
        .default("etcdd"),
    Flag::new(
        "wal-dir",
        FlagType::String,
        "directory of the source's raft log, if not in --data-dir",
    ),
];

pub(crate) fn convert(args: &ParsedArgs) -> Result<(), CliFailure> {
    if !args.arguments.is_empty() {
        return Err(CliFailure::bad_arguments("convert command takes no arguments, only flags"));
    }
    let format = ResultFormat::from_flags(args)?;
    if format == ResultFormat::Table {
        return Err(CliFailure::bad_feature("table not supported as output format"));
    }
    let required: &[&str] =
        if args.string("to") == "etcd" { &["data-dir"] } else { &["data-dir", "output-dir"] };
    require(args, required)?;
    let flag = |name| non_empty(args, name);
    let conversion = Conversion {
        data_dir: PathBuf::from(args.string("data-dir")),
        wal_dir: flag("wal-dir").map(PathBuf::from),
        output_dir: PathBuf::from(args.string("output-dir")),
        backend: flag("backend").map(str::to_owned),
        raft_log: flag("raft-log").map(str::to_owned),
    };
    // `Parts` lists the storage engines and Raft logs that this binary supports.
    let components = Parts::compiled_in();
    let on_progress = &mut progress_printer();
    let converted = match args.string("to") {
        "etcdd" => {
            let converted =
                retry_while_locked(args, || conversion.run(components.clone(), on_progress))?;
            let Converted { from, to, .. } = &converted;
            eprintln!(
                "converted from --raft-log={} --backend={} to --raft-log={} --backend={}; both \
                 directories have the same hash, records and log entries",
                from.0, from.1, to.0, to.1
            );
            converted
        }
        "etcd" if flag("backend").or(flag("raft-log")).is_some() => {
            return Err(CliFailure::bad_arguments(
                "--to=etcd does not go with --backend or --raft-log",
            ));
        }
        "etcd" if flag("output-dir").is_none() => {
            let converted =
                retry_while_locked(args, || conversion.to_etcd_in_place(&components, on_progress))?;
            eprintln!("{} is ready for etcd", conversion.data_dir.display());
            let Some(converted) = converted else { return Ok(()) };
            converted
        }
        "etcd" => {
            let converted =
                retry_while_locked(args, || conversion.to_etcd(&components, on_progress))?;
            let versions = etcd::cluster_version(&conversion.output_dir)?
                .map_or("3.4 to 3.7".to_owned(), |version| {
                    format!("{}.{}", version.major, version.minor)
                });
            eprintln!("converted for etcd {versions}; both directories have the same records");
            converted
        }
        other => {
            return Err(CliFailure::bad_arguments(format!(
                "--to={other:?}: expected etcdd or etcd"
            )));
        }
    };
    print_result(format, &converted)
}

fn print_result(format: ResultFormat, converted: &Converted) -> Result<(), CliFailure> {
    let Converted { from, to, revision, compacted, hash, records, entries, repaired } = converted;
    let text = match format {
        ResultFormat::Fields => format!(
            "\"Hash\" : {hash}\n\"Hash revision\" : {revision}\n\"Compact revision\" : \
                 {compacted}\n\"Records\" : {records}\n\"Entries\" : {entries}\n"
        ),
        ResultFormat::Json => {
            json!({
                "hash": hash,
                "hashRevision": revision,
                "compactRevision": compacted,
                "records": records,
                "entries": entries,
                "from": { "raftLog": from.0, "backend": from.1 },
                "to": { "raftLog": to.0, "backend": to.1 },
            })
            .to_string()
                + "\n"
        }
        ResultFormat::Simple | ResultFormat::Table => {
            format!(
                "hash: {hash}\nrevision: {revision}\ncompact revision: {compacted}\n\
                 records: {records}\nraft log entries: {entries}\n"
            )
        }
    };
    if let Some(repaired) = repaired {
        eprintln!("the copy leaves out the damaged end of the raft log: {repaired}");
    }
    write_stdout(text.as_bytes())
}
