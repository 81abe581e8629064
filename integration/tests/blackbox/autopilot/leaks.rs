//! What the holder of a machine's disk or of a backup key gets after a CA rotation.

use std::fs;
use std::io::read_to_string;
use std::path::Path;
use std::process::Command;

use age::secrecy::ExposeSecret;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use harness::{READY_LINE, until};
use integration::{Machine, PATIENCE, succeed};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::identities::{Identity, exchange};
use super::{
    check_fails, converse, is_stored, put_and_wait_for_backup, remarks, three_machines,
    wait_for_line, wait_for_roles,
};

/// The request for certificates that a copy of a machine's directory can make.
pub(super) struct StolenDisk(String);

/// A key of age.
pub(super) struct BackupKey(age::x25519::Identity);

impl StolenDisk {
    pub(super) fn of(machine: &Machine) -> Self {
        let read = |name| fs::read_to_string(machine.file(name)).expect("the machine is set up");
        let credential: Value = serde_json::from_str(&read("credential.json")).expect("it is JSON");
        let (copy, peer) = (machine.folder.path().join("stolen.pem"), read("peer.pem"));
        fs::write(&copy, &peer).expect("it is writable");
        let mut openssl = Command::new(harness::installed("bin/openssl"));
        let statement = format!("etcdd machine {}", credential["secret"].as_str().expect("a text"));
        openssl.args(["dgst", "-sha256", "-hex", "-sign"]).arg(&copy);
        let signed = String::from_utf8(harness::output(&mut openssl, &statement, PATIENCE).stdout);
        let signature =
            signed.expect("it is ASCII").rsplit(' ').next().map(|it| it.trim().to_owned());
        let proofs = [json!({ "certificate": peer, "signature": signature })];
        let own = tls::ParsedCertificate::from_file(&copy).expect("it is valid")[0].public_key();
        let byte = |at: usize| u8::from_str_radix(&own[at..at + 2], 16).expect("it is hexadecimal");
        // The key ends with its point, which has 65 bytes.
        let keys = vec![Vec::from_iter((own.len() - 130..own.len()).step_by(2).map(byte)); 3];
        Self(json!({ "credential": credential, "proofs": proofs, "keys": keys }).to_string())
    }

    /// The thief trusts any server, as it can by copying the public CA.
    pub(super) fn gets_certificates(&self, voter: &Machine) -> bool {
        let stream = Identity::of_file(None).connect(&voter.host, voter.port + 1, "etcdd-join");
        let response = stream.and_then(|stream| exchange(stream, "PUT /certificates", &self.0));
        response.is_ok_and(|it| it.contains("CERTIFICATE"))
    }
}

impl BackupKey {
    #[expect(deprecated, reason = "most versions of `age-keygen` make only X25519 keys")]
    pub(super) fn generate() -> Self {
        Self(age::x25519::Identity::generate())
    }

    pub(super) fn recipient(&self) -> String {
        self.0.to_public().to_string()
    }

    pub(super) fn private(&self) -> String {
        self.0.to_string().expose_secret().to_owned()
    }

    /// Whether it opens a backup in this target that has the newest client CA key of this voter.
    pub(super) fn reveals_key_of(&self, voter: &Machine, target: &Path) -> bool {
        let keys = fs::read_to_string(voter.file("ca.key")).expect("it is a voter");
        let wanted = keys.lines().nth(2).expect("a key has several lines");
        let open = |manifest: Vec<u8>| {
            let manifest: Value = serde_json::from_slice(&manifest).ok()?;
            let sealed = BASE64_STANDARD
                .decode(manifest["backup"]["encryption"]["authorities"].as_str()?)
                .ok()?;
            let identities = [&self.0 as &dyn age::Identity].into_iter();
            read_to_string(age::Decryptor::new(&sealed[..]).ok()?.decrypt(identities).ok()?).ok()
        };
        let files = fs::read_dir(target).into_iter().flatten().flatten().map(|it| it.path());
        let manifests = files.filter(|it| it.extension().is_some_and(|it| it == "json"));
        manifests.flat_map(fs::read).filter_map(open).any(|text| text.contains(wanted))
    }
}

#[test]
fn a_machine_that_missed_a_rotation_gets_nothing_with_the_new_public_ca() {
    let ([a, b, mut c], _) = three_machines(&[]);
    let (etcdctl, running_disk) = (a.etcdctl(), StolenDisk::of(&b));
    assert!(running_disk.gets_certificates(&a));
    c.stop();
    for step in ["start", "reissue", "finish"] {
        etcdctl.run(&["ca", step, "--force"]);
    }
    let old_key = fs::read(c.file("ca.key")).unwrap();
    fs::copy(a.file("peer-ca.crt"), c.file("peer-ca.crt")).unwrap();
    c.spawn(&["join"]).wait_for("this machine has missed a CA rotation");
    c.stop().change_address().spawn(&["move"]).wait_for("this machine has missed a CA rotation");
    assert_eq!(fs::read(c.file("ca.key")).unwrap(), old_key);
    assert!(!running_disk.gets_certificates(&a) && StolenDisk::of(&b).gets_certificates(&a));
    assert_eq!(etcdctl.run(&["member", "list"]).lines().count(), 3);
    c.spawn(&["join", etcdctl.run(&["token", "create"]).trim()]).wait_for(READY_LINE);
}

#[test]
fn a_token_brings_back_a_member_that_runs_or_has_moved_after_a_missed_step() {
    let ([a, _b, mut c], _) = three_machines(&[]);
    let etcdctl = a.etcdctl();
    let rotate_without = |machine: &mut Machine| {
        etcdctl.run(&["ca", "start"]);
        machine.stop();
        ["reissue", "finish"].iter().for_each(|step| _ = etcdctl.run(&["ca", step, "--force"]));
        etcdctl.run(&["token", "create"]).trim().to_owned()
    };
    let token = rotate_without(&mut c);
    c.spawn(&["join"]).wait_for("this machine has missed a CA rotation");
    let said = succeed(&mut c.command(&["join", &token, "--start=false"]));
    assert!(said.contains("has new certificates"), "{said}");
    c.wait_for(READY_LINE);
    wait_for_roles(&etcdctl, "a b c", "");

    let token = rotate_without(&mut c);
    succeed(&mut c.change_address().command(&["move", "--force", "--start=false"]));
    c.spawn(&["join", &token]).wait_for(READY_LINE);
    assert!(etcdctl.run(&["member", "list"]).contains(&c.url()));
}

#[test]
fn ca_start_asks_what_has_leaked_and_shuts_that_out_first() {
    let ([old, new], folder) = ([(); 2].map(|()| BackupKey::generate()), TempDir::new().unwrap());
    let (target, leaked) = (folder.path().to_str().unwrap(), old.recipient());
    let flags =
        ["--", "--backup-target", target, "--backup-interval=1s", "--backup-encrypt-to", &leaked];
    let ([a, _b, mut c], _) = three_machines(&flags);
    let (etcdctl, disk) = (a.etcdctl(), StolenDisk::of(c.stop()));
    put_and_wait_for_backup(&etcdctl, "before", target);
    assert!(old.reveals_key_of(&a, folder.path()));
    for (flags, why) in [
        ("--lost-machine=d", "no machine has the name"),
        ("--lost-machine=a", "at this endpoint"),
        ("--lost-machine=", "is empty"),
        ("--lost-machine=c --nothing-leaked", "contradicts"),
        (&format!("--lost-machine=c --leaked-backup-key={leaked}"), "add --new-backup-key"),
        (&format!("--lost-machine=c --new-backup-key={leaked}"), "replaces no key"),
        (&format!("--leaked-backup-key={} --new-backup-key={leaked}", new.recipient()), "swapped"),
        (&format!("--leaked-backup-key={}", old.private()), "no public key"),
    ] {
        check_fails(&etcdctl, &format!("ca start {flags}"), why);
    }
    assert!(disk.gets_certificates(&a), "a refusal changes nothing");

    let (has_started, shown) = converse(&etcdctl, "ca start", &["c", &leaked, &new.recipient()]);
    assert!(has_started && shown.contains("Removed the machine \"c\""), "{shown}");
    c.change_address()
        .spawn(&["move", "--force"])
        .wait_for("cannot move: this machine was removed");
    assert!(!disk.gets_certificates(&a) && etcdctl.json(&["token", "list"]) == json!([]));
    check_fails(&etcdctl, "ca start --lost-machine=b", "may have leaked too");
    check_fails(&etcdctl, "config unset backup-encrypt-to", "has leaked");
    let by_timer = a.folder.path().join("timer");
    let save = format!("backup save {} --encrypt-to={leaked}", by_timer.display());
    assert!(remarks(&etcdctl, &save).contains("lacks the CAs"));
    put_and_wait_for_backup(&etcdctl, "after", target);
    assert!(new.reveals_key_of(&a, folder.path()));
    assert!(!old.reveals_key_of(&a, folder.path()) && !old.reveals_key_of(&a, &by_timer));
}

#[test]
fn a_read_replica_finds_a_voter_for_an_encrypted_backup() {
    let ([mut a, mut b], key) = (["a", "b"].map(Machine::new), BackupKey::generate());
    let (token, target) = (a.init(&["--voters=1"]), b.folder.path().join("backups"));
    b.spawn(&["join", &token]).wait_for(READY_LINE);
    b.etcdctl().run(&[
        "backup",
        "save",
        target.to_str().unwrap(),
        "--encrypt-to",
        &key.recipient(),
    ]);
    assert!(key.reveals_key_of(&a, &target));
}

#[test]
fn a_machine_that_leaves_during_a_rotation_needs_another_one() {
    let ([a, _b, mut c], token) = three_machines(&[]);
    let etcdctl = a.etcdctl();
    let id = etcdctl.json(&["autopilot", "status"])["members"][2]["id"].clone();
    etcdctl.run(&["ca", "start"]);
    fs::remove_dir_all(c.stop().file("")).unwrap();
    let said = remarks(&etcdctl, &format!("member remove {}", id.as_str().unwrap()));
    assert!(said.contains("keys of the present rotation"), "{said}");
    c.spawn(&["join", &token]).wait_for(READY_LINE);
    wait_for_roles(&etcdctl, "a b c", "");
    etcdctl.run(&["ca", "reissue"]);
    check_fails(&etcdctl, "ca start --lost-machine=c", "may have leaked too");
    assert!(remarks(&etcdctl, "ca finish").contains("rotate again"));

    let choice = etcdctl.attempt(&["ca", "start", "--lost-machine=c"]).unwrap_err();
    let former = choice.lines().find_map(|it| it.trim().split_once(": has left")).expect(&choice).0;
    assert_eq!(remarks(&etcdctl, &format!("ca start --lost-machine={former}")), "");
    wait_for_roles(&etcdctl, "a b c", "");
}

#[test]
fn a_running_member_that_is_forced_out_does_not_look_healthy() {
    let ([a, _b, c], _) = three_machines(&[]);
    let etcdctl = a.etcdctl();
    // No file can replace a directory, so the member cannot follow.
    fs::create_dir(c.file("ca.json.part")).unwrap();
    for step in ["start", "reissue", "finish"] {
        etcdctl.run(&["ca", step, "--force"]);
    }
    wait_for_line(&etcdctl, &["autopilot", "status"], &[" c ", "silent"]);
    let doctor = String::from_utf8(etcdctl.output(&["doctor"], "").stdout).unwrap();
    assert!(doctor.contains("2 of 3 voters are available"), "{doctor}");
    let drain = etcdctl.attempt(&["member", "drain", "b"]).unwrap_err();
    assert!(drain.contains("would cost the quorum"), "{drain}");
}

#[test]
fn a_restore_does_not_return_to_a_leaked_key() {
    let ([old, new], mut a) = ([(); 2].map(|()| BackupKey::generate()), Machine::new("a"));
    let folders = [(); 2].map(|()| TempDir::new().unwrap());
    let [target, other] = folders.each_ref().map(|it| it.path().to_str().unwrap());
    a.init(&["--", "--backup-target", target, "--backup-encrypt-to", &old.recipient()]);
    let (etcdctl, identity) = (a.etcdctl(), a.folder.path().join("identity"));
    wait_for_line(&etcdctl, &["backup", "list", target], &["encrypted"]);
    etcdctl.run(&["ca", "start", "--new-backup-key", &new.recipient()]);
    until("the setting", || is_stored(&a.file("cluster.json"), &new.recipient()));
    fs::remove_dir_all(a.stop().file("data")).unwrap();
    fs::write(&identity, old.private()).unwrap();
    let identity = identity.to_str().unwrap();
    let restore =
        ["--restore", target, "--identity-file", identity, "--", "--backup-target", other];
    check_leak_is_refused(&a, &restore);
    check_leak_is_refused(&a, &[&restore[..], &["--backup-encrypt-to", &old.recipient()]].concat());
    a.init(&[&restore[..], &["--backup-encrypt-to", &new.recipient()]].concat());
    until("a backup", || new.reveals_key_of(&a, folders[1].path()));
}

#[test]
fn a_restore_on_a_new_machine_learns_of_a_leak_from_the_data() {
    let ([old, new], mut a) = ([(); 2].map(|()| BackupKey::generate()), Machine::new("a"));
    let folders = [(); 2].map(|()| TempDir::new().unwrap());
    let [target, other] = folders.each_ref().map(|it| it.path().to_str().unwrap());
    a.init(&[]);
    let (etcdctl, identity) = (a.etcdctl(), a.folder.path().join("identity"));
    etcdctl.run(&["ca", "start", "--leaked-backup-key", &old.recipient()]);
    remarks(&etcdctl, &format!("backup save {target} --encrypt-to={}", old.recipient()));
    a.stop();
    fs::write(&identity, old.private()).unwrap();
    let (identity, mut fresh) = (identity.to_str().unwrap(), Machine::new("fresh"));
    let restore =
        ["--restore", target, "--identity-file", identity, "--", "--backup-target", other];
    check_leak_is_refused(&fresh, &restore);
    fresh.init(&[&restore[..], &["--backup-encrypt-to", &new.recipient()]].concat());
    until("a backup", || new.reveals_key_of(&fresh, folders[1].path()));
    assert!(!old.reveals_key_of(&fresh, folders[1].path()));
}

#[test]
fn a_restore_warns_when_it_ends_the_encryption() {
    let (key, mut a) = (BackupKey::generate(), Machine::new("a"));
    let directories = [(); 2].map(|()| TempDir::new().unwrap());
    let [target, other] = directories.each_ref().map(|it| it.path().to_str().unwrap());
    let encrypt = format!("--backup-encrypt-to={}", key.recipient());
    a.init(&["--", "--backup-target", target, "--backup-interval=1s", &encrypt]);
    let (etcdctl, identity) = (a.etcdctl(), a.folder.path().join("identity"));
    wait_for_line(&etcdctl, &["backup", "list", target], &["encrypted"]);
    fs::remove_dir_all(a.stop().file("data")).unwrap();
    fs::write(&identity, key.private()).unwrap();
    let source = ["--restore", target, "--identity-file", identity.to_str().unwrap()];
    a.init(&[&source[..], &["--", "--backup-target", other, "--backup-encrypt-to="]].concat());
    a.wait_for("new backups are not encrypted");
    put_and_wait_for_backup(&etcdctl, "after", other);
    assert!(!etcdctl.run(&["backup", "list", other]).contains("encrypted"));
}

#[track_caller]
fn check_leak_is_refused(machine: &Machine, flags: &[&str]) {
    let ran = harness::output(&mut machine.command(&[&["init"], flags].concat()), "", PATIENCE);
    let error = String::from_utf8_lossy(&ran.stderr);
    assert!(!ran.status.success() && error.contains("has leaked; name another one"), "{error}");
}

#[test]
fn a_restore_of_an_earlier_point_needs_the_newest_key() {
    let ([old, new], mut a) = ([(); 2].map(|()| BackupKey::generate()), Machine::new("a"));
    let folders = [(); 3].map(|()| TempDir::new().unwrap());
    let [target, second, third] = folders.each_ref().map(|it| it.path().to_str().unwrap());
    let leaked = format!("--backup-encrypt-to={}", old.recipient());
    a.init(&["--", "--backup-target", target, "--backup-interval=1s", &leaked]);
    let (etcdctl, identity) = (a.etcdctl(), a.folder.path().join("identity"));
    put_and_wait_for_backup(&etcdctl, "before", target);
    etcdctl.run(&["ca", "start", "--new-backup-key", &new.recipient()]);
    ["reissue", "finish"].iter().for_each(|step| _ = etcdctl.run(&["ca", step]));
    put_and_wait_for_backup(&etcdctl, "after", target);
    // A forgotten timer saves the newest backup, which lacks the CAs.
    etcdctl.run(&["config", "set", "backup-interval=1h"]);
    etcdctl.run(&["put", "last", "1"]);
    remarks(&etcdctl, &format!("backup save {target} --encrypt-to={}", old.recipient()));
    fs::remove_dir_all(a.stop().file("data")).unwrap();

    fs::write(&identity, old.private()).unwrap();
    let restore =
        ["--restore", target, "--number=1", "--identity-file", identity.to_str().unwrap()];
    let mut fresh = Machine::new("fresh");
    let flags = [&restore[..], &["--", "--backup-target", second]].concat();
    fresh.check_refused(&[&["init"], &flags[..]].concat(), "add its key to the identity file");
    let skip = [&restore[..], &["--skip-newest-key", "--", "--backup-target", third]].concat();
    fresh.check_refused(&[&["init"], &skip[..]].concat(), "new backups need one");
    let other = BackupKey::generate();
    a.init(&[&skip[..], &["--backup-encrypt-to", &other.recipient()]].concat());
    a.wait_for("rotate them again");
    until("a backup", || other.reveals_key_of(&a, folders[2].path()));
    a.stop();

    fs::write(&identity, [old.private(), new.private()].join("\n")).unwrap();
    fresh.init(&flags);
    assert_eq!(fs::read(fresh.file("ca.crt")).unwrap(), fs::read(a.file("ca.crt")).unwrap());
    until("a backup", || new.reveals_key_of(&fresh, folders[1].path()));
}
