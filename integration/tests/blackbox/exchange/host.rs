//! Simulates the host of a single member: the commands that an operator runs there, and file system
//! faults.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use integration::{Cluster, Consistency, Member, WAIT_MAX, eventually, succeed};

use super::{Binaries, flag};

/// The keys under `k/`, with their values.
pub(super) type Keys = BTreeMap<String, String>;

pub(super) struct Host {
    pub(super) cluster: Cluster,
    /// The member's `--data-dir`.
    pub(super) root: PathBuf,
}

impl Host {
    pub(super) fn new(flags: &[&str]) -> Self {
        let cluster = Cluster::prepare(&Binaries::ours().server, 1, flags);
        Self { root: cluster.members[0].data_dir.clone(), cluster }
    }

    pub(super) fn member(&mut self) -> &mut Member {
        &mut self.cluster.members[0]
    }

    /// Returns a path next to the data directory.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.cluster.path().join(name)
    }

    /// Starts a server. Returns its keys, or its log if it exits instead.
    pub(super) fn try_start(&mut self, binaries: &Binaries) -> Result<Keys, String> {
        let member = self.member();
        member.replace_binary(&binaries.server);
        member.spawn();
        if member.process().wait_for_line(binaries.server.ready_line(), WAIT_MAX).is_err() {
            assert!(!member.wait_for_exit().success(), "a refusal is a failure");
            return Err(member.process().lines().join("\n"));
        }
        let mut client = member.client();
        let read = eventually(WAIT_MAX, "keys", || client.prefix("k/", Consistency::Linearizable));
        Ok(read.1.into_iter().map(|record| (record.key, record.value)).collect())
    }

    /// Starts a server, and checks that it has exactly the `expected` keys.
    #[track_caller]
    pub(super) fn start_and_check(&mut self, binaries: &Binaries, expected: &Keys) {
        assert_eq!(&self.try_start(binaries).unwrap_or_else(|log| panic!("{log}")), expected);
    }

    /// Starts a server, and checks that it exits with `text` in its log.
    #[track_caller]
    pub(super) fn check_start_fails(&mut self, binaries: &Binaries, text: &str) {
        let log = self.try_start(binaries).expect_err("the start is refused");
        assert!(log.contains(text), "{log}");
    }

    /// Writes a new key to the running server, and adds it to `keys`.
    pub(super) fn put(&mut self, keys: &mut Keys, value: &str) {
        let key = format!("k/{}", keys.len());
        let mut client = self.member().client();
        eventually(WAIT_MAX, "a put", || client.put(&key, value));
        keys.insert(key, value.to_owned());
    }

    /// Returns the command prefix that injects a fault from `faults.c` into a process.
    pub(super) fn fault_prefix(&self, setting: &str) -> [String; 3] {
        let library = self.path("faults.so");
        if !library.exists() {
            let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/blackbox/exchange/faults.c");
            succeed(
                Command::new("cc").args(["-shared", "-fPIC", source, "-ldl", "-o"]).arg(&library),
            );
        }
        ["env".to_owned(), format!("LD_PRELOAD={}", library.display()), setting.to_owned()]
    }

    /// Injects a fault from `faults.c` into the member, from its next start on.
    pub(super) fn set_fault(&mut self, setting: &str) {
        let prefix = self.fault_prefix(setting);
        self.member().set_launcher(&prefix.each_ref().map(String::as_str));
    }

    /// Starts etcdd, and kills it at the `rename`th file rename. Returns `true` if that happened
    /// before it was ready to serve.
    pub(super) fn crash_at(&mut self, rename: usize) -> bool {
        let ours = Binaries::ours();
        self.set_fault(&format!("FAULT_CRASH_AT={rename}"));
        let member = self.member();
        member.replace_binary(&ours.server);
        member.spawn();
        let is_early = member.process().wait_for_line(ours.server.ready_line(), WAIT_MAX).is_err();
        if is_early {
            assert_eq!(member.wait_for_exit().code(), None, "{}", member.log_tail(5));
        }
        member.kill();
        member.set_launcher(&[]);
        is_early
    }

    /// Runs `etcdutl snapshot save` on the data directory.
    pub(super) fn save(&self, file: &Path) -> Result<String, (Option<i32>, String)> {
        let file = file.to_str().expect("it is UTF-8");
        Binaries::ours().attempt(&["snapshot", "save", &flag("data-dir", &self.root), file])
    }

    /// Runs `etcdutl snapshot restore` into the data directory.
    pub(super) fn restore(
        &self,
        binaries: &Binaries,
        file: &Path,
    ) -> Result<String, (Option<i32>, String)> {
        let member = &self.cluster.members[0];
        binaries.attempt(&[
            "snapshot",
            "restore",
            file.to_str().expect("it is UTF-8"),
            &flag("data-dir", &self.root),
            &format!("--name={}", member.name),
            &format!("--initial-cluster={}", member.initial_cluster_entry()),
            &format!("--initial-advertise-peer-urls={}", member.peer_url),
        ])
    }

    /// Returns whether `member/snap/db` is the placeholder text that keeps etcd from starting in
    /// this directory.
    pub(super) fn has_placeholder(&self) -> bool {
        has_placeholder(&self.root)
    }
}

pub(super) fn has_placeholder(root: &Path) -> bool {
    let db = root.join("member/snap/db");
    db.metadata().is_ok_and(|metadata| metadata.len() < 4096)
        && fs::read_to_string(db).is_ok_and(|text| text.contains("etcdutl snapshot save"))
}

/// Runs `rm -rf` on `path`.
pub(super) fn remove(path: &Path) {
    succeed(Command::new("rm").arg("-rf").arg(path));
}

/// Replaces `to` with a copy of `from`.
pub(super) fn copy(from: &Path, to: &Path) {
    remove(to);
    succeed(Command::new("cp").args(["-r", "--sparse=always"]).args([from, to]));
}
