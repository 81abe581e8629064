//! `etcdd init` and `etcdd join`, tokens, and certificates.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::SystemTime;

use harness::{READY_LINE, output, own_host, until};
use integration::{Etcdctl, PATIENCE, Process, Server, Tools, free_address, succeed};
use tempfile::TempDir;

use super::{
    RECIPIENT, identity_files, is_stored, put_and_wait_for_backup, wait_for_line, wait_for_roles,
};

struct Machine {
    name: &'static str,
    port: u16,
    process: Option<Process>,
    folder: TempDir,
}

impl Machine {
    fn new(name: &'static str) -> Self {
        let next = || free_address().rsplit(':').next()?.parse::<u16>().ok();
        let mut pairs = std::iter::from_fn(|| next().zip(next()));
        let (port, _) = pairs.find(|(one, other)| one + 1 == *other).expect("ports are left");
        Self { name, port, process: None, folder: TempDir::new().expect("there is room") }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join("a $machine").join(name)
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&Server::under_test().path);
        command.args([arguments[0], "--name", self.name, "--address", &own_host()]);
        command.args(["--port", &self.port.to_string(), "--dir"]).arg(self.file(""));
        command.args(&arguments[1..]);
        command
    }

    fn spawn(&mut self, arguments: &[&str]) -> &mut Self {
        self.process = None;
        self.process = Some(Process::spawn(&mut self.command(arguments), None));
        self
    }

    #[track_caller]
    fn wait_for(&self, text: &str) -> String {
        let line = self.process.as_ref().expect("it runs").wait_for_line(text, PATIENCE);
        line.unwrap_or_else(|why| panic!("{}: {why}", self.name))
    }

    /// Returns the token.
    fn init(&mut self, flags: &[&str]) -> String {
        self.spawn(&[&["init"], flags].concat()).wait_for(READY_LINE);
        self.wait_for("etcdd join ").rsplit(' ').next().expect("a word").trim_matches('\'').into()
    }

    #[track_caller]
    fn check_refused(&self, arguments: &[&str], reason: &str) {
        let ran = output(&mut self.command(arguments), "", PATIENCE);
        let error = String::from_utf8_lossy(&ran.stderr);
        assert!(!ran.status.success() && error.contains(reason), "{error}");
        assert!(!self.file("").exists(), "the refusal has left files");
    }

    fn etcdctl_with(&self, certificate: PathBuf, key: PathBuf) -> Etcdctl {
        let files = [("cacert", self.file("ca.crt")), ("cert", certificate), ("key", key)];
        Etcdctl {
            path: Server::under_test().beside("etcdctl"),
            endpoints: vec![format!("https://{}:{}", own_host(), self.port)],
            flags: files.map(|(flag, path)| format!("--{flag}={}", path.display())).into(),
        }
    }

    fn etcdctl(&self) -> Etcdctl {
        self.etcdctl_with(self.file("root.pem"), self.file("root.pem")).patient()
    }

    /// Issues a certificate. Returns genuine `etcdctl` with it, for the member of `at`.
    fn issue(&self, user: &str, at: &Self) -> Etcdctl {
        let directory = format!("--dir={}", self.folder.path().display());
        let files = self.etcdctl().json(&["cert", "issue", user, "--prefix=app/", &directory]);
        let path = |name: &str| files[name].as_str().expect("a path").into();
        Etcdctl {
            path: Tools::installed().etcdctl("3.7"),
            ..at.etcdctl_with(path("cert"), path("key"))
        }
    }

    /// Requests a page of the peer port, with this file as the certificate and this protocol.
    fn peer_page(&self, path: &str, own: Option<&str>, protocol: &str) -> Result<u16, String> {
        let own = own.map(|it| tls::Pair { certificate: self.file(it), key: self.file(it) });
        let settings = tls::Settings { own, trusts_any_server: true, ..tls::Settings::default() };
        let connector = tls::Connector::new(&settings, &[protocol.as_bytes()]);
        let url = format!("https://{}:{}", own_host(), self.port + 1);
        let page = tls::http1::get(connector, (&url, None), path, 1 << 20);
        let page = tokio::runtime::Runtime::new().expect("threads start").block_on(page);
        page.map(|page| page.status().as_u16()).map_err(|error| error.to_string())
    }
}

#[test]
fn three_commands_give_a_cluster_that_outlives_its_first_machine_and_all_its_disks() {
    let ([mut a, mut b, mut c], backups) =
        (["a", "b", "c"].map(Machine::new), TempDir::new().unwrap());
    let target = &backups.path().display().to_string();
    let flags =
        ["--", "--backup-target", target, "--backup-interval=1s", "--backup-encrypt-to", RECIPIENT];
    let token = a.init(&flags);
    b.spawn(&["join", &token]);
    c.spawn(&["join", &token]);
    wait_for_roles(&a.etcdctl(), "a b c", "");
    let mut without_flags = Command::new(Server::under_test().beside("etcdctl"));
    let status = succeed(without_flags.env("ETCDD_DIR", c.file("")).args(["auth", "status"]));
    assert!(status.contains("Status: true"), "{status}");
    until("the keys", || [&b, &c].iter().all(|machine| machine.file("peer-ca.key").exists()));
    assert_eq!(b.file("ca.key").metadata().unwrap().permissions().mode() & 0o777, 0o600);
    for secret in [&token[..32], "PRIVATE KEY"] {
        assert!(!is_stored(&a.file("data"), secret) && !is_stored(target.as_ref(), secret));
        assert!(!b.process.as_ref().unwrap().lines().concat().contains(secret));
    }

    a.process = None;
    fs::remove_dir_all(a.file("")).unwrap();
    put_and_wait_for_backup(&b.etcdctl(), "app/first", target);
    let (kept, revoked) = (b.issue("kept", &c).patient(), b.issue("revoked", &c));
    kept.wait_for_refusal(&["put", "other", "1"], "permission denied");
    let watcher = revoked.spawn(&["watch", "--prefix", "app/", "--rev=1"]);
    watcher.wait_for_line("app/first", PATIENCE).unwrap();
    b.etcdctl().run(&["cert", "revoke", "revoked"]);
    c.etcdctl().run(&["put", "app/barrier", "1"]);
    let revision = put_and_wait_for_backup(&c.etcdctl(), "app/last", target);
    c.wait_for(" revoked");
    assert!(!watcher.lines().concat().contains("app/last"));
    drop(watcher);

    let [right, wrong] = identity_files(a.folder.path());
    a.check_refused(&["init", "--restore", target, "--identity-file", &right], "still works");
    (b.process, c.process) = (None, None);
    for machine in [&mut b, &mut c] {
        fs::remove_dir_all(machine.file("data")).unwrap();
        machine.spawn(&["join"]);
    }
    a.check_refused(&[&["init"], &flags[..]].concat(), "has backups");
    a.check_refused(&["init", "--restore", target, "--identity-file", &wrong], "wrong key");
    a.init(&["--restore", target, "--identity-file", &right]);
    wait_for_roles(&a.etcdctl(), "a b c", "");
    assert!(kept.run(&["get", "app/last"]).contains("precious"));
    Etcdctl { path: a.etcdctl().path, ..revoked }.wait_for_refusal(&["get", "app/last"], "revoked");
    assert!(put_and_wait_for_backup(&a.etcdctl(), "after", target) > revision + 1_000_000_000);
}

#[test]
fn bad_tokens_servers_and_certificates_are_refused() {
    let [mut a, mut other, b] = ["a", "other", "b"].map(Machine::new);
    let (token, foreign, etcdctl) = (a.init(&[]), other.init(&[]), a.etcdctl());
    let create = |life| etcdctl.run(&["token", "create", "--life", life]).trim().to_owned();
    let (expired, revoked) = (create("1s"), create("1h"));
    etcdctl.run(&["token", "revoke", &revoked]);
    until("the expiry", || etcdctl.json(&["token", "list"])[1].is_null());
    let at = token.find('@').unwrap();
    for (token, reason) in [
        (expired, "has expired"),
        (revoked, "was revoked"),
        (token[..50].to_owned(), "cut off"),
        (format!("{}{}", &foreign[..32], &token[32..]), "is wrong"),
        (format!("{}{}", &token[..at], &foreign[at..]), "does not have the authority"),
    ] {
        b.check_refused(&["join", &token], reason);
    }
    assert!(!other.process.as_ref().unwrap().lines().concat().contains("refused a machine"));
    b.check_refused(&["join", &token, "--name=a"], "has the name");
    b.check_refused(&["join", &token, "--", "--no-such-flag"], "no-such-flag");
    assert!(etcdctl.json(&["member", "list"])["members"][1].is_null());

    assert_eq!(a.peer_page("/members", Some("peer.pem"), "http/1.1"), Ok(200));
    assert_eq!(a.peer_page("/members", None, "etcdd-join"), Ok(404));
    for own in [None, Some("root.pem"), Some("server.pem")] {
        assert!(a.peer_page("/members", own, "http/1.1").is_err(), "{own:?}");
    }
}

#[test]
fn machines_return_with_expired_certificates_until_they_are_removed() {
    let [mut a, mut b] = ["a", "b"].map(Machine::new);
    let token = a.init(&["--voters=1", "--", "--certificate-life=15s"]);
    b.spawn(&["join", &token]).wait_for("renewed this machine's certificates");
    assert!(!b.file("ca.key").exists());
    (a.process, b.process) = (None, None);
    let expiry = |it: &Machine| tls::Expiry::of_file(&it.file("peer.pem")).unwrap()[0].not_after;
    until("the expiry", || expiry(&a).max(expiry(&b)) < SystemTime::now());
    fs::remove_dir_all(b.file("data")).unwrap();
    b.spawn(&["join"]);
    a.spawn(&["init"]).wait_for("already set up");
    b.wait_for(READY_LINE);
    b.issue("user", &b).patient().run(&["put", "app/key", "1"]);

    b.process = None;
    let members = a.etcdctl().json(&["autopilot", "status"]);
    a.etcdctl().remove_member(members["members"][1]["id"].as_str().unwrap());
    a.etcdctl_with(b.file("root.pem"), b.file("root.pem"))
        .wait_for_refusal(&["get", "k"], "certificate");
    fs::remove_dir_all(b.file("data")).unwrap();
    b.spawn(&["join"]).wait_for("its credential is revoked");
    assert!(b.process.unwrap().wait(PATIENCE).unwrap().success());
}

#[test]
fn init_and_join_can_be_killed_at_each_file_and_use_an_existing_authority() {
    let [mut a, mut b] = ["a", "b"].map(Machine::new);
    let [certificate, key, token] =
        ["crt", "key", "token"].map(|it| a.folder.path().join(it).display().to_string());
    let request = "req -x509 -newkey rsa:2048 -nodes -subj /C=DE/O=Example/CN=Root".split(' ');
    succeed(Command::new(harness::installed("bin/openssl")).args(request).args([
        "-out",
        &certificate,
        "-keyout",
        &key,
    ]));
    let init = [
        "init",
        "--voters=2",
        "--token-file",
        &token,
        "--authority-cert",
        &certificate,
        "--authority-key",
        &key,
    ];
    for (machine, arguments) in [(&mut a, &init[..]), (&mut b, &["join", "--token-file", &token])] {
        for file in
            ["", "credential.json", "root.pem", "data/member", "data/member/wal", "etcdd.conf"]
        {
            machine.spawn(arguments);
            until(file, || machine.file(file).exists());
        }
        machine.spawn(arguments).wait_for(READY_LINE);
    }
    wait_for_roles(&b.etcdctl(), "a b", "");
    let mut user = a.issue("user", &b).patient();
    user.flags[0] = format!("--cacert={certificate}");
    wait_for_line(&user, &["put", "app/key", "1"], &["OK"]);
}
