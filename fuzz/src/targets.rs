//! Lists the fuzz targets, each with its seed generator and its check.

use fastrand::Rng;

use crate::{
    certificates, commands, configuration, connections, engine, entries, files, memory, peers,
    requests, snapshot_headers,
};

/// All targets.
pub const TARGETS: &[Target] = &[
    target("bbolt", files::database, files::check_database),
    target("certificates", certificates::chain, certificates::check_chain),
    target("config-file", configuration::file, configuration::check_file),
    target("entries", entries::entries, entries::check_entries),
    target("etcd-peers", peers::etcd_stream, peers::check_etcd_stream),
    target("flags", configuration::flags, configuration::check_flags),
    target("grpc", connections::grpc_body, connections::check_grpc_body),
    target("http", connections::http_stream, connections::check_http_stream),
    target("import-lines", commands::import_file, commands::check_import_file),
    target("json", requests::json, requests::check_json),
    target("lsm-files", engine::file_damage, engine::check_file_damage),
    target("lsm-images", engine::image, engine::check_image),
    target("lsm-manifests", engine::manifest, engine::check_manifest),
    target("manifests", files::manifest, files::check_manifest),
    target("native-peers", peers::native_stream, peers::check_native_stream),
    target("objects", commands::object, commands::check_object),
    target("redo", files::redo_record, files::check_redo_record),
    target("revocations", certificates::revocations, tls::fuzzing::is_revocation_list),
    target("rollback-plans", commands::rollback_plan, commands::check_rollback_plan),
    target("snapshot-headers", snapshot_headers::header, snapshot_headers::check_header),
    target("snapshots", engine::snapshot, engine::check_snapshot),
    target("time-maps", files::time_map, files::check_time_map),
    target("timelines", peers::timeline, peers::check_timeline),
    target("tokens", requests::token, requests::check_token),
    target("txn", commands::txn, commands::check_txn),
    target("v2-forms", requests::form, requests::check_form),
    target("wal", files::log, files::check_log),
    target("websocket", connections::websocket_frames, connections::check_websocket_frames),
];

/// The number of seeds per target. It is enough to cover most kinds of input that a generator
/// produces.
const SEEDS: u64 = 128;

/// The memory allowance for any input. It also covers the check's own copies, and lazily built
/// tables.
const BASE_BYTES_MAX: usize = 2 << 20;
/// The additional memory allowance per input byte.
const GROWTH_MAX: usize = 16;

/// A fuzz target: a group of parsers that share one input format.
pub struct Target {
    /// The name for `cargo xtask fuzz`.
    pub name: &'static str,
    generate: fn(&mut Rng) -> Vec<u8>,
    check: fn(&[u8]) -> bool,
}

impl Target {
    /// Looks up a target by name.
    pub fn named(name: &str) -> Option<&'static Self> {
        TARGETS.iter().find(|target| target.name == name)
    }

    /// Returns the seed corpus. It is deterministic, and many of its inputs are valid.
    pub fn seeds(&self) -> Vec<Vec<u8>> {
        (0..SEEDS).map(|seed| (self.generate)(&mut Rng::with_seed(seed))).collect()
    }

    /// Returns whether the parsers accept an input.
    ///
    /// # Panics
    ///
    /// Panics if the input reveals a bug.
    pub fn check(&self, input: &[u8]) -> bool {
        let (is_accepted, bytes) = memory::with_peak(|| (self.check)(input));
        let length = input.len();
        assert!(bytes <= BASE_BYTES_MAX + GROWTH_MAX * length, "{length} bytes allocate {bytes}");
        is_accepted
    }
}

const fn target(
    name: &'static str,
    generate: fn(&mut Rng) -> Vec<u8>,
    check: fn(&[u8]) -> bool,
) -> Target {
    Target { name, generate, check }
}
