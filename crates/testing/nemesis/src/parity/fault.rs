//! The faults under which `cargo xtask nemesis parity` compares etcdd with etcd.

use std::thread;
use std::time::Duration;

use clap::ValueEnum;
use nemesis::LinkQuality;
use powercut::IoCalls;
use rustix::process::Signal;

use crate::cluster::Cluster;
use crate::plan::SetupKind;
use crate::timeline::record_event;

const SHORT: Duration = Duration::from_secs(3);

/// Longer than every timeout and TTL that the applications use.
const LONG: Duration = Duration::from_secs(15);

const LOSSY: LinkQuality = LinkQuality { lost_percent: 25, ..LinkQuality::PERFECT };

#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(super) enum ParityFault {
    /// A follower is partitioned for 3 s
    ShortPartition,
    /// A follower is partitioned for 15 s
    LongPartition,
    /// All members are partitioned for 15 s
    LostQuorum,
    /// A follower's links lose a quarter of their packets for 15 s
    PacketLoss,
    /// A follower's syncs block for 15 s
    StalledDisk,
    /// The leader is drained for 15 s; etcd's only hands over
    Drain,
    /// Each member gets SIGTERM, and starts again
    RollingRestart,
}

impl ParityFault {
    /// Returns the members, starting with the target of the fault.
    pub(super) fn members_by_target(self, cluster: &mut Cluster) -> Vec<usize> {
        let leader = cluster.wait_until_healthy();
        let mut members = cluster.members();
        members.sort_by_key(|&at| (at == leader) != (self == Self::Drain));
        members
    }

    /// Injects the fault, and blocks until it has been healed.
    pub(super) fn inject(self, cluster: &mut Cluster, members: &[usize]) {
        let target = members[0];
        record_event("fault", &format!("{self:?} m{target}"));
        match self {
            Self::ShortPartition | Self::LongPartition => cluster.network.isolate(target),
            Self::LostQuorum => cluster.network.set(LinkQuality::DOWN, |_, _| true),
            Self::PacketLoss => {
                cluster.network.set(LOSSY, |from, to| from == target || to == target)
            }
            Self::StalledDisk => cluster.machines[target].disk.stall(IoCalls::Syncs),
            Self::Drain => drain(cluster, members),
            Self::RollingRestart => {
                for &at in members {
                    cluster.machines[at].stop(Signal::TERM);
                    cluster.wait_until_healthy();
                    // The Go client needs a moment to reconnect.
                    thread::sleep(SHORT);
                }
                return;
            }
        }
        thread::sleep(if self == Self::ShortPartition { SHORT } else { LONG });
        cluster.network.set(LinkQuality::PERFECT, |_, _| true);
        cluster.machines[target].heal_disk();
        record_event("heal", "all");
    }
}

fn drain(cluster: &Cluster, members: &[usize]) {
    let command = if cluster.setup.kind == SetupKind::Etcd {
        let status = cluster.etcdctl(&members[1..2], "endpoint status").expect("the member serves");
        format!("move-leader {}", status.split(", ").nth(1).expect("the status has an ID"))
    } else {
        format!("member drain m{}", members[0])
    };
    cluster.etcdctl(members, &command).expect("the cluster is healthy");
}
