//! Generates the plan of a nemesis run from a seed: the cluster setup, and each round's faults and
//! operator step.

use std::iter;
use std::time::Duration;

use fastrand::Rng;

#[derive(Clone, Debug)]
pub(crate) struct Setup {
    pub(crate) kind: SetupKind,
    pub(crate) voters: usize,
    pub(crate) replicas: usize,
    pub(crate) has_proxy: bool,
    pub(crate) security: Security,
    /// The flags that select non-default components, such as another storage engine.
    pub(crate) components: &'static [&'static str],
    pub(crate) traffic: Traffic,
}

/// Whose clients run, and whose checks judge their history.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Traffic {
    Own,
    /// The Kubernetes-like traffic, the model and the watch validators of etcd's robustness tests.
    Robustness,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum SetupKind {
    Raft,
    Journal,
    /// All machines run with `--autopilot` and the same flags.
    Autopilot,
    /// Members retain their Raft logs as they do by default, and snapshots take several seconds.
    CatchUp,
    /// All bootstrap members but one run etcd.
    MixedWithEtcd,
    /// All bootstrap members but one run an earlier etcdd release.
    MixedWithRelease,
    /// All members run etcd, for comparison.
    Etcd,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Security {
    Off,
    Tls,
    TlsAndUsers,
}

/// One round of faults, overlapping with one operator step. Targets are given by rank: the leader
/// has rank 0, and ranks wrap around.
#[derive(Clone, Debug)]
pub(crate) struct Round {
    pub(crate) faults: Vec<(Fault, usize)>,
    /// The time between two faults.
    pub(crate) gap: Duration,
    /// The minimum time for which all faults stay active together.
    pub(crate) hold: Duration,
    pub(crate) step: (Step, Order, usize),
    /// The percentage of the step's actions that precede the faults.
    pub(crate) head_start: usize,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Fault {
    Kill,
    KillAll,
    Terminate,
    /// Kills the member, and restarts it immediately.
    Restart,
    Pause,
    Isolate,
    DropIncoming,
    DropOutgoing,
    CutOneLink,
    SlowLinks,
    FullDisk,
    StalledDisk,
    DiskErrors,
    BusyProcessors,
    PowerCut,
    PowerCutOfAll,
    KillDatabase,
    PauseDatabase,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Step {
    /// Adds a member on the spare machine, and removes another one.
    Move,
    /// Removes a member, and adds it again without its data.
    Replace,
    /// Wipes a member's disk, and lets the member repair itself.
    Wipe,
    /// Keeps a member down until only the leader's log has the entries that it needs.
    FallBehind,
    UpdateUrl,
    /// Upgrades one member from etcd or the earlier release. Once all members are upgraded,
    /// finishes the upgrade.
    Upgrade,
    /// Rolls one member back to etcd or the earlier release.
    Downgrade,
    Compact,
    Defragment,
    BackUp,
    Restore,
    RotateCertificate,
    /// Keeps a machine down until the autopilot has removed its member.
    LoseMachine,
    /// Drains a member, and restarts it or ends the drain.
    Drain,
    /// Raises the autopilot's voter count, and then lowers it again.
    Resize,
}

/// Whether the operator performs a step's actions in the documented order.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Order {
    Right,
    Wrong,
}

/// Whether a run adapts to the speed of the host.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum Pacing {
    /// Faults last until the liveness checks pass, and clients slow down if responses are late.
    Adaptive,
    /// Faults last for the planned time, and calls have a fixed rate, so that runs can be compared.
    Fixed,
}

const COMPONENT_FLAGS: [&[&str]; 6] = [
    &["--backend=redb"],
    &["--backend=fjall"],
    &["--backend=sled", "--raft-log=sled"],
    &["--backend=rocksdb", "--raft-log=rocksdb"],
    &["--peer-transport=quic"],
    &["--consensus=raftrs"],
];

/// The setup kinds that are used unless a flag selects one. Changing this list changes the plan of
/// every seed.
pub(crate) const KINDS: &[SetupKind] = {
    use SetupKind::{Journal, MixedWithEtcd, MixedWithRelease, Raft};
    &[Raft, Raft, Raft, Raft, Journal, MixedWithEtcd, MixedWithRelease]
};

/// Returns the setup of a seed, and an endless sequence of rounds.
pub(crate) fn generate(
    seed: u64,
    kinds: &'static [SetupKind],
    traffic: Traffic,
) -> (Setup, impl Iterator<Item = Round>) {
    use Security::{Off, Tls, TlsAndUsers};
    use SetupKind::{Autopilot, CatchUp, MixedWithEtcd, MixedWithRelease, Raft};
    let mut rng = Rng::with_seed(seed).fork();
    let kind = pick(&mut rng, kinds);
    let needs_three_voters = matches!(kind, Autopilot | MixedWithEtcd | MixedWithRelease | CatchUp);
    let mut setup = Setup {
        kind,
        voters: if needs_three_voters { 3 } else { pick(&mut rng, &[1, 3, 3, 3, 5]) },
        replicas: match kind {
            Raft => pick(&mut rng, &[0, 0, 0, 1, 2]),
            Autopilot => pick(&mut rng, &[0, 0, 1]),
            _ => 0,
        },
        has_proxy: rng.u8(..4) == 0,
        security: pick(&mut rng, &[Off, Off, Tls, TlsAndUsers]),
        components: if kind == Raft && rng.bool() { pick(&mut rng, &COMPONENT_FLAGS) } else { &[] },
        traffic,
    };
    if traffic == Traffic::Robustness {
        // etcd's recording client has neither TLS nor a login. Its model describes a cluster, and
        // not a proxy.
        setup.security = Off;
        setup.has_proxy = false;
    }
    let faults = setup.faults();
    let steps = setup.steps();
    let rounds = iter::repeat_with(move || {
        let rng = &mut rng;
        // Faults often target the same member, so that many rounds keep a quorum.
        let common_target = rng.usize(..3);
        let rank = |rng: &mut Rng| if rng.bool() { common_target } else { rng.usize(..7) };
        let mut round = Round {
            faults: (0..rng.usize(1..=4)).map(|_| (pick(rng, &faults), rank(rng))).collect(),
            gap: Duration::from_millis(pick(rng, &[0, 50, 300, 1_200])),
            hold: Duration::from_millis(pick(rng, &[100, 1_000, 2_500, 5_000])),
            step: (pick(rng, &steps), pick(rng, &[Order::Right, Order::Wrong]), rank(rng)),
            head_start: rng.usize(..100),
        };
        if kind == Autopilot && round.step.0 == Step::Wipe {
            // Wipe before the faults start. While the autopilot replaces a member, a wipe could hit
            // one of only two voters.
            round.head_start = round.head_start.max(50);
        }
        if kind == CatchUp {
            // The faults hit just before the member starts, or while it catches up.
            round.head_start = 70 + round.head_start * 3 / 10;
        }
        round
    });
    (setup, rounds)
}

impl Setup {
    /// Returns the closest setup that etcd supports.
    pub(crate) fn for_etcd(self) -> Self {
        Self { kind: SetupKind::Etcd, replicas: 0, components: &[], ..self }
    }

    fn faults(&self) -> Vec<Fault> {
        use Fault::*;
        let mut faults = vec![Kill, KillAll, Terminate, Restart, Pause, BusyProcessors];
        faults.extend([FullDisk, StalledDisk, DiskErrors]);
        // These Raft logs may reject their data after a power cut, even on a majority of members.
        if !self.components.iter().any(|flag| flag.starts_with("--raft-log")) {
            faults.extend([PowerCut, PowerCutOfAll]);
        }
        if self.voters + self.replicas > 1 {
            faults.extend([Isolate, Isolate, DropIncoming, DropOutgoing, CutOneLink, SlowLinks]);
        }
        if self.kind == SetupKind::Journal {
            faults.extend([KillDatabase, PauseDatabase]);
        }
        faults
    }

    fn steps(&self) -> Vec<Step> {
        use Step::*;
        let mut steps = vec![Move, UpdateUrl, Compact, Compact, Defragment, BackUp];
        match self.kind {
            SetupKind::Autopilot => return vec![Wipe, LoseMachine, Drain, Resize],
            SetupKind::CatchUp => return vec![FallBehind, Replace],
            SetupKind::Journal => steps.extend([Restore, Wipe]),
            SetupKind::Raft | SetupKind::Etcd if self.voters == 1 => steps.push(Restore),
            SetupKind::Raft | SetupKind::Etcd => steps.extend([Restore, Wipe, Replace]),
            SetupKind::MixedWithEtcd | SetupKind::MixedWithRelease => {
                steps.extend([Replace, Upgrade, Upgrade, Upgrade, Downgrade, Downgrade]);
            }
        }
        if self.security != Security::Off {
            steps.push(RotateCertificate);
        }
        // In etcd's model, the store never returns to an earlier revision.
        steps.retain(|step| *step != Restore || self.traffic == Traffic::Own);
        steps
    }
}

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.usize(..choices.len())]
}
