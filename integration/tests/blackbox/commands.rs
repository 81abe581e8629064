//! Tests every command that the `--help` of upstream `etcdctl` and `etcdutl` lists. Each must exist
//! in etcdd's binaries, and must give the same results against etcdd as against etcd 3.7.

mod session;

use std::env;

use harness::help;
use integration::{Cluster, Server, Tools};

use session::{ScriptSession, ScriptStep};

const SCRIPT: &str = include_str!("commands/script.txt");

#[test]
fn etcdctl_and_etcdutl_have_all_upstream_commands_and_flags() {
    for (name, expected) in [("etcdctl", (52, 92)), ("etcdutl", (8, 31))] {
        let upstream = Tools::installed().etcdctl("3.7").with_file_name(name);
        let ours = Server::under_test().sibling(name);
        let leaves = help::leaf_commands(&upstream);
        let our_leaves = help::leaf_commands(&ours);
        let our_shared = help::flags(&ours, "options");
        let mut pages = Vec::from_iter(leaves.iter().map(|leaf| format!("{leaf} --help")));
        pages.extend(leaves.get("options").cloned());
        let mut missing = Vec::from_iter(leaves.difference(&our_leaves).cloned());
        let mut flags = 0;
        for page in pages {
            let upstream_flags = help::flags(&upstream, &page);
            let our_flags = &help::flags(&ours, &page) | &our_shared;
            missing.extend(
                upstream_flags.difference(&our_flags).map(|flag| format!("{page}: {flag}")),
            );
            flags += upstream_flags.len();
        }
        assert_eq!(missing, [""; 0], "our {name} lacks these");
        assert_eq!((leaves.len(), flags), expected, "commands and flags in the help of {name}");
    }
}

#[test]
fn all_commands_of_etcdctl_3_4_give_equal_results() {
    compare_with_etcd("3.4.23");
}

#[test]
fn all_commands_of_etcdctl_3_5_give_equal_results() {
    compare_with_etcd("3.5.1");
}

#[test]
fn all_commands_of_etcdctl_3_7_give_equal_results() {
    compare_with_etcd("3.7");
}

fn compare_with_etcd(release: &str) {
    let form = if env::var_os("ETCDD_FULL_CHECKS").is_some() { "full" } else { "quick" };
    let tags = [&release[..3], form];
    let steps = Vec::from_iter(SCRIPT.lines().filter_map(|line| ScriptStep::parse(line, &tags)));
    let leaves = help::leaf_commands(&Tools::installed().etcdctl(release));
    assert!(leaves.contains("snapshot save"), "the help was misread: {leaves:?}");
    for leaf in &leaves {
        assert!(steps.iter().any(|step| step.invokes(leaf)), "the script does not run `{leaf}`");
    }

    // The servers run one after the other at the same addresses, so that they compute the same IDs.
    let etcd = Server::at(Tools::installed().etcd_3_7());
    let mut cluster = prepare(&etcd);
    let [theirs, ours] = [&etcd, Server::under_test()]
        .map(|it| ScriptSession::run(&mut cluster, it, release, &steps));
    let differences = steps.iter().zip(theirs.iter().zip(&ours)).filter(|(_, (a, b))| a != b);
    let differences = String::from_iter(differences.map(|(step, (theirs, ours))| {
        format!("\n{}\n  etcd:  {theirs:?}\n  etcdd: {ours:?}", step.command)
    }));
    assert!(differences.is_empty(), "{differences}");
    println!("etcdctl {release}: {} commands in {} steps", leaves.len(), steps.len());
}

/// Prepares three members. Member 0 bootstraps a cluster, and member 1 joins it. Member 2 is a
/// separate cluster with a small quota.
fn prepare(server: &Server) -> Cluster {
    let flags = ["--strict-reconfig-check=false", "--bcrypt-cost=4"];
    let mut cluster = Cluster::prepare(server, 3, &flags);
    let [first, second, other] =
        [0, 1, 2].map(|position| cluster.members[position].initial_cluster_entry());
    let both = format!("{first},{second}");
    let starts = [(first, "new"), (both, "existing"), (other, "new")];
    for (member, (initial_cluster, state)) in cluster.members.iter_mut().zip(starts) {
        member.remove_flags("--initial-cluster");
        member.add_flag(format!("--initial-cluster={initial_cluster}"));
        member.add_flag(format!("--initial-cluster-state={state}"));
    }
    cluster.members[2].add_flag("--quota-backend-bytes=1000000".to_owned());
    cluster
}
