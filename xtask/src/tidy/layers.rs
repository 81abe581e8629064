//! Which crate may depend on which.

use cargo_metadata::DependencyKind;

use super::{
    Complaint,
    workspace::{Package, Workspace},
};

struct Layer {
    folder: &'static str,
    /// The crates that it may depend on. They stand in earlier rows.
    uses: &'static [&'static str],
    /// The crates that its tests may use in addition, from any row.
    tests: &'static [&'static str],
}

const fn layer(
    folder: &'static str,
    uses: &'static [&'static str],
    tests: &'static [&'static str],
) -> Layer {
    Layer { folder, uses, tests }
}

const UNITS: &str = "crates/core/units";
const HARNESS: &str = "crates/harness";
const POWERCUT: &str = "crates/powercut";
/// The tests of every crate may use these.
const FOR_ALL_TESTS: [&str; 2] = [HARNESS, POWERCUT];

/// The lowest layer comes first. To allow another dependency is a design decision: describe it in
/// `ARCHITECTURE.md` first. Only `member` and `datadir` depend on the crates of parts, and `sim`
/// and `fuzz` on the parts that they run.
const LAYERS: &[Layer] = &[
    layer(HARNESS, &[], &[]),
    layer(POWERCUT, &[], &[]),
    layer(UNITS, &[], &[]),
    layer("crates/release", &[], &[]),
    layer("crates/core/scheduler", &[UNITS], &[]),
    layer("crates/server/budget", &[], &[]),
    layer("crates/etcd/proto", &[], &[]),
    layer("crates/etcd/go", &[], &[]),
    layer("crates/etcd/bolt", &[], &[]),
    layer("crates/etcd/srv", &["crates/etcd/go"], &[]),
    layer("crates/etcd/urls", &[UNITS, "crates/etcd/go"], &[]),
    layer("crates/etcd/tls", &["crates/etcd/srv", "crates/etcd/go", "crates/etcd/urls"], &[]),
    layer("crates/etcd/locks", &["crates/etcd/proto"], &[]),
    // Contracts of the parts. `consensus` reads the log through the types of `raftlog`.
    layer("crates/backend/contract", &["crates/core/scheduler"], &[]),
    layer("crates/journal/contract", &[UNITS], &[]),
    layer("crates/raftlog/contract", &[UNITS], &[]),
    layer("crates/transport/contract", &[UNITS], &[]),
    layer(
        "crates/consensus/contract",
        &[UNITS, "crates/journal/contract", "crates/raftlog/contract"],
        &[],
    ),
    // Deterministic state machines, and their contract.
    layer("crates/core/mvcc", &[UNITS, "crates/backend/contract"], &["crates/etcd/proto"]),
    layer("crates/core/v2", &["crates/backend/contract", "crates/core/mvcc"], &[]),
    layer("crates/core/auth", &[UNITS, "crates/etcd/proto"], &[]),
    layer("crates/core/lease", &[UNITS], &[]),
    layer(
        "crates/core/node",
        &[UNITS, "crates/etcd/proto", "crates/consensus/contract"],
        &["crates/consensus/raft"],
    ),
    layer(
        "crates/core/state",
        &[
            UNITS,
            "crates/backend/contract",
            "crates/core/auth",
            "crates/core/lease",
            "crates/core/mvcc",
            "crates/core/v2",
            "crates/etcd/proto",
        ],
        &[],
    ),
    layer("crates/core/watch", &[UNITS, "crates/core/mvcc"], &["crates/backend/contract"]),
    layer("crates/machine/contract", &[UNITS, "crates/backend/contract", "crates/core/node"], &[]),
    layer(
        "crates/core/pipeline",
        &[
            UNITS,
            "crates/backend/contract",
            "crates/consensus/contract",
            "crates/core/node",
            "crates/machine/contract",
            "crates/raftlog/contract",
        ],
        &[],
    ),
    layer(
        "crates/core/upkeep",
        &[
            UNITS,
            "crates/backend/contract",
            "crates/consensus/contract",
            "crates/core/mvcc",
            "crates/core/node",
            "crates/core/pipeline",
            "crates/core/state",
            "crates/etcd/proto",
            "crates/raftlog/contract",
            "crates/transport/contract",
        ],
        &[],
    ),
    layer(
        "crates/core/lifecycle",
        &[
            UNITS,
            "crates/backend/contract",
            "crates/consensus/contract",
            "crates/core/state",
            "crates/core/upkeep",
            "crates/etcd/proto",
            "crates/journal/contract",
            "crates/raftlog/contract",
            "crates/transport/contract",
        ],
        &[],
    ),
    layer(
        "crates/machine/etcd",
        &[
            UNITS,
            "crates/backend/contract",
            "crates/core/mvcc",
            "crates/core/node",
            "crates/core/pipeline",
            "crates/core/scheduler",
            "crates/core/state",
            "crates/core/upkeep",
            "crates/core/watch",
            "crates/machine/contract",
            "crates/raftlog/contract",
        ],
        &["crates/etcd/proto"],
    ),
    // Code that several parts share.
    layer("crates/storage/home", &["crates/backend/contract", "crates/core/scheduler"], &[]),
    layer("crates/raftlog/keyed", &[UNITS, "crates/storage/home", "crates/raftlog/contract"], &[]),
    layer("crates/storage/rocksdb", &["crates/storage/home"], &[]),
    layer("crates/storage/sled", &["crates/storage/home"], &[]),
    layer("crates/transport/links", &[UNITS, "crates/transport/contract"], &[]),
    // Parts.
    layer("crates/journal/postgres", &[UNITS, "crates/etcd/tls", "crates/journal/contract"], &[]),
    layer(
        "crates/consensus/journal",
        &[UNITS, "crates/consensus/contract", "crates/journal/contract"],
        &[],
    ),
    layer("crates/consensus/raft", &[UNITS, "crates/consensus/contract"], &[]),
    // Its tests run clusters in which some members use one part, and some the other.
    layer(
        "crates/consensus/raftrs",
        &[UNITS, "crates/consensus/contract"],
        &["crates/consensus/raft"],
    ),
    layer(
        "crates/raftlog/wal",
        &[UNITS, "crates/etcd/proto", "crates/raftlog/contract", "crates/storage/home"],
        &[],
    ),
    layer(
        "crates/raftlog/rocksdb",
        &["crates/storage/home", "crates/raftlog/keyed", "crates/storage/rocksdb"],
        &["crates/raftlog/contract"],
    ),
    layer(
        "crates/raftlog/sled",
        &["crates/storage/home", "crates/raftlog/keyed", "crates/storage/sled"],
        &["crates/raftlog/contract"],
    ),
    layer("crates/backend/fjall", &["crates/backend/contract", "crates/storage/home"], &[]),
    layer(
        "crates/backend/lsm",
        &["crates/backend/contract", "crates/core/scheduler", "crates/storage/home"],
        &[],
    ),
    layer("crates/backend/redb", &["crates/backend/contract", "crates/storage/home"], &[]),
    layer(
        "crates/backend/rocksdb",
        &["crates/backend/contract", "crates/storage/home", "crates/storage/rocksdb"],
        &[],
    ),
    layer(
        "crates/backend/sled",
        &["crates/backend/contract", "crates/storage/home", "crates/storage/sled"],
        &[],
    ),
    // It translates frames and questions for etcd, so it knows what they contain.
    layer(
        "crates/transport/etcd",
        &[
            UNITS,
            "crates/core/state",
            "crates/core/upkeep",
            "crates/etcd/proto",
            "crates/etcd/tls",
            "crates/etcd/urls",
            "crates/transport/contract",
            "crates/transport/links",
        ],
        &[],
    ),
    layer(
        "crates/transport/grpc",
        &[
            UNITS,
            "crates/transport/links",
            "crates/etcd/tls",
            "crates/transport/contract",
            "crates/etcd/urls",
        ],
        &[],
    ),
    layer(
        "crates/transport/quic",
        &[
            UNITS,
            "crates/transport/links",
            "crates/etcd/tls",
            "crates/transport/contract",
            "crates/etcd/urls",
        ],
        &[],
    ),
    // Code that servers share, and data directories.
    layer("crates/server/metrics", &[], &[]),
    layer("crates/server/profile", &[], &[]),
    layer("crates/server/identity", &["crates/etcd/go"], &[]),
    layer(
        "crates/server/listen",
        &["crates/etcd/go", "crates/etcd/tls", "crates/etcd/urls", "crates/server/budget"],
        &[],
    ),
    layer(
        "crates/machine/hosting",
        &[
            UNITS,
            "crates/backend/contract",
            "crates/core/node",
            "crates/core/pipeline",
            "crates/journal/contract",
            "crates/raftlog/contract",
            "crates/server/metrics",
            "crates/storage/home",
            "crates/transport/contract",
        ],
        &[],
    ),
    layer(
        "crates/server/datadir",
        &[
            UNITS,
            "crates/backend/contract",
            "crates/backend/fjall",
            "crates/backend/lsm",
            "crates/backend/redb",
            "crates/backend/rocksdb",
            "crates/backend/sled",
            "crates/consensus/contract",
            "crates/core/lifecycle",
            "crates/core/mvcc",
            "crates/core/state",
            "crates/core/v2",
            "crates/etcd/bolt",
            "crates/etcd/go",
            "crates/etcd/proto",
            "crates/etcd/urls",
            "crates/journal/contract",
            "crates/journal/postgres",
            "crates/machine/hosting",
            "crates/raftlog/contract",
            "crates/raftlog/rocksdb",
            "crates/raftlog/sled",
            "crates/raftlog/wal",
            "crates/storage/home",
        ],
        &[],
    ),
    // Crates that run the pipeline: with threads, or in a simulation.
    layer(
        "crates/machine/replica",
        &[
            UNITS,
            "crates/backend/contract",
            "crates/consensus/contract",
            "crates/core/node",
            "crates/core/pipeline",
            "crates/machine/contract",
            "crates/machine/hosting",
            "crates/raftlog/contract",
            "crates/transport/contract",
        ],
        &["crates/consensus/raft"],
    ),
    layer(
        "crates/server/host",
        &[
            UNITS,
            "crates/backend/contract",
            "crates/consensus/contract",
            "crates/core/lifecycle",
            "crates/core/mvcc",
            "crates/core/node",
            "crates/core/pipeline",
            "crates/core/scheduler",
            "crates/core/state",
            "crates/core/upkeep",
            "crates/core/watch",
            "crates/etcd/bolt",
            "crates/etcd/go",
            "crates/etcd/proto",
            "crates/journal/contract",
            "crates/machine/contract",
            "crates/machine/etcd",
            "crates/machine/hosting",
            "crates/raftlog/contract",
            "crates/server/budget",
            "crates/server/metrics",
            "crates/storage/home",
            "crates/transport/contract",
        ],
        &["crates/consensus/journal", "crates/consensus/raft"],
    ),
    layer(
        "crates/sim",
        &[
            UNITS,
            "crates/backend/contract",
            "crates/consensus/contract",
            "crates/consensus/journal",
            "crates/consensus/raft",
            "crates/consensus/raftrs",
            "crates/core/lease",
            "crates/core/lifecycle",
            "crates/core/mvcc",
            "crates/core/node",
            "crates/core/pipeline",
            "crates/core/scheduler",
            "crates/core/state",
            "crates/core/upkeep",
            "crates/core/watch",
            "crates/etcd/proto",
            "crates/journal/contract",
            "crates/machine/etcd",
            "crates/raftlog/contract",
            "crates/raftlog/wal",
            "crates/transport/contract",
        ],
        &[],
    ),
    // The contract of the client API, its front ends, and its implementations besides `client`.
    layer(
        "crates/api/contract",
        &["crates/core/v2", "crates/etcd/proto", "crates/server/budget"],
        &[],
    ),
    layer("crates/api/port", &["crates/api/contract", "crates/etcd/proto"], &[]),
    layer(
        "crates/api/concurrency",
        &["crates/api/contract", "crates/etcd/locks", "crates/etcd/proto"],
        &[],
    ),
    layer(
        "crates/api/debug",
        &[
            "crates/api/contract",
            "crates/api/port",
            "crates/server/metrics",
            "crates/server/profile",
        ],
        &[],
    ),
    layer(
        "crates/api/grpc",
        &[
            "crates/etcd/go",
            "crates/api/contract",
            "crates/api/port",
            "crates/etcd/proto",
            "crates/server/budget",
            "crates/server/metrics",
        ],
        &[],
    ),
    layer(
        "crates/api/gateway",
        &[
            "crates/api/contract",
            "crates/api/grpc",
            "crates/api/port",
            "crates/etcd/proto",
            "crates/server/budget",
        ],
        &[],
    ),
    layer(
        "crates/api/v2",
        &[
            "crates/api/contract",
            "crates/api/port",
            "crates/etcd/go",
            "crates/etcd/proto",
            "crates/etcd/urls",
            "crates/server/budget",
        ],
        &[],
    ),
    layer(
        "crates/api/layers",
        &["crates/api/contract", "crates/etcd/proto"],
        &["crates/client/client", "crates/server/server"],
    ),
    layer(
        "crates/api/files",
        &[
            UNITS,
            "crates/api/contract",
            "crates/core/state",
            "crates/etcd/proto",
            "crates/server/datadir",
        ],
        &["crates/server/server"],
    ),
    layer(
        "crates/server/api",
        &[
            UNITS,
            "crates/api/contract",
            "crates/api/port",
            "crates/core/lifecycle",
            "crates/core/scheduler",
            "crates/core/state",
            "crates/core/watch",
            "crates/etcd/go",
            "crates/etcd/proto",
            "crates/etcd/urls",
            "crates/server/budget",
            "crates/server/host",
            "crates/server/identity",
            "crates/server/metrics",
        ],
        &[
            "crates/api/concurrency",
            "crates/api/gateway",
            "crates/api/grpc",
            "crates/backend/contract",
            "crates/consensus/raft",
            "crates/core/mvcc",
            "crates/raftlog/contract",
            "crates/transport/contract",
        ],
    ),
    // Clients.
    layer(
        "crates/client/client",
        &[
            "crates/api/contract",
            "crates/etcd/bolt",
            "crates/etcd/locks",
            "crates/etcd/proto",
            "crates/etcd/tls",
            "crates/etcd/urls",
        ],
        &[],
    ),
    layer(
        "crates/client/backup",
        &[
            "crates/client/client",
            "crates/etcd/bolt",
            "crates/etcd/go",
            "crates/etcd/proto",
            "crates/etcd/tls",
            "crates/storage/home",
        ],
        &[],
    ),
    layer(
        "crates/client/tools",
        &[
            "crates/client/client",
            "crates/etcd/go",
            "crates/etcd/proto",
            "crates/etcd/tls",
            "crates/etcd/urls",
        ],
        &[],
    ),
    layer("crates/client/v2", &["crates/etcd/go", "crates/etcd/tls", "crates/etcd/urls"], &[]),
    layer("crates/client/objects", &[], &[]),
    layer("crates/client/cmdline", &["crates/etcd/go"], &[]),
    // This front end is also a client of the members.
    layer(
        "crates/api/console",
        &[
            "crates/api/contract",
            "crates/api/gateway",
            "crates/api/grpc",
            "crates/api/port",
            "crates/client/client",
            "crates/client/objects",
            "crates/client/tools",
            "crates/etcd/proto",
            "crates/etcd/tls",
            "crates/etcd/urls",
            "crates/server/listen",
        ],
        &[],
    ),
    // Servers.
    layer(
        "crates/server/config",
        &[
            "crates/backend/contract",
            "crates/client/client",
            "crates/core/lifecycle",
            "crates/core/state",
            "crates/core/upkeep",
            "crates/etcd/go",
            "crates/etcd/proto",
            "crates/etcd/srv",
            "crates/etcd/tls",
            "crates/etcd/urls",
            "crates/raftlog/contract",
            "crates/server/budget",
            "crates/server/datadir",
            "crates/server/listen",
        ],
        &[],
    ),
    layer(
        "crates/server/member",
        &[
            UNITS,
            "crates/api/concurrency",
            "crates/api/console",
            "crates/api/contract",
            "crates/api/debug",
            "crates/api/gateway",
            "crates/api/grpc",
            "crates/api/port",
            "crates/api/v2",
            "crates/backend/contract",
            "crates/client/client",
            "crates/consensus/contract",
            "crates/consensus/journal",
            "crates/consensus/raft",
            "crates/consensus/raftrs",
            "crates/core/lifecycle",
            "crates/core/node",
            "crates/core/state",
            "crates/core/watch",
            "crates/etcd/go",
            "crates/etcd/proto",
            "crates/etcd/srv",
            "crates/etcd/tls",
            "crates/etcd/urls",
            "crates/journal/contract",
            "crates/raftlog/contract",
            "crates/server/api",
            "crates/server/budget",
            "crates/server/config",
            "crates/server/datadir",
            "crates/server/host",
            "crates/server/identity",
            "crates/server/listen",
            "crates/server/profile",
            "crates/transport/contract",
            "crates/transport/etcd",
            "crates/transport/grpc",
            "crates/transport/links",
            "crates/transport/quic",
        ],
        &[],
    ),
    layer(
        "crates/server/server",
        &["crates/etcd/proto", "crates/server/profile", "crates/server/member"],
        &[
            "crates/api/contract",
            "crates/backend/contract",
            "crates/client/client",
            "crates/core/state",
            "crates/etcd/tls",
            "crates/journal/contract",
            "crates/server/host",
            "crates/transport/contract",
        ],
    ),
    layer(
        "crates/server/forwarder",
        &["crates/etcd/go", "crates/etcd/tls", "crates/etcd/urls", "crates/server/listen"],
        &[],
    ),
    layer(
        "crates/server/proxy",
        &[
            "crates/api/concurrency",
            "crates/api/contract",
            "crates/api/debug",
            "crates/api/grpc",
            "crates/api/layers",
            "crates/api/port",
            "crates/client/client",
            "crates/etcd/proto",
            "crates/etcd/tls",
            "crates/etcd/urls",
            "crates/server/forwarder",
            "crates/server/listen",
            "crates/server/metrics",
            "crates/server/profile",
        ],
        &[],
    ),
    // Programs.
    layer(
        "bins/etcdd",
        &[
            "crates/client/client",
            "crates/client/cmdline",
            "crates/etcd/srv",
            "crates/etcd/tls",
            "crates/etcd/urls",
            "crates/release",
            "crates/server/forwarder",
            "crates/server/proxy",
            "crates/server/member",
        ],
        &[],
    ),
    layer(
        "bins/etcdctl",
        &[
            "crates/api/console",
            "crates/api/files",
            "crates/client/backup",
            "crates/client/client",
            "crates/client/cmdline",
            "crates/client/objects",
            "crates/client/tools",
            "crates/client/v2",
            "crates/etcd/go",
            "crates/etcd/proto",
            "crates/etcd/srv",
            "crates/etcd/tls",
            "crates/etcd/urls",
            "crates/release",
            "crates/storage/home",
        ],
        &[],
    ),
    layer(
        "bins/etcdutl",
        &[
            "crates/client/cmdline",
            "crates/etcd/go",
            "crates/etcd/proto",
            "crates/release",
            "crates/server/datadir",
        ],
        &[],
    ),
    // Tests and benchmarks. They use the programs as clients do, or measure single crates.
    layer(
        "benches/parts",
        &[
            UNITS,
            "crates/backend/contract",
            "crates/consensus/contract",
            "crates/etcd/tls",
            "crates/raftlog/contract",
            "crates/transport/contract",
        ],
        &["crates/server/server"],
    ),
    // `tls` contains a certificate authority for tests.
    layer("integration", &[HARNESS, "crates/etcd/proto"], &["crates/etcd/tls"]),
    layer("benches/nemesis", &[HARNESS, POWERCUT, "crates/etcd/tls", "integration"], &[]),
    // Its floor serves connections in the same way as a member.
    layer(
        "benches/load",
        &[
            HARNESS,
            POWERCUT,
            "benches/nemesis",
            "crates/client/client",
            "crates/etcd/proto",
            "crates/etcd/tls",
            "crates/etcd/urls",
            "crates/server/listen",
            "integration",
        ],
        &[],
    ),
    layer(
        "fuzz",
        &[
            UNITS,
            "crates/api/gateway",
            "crates/api/v2",
            "crates/backend/contract",
            "crates/client/backup",
            "crates/core/node",
            "crates/core/state",
            "crates/core/upkeep",
            "crates/etcd/bolt",
            "crates/etcd/proto",
            "crates/etcd/tls",
            "crates/raftlog/contract",
            "crates/raftlog/wal",
            "crates/server/config",
            "crates/server/identity",
            "crates/transport/etcd",
            "crates/transport/grpc",
            "crates/transport/quic",
        ],
        &[],
    ),
    layer("examples", &[], &["crates/client/client", "crates/server/server"]),
    layer("xtask", &[HARNESS], &[]),
];

pub(super) fn check(workspace: &Workspace) -> Vec<Complaint> {
    workspace.packages.iter().flat_map(|package| check_package(package, LAYERS)).collect()
}

fn check_package(package: &Package, layers: &[Layer]) -> Vec<Complaint> {
    let Some(layer) = layers.iter().find(|layer| layer.folder == package.folder) else {
        let what = "missing in LAYERS: add a row for it to xtask/src/tidy/layers.rs";
        return vec![Complaint::new(&package.folder, what)];
    };
    let forbidden = package.dependencies.iter().filter(|dependency| {
        let name = dependency.name.as_str();
        let in_tests = dependency.kind == DependencyKind::Development;
        let known = layer.uses.contains(&name)
            || in_tests && (FOR_ALL_TESTS.contains(&name) || layer.tests.contains(&name));
        // A crate may be its own development dependency, which turns features on for its tests.
        dependency.ours && !known && name != package.folder
    });
    let complaint =
        |name| format!("must not depend on {name}, according to xtask/src/tidy/layers.rs");
    forbidden
        .map(|dependency| Complaint::new(&package.folder, complaint(&dependency.name)))
        .collect()
}

#[cfg(test)]
mod tests;
