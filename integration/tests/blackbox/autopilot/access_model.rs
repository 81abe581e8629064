//! A model-based test of access control. It grants and revokes access in random order, and after
//! each step compares the access that the cluster allows with a simple model.
//!
//! The machines a and b always run. The voter c is stopped, restarted and replaced. The test keeps
//! every certificate, every copy of c's disk and every leaked backup key, and tries them all again
//! after each step.

mod model;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use fastrand::Rng;
use harness::{READY_LINE, until};
use integration::{Etcdctl, Machine, WAIT_MAX, eventually};
use jiff::Timestamp;
use tempfile::TempDir;

use self::model::{AccessModel, CertificateOwner, PREFIXES, RotationPhase};
use super::identities::{TlsClient, make_certificate};
use super::leaks::{BackupKey, StolenDisk};
use super::{check_fails, put_and_wait_for_backup, run_for_stderr, three_machines, wait_for_roles};

const USERS: [&str; 3] = ["al", "bo", "cy"];

/// A run takes about a minute.
const STEPS: usize = 60;

type Operation = fn(&mut World);

/// The operations, each with its name and its relative frequency.
const OPERATIONS: [(&str, Operation, usize); 12] = [
    ("issue", World::issue, 4),
    ("sign with openssl", World::sign_with_openssl, 3),
    ("renew", World::renew, 2),
    ("edit a role", World::edit_role, 2),
    ("revoke a serial number", World::revoke_serial, 2),
    ("revoke or delete a user", World::revoke_or_delete_user, 3),
    ("stop or start c", World::toggle_machine, 2),
    ("copy the disk of c", World::steal_disk, 2),
    ("replace c", World::replace_machine, 1),
    ("rotate", World::rotate, 6),
    ("save", World::save, 2),
    ("restore", World::restore, 1),
];

/// The cluster under test, its model, and the files to which the model's indexes refer.
struct World {
    random: Rng,
    model: AccessModel,
    machines: [Machine; 3],
    /// Each certificate, with the directory that holds its files.
    certificates: Vec<(PathBuf, TlsClient)>,
    disks: Vec<StolenDisk>,
    /// The backup encryption keys. All but the last one have leaked.
    keys: Vec<BackupKey>,
    dir: TempDir,
    /// The target of the scheduled backups. Each restore switches to a new one.
    backup_target: String,
}

#[test]
fn access_follows_the_model_with_seed_1() {
    run(1);
}

#[test]
fn access_follows_the_model_with_seed_2() {
    run(2);
}

#[test]
fn access_follows_the_model_with_seed_3() {
    run(3);
}

fn run(seed: u64) {
    let mut world = World::start(seed);
    let choices = Vec::from_iter(OPERATIONS.iter().flat_map(|it| std::iter::repeat_n(it, it.2)));
    for step in 0..STEPS {
        let (name, operation, _) = choices[world.random.usize(..choices.len())];
        println!("{step}: {name}");
        operation(&mut world);
        eventually(WAIT_MAX, "the access of the model", || world.compare_with_model());
    }
}

impl World {
    fn start(seed: u64) -> Self {
        let dir = TempDir::new().expect("there is room");
        let key = BackupKey::generate();
        let scheduled = new_directory(dir.path());
        let target = format!("--backup-target={}", scheduled.display());
        let (machines, _) = three_machines(&[
            "--",
            &target,
            "--backup-interval=1s",
            "--backup-encrypt-to",
            &key.recipient(),
        ]);
        Self {
            random: Rng::with_seed(seed),
            model: AccessModel::default(),
            machines,
            certificates: Vec::new(),
            disks: Vec::new(),
            keys: vec![key],
            backup_target: scheduled.display().to_string(),
            dir,
        }
    }

    fn compare_with_model(&self) -> Result<(), String> {
        for machine in self.machines.iter().filter(|it| it.process.is_some()) {
            for (number, (_, identity)) in self.certificates.iter().enumerate() {
                let found = readable_prefixes(identity, machine);
                let expected = self.model.access(number);
                if found != expected {
                    let what = format!("certificate {number} at {}", machine.name);
                    return Err(format!("{what}: {found:?}, not {expected:?}; {:?}", self.model));
                }
            }
        }
        let [a, ..] = &self.machines;
        for (number, disk) in self.disks.iter().enumerate() {
            if disk.can_get_certificates(a) != self.model.is_disk_valid(number) {
                return Err(format!("disk {number}: {:?}", self.model));
            }
        }
        let leaked = self.keys.iter().take(self.model.retired_key_count());
        for (number, key) in leaked.enumerate() {
            let mut targets = fs::read_dir(self.dir.path()).expect("it exists").flatten();
            if targets.any(|target| key.reveals_ca_key_of(a, &target.path())) {
                return Err(format!("backup key {number} opens the present CA"));
            }
        }
        Ok(())
    }

    fn issue(&mut self) {
        let user = self.any_user();
        let directory = new_directory(self.dir.path());
        let line =
            format!("cert issue {user} --prefix={} --dir={}", PREFIXES[0], directory.display());
        run_for_stderr(&self.etcdctl(), &line);
        self.model.users.entry(user).or_default().insert(PREFIXES[0]);
        self.add_certificate(user, directory);
    }

    /// Signs a certificate outside etcdd, like an operator who also uses the CA with other tools.
    fn sign_with_openssl(&mut self) {
        if self.model.phase != RotationPhase::Idle {
            return;
        }
        let user = self.any_user();
        let directory = new_directory(self.dir.path());
        let [ca, key] = ["ca.crt", "ca.key"].map(|name| self.machines[0].file(name));
        let file = make_certificate(directory.join("own.pem"), user, Some([&ca, &key]), &[]);
        self.certificates.push((directory, TlsClient::from_pem(Some(file))));
        self.model.add_certificate(CertificateOwner::User(user));
    }

    fn renew(&mut self) {
        let Some((number, user)) = self.any_certificate() else { return };
        let (old_dir, identity) = &self.certificates[number];
        let copy = new_directory(self.dir.path());
        if !old_dir.join("ca.crt").exists() {
            return;
        }
        for file in fs::read_dir(old_dir).expect("it exists").flatten() {
            fs::copy(file.path(), copy.join(file.file_name())).expect("it is writable");
        }
        let directory = format!("--dir={}", copy.display());
        match self.etcdctl().try_run(&["cert", "issue", user, "--renew", &directory]) {
            Ok(_) if self.model.revoked.contains(&number) => panic!("{number} is revoked"),
            Ok(output) if output.contains(&identity.serial()) => {}
            Ok(_) => self.add_certificate(user, copy),
            Err(error) => assert!(self.model.access(number).is_none(), "{error}"),
        }
    }

    fn edit_role(&mut self) {
        let user = self.any_user();
        let etcdctl = self.etcdctl();
        let Some(prefixes) = self.model.users.get_mut(user) else { return };
        let Some(role) =
            etcdctl.json(&["user", "get", user])["roles"][0].as_str().map(str::to_owned)
        else {
            return;
        };
        etcdctl.run(&["role", "grant-permission", &role, "readwrite", PREFIXES[1], "--prefix"]);
        prefixes.insert(PREFIXES[1]);
    }

    fn revoke_serial(&mut self) {
        let Some((number, _)) = self.any_certificate() else { return };
        let serial = self.certificates[number].1.serial();
        let etcdctl = self.etcdctl();
        let mistyped =
            format!("{}{}", if serial.starts_with('7') { '6' } else { '7' }, &serial[1..]);
        check_fails(&etcdctl, &format!("cert revoke {mistyped}"), "no known certificate");
        match etcdctl.try_run(&["cert", "revoke", &serial, "-wjson"]) {
            Ok(output) => assert!(output.contains(&serial), "{output}"),
            Err(error) => assert!(error.contains("no known certificate"), "{error}"),
        }
        self.model.revoked.insert(number);
    }

    fn revoke_or_delete_user(&mut self) {
        let user = self.any_user();
        let etcdctl = self.etcdctl();
        if self.random.bool() && self.model.users.remove(user).is_some() {
            etcdctl.run(&["user", "delete", user]);
        } else if let Err(error) = etcdctl.try_run(&["cert", "revoke", user]) {
            assert!(error.contains("unlisted ones are revoked"), "{error}");
        }
        self.model.revoke(CertificateOwner::User(user));
        // Certificate timestamps have a resolution of one second, so wait until later certificates
        // are distinguishable from the revoked ones.
        let second = Timestamp::now().as_second();
        until("the next second", || Timestamp::now().as_second() > second);
    }

    fn toggle_machine(&mut self) {
        match self.machines[2].process.take() {
            Some(running) => drop(running),
            None => self.join(&[2]),
        }
    }

    fn steal_disk(&mut self) {
        let c = &self.machines[2];
        let directory = new_directory(self.dir.path());
        if c.process.is_none() {
            return;
        }
        fs::copy(c.file("root.pem"), directory.join("own.pem")).expect("it is writable");
        self.disks.push(StolenDisk::copy_from(c));
        self.certificates
            .push((directory.clone(), TlsClient::from_pem(Some(directory.join("own.pem")))));
        self.model.add_disk();
    }

    fn replace_machine(&mut self) {
        self.machines[2].stop();
        let status = self.etcdctl().json(&["autopilot", "status"]);
        self.etcdctl().remove_member(status["members"][2]["id"].as_str().expect("c is listed"));
        self.join_replacement();
    }

    fn rotate(&mut self) {
        let etcdctl = self.etcdctl();
        let should_abort = self.random.u8(..5) == 0;
        let step = match (self.model.phase, should_abort) {
            (RotationPhase::Idle, _) => return self.start_rotation(),
            (_, true) => "abort",
            (RotationPhase::Trusting, _) => "reissue",
            (RotationPhase::Reissuing, _) => "finish",
        };
        println!("ca {step}");
        etcdctl.run(&["ca", step, "--force"]);
        self.model.rotate(step);
    }

    fn start_rotation(&mut self) {
        let mut line = "ca start".to_owned();
        let is_lost = self.random.u8(..3) == 0;
        if is_lost {
            self.machines[2].stop();
            line += " --lost-machine=c";
        }
        if self.random.bool() {
            let leaked = Vec::from_iter(self.keys.iter().map(BackupKey::recipient)).join(",");
            self.keys.push(BackupKey::generate());
            line += &format!(" --leaked-backup-key={leaked} --new-backup-key={}", self.recipient());
        }
        if line == "ca start" {
            line += " --nothing-leaked";
        }
        println!("{line}");
        let etcdctl = self.etcdctl();
        eventually(WAIT_MAX, &line, || etcdctl.try_run(&Vec::from_iter(line.split(' '))));
        self.model.start_rotation(self.keys.len() - 1);
        if is_lost {
            self.join_replacement();
        }
        // Simulate an external backup timer that still encrypts to the first key.
        let timer = self.dir.path().join(format!("timer-{}", self.model.backups.len()));
        let first_key = self.keys[0].recipient();
        let saved = etcdctl.try_run(&[
            "backup",
            "save",
            &timer.to_string_lossy(),
            "--encrypt-to",
            &first_key,
        ]);
        match self.keys.len() {
            1 => drop(saved.expect("no key has leaked")),
            _ => assert!(saved.expect_err("the key is replaced").contains("has leaked")),
        }
        self.save();
        put_and_wait_for_backup(&etcdctl, "rotating", &self.backup_target);
    }

    fn save(&mut self) {
        let target = self.path("manual");
        let recipient = self.recipient();
        let save = ["backup", "save", &target, "--new-cluster", "--encrypt-to", &recipient];
        let number = self.etcdctl().json(&save)["number"].as_u64().expect("a number");
        self.model.save(number);
    }

    fn restore(&mut self) {
        let Some(number) = self.random.choice(Vec::from_iter(self.model.backups.keys().copied()))
        else {
            return;
        };
        println!("backup {number}");
        for machine in &mut self.machines {
            fs::remove_dir_all(machine.stop().file("data")).expect("it has data");
        }
        let keys = String::from_iter(self.keys.iter().map(|key| key.private() + "\n"));
        let [target, identity] = ["manual", "identity"].map(|name| self.path(name));
        fs::write(&identity, keys).expect("it is writable");
        self.backup_target = new_directory(self.dir.path()).display().to_string();
        let point = format!("--number={number}");
        let flags = ["--restore", &target, &point, "--identity-file", &identity];
        self.machines[0]
            .init(&[&flags[..], &["--", "--backup-target", &self.backup_target]].concat());
        self.model.restore(number);
        self.join(&[1, 2]);
    }

    /// Joins a new machine at the address of the removed machine c, and saves a backup that
    /// includes the removal.
    fn join_replacement(&mut self) {
        fs::remove_dir_all(self.machines[2].file("")).expect("it was set up");
        self.model.remove_machine();
        self.join(&[2]);
        self.save();
    }

    fn join(&mut self, machines: &[usize]) {
        let token = self.etcdctl().run(&["token", "create"]);
        for at in machines {
            self.machines[*at].spawn(&["join", &token]).wait_for(READY_LINE);
        }
        wait_for_roles(&self.etcdctl(), "a b c", "");
        until("the keys", || {
            self.etcdctl()
                .run(&["ca", "status"])
                .lines()
                .all(|it| !it.contains("has not") && !it.contains("lacks"))
        });
        until("the keys", || self.machines.iter().all(|it| it.file("peer-ca.key").exists()));
    }

    fn add_certificate(&mut self, user: &'static str, directory: PathBuf) {
        let [certificate, key] =
            ["crt", "key"].map(|it| directory.join(format!("client-{user}.{it}")));
        let mut identity = TlsClient::from_pem(None);
        identity.0.own = Some(tls::Pair { certificate, key });
        self.certificates.push((directory, identity));
        self.model.add_certificate(CertificateOwner::User(user));
    }

    fn any_user(&mut self) -> &'static str {
        USERS[self.random.usize(..USERS.len())]
    }

    fn any_certificate(&mut self) -> Option<(usize, &'static str)> {
        self.random.choice(self.model.user_certificates())
    }

    fn etcdctl(&self) -> Etcdctl {
        self.machines[0].etcdctl()
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    fn recipient(&self) -> String {
        self.keys[self.keys.len() - 1].recipient()
    }
}

/// Returns the prefixes that a client can read on a member, or `None` if it cannot connect.
fn readable_prefixes(identity: &TlsClient, machine: &Machine) -> Option<BTreeSet<&'static str>> {
    identity.request(machine, "GET /version", "").ok()?;
    let can_read = |prefix: &&str| {
        let body = format!(r#"{{"key":"{}"}}"#, BASE64_STANDARD.encode(prefix));
        identity.request(machine, "POST /v3/kv/range", &body).is_ok_and(|it| it.starts_with("200"))
    };
    Some(PREFIXES.into_iter().filter(can_read).collect())
}

fn new_directory(parent: &Path) -> PathBuf {
    TempDir::new_in(parent).expect("there is room").keep()
}
