//! Converts the data directories of members with `etcdutl convert`, while clients write to the
//! other members.

use std::fs;
use std::path::Path;
use std::process::Command;

use integration::{Cluster, Consistency, Load, Process, Server, WAIT_MAX};
use rustix::process::Signal;

fn convert(source: &Path, output: &Path, timeout: &str) -> Process {
    let mut command = Command::new(Server::under_test().sibling("etcdutl"));
    command
        .arg("convert")
        .arg(format!("--data-dir={}", source.display()))
        .arg(format!("--output-dir={}", output.display()))
        .arg(format!("--timeout={timeout}"))
        .arg("--write-out=json");
    Process::spawn(&mut command, None)
}

#[test]
fn a_converted_directory_keeps_its_fence() {
    let mut cluster = Cluster::start(2);
    crate::timelines::wait_for_timeline(&mut cluster);
    crate::timelines::force_new_cluster(&mut cluster.members[0]);
    cluster.members[1].wait_for_log(&[crate::timelines::FENCED]);
    cluster.members.iter_mut().for_each(integration::Member::kill);
    let output = cluster.path().join("converted");
    let member = &mut cluster.members[1];
    assert!(convert(&member.data_dir, &output, "1m").wait(WAIT_MAX).expect("it exits").success());
    member.data_dir = output;
    member.fail_to_start(&[crate::timelines::FENCED]);
}

/// The maximum number of attempts to kill a conversion before it completes. On a busy machine, the
/// kill may come too late.
const ATTEMPTS: usize = 10;

/// Starts a conversion, and kills it when it prints this step. If the conversion completes first,
/// removes its output and returns false.
fn kill_at_step(step: &str, source: &Path, output: &Path) -> bool {
    let mut killed = convert(source, output, "10s");
    killed.wait_for_line(step, WAIT_MAX).expect("the conversion reaches this step");
    killed.signal(Signal::KILL);
    let is_done = killed.wait(WAIT_MAX).expect("a killed process exits").success();
    if is_done {
        fs::remove_dir_all(output).expect("the output can be removed");
    }
    !is_done
}

/// Stops the members one at a time, converts each data directory, and starts the member with the
/// result. The first conversion of each member is killed, each time at a later step, and the member
/// must refuse to start with the incomplete output.
#[test]
fn members_are_converted_one_by_one_under_load() {
    let mut cluster = Cluster::start(3);
    let load = Load::start("load", cluster.endpoints(), 4);
    for (position, step) in ["copying", "hashing", "writing"].into_iter().enumerate() {
        load.wait_for_more(500);
        assert!(cluster.terminate(position).success());
        let source = cluster.members[position].data_dir.clone();
        let output = source.with_extension("converted");

        assert!(
            (0..ATTEMPTS).any(|_| kill_at_step(step, &source, &output)),
            "every conversion completed before it was killed"
        );
        fs::rename(&source, source.with_extension("former")).expect("renamed");
        fs::rename(&output, &source).expect("renamed");
        let member = &mut cluster.members[position];
        member.fail_to_start(&["is not finished: remove it"]);
        member.wipe();
        fs::rename(source.with_extension("former"), &source).expect("renamed");

        let mut conversion = convert(&source, &output, "10s");
        let status = conversion.wait(WAIT_MAX).expect("the conversion completes");
        assert!(status.success(), "{}", conversion.tail(20));
        conversion.wait_for_line("\"hashRevision\":", WAIT_MAX).expect("the result is printed");
        let member = &mut cluster.members[position];
        member.wipe();
        fs::rename(&output, &source).expect("renamed");
        member.start();
    }
    load.wait_for_more(500);
    let ledger = load.finish();
    for member in &cluster.members {
        ledger.check_exclusive("load", &mut member.client(), Consistency::Linearizable);
    }
    cluster.check_same_data();
    println!("all converted members have the {} acknowledged writes", ledger.len());
}

/// `etcdutl` waits for a running member until `--timeout`. It does not disturb the member, and
/// converts the directory once the member has stopped.
#[test]
fn a_running_member_is_not_converted() {
    let mut cluster = Cluster::start(1);
    cluster.client().put("k", "v").expect("put");
    let source = cluster.members[0].data_dir.clone();
    let output = source.with_extension("converted");
    let mut refused = convert(&source, &output, "100ms");
    assert!(!refused.wait(WAIT_MAX).expect("the conversion times out").success());
    refused.wait_for_line("is in use by another process", WAIT_MAX).expect("the reason is printed");
    assert!(!output.exists(), "the failed conversion has created its output");
    let mut waiting = convert(&source, &output, "0");
    cluster.client().put("k", "w").expect("put");
    assert!(cluster.terminate(0).success());
    let status = waiting.wait(WAIT_MAX).expect("the conversion completes");
    assert!(status.success(), "{}", waiting.tail(20));
    cluster.members[0].wipe();
    fs::rename(&output, &source).expect("renamed");
    cluster.start_all();
    let kept = cluster.client().get("k", Consistency::Linearizable).expect("get");
    assert_eq!(kept.expect("the key exists").value, "w");
}
