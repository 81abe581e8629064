//! Runs the key, transaction, watch, lease and cluster commands of etcd's own `etcdctl`, versions
//! 3.4 and 3.5. Each command runs before the leader is killed, while it is down, and after it is
//! back.

use integration::{
    Cluster, Etcdctl, LEASE_EXPIRED, Process, Tools, WAIT_MAX, eventually, retry_if_flaky,
};
use serde_json::Value;

#[test]
fn etcdctl_3_4_works_with_one_member() {
    retry_if_flaky(|| run_all_commands("3.4.23", 1));
}

#[test]
fn etcdctl_3_4_works_with_three_members() {
    retry_if_flaky(|| run_all_commands("3.4.23", 3));
}

#[test]
fn etcdctl_3_5_works_with_one_member() {
    retry_if_flaky(|| run_all_commands("3.5.1", 1));
}

#[test]
fn etcdctl_3_5_works_with_three_members() {
    retry_if_flaky(|| run_all_commands("3.5.1", 3));
}

fn run_all_commands(version: &str, members: usize) {
    let mut cluster = Cluster::start(members);
    let ctl = cluster.etcdctl(version);

    let before = CommandRound::new(&mut cluster, version, "before");
    before.run_all();
    let mut long = LongRunningClients::start(&ctl);

    let killed = cluster.kill_leader();
    if members == 1 {
        cluster.start_all();
    }
    cluster.leader();
    long.wait_for_renewal(&ctl);
    let during = CommandRound::new(&mut cluster, version, "during");
    during.run_all();
    long.check_still_working(&ctl, "while the leader was away");

    cluster.start_all();
    let after = CommandRound::new(&mut cluster, version, "after");
    after.run_all();
    long.check_still_working(&ctl, "after it came back");
    long.stop(&ctl);

    if members > 1 {
        move_leader(&mut cluster, version, killed);
    }
    for phase in ["before", "during", "after"] {
        let kept = ctl.run(&["get", &format!("{phase}/kept"), "--print-value-only"]);
        assert_eq!(kept, "kept\n", "the last write of the phase {phase}");
    }
    cluster.check_same_data();
    println!(
        "etcdctl {version}, members: {members}: put, get, del, txn, watch, lease, compaction, \
         member, endpoint, defrag, snapshot save, alarm, lock, elect, move-leader; simple, json, \
         fields, hex; leader killed and restarted"
    );
}

/// A watch and a lease keep-alive that must survive leader changes.
struct LongRunningClients {
    watch: Process,
    keep_alive: Process,
    lease: String,
}

impl LongRunningClients {
    fn start(ctl: &Etcdctl) -> Self {
        let watch = ctl.spawn(&["watch", "--prefix", "long/"]);
        // `watch` does not print a confirmation when it is established, so write until it prints an
        // event.
        eventually(WAIT_MAX, "the watch's first event", || {
            ctl.run(&["put", "long/start", "started"]);
            watch.wait_for_line("started", std::time::Duration::from_millis(200))
        });
        let lease = put_with_short_lease(ctl, "leased-for-long", 5);
        let keep_alive = ctl.spawn(&["lease", "keep-alive", &lease]);
        let mut long = Self { watch, keep_alive, lease };
        long.wait_for_renewal(ctl);
        long
    }

    /// Waits for the next lease renewal. `etcdctl` gives up if an election takes longer than the
    /// TTL. It is then restarted, and the lease must still exist, because a new leader resets every
    /// lease to its full TTL.
    fn wait_for_renewal(&mut self, ctl: &Etcdctl) {
        eventually(WAIT_MAX, "a renewal", || {
            let lines = self.keep_alive.lines_from(self.keep_alive.lines().len(), WAIT_MAX);
            if lines.is_empty() {
                self.check_key(ctl);
                self.keep_alive = ctl.spawn(&["lease", "keep-alive", &self.lease]);
            }
            let is_renewed = lines.iter().any(|line| line.contains("keepalived with TTL(5)"));
            if is_renewed { Ok(()) } else { Err(lines.join("\n")) }
        });
    }

    fn check_still_working(&mut self, ctl: &Etcdctl, when: &str) {
        ctl.run(&["put", "long/go-on", when]);
        self.watch.wait_for_line(when, WAIT_MAX).expect("the watch goes on");
        self.wait_for_renewal(ctl);
        self.check_key(ctl);
    }

    fn check_key(&self, ctl: &Etcdctl) {
        let found = ctl.run(&["get", "leased-for-long"]);
        assert!(!has_expired(ctl, &self.lease), "{LEASE_EXPIRED}");
        assert_eq!(found, "leased-for-long\nhere\n");
    }

    fn stop(mut self, ctl: &Etcdctl) {
        self.watch.kill();
        if let Err(error) = ctl.try_run(&["lease", "revoke", &self.lease]) {
            panic!("{}", if error.contains("lease not found") { LEASE_EXPIRED } else { &error });
        }
        assert_eq!(ctl.run(&["get", "leased-for-long"]), "");
        // The server reports that the lease is gone, so the command exits.
        self.keep_alive.wait(WAIT_MAX).expect("the keep-alive ends with its lease");
    }
}

fn move_leader(cluster: &mut Cluster, version: &str, to: usize) {
    let ctl = cluster.etcdctl(version);
    cluster.within_one_term(|_, leader| {
        let error = ctl
            .to(&ctl.endpoints[leader..=leader])
            .try_run(&["move-leader", "1"])
            .expect_err("no member has the id 1");
        let is_refused = error.contains("etcdserver: bad leader transferee");
        if is_refused { Ok(()) } else { Err(error) }
    });
    // A leader aborts a transfer after an election timeout, so retry if the transfer is too slow.
    eventually(WAIT_MAX, "a transfer and one back", || {
        let from = cluster.leader();
        let to = if from == to { (to + 1) % cluster.members.len() } else { to };
        let [source, target] = [from, to].map(|at| format!("{:x}", cluster.member_id(at)));
        // With all endpoints, the command finds the leader by itself.
        let printed = ctl.try_run(&["move-leader", &target])?;
        let next = cluster.leader();
        ctl.to(&ctl.endpoints[to..=to]).try_run(&["move-leader", &source])?;
        let expected = format!("Leadership transferred from {source} to {target}\n");
        let is_done = printed == expected && [next, cluster.leader()] == [to, from];
        if is_done { Ok(()) } else { Err(printed) }
    });
}

/// One run of all commands, under its own key prefix.
struct CommandRound {
    ctl: Etcdctl,
    /// Like `ctl`, but with only the running members as endpoints, because some commands fail if
    /// any endpoint does not respond.
    live: Etcdctl,
    is_3_5: bool,
    name: &'static str,
    member_count: usize,
    leader: String,
    snapshot: String,
}

impl CommandRound {
    fn new(cluster: &mut Cluster, version: &str, name: &'static str) -> Self {
        let leader = cluster.leader();
        let ctl = cluster.etcdctl(version);
        Self {
            live: ctl.to(&cluster.running_endpoints()),
            ctl,
            is_3_5: version.starts_with("3.5"),
            name,
            member_count: cluster.members.len(),
            leader: cluster.members[leader].client_url.clone(),
            snapshot: cluster.path().join(format!("{name}.snapshot")).display().to_string(),
        }
    }

    fn run_all(&self) {
        self.put_and_get();
        self.range_options();
        self.delete();
        self.transactions();
        self.watches();
        self.leases();
        self.compaction();
        // This must follow the steps above, because the key's expiry adds a revision that they do
        // not expect.
        let expiring = self.key("lease/expiring");
        put_with_short_lease(&self.ctl, &expiring, 1);
        self.member_count();
        self.endpoints();
        self.maintenance();
        self.lock_and_elect();
        eventually(WAIT_MAX, "the lease's end", || match self.run(&["get", &expiring]) {
            gone if gone.is_empty() => Ok(()),
            here => Err(here),
        });
        self.run(&["put", &self.key("kept"), "kept"]);
    }

    fn key(&self, rest: &str) -> String {
        format!("{}/{rest}", self.name)
    }

    #[track_caller]
    fn run(&self, arguments: &[&str]) -> String {
        self.ctl.run(arguments)
    }

    #[track_caller]
    fn check_fails(&self, arguments: &[&str], expected_error: &str) {
        match self.ctl.try_run(arguments) {
            Ok(output) => panic!("etcdctl {arguments:?} succeeded: {output}"),
            Err(error) => assert!(error.contains(expected_error), "etcdctl {arguments:?}: {error}"),
        }
    }

    fn revision(&self) -> i64 {
        let response = self.ctl.json(&["get", "nothing-here"]);
        response["header"]["revision"].as_i64().expect("a header has a revision")
    }

    fn put_and_get(&self) {
        let key = &self.key("put");
        assert_eq!(self.run(&["put", key, "one"]), "OK\n");
        assert_eq!(self.run(&["put", key, "two", "--prev-kv"]), format!("OK\n{key}\none\n"));
        assert_eq!(self.run(&["get", key]), format!("{key}\ntwo\n"));
        assert_eq!(self.run(&["get", key, "--print-value-only"]), "two\n");
        assert_eq!(self.run(&["get", key, "--keys-only"]), format!("{key}\n\n"));
        assert_eq!(self.run(&["get", &self.key("absent")]), "");
        assert_eq!(self.ctl.run_with_input(&["put", key], "from stdin"), "OK\n");
        assert_eq!(self.run(&["get", key, "--hex", "--print-value-only"]), hex("from stdin"));

        let response = self.ctl.json(&["get", key]);
        let record = &response["kvs"][0];
        assert_eq!(response["count"], 1);
        assert_eq!(record["key"], base64(key));
        assert_eq!(record["value"], base64("from stdin"));
        assert_eq!(record["version"], 3);
        assert_eq!(record["mod_revision"], response["header"]["revision"]);
        let created = record["create_revision"].as_i64().expect("a revision");
        assert_eq!(record["mod_revision"], created + 2);
        for field in ["cluster_id", "member_id", "raft_term"] {
            assert!(response["header"][field].is_u64(), "{field} in {response}");
        }
        let fields = self.run(&["get", key, "--write-out=fields"]);
        assert!(fields.contains("\"Value\" : \"from stdin\""), "{fields}");
        assert!(fields.contains("\"Version\" : 3\n"), "{fields}");

        let at = |revision: i64| {
            self.run(&["get", key, "--print-value-only", &format!("--rev={revision}")])
        };
        assert_eq!((at(created), at(created + 1)), ("one\n".to_owned(), "two\n".to_owned()));
        self.check_fails(
            &["get", key, "--rev=1000000000"],
            "required revision is a future revision",
        );

        assert_eq!(self.ctl.json(&["put", key, "four", "--prev-kv"])["prev_kv"]["version"], 3);
        assert_eq!(self.run(&["put", key, "--ignore-value"]), "OK\n");
        assert_eq!(self.run(&["get", key, "--print-value-only"]), "four\n");
        assert_eq!(self.run(&["put", key, "five", "--ignore-lease"]), "OK\n");
        self.check_fails(
            &["put", &self.key("absent"), "--ignore-value"],
            "etcdserver: key not found",
        );
        self.check_fails(
            &["put", key, "six", "--lease=123"],
            "etcdserver: requested lease not found",
        );
        self.check_fails(&["put", "", "empty"], "etcdserver: key is not provided");
        let consistency = |c: &str| self.run(&["get", key, &format!("--consistency={c}")]);
        assert_eq!(consistency("l"), format!("{key}\nfive\n"));
        // The member that serves a serializable read may not have applied the last write.
        eventually(WAIT_MAX, "a serializable read", || match consistency("s") {
            seen if seen == format!("{key}\nfive\n") => Ok(()),
            seen => Err(seen),
        });
    }

    fn range_options(&self) {
        let key = |i: &str| self.key(&format!("range/{i}"));
        // The values descend as the keys ascend. `d` is the oldest key, and has the highest
        // version.
        for (name, value) in [("d", "1"), ("a", "4"), ("b", "3"), ("c", "2"), ("d", "1")] {
            self.run(&["put", &key(name), value]);
        }
        let prefix = &key("");
        let names = |arguments: &[&str]| -> String {
            let output = self.run(&[&["get", "--keys-only"], arguments].concat());
            output.lines().filter_map(|line| line.strip_prefix(prefix.as_str())).collect()
        };
        assert_eq!(names(&[prefix, "--prefix"]), "abcd");
        assert_eq!(names(&[prefix, "--prefix", "--limit=2"]), "ab");
        assert_eq!(names(&[&key("b"), &key("d")]), "bc");
        assert_eq!(names(&[&key("c"), "--from-key"])[..2], *"cd");
        for (target, ascending) in [
            ("KEY", "abcd"),
            ("VALUE", "dcba"),
            ("CREATE", "dabc"),
            ("MODIFY", "abcd"),
            ("VERSION", "abcd"),
        ] {
            let sort_by = &format!("--sort-by={target}");
            let sorted = |order: &str| names(&[prefix, "--prefix", sort_by, order]);
            assert_eq!(sorted("--order=ASCEND"), ascending, "{target}");
            if target != "VERSION" {
                let descending: String = ascending.chars().rev().collect();
                assert_eq!(sorted("--order=DESCEND"), descending, "{target}");
            }
        }
        let response = self.ctl.json(&["get", prefix, "--prefix", "--limit=3"]);
        assert_eq!(response["count"], 4);
        assert_eq!(response["more"], true);
        assert_eq!(response["kvs"].as_array().map(Vec::len), Some(3));
        if self.is_3_5 {
            let counted =
                self.run(&["get", prefix, "--prefix", "--count-only", "--write-out=fields"]);
            assert!(counted.ends_with("\"More\" : false\n\"Count\" : 4\n"), "{counted}");
        }
    }

    fn delete(&self) {
        let key = |i: u32| self.key(&format!("del/{i}"));
        for i in 0..8 {
            self.run(&["put", &key(i), &format!("value {i}")]);
        }
        assert_eq!(self.run(&["del", &key(0)]), "1\n");
        assert_eq!(self.run(&["del", &key(0)]), "0\n");
        let expected = format!("1\n{}\nvalue 1\n", key(1));
        assert_eq!(self.run(&["del", &key(1), "--prev-kv"]), expected);
        assert_eq!(self.run(&["del", &key(2), &key(5)]), "3\n");
        let response = self.ctl.json(&["del", &self.key("del/"), "--prefix", "--prev-kv"]);
        assert_eq!(response["deleted"], 3);
        assert_eq!(response["prev_kvs"][2]["value"], base64("value 7"));
        self.run(&["put", "zzz/last", "of all"]);
        assert_eq!(self.run(&["del", "zzz/", "--from-key"]), "1\n");
        let before = self.revision();
        assert_eq!(self.run(&["del", &key(0)]), "0\n");
        assert_eq!(
            self.revision(),
            before,
            "a delete without matching keys has changed the revision"
        );
    }

    fn transactions(&self) {
        let a = &self.key("txn/a");
        let b = &self.key("txn/b");
        self.run(&["put", a, "1"]);
        self.run(&["put", a, "2"]);
        let first = self.ctl.json(&["get", a])["kvs"][0]["create_revision"].to_string();
        for (compare, holds) in [
            (format!("value(\"{a}\") = \"2\""), true),
            (format!("val(\"{a}\") != \"2\""), false),
            (format!("value(\"{a}\") > \"1\""), true),
            (format!("value(\"{a}\") < \"1\""), false),
            (format!("version(\"{a}\") = \"2\""), true),
            (format!("ver(\"{b}\") = \"0\""), true),
            (format!("create(\"{a}\") = \"{first}\""), true),
            (format!("c(\"{b}\") > \"0\""), false),
            (format!("mod(\"{a}\") > \"{first}\""), true),
            (format!("m(\"{a}\") < \"{first}\""), false),
            (format!("value(\"{a}\") = \"2\"\nversion(\"{b}\") = \"1\""), false),
        ] {
            let script = format!("{compare}\n\nget {a}\n\nget {b}\n\n");
            let output = self.ctl.run_with_input(&["txn"], &script);
            let expected =
                if holds { format!("SUCCESS\n\n{a}\n2\n") } else { "FAILURE\n\n".to_owned() };
            assert_eq!(output, expected, "{compare}");
        }
        let c = &self.key("txn/c");
        self.run(&["put", c, "4"]);
        let prefix = self.key("txn/");
        let script = format!(
            "\nput {a} 3\nput {b} \"with space\"\nget {prefix} --prefix\ndel {c} --prev-kv\n\n\n"
        );
        let before = self.revision();
        let output = self.ctl.run_with_input(&["txn"], &script);
        let expected =
            format!("SUCCESS\n\nOK\n\nOK\n\n{a}\n3\n{b}\nwith space\n{c}\n4\n\n1\n{c}\n4\n");
        assert_eq!(output, expected);
        assert_eq!(self.revision(), before + 1, "a transaction is one revision");

        let script = format!("value(\"{b}\") = \"other\"\n\n\nput {b} else\n\n");
        let response = self.ctl.run_with_input(&["txn", "--write-out=json"], &script);
        let response: Value = serde_json::from_str(&response).expect("JSON");
        assert_eq!(response["succeeded"], Value::Null, "false is left out");
        assert_eq!(response["responses"].as_array().map(Vec::len), Some(1));
        let twice = format!("\nput {a} 1\nput {a} 2\n\n\n");
        let error = self.ctl.try_run_with_input(&["txn"], &twice).expect_err("a key put twice");
        assert!(error.contains("etcdserver: duplicate key given in txn request"), "{error}");
    }

    fn watches(&self) {
        let key = &self.key("watch/a");
        let from = self.revision() + 1;
        self.run(&["put", key, "one"]);
        self.run(&["put", key, "two"]);
        self.run(&["del", key]);
        let rev = format!("--rev={from}");
        let history = |arguments: &[&str], expected: &str| {
            let mut watch = self.ctl.spawn(&[&["watch", &rev], arguments].concat());
            let expected: Vec<&str> = expected.split('|').collect();
            let seen = eventually(WAIT_MAX, "events of the past", || {
                let lines = watch.lines();
                if lines.len() >= expected.len() { Ok(lines) } else { Err(lines.join("|")) }
            });
            assert_eq!(seen, expected, "watch {arguments:?}");
            watch.kill();
        };
        let plain = format!("PUT|{key}|one|PUT|{key}|two|DELETE|{key}|");
        let with_previous =
            format!("PUT|{key}|one|PUT|{key}|one|{key}|two|DELETE|{key}|two|{key}|");
        history(&[key], &plain);
        history(&[&self.key("watch/"), "--prefix"], &plain);
        history(&[&self.key("watch/"), &self.key("watch/b")], &plain);
        history(&[key, "--prev-kv"], &with_previous);

        let mut json = self.ctl.spawn(&["watch", "--write-out=json", &rev, key]);
        let line = json.wait_for_line("Events", WAIT_MAX).expect("an event");
        let response: Value = serde_json::from_str(&line).expect("JSON");
        assert_eq!(response["Events"][0]["kv"]["mod_revision"], from);
        json.kill();

        // Several watches on one stream, created by lines on standard input.
        let other = &self.key("watch/other");
        let mut interactive = self.ctl.spawn(&["watch", "--interactive"]);
        interactive.write_line(&format!("watch {key} {rev}"));
        interactive.write_line(&format!("watch {other}"));
        interactive.write_line("progress");
        interactive.wait_for_line("DELETE", WAIT_MAX).expect("the first watch's past");
        eventually(WAIT_MAX, "the second watch's event", || {
            self.run(&["put", other, "seen by the second"]);
            interactive.wait_for_line("seen by the second", std::time::Duration::from_millis(200))
        });
        interactive.kill();

        let mut following = self.ctl.spawn(&["watch", key, &rev, "--", "echo", "ran"]);
        following.wait_for_line("ran", WAIT_MAX).expect("the command of watch --");
        following.kill();
    }

    fn leases(&self) {
        let a = &self.key("lease/a");
        let b = &self.key("lease/b");
        let output = self.run(&["lease", "grant", "3600"]);
        let lease = output.split_whitespace().nth(1).expect("an id").to_owned();
        assert_eq!(output, format!("lease {lease} granted with TTL(3600s)\n"));
        let with_lease = format!("--lease={lease}");
        self.run(&["put", a, "1", &with_lease]);
        self.run(&["put", b, "2", &with_lease]);
        self.run(&["put", b, "3", "--ignore-lease"]);

        let remaining = self.run(&["lease", "timetolive", &lease]);
        let expected = format!("lease {lease} granted with TTL(3600s), remaining(");
        assert!(remaining.starts_with(&expected), "{remaining}");
        let in_any_order =
            [format!("attached keys([{a} {b}])\n"), format!("attached keys([{b} {a}])\n")];
        // The leader serves this request, and may apply a put later than the member that received
        // the put.
        eventually(WAIT_MAX, "the lease's keys", || {
            let keys = self.run(&["lease", "timetolive", &lease, "--keys"]);
            let all = in_any_order.iter().any(|suffix| keys.ends_with(suffix));
            if all { Ok(()) } else { Err(keys) }
        });
        let response = self.ctl.json(&["lease", "timetolive", &lease, "--keys"]);
        assert_eq!(response["granted-ttl"], 3600);
        assert_eq!(response["keys"].as_array().map(Vec::len), Some(2));
        assert!(self.run(&["lease", "list"]).lines().any(|line| line == lease));
        assert!(response["id"] == self.ctl.json(&["get", a])["kvs"][0]["lease"]);
        let once = self.run(&["lease", "keep-alive", "--once", &lease]);
        assert_eq!(once, format!("lease {lease} keepalived with TTL(3600)\n"));

        // A put without a lease detaches the key from its lease.
        self.run(&["put", a, "free"]);
        assert_eq!(self.run(&["lease", "revoke", &lease]), format!("lease {lease} revoked\n"));
        assert_eq!(self.run(&["get", a, "--print-value-only"]), "free\n");
        assert_eq!(self.run(&["get", b]), "");
        eventually(WAIT_MAX, "no lease", || match self.run(&["lease", "timetolive", &lease]) {
            printed if printed == format!("lease {lease} already expired\n") => Ok(()),
            printed => Err(printed),
        });
        assert_eq!(self.ctl.json(&["lease", "timetolive", &lease])["ttl"], -1);
        self.check_fails(&["lease", "revoke", &lease], "etcdserver: requested lease not found");
        self.check_fails(&["lease", "grant", "10000000000"], "etcdserver: too large lease TTL");
    }

    fn compaction(&self) {
        let key = &self.key("compaction");
        self.run(&["put", key, "old"]);
        self.run(&["put", key, "new"]);
        let revision = self.revision();
        let text = revision.to_string();
        assert_eq!(self.run(&["compaction", &text]), format!("compacted revision {revision}\n"));
        self.run(&["put", key, "newer"]);
        let physical = (revision + 1).to_string();
        let output =
            self.ctl.clone().with_long_timeout().run(&["compaction", &physical, "--physical"]);
        assert_eq!(output, format!("compacted revision {physical}\n"));
        let compacted = "etcdserver: mvcc: required revision has been compacted";
        self.check_fails(&["compaction", &text], compacted);
        self.check_fails(&["get", key, &format!("--rev={revision}")], compacted);
        let future = "etcdserver: mvcc: required revision is a future revision";
        self.check_fails(&["compaction", "1000000000"], future);
        let newest = self.run(&["get", key, &format!("--rev={physical}"), "--print-value-only"]);
        assert_eq!(newest, "newer\n");
        let watch = self.ctl.spawn(&["watch", key, &format!("--rev={revision}")]);
        watch
            .wait_for_line("required revision has been compacted", WAIT_MAX)
            .expect("a watch of compacted revisions reports the error");
    }

    fn member_count(&self) {
        let output = self.run(&["member", "list"]);
        let lines: Vec<&str> = output.lines().collect();
        assert_eq!(lines.len(), self.member_count, "{output}");
        for (position, endpoint) in self.ctl.endpoints.iter().enumerate() {
            let suffix = format!(", {endpoint}, false");
            let line = lines.iter().find(|line| line.ends_with(&suffix));
            let line = line.unwrap_or_else(|| panic!("{endpoint} is not in {output}"));
            assert!(line.contains(&format!(", started, m{position}, http://")), "{line}");
        }
        let response = self.ctl.json(&["member", "list"]);
        let ids: Vec<u64> = response["members"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|m| m["ID"].as_u64())
            .collect();
        assert!(ids.len() == self.member_count && ids.is_sorted(), "sorted by id: {response}");
        let table = self.run(&["member", "list", "--write-out=table"]);
        assert!(table.contains("| IS LEARNER |"), "{table}");
        for change in ["remove", "promote"] {
            self.ctl.wait_for_rejection(&["member", change, "1"], "etcdserver: member not found");
        }
    }

    fn endpoints(&self) {
        let count = self.live.endpoints.len();
        let health = self.live.run(&["endpoint", "health"]);
        // etcdctl 3.4 prints the health lines to standard error.
        let expected = if self.is_3_5 { count } else { 0 };
        let healthy = "is healthy: successfully committed proposal: took = ";
        assert_eq!(
            health.lines().filter(|line| line.contains(healthy)).count(),
            expected,
            "{health}"
        );
        let response = self.live.json(&["endpoint", "health"]);
        let healthy = response.as_array().into_iter().flatten().filter(|e| e["health"] == true);
        assert_eq!(healthy.count(), count, "{response}");
        let status = self.live.run(&["endpoint", "status"]);
        assert_eq!(status.lines().count(), count);
        let response = self.live.json(&["endpoint", "status"]);
        let mut leaders = Vec::new();
        for endpoint in response.as_array().into_iter().flatten() {
            let status = &endpoint["Status"];
            for field in
                ["dbSize", "leader", "raftIndex", "raftTerm", "raftAppliedIndex", "dbSizeInUse"]
            {
                assert!(status[field].as_u64() > Some(0), "{field} in {response}");
            }
            if status["leader"] == status["header"]["member_id"] {
                leaders.push(endpoint["Endpoint"].as_str().expect("a URL").to_owned());
            }
        }
        assert_eq!(leaders, std::slice::from_ref(&self.leader));
        if count == self.member_count {
            let cluster = self.live.to(&self.live.endpoints[..1]);
            let output = cluster.run(&["endpoint", "status", "--cluster"]);
            assert_eq!(output.lines().count(), self.member_count, "{output}");
        }
        let hash = self.live.run(&["endpoint", "hashkv"]);
        assert_eq!(hash.lines().count(), count, "{hash}");
        // An unreachable member is reported, and makes the command fail.
        let unreachable = self.ctl.to(&["http://127.0.0.1:1".to_owned()]);
        let error = unreachable.try_run(&["endpoint", "health", "--command-timeout=200ms"]);
        assert!(error.expect_err("no member listens there").contains("is unhealthy"));
    }

    fn maintenance(&self) {
        for endpoint in &self.live.endpoints {
            let output =
                self.ctl.to(std::slice::from_ref(endpoint)).with_long_timeout().run(&["defrag"]);
            assert_eq!(output, format!("Finished defragmenting etcd member[{endpoint}]\n"));
        }
        assert_eq!(self.run(&["alarm", "list"]), "");
        assert_eq!(self.run(&["alarm", "disarm"]), "");
        let one = self.ctl.to(&self.live.endpoints[..1]);
        one.run(&["snapshot", "save", &self.snapshot]);
        // etcd's own tool verifies the checksum of the file and counts its keys.
        let reader = Etcdctl { path: Tools::installed().etcdctl("3.5.1"), ..one };
        let response = reader.json(&["snapshot", "status", &self.snapshot]);
        assert!(response["revision"].as_i64() > Some(1), "{response}");
        assert!(response["totalKey"].as_i64() > Some(1), "{response}");
    }

    fn lock_and_elect(&self) {
        let name = &self.key("lock");
        let first = self.ctl.spawn(&["lock", "--ttl=3600", name]);
        let holder = first.wait_for_line(name, WAIT_MAX).expect("the lock");
        let mut second = self.ctl.spawn(&["lock", "--ttl=3600", name, "echo", "second holds it"]);
        let prefix = &format!("{name}/");
        eventually(WAIT_MAX, "a waiting key", || {
            let keys = self.run(&["get", prefix, "--prefix", "--keys-only"]);
            if keys.lines().filter(|line| line.starts_with(prefix)).count() == 2 {
                Ok(())
            } else {
                Err(keys)
            }
        });
        assert!(self.run(&["get", &holder, "--keys-only"]).starts_with(&holder));
        first.signal(rustix::process::Signal::INT);
        second.wait_for_line("second holds it", WAIT_MAX).expect("the lock is handed on");
        second.wait(WAIT_MAX).expect("the command under the lock ends");

        let name = &self.key("election");
        let mut leader = self.ctl.spawn(&["elect", name, "candidate"]);
        leader.wait_for_line("candidate", WAIT_MAX).expect("the election");
        let mut observer = self.ctl.spawn(&["elect", "--listen", name]);
        observer.wait_for_line("candidate", WAIT_MAX).expect("the observation");
        observer.kill();
        leader.signal(rustix::process::Signal::INT);
        leader.wait(WAIT_MAX).expect("a candidate that is interrupted resigns");
    }
}

/// Writes a key with a new lease, and returns the lease ID.
fn put_with_short_lease(ctl: &Etcdctl, key: &str, ttl: u32) -> String {
    // On a slow machine, the lease can expire before the key is attached or read.
    eventually(WAIT_MAX, "a key with a short lease", || {
        let id = ctl.json(&["lease", "grant", &ttl.to_string()])["ID"].as_i64();
        let lease = format!("{:x}", id.expect("a lease has an id"));
        ctl.try_run(&["put", key, "here", &format!("--lease={lease}")])?;
        let value = ctl.run(&["get", key, "--print-value-only"]);
        assert!(value == "here\n" || has_expired(ctl, &lease), "{key} is {value:?}");
        if value == "here\n" { Ok(lease) } else { Err(value) }
    })
}

fn has_expired(ctl: &Etcdctl, lease: &str) -> bool {
    let response = eventually(WAIT_MAX, "a TTL", || ctl.try_run(&["lease", "timetolive", lease]));
    response.contains("already expired")
}

fn base64(text: &str) -> String {
    use base64::Engine;
    base64::engine::general_purpose::STANDARD.encode(text)
}

fn hex(text: &str) -> String {
    let digits: String = text.bytes().map(|byte| format!("\\x{byte:02x}")).collect();
    format!("{digits}\n")
}
