//! `cargo xtask bench`: builds the binaries with the release settings, and runs benchmarks. Most
//! benchmarks are subcommands of the `etcdd-load` load generator, and are documented in its
//! `--help`.
//!
//! `budgets` and `kubernetes --dev` use unoptimized binaries, which build much faster. Tables, data
//! and plots go to `bench/` in the target directory, or to the directory given by `--output`.

mod profile;

use std::path::PathBuf;
use std::process::Command;

use crate::build::{run_command, target, usage};
use crate::dist::options::PROFILE;

pub(crate) const SUMMARY: &str = "versus [--quick] …: compare etcdd with etcd; \
    rates …: CPU time and latency at the rates of real clusters; \
    matrix [--quick] …: compare the parts of etcdd; \
    kubernetes …: half an hour of a control plane's load; \
    growth …: up to 50 million keys; checks …: puts during corruption checks; \
    failover …: the pause and the errors when the leader is lost; \
    proxy …: many watchers behind the gRPC proxy; \
    snapshot …: save and restore a large database; \
    targets …: the goals for speed; neighbours …: a quiet client beside greedy ones; \
    rollback …: restore many deleted keys; audit …: the cost of the audit log; \
    commands …: etcdctl and etcdutl against etcd's; scaling …: costs at two sizes of the store; \
    apiserver …: a real kube-apiserver; \
    journal …: etcdd on PostgreSQL beside kine; \
    profile [put|get]: instructions by function; counts …: the work of each request; \
    budgets [--record]: check that work; threads …: CPU time by thread; small …: idle clusters; \
    section [NAME]: measure a table of the documentation, and write it";

const USAGE: &str = "\
bench versus|rates|matrix|growth|checks|failover|proxy [--help] [OPTION]…
       cargo xtask bench snapshot|targets|neighbours|journal|rollback|audit [--help] [OPTION]…
       cargo xtask bench kubernetes [--dev] [--help] [OPTION]…
       cargo xtask bench profile [put|get|serializable-get|txn|…]
       cargo xtask bench counts|budgets|threads|small|commands|scaling|apiserver [--help] [OPTION]…
       cargo xtask bench section [NAME [OPTION]…]";

pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    let Some((name, rest)) = arguments.split_first() else { usage(USAGE) };
    let has_flag =
        |flag: &str| rest.iter().any(|argument| argument.split('=').next() == Some(flag));
    // The packages to build in addition to the load generator, and the default for `--output`.
    let (packages, output_dir): (&[&str], _) = match name.as_str() {
        "versus" | "growth" | "failover" => (&["etcdd"], Some("bench")),
        // Our `etcdctl` is needed to add members with `quic` URLs, which etcd's `etcdctl` rejects.
        "matrix" => (&["etcdd", "etcdd-etcdctl"], Some("bench/matrix")),
        // The long run ends by restoring a backup.
        "kubernetes" if has_flag("--scale") => (&["etcdd", "etcdd-etcdctl", "etcdd-etcdutl"], None),
        "kubernetes" => (&["etcdd"], Some("bench/kubernetes")),
        "apiserver" | "commands" | "scaling" | "snapshot" | "rollback" | "audit" | "checks"
        | "targets" | "section" => (&["etcdd", "etcdd-etcdctl", "etcdd-etcdutl"], None),
        "proxy" | "neighbours" | "journal" | "counts" | "budgets" | "threads" | "small"
        | "rates" => (&["etcdd"], None),
        "profile" => return profile::run(&build(&["etcdd"], &[])?, rest),
        _ => usage(USAGE),
    };
    // With `--bin`, the tools are taken from that server's directory, so ours are not needed.
    let needed = if has_flag("--bin") || has_flag("--help") { &[] } else { packages };
    let mut arguments = arguments.to_vec();
    let needs_all_components =
        name == "section" && rest.first().is_some_and(|table| table == "parts");
    let bin_dir = if name == "matrix" || needs_all_components {
        build(packages, &["etcdd/parts"])?
    } else if name == "budgets" || name == "kubernetes" && has_flag("--dev") {
        arguments.retain(|argument| argument != "--dev");
        run_command(&mut cargo_build(needed, &[]))?;
        target()?.join("debug")
    } else {
        build(needed, &[])?
    };
    if let Some(output_dir) = output_dir.filter(|_| !has_flag("--output")) {
        arguments.push(format!("--output={}", target()?.join(output_dir).display()));
    }
    run_command(Command::new(bin_dir.join("etcdd-load")).args(arguments))
}

/// Builds the load generator and `packages` in the `optimized` profile, with additional `features`.
/// Returns the directory that contains the binaries.
fn build(packages: &[&str], features: &[&str]) -> Result<PathBuf, String> {
    run_command(cargo_build(packages, features).args(["--profile", PROFILE]))?;
    Ok(target()?.join(PROFILE))
}

fn cargo_build(packages: &[&str], features: &[&str]) -> Command {
    let mut build = Command::new(env!("CARGO"));
    build.args(["build", "--package", "etcdd-load"]);
    build.args(features.iter().flat_map(|feature| ["--features", feature]));
    build.args(packages.iter().flat_map(|package| ["--package", package]));
    build
}
