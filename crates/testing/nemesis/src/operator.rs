//! The simulated operator. Each maintenance step, such as replacing a member, is a list of actions
//! that can be retried after a failure, so faults can start and stop between any two actions.

use std::collections::VecDeque;
use std::path::Path;
use std::{fs, thread};

use harness::{WAIT_MAX, eventually};
use rustix::process::Signal;
use serde_json::Value;
use tls::authority::Certified;

use crate::autopilot::BACKUPS;
use crate::cluster::{Cluster, PASSWORD, RETRY_PAUSE, TLS_DIR};
use crate::machine::{Role, ServerBinary};
use crate::plan::{Order, Security, SetupKind, Step};
use crate::timeline::record_event;

/// An operator step in progress.
#[derive(Default)]
pub(crate) struct Procedure {
    /// The remaining actions, each with the index of its target machine.
    actions: VecDeque<(Action, usize)>,
    /// The machines that the step can take out of service.
    pub(crate) changing: Vec<usize>,
    certificate: Option<Certified>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Action {
    Start,
    Stop,
    Wipe,
    Assign(Role, ServerBinary),
    AllowRepair,
    AddLearner,
    AddVoter,
    Promote,
    Remove,
    ChangePort,
    UpdateUrl,
    ConvertToEtcd,
    Finish,
    FinishTooEarly,
    FillLog,
    Compact,
    Defragment,
    BackUp,
    WriteCertificate,
    WriteKey,
    CheckCertificate,
    Drain,
    EndDrain,
    SetVoters(usize),
    AwaitVoters(usize),
}

impl Procedure {
    pub(crate) fn new(cluster: &Cluster, step: Step, order: Order, mut at: usize) -> Self {
        use Action::*;
        let role = cluster.machines[at].role;
        let binary = cluster.machines[at].binary;
        let old = cluster.not_upgraded();
        let is_etcd = cluster.setup.kind == SetupKind::Etcd;
        let by_order = |right: &[Action], wrong: &[Action]| {
            if order == Order::Right { right.to_vec() } else { wrong.to_vec() }
        };
        let mut procedure = Self::default();
        let actions = match (step, cluster.rollback_binary) {
            (Step::Move, _) => {
                procedure = Self::join(cluster, role, binary, order);
                // Stopping the only voter before it is removed would lose the quorum.
                let early = if cluster.setup.voters == 1 { Remove } else { Stop };
                let leave = by_order(&[Remove], &[early, Remove]);
                [&leave[..], &[Stop, Wipe, Assign(Role::Spare, binary)]].concat()
            }
            (Step::Wipe, None) => vec![Stop, Wipe, AllowRepair, Start],
            (Step::Wipe, _) if cluster.setup.voters == 1 => vec![Stop, Start],
            (Step::Replace | Step::Wipe, _) => {
                let add = if role == Role::Voter { AddVoter } else { AddLearner };
                // A wiped etcd member would still vote, which could lose writes, so it is not
                // restarted.
                let early = if binary == ServerBinary::Current { Start } else { Stop };
                let leave = by_order(&[Remove], &[Stop, Wipe, early, Remove]);
                [&leave[..], &[Stop, Wipe, add, Start]].concat()
            }
            (Step::FallBehind, _) => vec![Stop, FillLog, Start],
            (Step::UpdateUrl, _) => by_order(
                &[UpdateUrl, Stop, ChangePort, Start],
                &[Stop, ChangePort, Start, UpdateUrl],
            ),
            (Step::Upgrade, Some(_)) if old.is_empty() => vec![Finish],
            (Step::Upgrade, Some(_)) if !is_etcd => {
                at = old[at % old.len()];
                let upgrade = vec![Stop, Assign(role, ServerBinary::Current), Start];
                // The previous release has the same command level, so it blocks nothing.
                let is_blocked = cluster.rollback_binary == Some(ServerBinary::Etcd);
                [by_order(&[], if is_blocked { &[FinishTooEarly] } else { &[] }), upgrade].concat()
            }
            (Step::Downgrade, Some(ServerBinary::Etcd)) if binary == ServerBinary::Current => {
                let forget = by_order(&[], &[Start, Stop]);
                [vec![Stop, Assign(role, ServerBinary::Etcd)], forget, vec![ConvertToEtcd, Start]]
                    .concat()
            }
            (Step::Downgrade, Some(former)) => vec![Stop, Assign(role, former), Start],
            (Step::Upgrade | Step::Downgrade, _) => vec![Stop, Start],
            (Step::LoseMachine | Step::Drain | Step::Resize, _) => {
                return Self::with_autopilot(cluster, step, order, at);
            }
            (Step::Compact, _) => vec![Compact],
            (Step::Defragment, _) => by_order(&[Compact, Defragment], &[Defragment, Compact]),
            (Step::BackUp | Step::Restore, _) => by_order(&[BackUp], &[BackUp, Compact, BackUp]),
            (Step::RotateCertificate, _) => {
                procedure.certificate = Some(cluster.issue_certificate(at));
                let write = by_order(&[WriteKey, WriteCertificate], &[WriteCertificate, WriteKey]);
                [write, vec![CheckCertificate]].concat()
            }
        };
        if actions.contains(&Stop) || actions.contains(&WriteKey) {
            procedure.changing.push(at);
        }
        procedure.actions.extend(actions.into_iter().map(|action| (action, at)));
        procedure
    }

    /// Returns the procedure for an autopilot step. With [`Order::Wrong`], the operator undoes the
    /// step without waiting for the autopilot.
    fn with_autopilot(cluster: &Cluster, step: Step, order: Order, at: usize) -> Self {
        use Action::{AwaitVoters, Drain, EndDrain, SetVoters, Start, Stop};
        let few = cluster.setup.voters;
        let all = cluster.machines.len();
        let actions = match (step, order) {
            (Step::LoseMachine, Order::Right) => vec![Stop, AwaitVoters(few), Start],
            (Step::LoseMachine, Order::Wrong) => vec![Stop, Start],
            (Step::Drain, Order::Right) => vec![Drain, Stop, Start],
            (Step::Drain, Order::Wrong) => vec![Drain, EndDrain],
            (_, Order::Right) => vec![SetVoters(all), AwaitVoters(all), SetVoters(few)],
            (_, Order::Wrong) => vec![SetVoters(all), SetVoters(few)],
        };
        // The autopilot chooses which voters leave.
        let changing = if step == Step::Resize { cluster.members() } else { vec![at] };
        let actions = actions.into_iter().map(|action| (action, at)).collect();
        Self { actions, changing, certificate: None }
    }

    /// Returns the procedure that adds a member on a spare machine.
    pub(crate) fn join(cluster: &Cluster, role: Role, binary: ServerBinary, order: Order) -> Self {
        use Action::{AddLearner, Assign, Promote, Start, Wipe};
        let at = cluster.with_role(Role::Spare)[0];
        let mut actions = vec![Wipe, Assign(role, binary), AddLearner, Start];
        if order == Order::Wrong {
            actions.swap(2, 3);
        }
        actions.extend((role == Role::Voter).then_some(Promote));
        let actions = actions.into_iter().map(|action| (action, at)).collect();
        Self { actions, changing: vec![at], certificate: None }
    }

    /// Performs `percent` percent of the remaining actions. The cluster must be free of faults.
    pub(crate) fn advance(&mut self, cluster: &mut Cluster, percent: usize) {
        for _ in 0..(self.actions.len() * percent + 50) / 100 {
            eventually(WAIT_MAX, &format!("{:?} without faults", self.actions[0]), || {
                cluster.supervise_all();
                self.attempt(cluster)
            });
        }
    }

    /// Performs actions until one fails, or targets a machine that is not usable.
    pub(crate) fn advance_during_faults(
        &mut self,
        cluster: &mut Cluster,
        usable: impl Fn(usize) -> bool,
    ) {
        cluster.expects_failures = true;
        while self.actions.front().is_some_and(|(_, at)| usable(*at))
            && self.attempt(cluster).is_ok()
        {}
        cluster.expects_failures = false;
    }

    fn attempt(&mut self, cluster: &mut Cluster) -> Result<(), String> {
        let (action, at) = self.actions[0];
        if let Err(error) = self.perform(cluster, action, at) {
            println!("  {action:?} m{at} fails: {error}");
            thread::sleep(RETRY_PAUSE);
            return Err(error);
        }
        record_event("step", &format!("{action:?} m{at}"));
        self.actions.pop_front();
        Ok(())
    }

    fn perform(&self, cluster: &mut Cluster, action: Action, at: usize) -> Result<(), String> {
        use Action::*;
        let machine = &mut cluster.machines[at];
        // A member exits if it is unknown to the cluster, removed or wiped, or if it starts with a
        // certificate and key that do not match.
        machine.may_exit |= matches!(action, Wipe | Remove | WriteKey | WriteCertificate);
        let certificate = || self.certificate.as_ref().expect("the step has made a certificate");
        let write = |file: String, text: &str| {
            fs::write(Path::new(TLS_DIR).join(file), text).expect("the folder is writable");
        };
        match action {
            Start => {
                machine.is_enabled = true;
                cluster.supervise(at);
            }
            Stop => {
                machine.is_enabled = false;
                machine.stop(Signal::TERM);
            }
            Wipe => {
                machine.wipe();
                machine.join_flags = vec!["--initial-cluster-state=existing".to_owned()];
            }
            Assign(role, binary) => machine.assign(role, binary),
            AllowRepair => machine.join_flags.push("--auto-repair".to_owned()),
            ChangePort => machine.peer_url = with_other_port(&machine.peer_url),
            // With a PostgreSQL journal, members register themselves.
            AddLearner | AddVoter | Promote | Remove | UpdateUrl if cluster.database.is_some() => {}
            AddLearner | AddVoter | Promote | Remove | UpdateUrl => {
                self.change_members(cluster, action, at)?;
            }
            ConvertToEtcd => {
                let data_dir = machine.data_dir();
                cluster.etcdutl(&format!("convert --to=etcd --data-dir={}", data_dir.display()))?;
            }
            Finish => {
                finish(cluster)?;
                cluster.rollback_binary = None;
            }
            FinishTooEarly => assert!(finish(cluster).is_err(), "finished beside an old member"),
            FillLog => drop(cluster.try_command_clients("fill")?),
            Compact => drop(cluster.try_command_clients("compact")?),
            // Defragmentation runs at low priority, so it is slow on a busy machine.
            Defragment => drop(cluster.etcdctl(&[at], "defrag --command-timeout=50s")?),
            BackUp => back_up(cluster)?,
            Drain => run_etcdctl(cluster, &format!("member drain m{at}"))?,
            EndDrain => run_etcdctl(cluster, &format!("member drain m{at} --undo"))?,
            SetVoters(count) => run_etcdctl(cluster, &format!("autopilot set --voters={count}"))?,
            AwaitVoters(count) => cluster.check_reconciled(count)?,
            WriteCertificate => write(format!("m{at}.pem"), &certificate().certificate),
            WriteKey => write(format!("m{at}-key.pem"), &certificate().key),
            CheckCertificate => {
                let served =
                    cluster.try_command_clients(&format!("serial {}", cluster.urls(&[at])))?;
                assert_eq!(served, certificate().serial.to_string(), "the certificate of m{at}");
            }
        }
        Ok(())
    }

    /// Makes a membership change. It reads the member list first, because an earlier attempt may
    /// have taken effect even though it reported an error.
    fn change_members(&self, cluster: &Cluster, action: Action, at: usize) -> Result<(), String> {
        let mut voters = cluster.with_role(Role::Voter);
        if voters.len() > 1 {
            voters.retain(|&voter| voter != at);
        }
        let machine = &cluster.machines[at];
        let list = json(&cluster.etcdctl(&voters, "member list -w json")?);
        let host = format!("/{}:", machine.namespace.peer_host);
        let mut members = list["members"].as_array().into_iter().flatten();
        let listed = members.find(|member| member["peerURLs"].to_string().contains(&host));
        let id = listed.and_then(|member| member["ID"].as_u64());
        let is_moving = self.actions.contains(&(Action::ChangePort, at));
        let url = if is_moving { &with_other_port(&machine.peer_url) } else { &machine.peer_url };
        let mut command = match (action, id) {
            (Action::AddVoter, None) => format!("member add m{at} --peer-urls={url}"),
            (Action::AddLearner, None) => format!("member add m{at} --peer-urls={url} --learner"),
            (Action::Remove, Some(id)) => format!("member remove {id:x}"),
            (Action::UpdateUrl, Some(id)) if listed.is_some_and(|it| it["peerURLs"][0] != *url) => {
                format!("member update {id:x} --peer-urls={url}")
            }
            (Action::Promote, Some(id)) if listed.is_some_and(|it| it["isLearner"] == true) => {
                format!("member promote {id:x}")
            }
            _ => return Ok(()),
        };
        // etcd forwards a promotion to the leader only if the request carries an auth token.
        if cluster.setup.security == Security::TlsAndUsers {
            command += &format!(" --user=root:{PASSWORD}");
        }
        cluster.etcdctl(&voters, &command).map(drop)
    }
}

/// Adds read replicas until the cluster has as many as its setup specifies.
pub(crate) fn add_replicas(cluster: &mut Cluster) {
    for _ in cluster.with_role(Role::Replica).len()..cluster.setup.replicas {
        let mut join = Procedure::join(cluster, Role::Replica, ServerBinary::Current, Order::Right);
        join.advance(cluster, 100);
        cluster.wait_until_healthy();
    }
}

/// Replaces the cluster with one restored from the last backup. Returns the backup's revision.
pub(crate) fn restore(cluster: &mut Cluster) -> u64 {
    record_event("step", "Restore");
    for machine in &mut cluster.machines {
        machine.stop(Signal::KILL);
        machine.wipe();
        machine.join_flags.clear();
        if machine.role == Role::Replica {
            machine.role = Role::Spare;
            machine.is_enabled = false;
        }
    }
    cluster.token.push('r');
    // The clients compare the restored state with the history at the saved revision.
    let identity = cluster.identity_flags().join(" ");
    let restore = format!("snapshot restore backup.db --bump-revision=0 {identity}");
    if cluster.database.is_some() {
        cluster.etcdutl(&restore).expect("the backup is restored");
    } else {
        let is_storage = |flag: &&str| flag.contains("backend") || flag.contains("raft-log");
        let components: Vec<_> =
            cluster.setup.components.iter().copied().filter(is_storage).collect();
        for at in cluster.members() {
            let command = format!(
                "{restore} {} --name=m{at} --initial-advertise-peer-urls={} --data-dir={}",
                components.join(" "),
                cluster.machines[at].peer_url,
                cluster.machines[at].data_dir().display()
            );
            cluster.etcdutl(&command).expect("the backup is restored");
        }
    }
    cluster.wait_until_healthy();
    add_replicas(cluster);
    revision_of_backup(cluster)
}

/// Waits until the scheduled backups contain every write acknowledged so far.
pub(crate) fn await_backup(cluster: &mut Cluster) {
    record_event("check", "backups");
    let acknowledged: u64 =
        cluster.command_clients("revision").parse().expect("a revision is a number");
    eventually(WAIT_MAX, &format!("a scheduled backup of revision {acknowledged}"), || {
        thread::sleep(RETRY_PAUSE);
        run_etcdctl(cluster, &format!("backup restore {BACKUPS} merged.db"))?;
        fs::rename("merged.db", "backup.db").expect("the folder is writable");
        let saved = revision_of_backup(cluster);
        if saved >= acknowledged { Ok(()) } else { Err(format!("they end at revision {saved}")) }
    });
}

fn run_etcdctl(cluster: &Cluster, arguments: &str) -> Result<(), String> {
    cluster.etcdctl(&cluster.members(), arguments).map(drop)
}

/// Takes an incremental backup, and merges the cluster's backups into `backup.db`.
fn back_up(cluster: &mut Cluster) -> Result<(), String> {
    let acknowledged: u64 =
        cluster.command_clients("revision").parse().expect("a revision is a number");
    let members = cluster.members();
    let target = format!("backups-{}", cluster.token);
    cluster.etcdctl(&members, &format!("backup save {target}"))?;
    let merge = format!("backup restore {target} merged.db --lease-ttl=3");
    cluster.etcdctl(&members, &merge).expect("the backups are merged");
    fs::rename("merged.db", "backup.db").expect("the folder is writable");
    let saved = revision_of_backup(cluster);
    assert!(saved >= acknowledged, "the backup ends at revision {saved} of {acknowledged}");
    Ok(())
}

fn revision_of_backup(cluster: &Cluster) -> u64 {
    let status = cluster.etcdutl("snapshot status backup.db -w json").expect("the file is sound");
    json(&status)["revision"].as_u64().expect("a snapshot has a revision")
}

fn finish(cluster: &Cluster) -> Result<String, String> {
    let topic =
        if cluster.rollback_binary == Some(ServerBinary::Etcd) { "migrate" } else { "upgrade" };
    cluster.etcdctl(&cluster.members(), &format!("{topic} finish"))
}

fn with_other_port(url: &str) -> String {
    let (host, port) = url.rsplit_once(':').expect("a peer URL has a port");
    format!("{host}:{}", if port == "2380" { 2381 } else { 2380 })
}

fn json(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{text}: {error}"))
}
