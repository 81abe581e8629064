//! Unpacks the archive of `cargo xtask dist`, and runs a cluster of services from it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::{client_tls_flags, own_host};
use integration::{Etcdctl, PATIENCE, Server, Tools, eventually, free_address, succeed};
use tempfile::TempDir;
use tls::authority::{Authority, Subject};

use crate::service::{Notify, Service, Unit};

/// The files of the archive, relative to its folder, without those in `docs`.
const CONTENTS: &[&str] = &[
    "ARCHITECTURE.md",
    "CONTRIBUTING.md",
    "LICENSE",
    "README.md",
    "SECURITY.md",
    "THIRD-PARTY-LICENSES",
    "benches/PROFILE.md",
    "benches/README.md",
    "benches/SCALE.md",
    "benches/etcd.svg",
    "benches/failover.svg",
    "benches/growth.svg",
    "completions/etcdctl.bash",
    "completions/etcdctl.fish",
    "completions/etcdctl.ps1",
    "completions/etcdctl.zsh",
    "completions/etcdutl.bash",
    "completions/etcdutl.fish",
    "completions/etcdutl.ps1",
    "completions/etcdutl.zsh",
    "etcd",
    "etcdctl",
    "etcdd",
    "etcdd.conf",
    "etcdd.service",
    "etcdutl",
    "man/man1/etcdctl.1",
    "man/man1/etcdd.1",
    "man/man1/etcdutl.1",
];

/// Creates an archive of the programs under test, and unpacks it. Returns the unpacked folder.
fn unpacked(into: &Path) -> PathBuf {
    assert!(Server::under_test().is_etcdd(), "only etcdd has this archive");
    let binaries = Server::under_test().path.with_file_name("");
    let made = succeed(
        Command::new(env!("CARGO"))
            .args(["run", "--quiet", "--package", "xtask", "--", "dist"])
            .arg(format!("--binaries={}", binaries.display()))
            .arg(format!("--output={}", into.join("made").display())),
    );
    let archive = Path::new(made.trim());
    let name = archive.file_name().and_then(|name| name.to_str()).expect("the archive has a name");
    let folder = name.strip_suffix(".tar.gz").expect("the archive is compressed");
    assert!(folder.starts_with("etcdd-v") && folder.contains("-linux-"), "{folder}");
    let listed = succeed(Command::new("tar").arg("-tzf").arg(archive));
    let prefix = format!("{folder}/");
    let listed = listed.lines().filter_map(|line| line.strip_prefix(&prefix));
    let is_listed =
        |path: &&str| !path.is_empty() && !path.ends_with('/') && !path.starts_with("docs/");
    let files: Vec<&str> = listed.filter(is_listed).collect();
    assert_eq!(files, CONTENTS);
    succeed(Command::new("tar").arg("-C").arg(into).arg("-xzf").arg(archive));
    let docs = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs");
    succeed(Command::new("diff").args(["--recursive", docs]).arg(into.join(folder).join("docs")));
    into.join(folder)
}

/// The name and the URLs of a member.
struct Seat {
    name: &'static str,
    client_url: String,
    peer_url: String,
}

impl Seat {
    fn new(name: &'static str, scheme: &str) -> Self {
        let url = || format!("{scheme}://{}", free_address());
        Self { name, client_url: url(), peer_url: url() }
    }

    fn unit(&self, sample: &Unit, cluster: &str, folder: &Path) -> Unit {
        sample
            .clone()
            .with("ETCD_NAME", self.name)
            .with("ETCD_DATA_DIR", &text(&folder.join(self.name)))
            .with("ETCD_LISTEN_CLIENT_URLS", &self.client_url)
            .with("ETCD_ADVERTISE_CLIENT_URLS", &self.client_url)
            .with("ETCD_LISTEN_PEER_URLS", &self.peer_url)
            .with("ETCD_INITIAL_ADVERTISE_PEER_URLS", &self.peer_url)
            .with("ETCD_INITIAL_CLUSTER", cluster)
    }
}

fn text(path: &Path) -> String {
    path.to_str().expect("temporary paths are UTF-8").to_owned()
}

/// A folder with the certificates of an authority, of each member and of a client.
struct Certificates(PathBuf);

impl Certificates {
    fn make(folder: &Path, seats: &[Seat]) -> Self {
        let authority = Authority::new("the cluster's");
        fs::write(folder.join("ca.pem"), authority.certificate()).expect("the file can be written");
        authority.certify(Subject::here("client")).write(folder, "client");
        for seat in seats {
            // The address of the member's own connections, and the address on which it listens.
            let hosts = ["127.0.0.1", &own_host()];
            let subject = Subject { hosts: &hosts, ..Subject::here(seat.name) };
            authority.certify(subject).write(folder, seat.name);
        }
        Self(folder.to_owned())
    }

    fn file(&self, name: &str) -> String {
        text(&self.0.join(name))
    }

    /// Makes a member use its certificate, and require certificates from clients and peers.
    fn secure(&self, unit: Unit, seat: &Seat) -> Unit {
        ["", "PEER_"].iter().fold(unit, |unit, side| {
            unit.and(&format!("ETCD_{side}CERT_FILE"), &self.file(&format!("{}.pem", seat.name)))
                .and(&format!("ETCD_{side}KEY_FILE"), &self.file(&format!("{}-key.pem", seat.name)))
                .and(&format!("ETCD_{side}TRUSTED_CA_FILE"), &self.file("ca.pem"))
                .and(&format!("ETCD_{side}CLIENT_CERT_AUTH"), "true")
        })
    }
}

#[test]
fn three_services_from_the_archive_lose_one_and_get_it_back_with_and_without_tls() {
    let folder = TempDir::with_prefix("etcdd-packaging-").expect("a temporary folder");
    let programs = unpacked(folder.path());
    let seats = ["a", "b", "c"].map(|name| Seat::new(name, "http"));
    scenario(folder.path(), &programs, &seats, None);
    with_certificates(&programs);
    succeed(Command::new(programs.join("etcdutl")).arg("version"));
    for program in ["etcdctl", "etcdutl"] {
        let script = programs.join(format!("completions/{program}.bash"));
        succeed(Command::new("bash").arg("-n").arg(script));
    }
    let read = |name: &str| fs::read_to_string(programs.join(name)).expect("the file is text");
    assert!(read("man/man1/etcdctl.1").contains(".SS \"etcdctl lease keep-alive\"\n"));
    for name in ["\naws-lc-sys v", "\npreact: ", "Microsoft Corporation, Daan Leijen"] {
        assert!(read("THIRD-PARTY-LICENSES").contains(name), "{name}");
    }
    let mut check = Command::new("sha256sum");
    let checked = succeed(check.args(["-c", "SHA256SUMS"]).current_dir(folder.path().join("made")));
    assert!(checked.lines().count() == 2 && checked.contains("-debug.tar.gz: OK"), "{checked}");
    // Guides for etcd install its programs like this, and their units call `etcd`.
    succeed(
        Command::new("sh").args(["-c", "mkdir ../bin && mv etcd* ../bin"]).current_dir(&programs),
    );
    let version = succeed(Command::new(folder.path().join("bin/etcd")).arg("--version"));
    assert!(version.contains("Git SHA: etcdd-"), "{version}");
}

/// The same with TLS, as in production: each member has a certificate, and clients without one are
/// rejected.
fn with_certificates(programs: &Path) {
    let folder = TempDir::with_prefix("etcdd-packaging-").expect("a temporary folder");
    let seats = ["a", "b", "c"].map(|name| Seat::new(name, "https"));
    let certificates = Certificates::make(folder.path(), &seats);
    scenario(folder.path(), programs, &seats, Some(&certificates));
}

/// Runs three members as services. Stops each of them, writes to the others, and checks that it
/// catches up after its restart. etcd's `etcdctl` and ours read each other's writes.
fn scenario(
    folder: &Path,
    programs: &Path,
    seats: &[Seat; 3],
    certificates: Option<&Certificates>,
) {
    let sample = Unit::read(&programs.join("etcdd.service"), &programs.join("etcdd.conf"));
    let listing = |seat: &Seat| format!("{}={}", seat.name, seat.peer_url);
    let cluster = seats.iter().map(listing).collect::<Vec<_>>().join(",");
    let units = seats.each_ref().map(|seat| {
        let unit = seat.unit(&sample, &cluster, folder);
        certificates.map_or_else(|| unit.clone(), |them| them.secure(unit.clone(), seat))
    });
    let start = |nth: usize, notify: Notify| -> Service {
        units[nth].start(programs, &folder.join(format!("{nth}.log")), notify)
    };
    let notify = |nth: usize| match nth {
        0 => Notify::abstracted(&text(&folder.join("notify"))),
        nth => Notify::at(folder.join(format!("{nth}.notify"))),
    };
    let mut services = [0, 1, 2].map(|nth| start(nth, notify(nth))).into_iter().collect::<Vec<_>>();
    services.iter().for_each(Service::wait_until_ready);

    let endpoints = seats.each_ref().map(|seat| seat.client_url.clone());
    let flags = certificates.map_or_else(Vec::new, |them| client_tls_flags(&them.0, "client"));
    let clients = [Tools::installed().etcdctl("3.5.1"), programs.join("etcdctl")]
        .map(|path| Etcdctl { path, endpoints: endpoints.to_vec(), flags: flags.clone() });
    for (nth, seat) in seats.iter().enumerate() {
        let (writer, reader) = (&clients[nth % 2], &clients[(nth + 1) % 2]);
        let (status, notify) = services.remove(0).stop();
        assert!(status.success(), "{} ended with {status}", seat.name);
        let others = endpoints.iter().filter(|url| **url != seat.client_url);
        let others = others.cloned().collect::<Vec<_>>();
        let key = format!("without-{}", seat.name);
        eventually(PATIENCE, "a write", || writer.to(&others).attempt(&["put", &key, "3"]));
        let service = start(nth, notify);
        service.wait_until_ready();
        services.push(service);
        // A serializable read is answered from the member's own data, so it shows when the member
        // has caught up.
        let returned = reader.to(&endpoints[nth..=nth]);
        let read = ["get", &key, "--print-value-only", "--consistency=s"];
        eventually(PATIENCE, "the write that the member missed", || match returned.run(&read) {
            value if value == "3\n" => Ok(()),
            other => Err(format!("{other:?}")),
        });
        clients[0].check_same_data();
    }
    if certificates.is_some() {
        for client in clients {
            let stranger = Etcdctl { flags: flags[..1].to_vec(), ..client };
            stranger
                .attempt(&["get", "without-a"])
                .expect_err("a client without a certificate is rejected");
        }
    }
    for service in services {
        let (status, _) = service.stop();
        assert!(status.success(), "{status}");
    }
}
