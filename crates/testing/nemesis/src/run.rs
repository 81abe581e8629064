//! Runs one seed in its own namespaces. A failed check panics.

use std::fs::File;
use std::panic::{self, AssertUnwindSafe};
use std::path::Path;
use std::process::{self, Command};
use std::thread;
use std::time::Duration;

use crate::cluster::Cluster;
use crate::faults::ActiveFaults;
use crate::operator::{Procedure, add_replicas, await_backup, restore};
use crate::plan::{Pacing, Round, SetupKind, Step, Traffic};
use crate::timeline::record_event;

/// Returns a command that runs its arguments in new network, mount and PID namespaces. The kernel
/// cleans up all of them when the command exits.
pub(crate) fn isolated() -> Command {
    let prepare = "mount -t tmpfs run /run && ip link set lo up && \"$@\"";
    let mut command = Command::new("unshare");
    command.args(["--net", "--pid", "--mount-proc", "--kill-child", "sh", "-c", prepare, "sh"]);
    command
}

/// Like [`isolated`], but runs in `directory` and writes the output to `run.log` there.
pub(crate) fn isolated_in(directory: &Path) -> Command {
    let log = File::create(directory.join("run.log")).expect("the directory is writable");
    let mut command = isolated();
    // Disable backtraces, so that the last lines of the log show the reason for a failure.
    command.current_dir(directory).env("TMPDIR", "/run").env("RUST_BACKTRACE", "0");
    command.stderr(log.try_clone().expect("a file can be shared")).stdout(log);
    command
}

/// Bootstraps the cluster, runs the rounds, and exits the process.
pub(crate) fn run_rounds(
    mut cluster: Cluster,
    rounds: impl Iterator<Item = Round>,
    pacing: Pacing,
) -> ! {
    let outcome = panic::catch_unwind(AssertUnwindSafe(|| {
        cluster.bootstrap();
        add_replicas(&mut cluster);
        // etcd's model must see every write, so its clients add the history themselves in `fill`.
        if cluster.setup.kind == SetupKind::CatchUp && cluster.setup.traffic == Traffic::Own {
            cluster.add_history();
        }
        cluster.command_clients(&format!("begin {}", cluster.endpoints()));
        if cluster.setup.kind == SetupKind::CatchUp {
            // A new member needs a snapshot only if the Raft log has been trimmed.
            cluster.command_clients("fill");
        }
        rounds.for_each(|round| run_round(&mut cluster, &round, pacing));
        if cluster.setup.kind == SetupKind::Autopilot {
            await_backup(&mut cluster);
        }
        check_history(&mut cluster);
        cluster.kill_all();
    }));
    if outcome.is_err() {
        for machine in &mut cluster.machines {
            machine.save_data();
        }
    }
    process::exit(outcome.is_err().into())
}

fn run_round(cluster: &mut Cluster, round: &Round, pacing: Pacing) {
    let leader = cluster.wait_until_healthy();
    let mut ranked = cluster.members();
    ranked.sort_by_key(|&at| at != leader);
    println!("m{leader} leads: {round:?}");
    let (step, order, rank) = round.step;
    let mut procedure = Procedure::new(cluster, step, order, ranked[rank % ranked.len()]);
    procedure.advance(cluster, round.head_start);
    // A joining member can be the target of faults too.
    ranked.extend(procedure.changing.first().filter(|at| !ranked.contains(at)));
    let mut faults = ActiveFaults::default();
    for &(fault, rank) in &round.faults {
        thread::sleep(round.gap);
        let at = ranked[rank % ranked.len()];
        record_event("fault", &format!("{fault:?} m{at}"));
        faults.inject(cluster, fault, at);
    }
    if pacing == Pacing::Adaptive {
        procedure.advance_during_faults(cluster, |at| faults.is_usable(at));
    }
    thread::sleep(round.hold);
    if pacing == Pacing::Adaptive && faults.has_healthy_quorum(cluster, &procedure.changing) {
        record_event("check", "liveness");
        faults.check_liveness(cluster, &procedure.changing);
    }
    record_event("heal", "all");
    faults.heal(cluster);
    procedure.advance(cluster, 100);
    if cluster.setup.kind == SetupKind::CatchUp {
        procedure.changing.iter().for_each(|&at| interrupt_catch_up(cluster, at));
    }
    cluster.wait_until_healthy();
    cluster.command_clients(&format!("endpoints {}", cluster.endpoints()));
    cluster.command_clients("served");
    cluster.wait_until_healthy();
    cluster.machines.iter_mut().for_each(|machine| machine.may_exit = false);
    if step == Step::Restore {
        check_history(cluster);
        let revision = restore(cluster);
        cluster.command_clients(&format!("begin {} {revision}", cluster.endpoints()));
    }
}

/// Resets a member's TCP connections a few times, because they survive a round's short partitions.
fn interrupt_catch_up(cluster: &mut Cluster, at: usize) {
    for _ in 0..3 {
        cluster.supervise_all();
        thread::sleep(Duration::from_secs(1));
        record_event("fault", &format!("connection reset m{at}"));
        cluster.network.reset_connections(at).expect("iproute2 is installed");
    }
}

fn check_history(cluster: &mut Cluster) {
    record_event("check", "history");
    cluster.command_clients(&format!("check {}", cluster.urls(&cluster.members())));
}
