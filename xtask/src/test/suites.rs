//! Defines the test suites. Each must finish within 30 minutes on two cores, and `cargo xtask tidy`
//! checks that together they cover every test.

use std::process::Command;

use super::step::Environment::{self, Arm64, Docker, Parallel, Serial};
use super::step::Filter::{self, All, Except, Only, OnlyExcept};
use super::step::Step::{self, Check, Driver};
use super::step::Tests;
use crate::build::{cargo, io_error, run_command, target, workspace_root};
use crate::integration::Artifacts::{Image, ImageAndPackages};
use crate::selection::PackageSet;
use crate::selection::ServerBuild::{self, AllComponents, Debug, Planted, Release};
use crate::{dependencies, features, fuzz, nemesis, sanitizer, sim};

pub(crate) struct Suite {
    pub(crate) name: &'static str,
    pub(super) about: &'static str,
    /// The arguments for `integration/setup`.
    pub(super) tools: &'static str,
    pub(crate) steps: &'static [Step],
}

/// Black-box tests that need a server with optional components.
const COMPONENTS: &[&str] = &[
    "_rocksdb",
    "_redb",
    "over_quic",
    "with_raftrs",
    "optional_engines",
    "engine_in_memory",
    "_azure_",
];

/// Black-box tests with third-party software.
const ECOSYSTEM: &[&str] = &[
    "clients::",
    "console::browser::",
    "backup::s3::",
    "^networks::",
    "patroni::",
    "prometheus::",
    "lock_contention::",
    "::go_",
    "::java_",
    "::python_",
    "::pprof_",
    "the_gateway_works_over_tls",
];

/// Black-box tests that cut the power, exhaust resources or kill members at random.
const CHAOS: &[&str] = &[
    "cgroups::",
    "chaos::",
    "disk_full::",
    "floods::",
    "power_cuts::",
    "slow_links::",
    "stalls_etcd",
];

/// Black-box tests that run the previous release, which takes minutes to build.
const UPGRADES: &[&str] = &["^upgrade::", "release_0_1_5"];

/// Black-box tests that compare disaster recovery with etcd's.
const RUNBOOKS: &[&str] = &["^runbooks::"];

/// Container tests of the release artifacts.
const PACKAGING: &[&str] = &["compose::", "dockerfile::", "packages::"];

/// Container tests that need a server with optional components.
const OPTIONAL: &[&str] = &["_fjall", "_redb", "_rocksdb", "_sled", "over_quic", "with_raftrs"];

/// Black-box tests of the docs, rollbacks, the audit log, and compatibility with releases.
const CI_BLACKBOX: &[&str] =
    &["audit::", "docs::", "inspect::rollback", "older_peers::", "released::", "release_0_1_5"];

/// Tests that need PostgreSQL or etcd 3.6, which CI does not install.
const NOT_IN_CI: &[&str] = &["a_journal", "a_mixed_cluster", "equal_states"];

/// Conformance tests that need a server with planted bugs.
const PLANTED: &[&str] = &["a_planted_bug"];

pub(crate) const SUITES: &[Suite] = &[
    Suite {
        name: "default",
        about: "plain `cargo test`: unit, contract and smoke tests of the default components",
        tools: "",
        steps: &[crates(PackageSet::DEFAULT, None)],
    },
    Suite {
        name: "ci",
        about: "the black-box tests and simulations that every change must pass",
        tools: "client-nemesis docs etcd-3.5.1 etcd-3.7 iproute2 openssl",
        steps: &[
            integration("differential", Except(&[NOT_IN_CI]), Debug, Parallel),
            integration("blackbox", OnlyExcept(CI_BLACKBOX, NOT_IN_CI), Debug, Parallel),
            integration("migration", Only(&["members_of_etcd_3_7"]), Debug, Parallel),
            crates(PackageSet::DRIVERS, Some("sim")),
            Driver("nemesis", || nemesis(Debug, "108,374")),
            Check("Rust snippets", || run_command(&mut PackageSet::EXAMPLES.cargo("test --doc"))),
            crates(PackageSet::XTASK, None),
        ],
    },
    Suite {
        name: "blackbox",
        about: "the release build in real clusters",
        tools: "docs etcd-3.4.23 etcd-3.5.1 etcd-3.6 etcd-3.7 iproute2 openssl pgbouncer \
            postgresql strace",
        steps: &[integration(
            "blackbox",
            Except(&[COMPONENTS, ECOSYSTEM, CHAOS, UPGRADES, RUNBOOKS]),
            Release,
            Parallel,
        )],
    },
    Suite {
        name: "upgrades",
        about: "rolling upgrades from the previous release",
        tools: "client-nemesis etcd-3.5.1 etcd-3.6 etcd-3.7 iproute2 openssl",
        steps: &[
            integration("blackbox", Only(UPGRADES), Debug, Parallel),
            Driver("nemesis", || nemesis(Debug, "304")),
        ],
    },
    Suite {
        name: "runbooks",
        about: "etcd's disaster recovery runbooks, compared with etcd 3.7",
        tools: "etcd-3.5.1 etcd-3.7 rsync",
        steps: &[integration("blackbox", Only(RUNBOOKS), Release, Parallel)],
    },
    Suite {
        name: "differential",
        about: "responses, etcdctl output and WAL files compared with etcd's",
        tools: "etcd-3.4.23 etcd-3.5.1 etcd-3.6 etcd-3.7 postgresql",
        steps: &[
            integration("differential", All, Release, Parallel),
            integration("etcdctl", All, Release, Parallel),
            crates(PackageSet::DEFAULT, Some("genuine")),
        ],
    },
    Suite {
        name: "conformance",
        about: "Kubernetes' storage tests and etcd's robustness checks, on etcd 3.7 and etcdd",
        tools: "client-robustness etcd-3.7 iproute2 kubernetes-tests postgresql",
        steps: &[
            integration("conformance", Except(&[PLANTED]), Release, Parallel),
            integration("conformance", Only(PLANTED), Planted, Parallel),
            Driver("robustness", || robustness("--seeds=9,108,237,374")),
            Driver("robustness of etcd", || robustness("--seeds=9,374 --server=etcd")),
            Driver("robustness during catch-ups", || robustness("--seeds=1,2 --catch-up")),
            Driver("robustness of etcd during catch-ups", || {
                robustness("--seeds=1,2 --catch-up --server=etcd")
            }),
            Check("robustness with planted bugs", nemesis::find_planted_bugs_with_robustness),
        ],
    },
    Suite {
        name: "ecosystem",
        about: "client libraries, Patroni, Prometheus, PostgreSQL, S3, proxies and the browser",
        tools: "chromium client-go client-rust etcd-3.4.23 etcd-3.5.1 etcd-3.6 etcd-3.7 java \
            kubernetes minio node openssl pgbouncer playwright postgresql pprof prometheus \
            proxies python python-for-s3 python-over-json seaweedfs",
        steps: &[
            integration("blackbox", OnlyExcept(ECOSYSTEM, COMPONENTS), Release, Parallel),
            crates(PackageSet::DEFAULT, Some("postgres")),
        ],
    },
    Suite {
        name: "chaos",
        about: "power cuts, full disks, floods, the nemesis, and parity with etcd",
        tools: "client-nemesis etcd-3.5.1 etcd-3.6 etcd-3.7 iproute2 postgresql",
        steps: &[
            crates(PackageSet::DEFAULT, Some("disk_faults")),
            crates(PackageSet::PLANTED_WAL, Some("disk_faults")),
            integration("blackbox", OnlyExcept(CHAOS, COMPONENTS), Release, Parallel),
            Driver("nemesis", || nemesis(Release, "9,108,237,282,374")),
            Driver("nemesis during catch-ups", || {
                nemesis::command(Release, &["--catch-up", "--rounds=4", "--jobs=2", "--seeds=1,2"])
            }),
            Driver("parity with etcd", || nemesis::command(Release, &["--jobs=6", "parity"])),
        ],
    },
    Suite {
        name: "simulator",
        about: "thousands of simulated clusters, and planted bugs",
        tools: "",
        steps: &[crates(PackageSet::SIMULATOR, None), Check("simulations", simulations)],
    },
    Suite {
        name: "components",
        about: "RocksDB, sled, fjall, redb, QUIC, raft-rs, embedding and the fuzz targets",
        tools: "client-nemesis compilers etcd-3.4.23 etcd-3.5.1 etcd-3.7 iproute2 postgresql \
            python-for-s3 x509",
        steps: &[
            crates(PackageSet::COMPONENTS, None),
            integration("blackbox", Only(COMPONENTS), AllComponents, Parallel),
            Driver("nemesis", || nemesis(AllComponents, "7,221,239,274,375")),
        ],
    },
    Suite {
        name: "sanitizer",
        about: "the crates with unsafe code, and all fuzz targets, under AddressSanitizer",
        tools: "compilers x509",
        steps: &[
            Check("unsafe code", sanitizer::test),
            Check("fuzz targets", fuzz::briefly_with_sanitizer),
        ],
    },
    Suite {
        name: "features",
        about: "feature combinations, the custom server and the API documentation",
        tools: "compilers",
        steps: &[
            Check("feature combinations", features::check_extremes),
            Check("proto without std", || run_command(&mut cargo("check --package=etcdd-proto"))),
            Check("custom server", custom_server),
            Check("documentation", documentation),
        ],
    },
    Suite {
        name: "load",
        about: "the load generator, per-request budgets and a simulated Kubernetes load",
        tools: "etcd-3.5.1 strace",
        steps: &[
            crates(PackageSet::TOOLS, None),
            Driver("budgets", || load(&["budgets"])),
            Driver("control plane", control_plane),
            Driver("PGO training", || load(&["train", "--quick"])),
        ],
    },
    Suite {
        name: "migration",
        about: "live migrations from each version of etcd and back, and from kine",
        tools: "etcd-3.4.23 etcd-3.5 etcd-3.5.1 etcd-3.6 etcd-3.7 kine-0.17.8 postgresql",
        steps: &[integration("migration", All, Release, Serial)],
    },
    Suite {
        name: "packaging",
        about: "the archive, packages, compose files, Dockerfile, licenses and workflows",
        tools: "builder containers debian etcd-3.5.1 linters postgresql systemd",
        steps: &[
            Check("licenses and workflows", linters),
            integration("packaging", All, Release, Parallel),
            integration("containers", Only(PACKAGING), Release, Docker(ImageAndPackages)),
        ],
    },
    Suite {
        name: "containers",
        about: "partitions and kills in Docker, also with the autopilot",
        tools: "containers etcd-3.5.1",
        steps: &[integration("containers", Except(&[PACKAGING, OPTIONAL]), Release, Docker(Image))],
    },
    Suite {
        name: "containers-optional",
        about: "partitions and kills in Docker, with each optional component",
        tools: "containers etcd-3.5.1",
        steps: &[integration("containers", Only(OPTIONAL), AllComponents, Docker(Image))],
    },
    Suite {
        name: "kubernetes",
        about: "kubeadm, real API servers and the Helm chart",
        tools: "client-nemesis etcd-3.6 etcd-3.7 kubernetes postgresql",
        steps: &[
            integration("kubernetes", All, Release, Serial),
            Driver("parity with etcd", api_server_parity),
        ],
    },
    Suite {
        name: "arm64",
        about: "a cluster with one arm64 member under QEMU",
        tools: "etcd-3.5.1",
        steps: &[integration("platforms", All, Debug, Arm64)],
    },
];

/// Returns a step for tests that start no separately built server.
const fn crates(selection: PackageSet, target: Option<&'static str>) -> Step {
    Step::Tests(Tests { selection, target, filter: All, server: None })
}

/// Returns a step for a test target in `integration/tests`.
const fn integration(
    target: &'static str,
    filter: Filter,
    binaries: ServerBuild,
    environment: Environment,
) -> Step {
    let target = Some(target);
    let server = Some((binaries, environment));
    Step::Tests(Tests { selection: PackageSet::DRIVERS, target, filter, server })
}

/// Returns a command for a short nemesis run. Together, the seeds of all suites cover most kinds of
/// setups, faults and operator steps.
fn nemesis(binaries: ServerBuild, seeds: &str) -> Result<Command, String> {
    nemesis::command(binaries, &["--rounds=2", "--jobs=2", "--seeds", seeds])
}

/// Returns a command for a nemesis run whose history etcd's robustness tests check.
fn robustness(arguments: &str) -> Result<Command, String> {
    let mut command = nemesis::command(Release, &["--robustness", "--rounds=4", "--jobs=2"])?;
    command.args(arguments.split(' '));
    Ok(command)
}

fn api_server_parity() -> Result<Command, String> {
    let cases = ["--jobs=2", "parity", "--clients=kubernetes", "--faults=short-partition,drain"];
    nemesis::command(Release, &cases)
}

/// Runs the simulator with fixed seeds, so that only a code change can cause a failure.
fn simulations() -> Result<(), String> {
    let runs = [
        "--first 1 --runs 2000",
        "--first 1 --runs 400 --consensus raftrs",
        "--first 1 --runs 400 --consensus either",
        "--first 1 --runs 400 --consensus journal",
        "--first 1 --runs 100 --autopilot --events 6000",
        "planted",
    ];
    runs.iter().try_for_each(|run| sim::run(&Vec::from_iter(run.split(' ').map(String::from))))
}

/// Lints and tests `integration/custom`, which is outside the workspace, like a user's project.
fn custom_server() -> Result<(), String> {
    let project = "--locked --manifest-path=integration/custom/Cargo.toml";
    for command in
        [format!("clippy {project} --all-targets -- -D warnings"), format!("test {project}")]
    {
        run_command(cargo(&command).env("CARGO_TARGET_DIR", target()?))?;
    }
    Ok(())
}

fn documentation() -> Result<(), String> {
    let command = "doc --config=.cargo/no-cxx.toml --workspace --no-deps --document-private-items";
    run_command(cargo(command).env("RUSTDOCFLAGS", "-D warnings"))
}

/// Returns a load generator command. It uses the unoptimized server, for which the budgets are
/// recorded.
fn load(arguments: &[&str]) -> Result<Command, String> {
    let directory = Debug.build()?;
    run_command(&mut PackageSet::TOOLS.cargo("build --bins --test=floor"))?;
    let mut command = Command::new(directory.join("etcdd-load"));
    command.args(arguments);
    Ok(command)
}

/// Checks events, writes, leases and hashes while a member restarts and history is compacted.
fn control_plane() -> Result<Command, String> {
    let output = format!("--output={}", target()?.join("bench/kubernetes").display());
    load(&["kubernetes", &output, "--reference=none", "--minutes=2", "--updates-per-second=100"])
}

fn linters() -> Result<(), String> {
    dependencies::check(&["bans", "licenses", "sources"])?;
    let directory = workspace_root().join(".github/workflows");
    let entries = directory.read_dir().and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let entries = entries.map_err(|error| io_error("reading", &directory, &error))?;
    let mut actionlint = Command::new(harness::tools_dir().join("actionlint/actionlint"));
    run_command(actionlint.args(entries.iter().map(|entry| entry.path())))
}
