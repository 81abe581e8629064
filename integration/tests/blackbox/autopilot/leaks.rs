//! Tests that a CA rotation locks out an attacker who has a copy of a machine's disk, or a backup
//! encryption key.

use std::fs;
use std::io::read_to_string;
use std::path::Path;
use std::process::Command;

use age::secrecy::ExposeSecret;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use harness::{READY_LINE, until};
use integration::{Machine, WAIT_MAX, succeed};
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::identities::{TlsClient, http_exchange};
use super::{
    check_fails, contains_on_disk, new_token, put_and_wait_for_backup, rotate, run_for_stderr,
    run_interactive, three_machines, wait_for_line, wait_for_roles,
};

/// A copy of a machine's directory, reduced to the certificate request that can be built from it.
pub(super) struct StolenDisk(String);

/// An `age` key pair for encrypting backups.
pub(super) struct BackupKey(age::x25519::Identity);

impl StolenDisk {
    pub(super) fn copy_from(machine: &Machine) -> Self {
        let read = |name| fs::read_to_string(machine.file(name)).expect("the machine is set up");
        let credential: Value = serde_json::from_str(&read("credential.json")).expect("it is JSON");
        let copy = machine.dir.path().join("stolen.pem");
        let peer = read("peer.pem");
        fs::write(&copy, &peer).expect("it is writable");
        let mut openssl = Command::new(harness::installed("bin/openssl"));
        let statement = format!("etcdd machine {}", credential["secret"].as_str().expect("a text"));
        openssl.args(["dgst", "-sha256", "-hex", "-sign"]).arg(&copy);
        let signed = String::from_utf8(harness::output(&mut openssl, &statement, WAIT_MAX).stdout);
        let signature =
            signed.expect("it is ASCII").rsplit(' ').next().map(|it| it.trim().to_owned());
        let proofs = [json!({ "certificate": peer, "signature": signature })];
        let own = tls::ParsedCertificate::from_file(&copy).expect("it is valid")[0].public_key();
        let byte = |at: usize| u8::from_str_radix(&own[at..at + 2], 16).expect("it is hexadecimal");
        // The encoded public key ends with the elliptic curve point, which has 65 bytes.
        let keys = vec![Vec::from_iter((own.len() - 130..own.len()).step_by(2).map(byte)); 3];
        let request =
            json!({ "credential": credential, "timeline": "", "proofs": proofs, "keys": keys });
        Self(request.to_string())
    }

    /// Whether `voter` issues certificates for this disk. The client trusts any server, as an
    /// attacker could by copying the public CA certificate.
    pub(super) fn can_get_certificates(&self, voter: &Machine) -> bool {
        let stream = TlsClient::from_pem(None).connect(&voter.host, voter.port + 1, "etcdd-join");
        let response =
            stream.and_then(|stream| http_exchange(stream, "PUT /certificates", &self.0));
        let response = response.unwrap_or_default();
        assert!(!response.contains("the request is malformed"), "{response}");
        response.contains("CERTIFICATE")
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

    /// Whether this key decrypts a backup in `target` that contains the voter's newest client CA
    /// key.
    pub(super) fn reveals_ca_key_of(&self, voter: &Machine, target: &Path) -> bool {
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
        let files = crate::backup::files_below(target).into_iter();
        let manifests = files.filter(|it| it.extension().is_some_and(|it| it == "json"));
        manifests.flat_map(fs::read).filter_map(open).any(|text| text.contains(wanted))
    }
}

#[test]
fn the_new_ca_certificate_does_not_readmit_a_machine_that_missed_a_rotation() {
    let ([a, b, mut c], _) = three_machines(&[]);
    let etcdctl = a.etcdctl();
    let running_disk = StolenDisk::copy_from(&b);
    assert!(running_disk.can_get_certificates(&a));
    c.stop();
    rotate(&etcdctl, &["start", "reissue", "finish"], &["--force"]);
    let old_key = fs::read(c.file("ca.key")).unwrap();
    fs::copy(a.file("peer-ca.crt"), c.file("peer-ca.crt")).unwrap();
    c.spawn(&["join"]).wait_for("this machine has missed a CA rotation");
    c.stop().change_address().spawn(&["move"]).wait_for("this machine has missed a CA rotation");
    assert_eq!(fs::read(c.file("ca.key")).unwrap(), old_key);
    assert!(
        !running_disk.can_get_certificates(&a)
            && StolenDisk::copy_from(&b).can_get_certificates(&a)
    );
    assert_eq!(etcdctl.run(&["member", "list"]).lines().count(), 3);
    c.spawn(&["join", etcdctl.run(&["token", "create"]).trim()]).wait_for(READY_LINE);
}

#[test]
fn a_join_token_readmits_a_running_or_moved_member_that_missed_a_rotation_step() {
    let ([a, _b, mut c], _) = three_machines(&[]);
    let etcdctl = a.etcdctl();
    let rotate_without = |machine: &mut Machine| {
        etcdctl.run(&["ca", "start", "--nothing-leaked"]);
        machine.stop();
        ["reissue", "finish"].iter().for_each(|step| _ = etcdctl.run(&["ca", step, "--force"]));
        etcdctl.run(&["token", "create"]).trim().to_owned()
    };
    let token = rotate_without(&mut c);
    c.spawn(&["join"]).wait_for("this machine has missed a CA rotation");
    let output = succeed(&mut c.command(&["join", &token, "--start=false"]));
    assert!(output.contains("has new certificates"), "{output}");
    c.wait_for(READY_LINE);
    wait_for_roles(&etcdctl, "a b c", "");

    let token = rotate_without(&mut c);
    succeed(&mut c.change_address().command(&["move", "--force", "--start=false"]));
    c.spawn(&["join", &token]).wait_for(READY_LINE);
    assert!(etcdctl.run(&["member", "list"]).contains(&c.url()));
}

#[test]
fn ca_start_prompts_for_leaked_credentials_and_revokes_them_first() {
    let [old, new] = [(); 2].map(|()| BackupKey::generate());
    let dir = TempDir::new().unwrap();
    let target = dir.path().to_str().unwrap();
    let leaked = old.recipient();
    let flags =
        ["--", "--backup-target", target, "--backup-interval=1s", "--backup-encrypt-to", &leaked];
    let ([a, _b, mut c], _) = three_machines(&flags);
    let etcdctl = a.etcdctl();
    let disk = StolenDisk::copy_from(c.stop());
    put_and_wait_for_backup(&etcdctl, "before", target);
    assert!(old.reveals_ca_key_of(&a, dir.path()));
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
    assert!(disk.can_get_certificates(&a), "a refusal changes nothing");

    let (has_started, transcript) =
        run_interactive(&etcdctl, "ca start", &["c", &leaked, &new.recipient()]);
    assert!(has_started && transcript.contains("Removed the machine \"c\""), "{transcript}");
    c.change_address()
        .spawn(&["move", "--force"])
        .wait_for("cannot move: this machine was removed");
    assert!(!disk.can_get_certificates(&a) && etcdctl.json(&["token", "list"]) == json!([]));
    check_fails(&etcdctl, "ca start --lost-machine=b", "may have leaked too");
    check_fails(&etcdctl, "config unset backup-encrypt-to", "has leaked");
    let timer_target = a.dir.path().join("timer");
    let save = format!("backup save {} --encrypt-to={leaked}", timer_target.display());
    check_fails(&etcdctl, &save, "has leaked");
    put_and_wait_for_backup(&etcdctl, "after", target);
    assert!(new.reveals_ca_key_of(&a, dir.path()));
    assert!(!old.reveals_ca_key_of(&a, dir.path()));
    assert_eq!(fs::read_dir(timer_target).unwrap().count(), 0);
}

#[test]
fn a_read_replica_finds_a_voter_for_an_encrypted_backup() {
    let [mut a, mut b] = ["a", "b"].map(Machine::new);
    let key = BackupKey::generate();
    let token = a.init(&["--voters=1"]);
    let target = b.dir.path().join("backups");
    b.spawn(&["join", &token]).wait_for(READY_LINE);
    b.etcdctl().run(&[
        "backup",
        "save",
        target.to_str().unwrap(),
        "--encrypt-to",
        &key.recipient(),
    ]);
    assert!(key.reveals_ca_key_of(&a, &target));
}

#[test]
fn removing_a_machine_during_a_rotation_requires_another_rotation() {
    let ([a, _b, mut c], _) = three_machines(&[]);
    let etcdctl = a.etcdctl();
    let id = etcdctl.json(&["autopilot", "status"])["members"][2]["id"].clone();
    etcdctl.run(&["ca", "start", "--nothing-leaked"]);
    fs::remove_dir_all(c.stop().file("")).unwrap();
    let output = run_for_stderr(&etcdctl, &format!("member remove {}", id.as_str().unwrap()));
    assert!(output.contains("keys of the present rotation"), "{output}");
    c.spawn(&["join", &new_token(&etcdctl)]).wait_for(READY_LINE);
    wait_for_roles(&etcdctl, "a b c", "");
    etcdctl.run(&["ca", "reissue"]);
    check_fails(&etcdctl, "ca start --lost-machine=c", "may have leaked too");
    assert!(run_for_stderr(&etcdctl, "ca finish").contains("rotate again"));

    let choice = etcdctl.try_run(&["ca", "start", "--lost-machine=c"]).unwrap_err();
    let old_machine =
        choice.lines().find_map(|it| it.trim().split_once(": has left")).expect(&choice).0;
    assert_eq!(run_for_stderr(&etcdctl, &format!("ca start --lost-machine={old_machine}")), "");
    wait_for_roles(&etcdctl, "a b c", "");
}

#[test]
fn a_running_member_left_behind_by_a_forced_rotation_is_reported_as_unhealthy() {
    let ([a, _b, c], _) = three_machines(&[]);
    let etcdctl = a.etcdctl();
    // A file cannot replace a directory, so the member cannot store the new CAs and misses the
    // rotation.
    fs::create_dir(c.file("ca.json.part")).unwrap();
    rotate(&etcdctl, &["start", "reissue", "finish"], &["--force"]);
    wait_for_line(&etcdctl, &["autopilot", "status"], &[" c ", "silent"]);
    let doctor = String::from_utf8(etcdctl.output(&["doctor"], "").stdout).unwrap();
    assert!(doctor.contains("2 of 3 voters are available"), "{doctor}");
    let drain = etcdctl.try_run(&["member", "drain", "b"]).unwrap_err();
    assert!(drain.contains("would cost the quorum"), "{drain}");
}

#[test]
fn a_member_that_a_rotation_has_locked_out_serves_nobody_until_it_joins_again() {
    let ([mut a, mut b, c], _) = three_machines(&[]);
    let etcdctl = a.etcdctl();
    let old = TlsClient::issue(&a, "old", &["--role=root"]);
    let can_read = || {
        let range = r#"{"key":"eA==","serializable":true}"#;
        old.request(&c, "POST /v3/kv/range", range).is_ok_and(|it| it.starts_with("200"))
    };
    until("the user", can_read);
    // A member that has merely lost its quorum keeps serving.
    a.process = None;
    b.process = None;
    c.wait_for("failed to refresh this machine's certificates");
    assert!(can_read());

    c.process.as_ref().unwrap().signal(Signal::STOP);
    a.spawn(&["join"]);
    b.spawn(&["join"]).wait_for(READY_LINE);
    a.wait_for(READY_LINE);
    rotate(&etcdctl, &["start", "reissue", "finish"], &["--force"]);
    c.process.as_ref().unwrap().signal(Signal::CONT);
    c.wait_for("a CA rotation has locked this member out");
    assert!(!can_read());

    let revoked = new_token(&etcdctl);
    etcdctl.run(&["token", "revoke", &revoked]);
    let refused =
        harness::output(&mut c.command(&["join", &revoked, "--start=false"]), "", WAIT_MAX);
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");
    succeed(&mut c.command(&["join", &new_token(&etcdctl), "--start=false"]));
    wait_for_roles(&c.etcdctl(), "a b c", "");
    assert!(!can_read());
}

#[test]
fn a_restore_does_not_reuse_a_leaked_backup_key() {
    let [old, new] = [(); 2].map(|()| BackupKey::generate());
    let mut a = Machine::new("a");
    let dirs = [(); 2].map(|()| TempDir::new().unwrap());
    let [target, other] = dirs.each_ref().map(|it| it.path().to_str().unwrap());
    a.init(&["--", "--backup-target", target, "--backup-encrypt-to", &old.recipient()]);
    let etcdctl = a.etcdctl();
    let identity = a.dir.path().join("identity");
    wait_for_line(&etcdctl, &["backup", "list", target], &["encrypted"]);
    etcdctl.run(&["ca", "start", "--new-backup-key", &new.recipient()]);
    until("the setting", || contains_on_disk(&a.file("cluster.json"), &new.recipient()));
    fs::remove_dir_all(a.stop().file("data")).unwrap();
    fs::write(&identity, old.private()).unwrap();
    let identity = identity.to_str().unwrap();
    let restore =
        ["--restore", target, "--identity-file", identity, "--", "--backup-target", other];
    check_leaked_key_is_rejected(&a, &restore);
    check_leaked_key_is_rejected(
        &a,
        &[&restore[..], &["--backup-encrypt-to", &old.recipient()]].concat(),
    );
    a.init(&[&restore[..], &["--backup-encrypt-to", &new.recipient()]].concat());
    until("a backup", || new.reveals_ca_key_of(&a, dirs[1].path()));
}

#[test]
fn a_restore_on_a_new_machine_detects_a_leaked_key_from_the_backup() {
    let [old, new] = [(); 2].map(|()| BackupKey::generate());
    let mut a = Machine::new("a");
    let dirs = [(); 2].map(|()| TempDir::new().unwrap());
    let [target, other] = dirs.each_ref().map(|it| it.path().to_str().unwrap());
    a.init(&[]);
    let etcdctl = a.etcdctl();
    let identity = a.dir.path().join("identity");
    etcdctl.run(&["ca", "start", "--leaked-backup-key", &old.recipient()]);
    etcdctl.run(&["backup", "save", target, "--encrypt-to", &new.recipient()]);
    a.stop();
    fs::write(&identity, new.private()).unwrap();
    let identity = identity.to_str().unwrap();
    let mut fresh = Machine::new("fresh");
    let restore =
        ["--restore", target, "--identity-file", identity, "--", "--backup-target", other];
    let leaked = ["--backup-encrypt-to", &old.recipient()];
    check_leaked_key_is_rejected(&fresh, &[&restore[..], &leaked].concat());
    fresh.init(&restore);
    until("a backup", || new.reveals_ca_key_of(&fresh, dirs[1].path()));
    assert!(!old.reveals_ca_key_of(&fresh, dirs[1].path()));
}

#[track_caller]
fn check_leaked_key_is_rejected(machine: &Machine, flags: &[&str]) {
    let output = harness::output(&mut machine.command(&[&["init"], flags].concat()), "", WAIT_MAX);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains("has leaked; name another one"), "{error}");
}

#[test]
fn a_restore_of_an_earlier_point_needs_the_newest_key() {
    let [old, new] = [(); 2].map(|()| BackupKey::generate());
    let mut a = Machine::new("a");
    let dirs = [(); 3].map(|()| TempDir::new().unwrap());
    let [target, second, third] = dirs.each_ref().map(|it| it.path().to_str().unwrap());
    let leaked = format!("--backup-encrypt-to={}", old.recipient());
    a.init(&["--", "--backup-target", target, "--backup-interval=1s", &leaked]);
    let etcdctl = a.etcdctl();
    let identity = a.dir.path().join("identity");
    put_and_wait_for_backup(&etcdctl, "before", target);
    etcdctl.run(&["ca", "start", "--new-backup-key", &new.recipient()]);
    ["reissue", "finish"].iter().for_each(|step| _ = etcdctl.run(&["ca", step]));
    put_and_wait_for_backup(&etcdctl, "after", target);
    fs::remove_dir_all(a.stop().file("data")).unwrap();

    fs::write(&identity, old.private()).unwrap();
    let restore =
        ["--restore", target, "--number=1", "--identity-file", identity.to_str().unwrap()];
    let mut fresh = Machine::new("fresh");
    let flags = [&restore[..], &["--", "--backup-target", second]].concat();
    fresh.check_rejected(&[&["init"], &flags[..]].concat(), "add its key to the identity file");
    let skip = [&restore[..], &["--skip-newest-key", "--", "--backup-target", third]].concat();
    fresh.check_rejected(&[&["init"], &skip[..]].concat(), "new backups need one");
    let other = BackupKey::generate();
    a.init(&[&skip[..], &["--backup-encrypt-to", &other.recipient()]].concat());
    a.wait_for("rotate them again");
    until("a backup", || other.reveals_ca_key_of(&a, dirs[2].path()));
    a.stop();

    fs::write(&identity, [old.private(), new.private()].join("\n")).unwrap();
    fresh.init(&flags);
    assert_eq!(fs::read(fresh.file("ca.crt")).unwrap(), fs::read(a.file("ca.crt")).unwrap());
    until("a backup", || new.reveals_ca_key_of(&fresh, dirs[1].path()));
}
