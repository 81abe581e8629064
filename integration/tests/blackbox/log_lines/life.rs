//! Takes a cluster through its lifecycle, from bootstrap to member removal, and collects the log
//! lines that each step causes.

use std::path::Path;

use integration::{
    Cluster, Etcdctl, JoinMode, OTHER_LEADER, Server, WAIT_MAX, eventually, free_address,
};
use serde_json::Value;

use super::LogLine;

const QUOTA_BYTES: usize = 500_000;

/// The indexes of the bootstrap member and of the member that joins it.
const BOTH: [usize; 2] = [0, 1];

pub(super) struct LifecycleRun {
    /// The lines that the steps have waited for, in the order of the steps.
    pub(super) awaited: Vec<LogLine>,
    cluster: Cluster,
    is_etcdd: bool,
    /// IDs and addresses, each with the name that replaces it in log lines.
    names: Vec<(String, String)>,
    /// For each member, how many lines it had logged before the current step.
    seen: [usize; 2],
}

impl LifecycleRun {
    pub(super) fn run(server: &Server, etcdutl: &Path) -> Self {
        let quota = format!("--quota-backend-bytes={QUOTA_BYTES}");
        let flags = [&quota, "--strict-reconfig-check=false", "--bcrypt-cost=4"];
        let cluster = Cluster::prepare(server, 1, &flags);
        let is_etcdd = server.is_etcdd();
        let mut run =
            Self { awaited: Vec::new(), cluster, is_etcdd, names: Vec::new(), seen: [0; 2] };
        run.bootstrap();
        run.compact_and_defragment();
        run.restore(etcdutl);
        run.grow();
        run.change_members();
        run.raise_alarm();
        run.manage_users();
        assert!(!run.cluster.had_unplanned_election(), "{OTHER_LEADER}");
        run.restart_leader();
        run.shrink();
        run
    }

    /// Returns all log lines of both members.
    pub(super) fn all_lines(&self) -> Vec<LogLine> {
        BOTH.iter().flat_map(|member| self.lines(*member)).collect()
    }

    fn bootstrap(&mut self) {
        self.cluster.start_all();
        let id = self.cluster.member_id(0);
        self.register_name(0, id);
        let cluster = self.etcdctl().json(&["member", "list"])["header"]["cluster_id"].as_u64();
        self.names.push((format!("{:x}", cluster.expect("a cluster has an id")), "all".to_owned()));
        self.expect_logged(
            &[0],
            &[
                "Initialize and start etcd server",
                "starting local member",
                "enabled backend quota",
                "kvstore restored",
                "starting etcd server",
                "m0 became follower at term *",
                "m0 switched to configuration voters=(m0)",
                "added member",
                "m0 became leader at term *",
                "raft.node: m0 elected leader m0 at term *",
                "set initial cluster version",
                "enabled capabilities for version",
                "published local member to cluster through raft",
                "ready to serve client requests",
                "grpc service status changed",
                "successfully notified init daemon",
            ],
        );
    }

    fn compact_and_defragment(&mut self) {
        let etcdctl = self.start_step();
        for value in ["1", "2", "3"] {
            etcdctl.run(&["put", "key", value]);
        }
        etcdctl.try_run(&["lease", "revoke", "123"]).expect_err("there is no such lease");
        etcdctl.run(&["compact", "4"]);
        let compaction = ["compact tree index", "finished scheduled compaction"];
        self.expect_logged(&[0], &compaction);
        self.expect_logged(&[0], &["storing new hash", "failed to apply request"]);
        etcdctl.with_long_timeout().run(&["defrag"]);
        self.expect_logged(&[0], &["starting defragment", "defragmenting"]);
        self.expect_logged(&[0], &["finished defragmenting directory", "finished defragment"]);
    }

    /// Restores the cluster from a snapshot file. The restored Raft log starts after a snapshot, so
    /// the next member to join needs a snapshot.
    fn restore(&mut self, etcdutl: &Path) {
        let file = self.cluster.path().join("snapshot");
        self.start_step().run(&["snapshot", "save", &file.to_string_lossy()]);
        self.cluster.terminate(0);
        self.expect_logged(
            &[0],
            &[
                "sending database snapshot to client",
                "successfully sent database snapshot to client",
                "received signal; shutting down",
                "closing etcd server",
                "skipped leadership transfer for single voting member cluster",
                "stopping serving peer traffic",
                "stopped serving peer traffic",
                "closed etcd server",
            ],
        );
        self.start_step();
        let member = &mut self.cluster.members[0];
        member.wipe();
        let mut restore = member.restore_command(etcdutl, &file, &member.initial_cluster_entry());
        restore.arg("--initial-cluster-token=integration");
        let output = restore.output().expect("etcdutl starts");
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{printed}");
        member.start();
        let printed = self.replace_with_names(printed.into_owned());
        for message in ["restoring snapshot", "added member", "restored snapshot"] {
            let line =
                printed.lines().filter_map(parse_console_line).find(|line| line["msg"] == message);
            self.awaited.push(line.unwrap_or_else(|| panic!("no {message:?} in {printed}")));
        }
        self.expect_logged(
            &[0],
            &["server has already been initialized", "recovered/added member from store"],
        );
        self.expect_logged(&[0], &["restored last compact revision", "restarting local member"]);
    }

    fn grow(&mut self) {
        let etcdctl = self.start_step();
        let learner = self.cluster.add(JoinMode::AsLearner);
        let members = etcdctl.json(&["member", "list"]);
        let mut members = members["members"].as_array().expect("a list of members").iter();
        let id = members.find(|member| member["isLearner"] == true).map(|member| &member["ID"]);
        let id = id.and_then(Value::as_u64).expect("the learner is listed");
        self.register_name(learner, id);
        etcdctl
            .wait_for_rejection(&["member", "promote", &format!("{id:x}")], "in sync with leader");
        self.cluster.members[learner].start();
        self.expect_logged(
            &[0],
            &[
                "added member",
                "added remote peer",
                "applied a configuration change through raft",
                "m0 switched to configuration voters=(m0) learners=(m1)",
                "rejecting promote learner: learner is not ready",
                "sending database snapshot",
                "sent database snapshot",
            ],
        );
        self.expect_logged(
            &[1],
            &["receiving database snapshot", "received and saved database snapshot"],
        );
        self.expect_logged(&[1], &["applying snapshot", "applied snapshot"]);
        self.expect_logged(&BOTH, &["peer became active"]);
        self.cluster.promote(learner);
        self.expect_logged(&BOTH, &["promote member"]);
    }

    fn change_members(&mut self) {
        let etcdctl = self.start_step();
        let first = free_address();
        let second = free_address();
        let urls = [&first, &second].map(|address| format!("--peer-urls=http://{address}"));
        let add = ["-w=json", "member", "add", "m2", "--learner", &urls[0]];
        let added = eventually(WAIT_MAX, "member add", || etcdctl.try_run(&add));
        let added: Value = serde_json::from_str(&added).expect("etcdctl prints JSON");
        let id = format!("{:x}", added["member"]["ID"].as_u64().expect("a member has an id"));
        for (text, name) in [(id.clone(), "m2"), (first, "first"), (second, "second")] {
            self.names.push((text, name.to_owned()));
        }
        self.expect_logged(&BOTH, &["added member", "added remote peer"]);
        let update = ["member", "update", &id, &urls[1]];
        eventually(WAIT_MAX, "member update", || etcdctl.try_run(&update));
        self.expect_logged(&BOTH, &["updated member", "updated remote peer"]);
        etcdctl.remove_member(&id);
        self.expect_logged(&BOTH, &["removed member", "removed remote peer"]);
        etcdctl.wait_for_rejection(&["member", "remove", "123"], "member not found");
        self.expect_logged(&BOTH, &["Validation on configuration change failed"]);
    }

    fn raise_alarm(&mut self) {
        let etcdctl = self.start_step();
        let value = "x".repeat(QUOTA_BYTES);
        etcdctl.try_run_with_input(&["put", "large"], &value).expect_err("it exceeds the quota");
        self.expect_alarm("alarm raised");
        etcdctl.run(&["alarm", "disarm"]);
        self.expect_alarm("alarm disarmed");
    }

    /// Waits for etcdd's log line about an alarm. etcd 3.7 logs none, so the line is not compared.
    fn expect_alarm(&self, message: &str) {
        for member in BOTH.into_iter().filter(|_| self.is_etcdd) {
            let line = self.wait(member, message);
            assert_eq!([&line["level"], &line["alarm"], &line["from"]], ["warn", "NOSPACE", "m0"]);
        }
    }

    fn manage_users(&mut self) {
        let etcdctl = self.start_step();
        for (command, message) in [
            ("user add root:secret", "added a user"),
            ("role add root", "created a role"),
            ("user grant-role root root", "granted a role to a user"),
            ("role grant-permission root read a", "granted/updated a permission to a user"),
            ("role revoke-permission root a", "revoked a permission on range"),
            ("auth enable", "enabled authentication"),
            ("--user=root:secret auth disable", "disabled authentication"),
            ("user revoke-role root root", "revoked a role from a user"),
            ("role delete root", "deleted a role"),
            ("user delete root", "deleted a user"),
        ] {
            etcdctl.run(&command.split(' ').collect::<Vec<_>>());
            self.expect_logged(&BOTH, &[message]);
        }
    }

    fn restart_leader(&mut self) {
        self.make_leader(0);
        self.start_step();
        self.make_leader(1);
        self.expect_logged(&[0], &["leadership transfer starting", "leadership transfer finished"]);
        self.expect_logged(
            &[0],
            &["m0 became follower at term *", "raft.node: m0 lost leader m0 *"],
        );
        self.expect_logged(&[0], &["raft.node: m0 elected leader m1 at term *"]);
        self.expect_logged(
            &[1],
            &["m1 is starting a new election *", "m1 became candidate at term *"],
        );
        self.expect_logged(
            &[1],
            &["m1 became leader *", "raft.node: m1 elected leader m1 at term *"],
        );
        self.start_step();
        self.cluster.terminate(0);
        self.expect_logged(&[0], &["skipped leadership transfer; local server is not leader"]);
        self.expect_logged(&[1], &["peer became inactive (message send to peer failed)"]);
        self.cluster.members[0].start();
        self.expect_logged(&[0], &["set cluster version from store"]);
    }

    fn shrink(&mut self) {
        self.make_leader(0);
        self.start_step();
        self.cluster.remove(1);
        self.expect_logged(&[0], &["removed member", "m0 switched to configuration voters=(m0)"]);
        self.expect_logged(&[1], &["server error", "data-dir used by this member must be removed"]);
    }

    fn make_leader(&mut self, member: usize) {
        let id = format!("{:x}", self.cluster.member_id(member));
        let etcdctl = self.cluster.etcdctl("3.7");
        eventually(WAIT_MAX, "move-leader", || etcdctl.try_run(&["move-leader", &id]));
    }

    /// Starts a step, so that waits ignore all earlier lines. Returns an `etcdctl` for the
    /// bootstrap member.
    fn start_step(&mut self) -> Etcdctl {
        for member in 0..self.cluster.members.len() {
            self.seen[member] = self.lines(member).len();
        }
        self.etcdctl()
    }

    fn etcdctl(&self) -> Etcdctl {
        self.cluster.etcdctl("3.7").to(&self.cluster.endpoints()[..1])
    }

    fn register_name(&mut self, position: usize, id: u64) {
        let member = &self.cluster.members[position];
        self.names.extend([
            (format!("{id:x}"), member.name.clone()),
            (member.client_url.replace("http://", ""), format!("{}-clients", member.name)),
            (member.peer_url.replace("http://", ""), format!("{}-peers", member.name)),
        ]);
    }

    /// Waits until each of the members has logged each message in this step.
    fn expect_logged(&mut self, members: &[usize], messages: &[&str]) {
        for member in members {
            for message in messages {
                let line = self.wait(*member, message);
                self.awaited.push(line);
            }
        }
    }

    /// Waits for a line logged during this step. A `*` at the end of `message` matches any text.
    fn wait(&self, member: usize, message: &str) -> LogLine {
        let is_match = |line: &LogLine| {
            let text = line["msg"].as_str().expect("a message is text");
            message.strip_suffix('*').map_or(text == message, |start| text.starts_with(start))
        };
        let implementation = if self.is_etcdd { "etcdd" } else { "etcd" };
        eventually(WAIT_MAX, &format!("{message:?} of {implementation} m{member}"), || {
            let mut lines = self.lines(member).into_iter().skip(self.seen[member]);
            lines.find(is_match).ok_or_else(|| format!("not logged; {OTHER_LEADER}"))
        })
    }

    /// Returns a member's log lines. A partially written line is skipped.
    fn lines(&self, member: usize) -> Vec<LogLine> {
        let log = self.replace_with_names(self.cluster.members[member].log_tail(usize::MAX));
        log.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    }

    fn replace_with_names(&self, text: String) -> String {
        self.names.iter().fold(text, |text, (known, name)| text.replace(known, name))
    }
}

/// Parses a log line of `etcdutl`: time, level, caller, message and fields, separated by tabs.
fn parse_console_line(text: &str) -> Option<LogLine> {
    let [_, level, _, message, fields] = text.split('\t').collect::<Vec<_>>()[..] else {
        return None;
    };
    let mut line: LogLine = serde_json::from_str(fields).ok()?;
    line.extend([("level".to_owned(), level.into()), ("msg".to_owned(), message.into())]);
    Some(line)
}
