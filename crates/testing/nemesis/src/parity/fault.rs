//! The faults of the comparison with etcd.

use std::thread;
use std::time::Duration;

use clap::ValueEnum;
use nemesis::Weather;
use powercut::Calls;
use rustix::process::Signal;

use crate::cluster::Cluster;
use crate::plan::Kind;
use crate::timeline::note;

const SHORT: Duration = Duration::from_secs(3);

/// Longer than each timeout and TTL of the applications.
const LONG: Duration = Duration::from_secs(15);

const LOSSY: Weather = Weather { lost_percent: 25, ..Weather::CALM };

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
    /// The members, beginning with the one that the fault hits.
    pub(super) fn order(self, cluster: &mut Cluster) -> Vec<usize> {
        let (leader, mut members) = (cluster.settle(), cluster.members());
        members.sort_by_key(|&at| (at == leader) != (self == Self::Drain));
        members
    }

    /// Returns when the fault has ended.
    pub(super) fn inject(self, cluster: &mut Cluster, members: &[usize]) {
        let hit = members[0];
        note("fault", &format!("{self:?} m{hit}"));
        match self {
            Self::ShortPartition | Self::LongPartition => cluster.link.cut_off(hit),
            Self::LostQuorum => cluster.link.set(Weather::CUT, |_, _| true),
            Self::PacketLoss => cluster.link.set(LOSSY, |from, to| from == hit || to == hit),
            Self::StalledDisk => cluster.machines[hit].disk.stall(Calls::Syncs),
            Self::Drain => drain(cluster, members),
            Self::RollingRestart => {
                for &at in members {
                    cluster.machines[at].stop(Signal::TERM);
                    cluster.settle();
                    // Go's client needs a moment to reconnect.
                    thread::sleep(SHORT);
                }
                return;
            }
        }
        thread::sleep(if self == Self::ShortPartition { SHORT } else { LONG });
        cluster.link.set(Weather::CALM, |_, _| true);
        cluster.machines[hit].mend_disk();
        note("heal", "all");
    }
}

fn drain(cluster: &Cluster, members: &[usize]) {
    let command = if cluster.setup.kind == Kind::Etcd {
        let status = cluster.etcdctl(&members[1..2], "endpoint status").expect("the member serves");
        format!("move-leader {}", status.split(", ").nth(1).expect("the status has an ID"))
    } else {
        format!("member drain m{}", members[0])
    };
    cluster.etcdctl(members, &command).expect("the cluster is healthy");
}
