//! Unpacks the release archive that `cargo xtask dist` builds, and runs its systemd unit as a
//! three-member cluster.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::{client_tls_flags, loopback_ip};
use integration::{Etcdctl, Server, Tools, WAIT_MAX, eventually, free_address, succeed};
use tempfile::TempDir;
use tls::authority::{Authority, Subject};

use crate::service::{NotifySocket, Service, Unit};

/// The files in the archive, relative to its top directory, except those in `docs`.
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

/// Builds an archive from the binaries under test, unpacks it and checks its contents. Returns the
/// unpacked directory.
fn build_and_unpack(into: &Path) -> PathBuf {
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
    let directory = name.strip_suffix(".tar.gz").expect("the archive is compressed");
    assert!(directory.starts_with("etcdd-v") && directory.contains("-linux-"), "{directory}");
    let listed = succeed(Command::new("tar").arg("-tzf").arg(archive));
    let prefix = format!("{directory}/");
    let listed = listed.lines().filter_map(|line| line.strip_prefix(&prefix));
    let is_listed =
        |path: &&str| !path.is_empty() && !path.ends_with('/') && !path.starts_with("docs/");
    let files: Vec<&str> = listed.filter(is_listed).collect();
    assert_eq!(files, CONTENTS);
    succeed(Command::new("tar").arg("-C").arg(into).arg("-xzf").arg(archive));
    let docs = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs");
    succeed(
        Command::new("diff").args(["--recursive", docs]).arg(into.join(directory).join("docs")),
    );
    into.join(directory)
}

/// The name and the URLs of a member.
struct MemberUrls {
    name: &'static str,
    client_url: String,
    peer_url: String,
}

impl MemberUrls {
    fn new(name: &'static str, scheme: &str) -> Self {
        let url = || format!("{scheme}://{}", free_address());
        Self { name, client_url: url(), peer_url: url() }
    }

    fn unit(&self, sample: &Unit, cluster: &str, directory: &Path) -> Unit {
        sample
            .clone()
            .override_env("ETCD_NAME", self.name)
            .override_env("ETCD_DATA_DIR", &path_to_string(&directory.join(self.name)))
            .override_env("ETCD_LISTEN_CLIENT_URLS", &self.client_url)
            .override_env("ETCD_ADVERTISE_CLIENT_URLS", &self.client_url)
            .override_env("ETCD_LISTEN_PEER_URLS", &self.peer_url)
            .override_env("ETCD_INITIAL_ADVERTISE_PEER_URLS", &self.peer_url)
            .override_env("ETCD_INITIAL_CLUSTER", cluster)
    }
}

fn path_to_string(path: &Path) -> String {
    path.to_str().expect("temporary paths are UTF-8").to_owned()
}

/// A directory with the certificates of a CA, of each member and of a client.
struct Certificates(PathBuf);

impl Certificates {
    fn make(directory: &Path, members: &[MemberUrls]) -> Self {
        let ca = Authority::new("the cluster's");
        fs::write(directory.join("ca.pem"), ca.certificate()).expect("the file can be written");
        ca.certify(Subject::here("client")).write(directory, "client");
        for member in members {
            // The source address of the member's outgoing connections, and the address on which it
            // listens.
            let hosts = ["127.0.0.1", &loopback_ip()];
            let subject = Subject { hosts: &hosts, ..Subject::here(member.name) };
            ca.certify(subject).write(directory, member.name);
        }
        Self(directory.to_owned())
    }

    fn file(&self, name: &str) -> String {
        path_to_string(&self.0.join(name))
    }

    /// Makes a member use its certificate, and require certificates from clients and peers.
    fn secure(&self, unit: Unit, member: &MemberUrls) -> Unit {
        ["", "PEER_"].iter().fold(unit, |unit, side| {
            unit.add_env(
                &format!("ETCD_{side}CERT_FILE"),
                &self.file(&format!("{}.pem", member.name)),
            )
            .add_env(
                &format!("ETCD_{side}KEY_FILE"),
                &self.file(&format!("{}-key.pem", member.name)),
            )
            .add_env(&format!("ETCD_{side}TRUSTED_CA_FILE"), &self.file("ca.pem"))
            .add_env(&format!("ETCD_{side}CLIENT_CERT_AUTH"), "true")
        })
    }
}

#[test]
fn services_from_the_archive_survive_a_rolling_restart_with_and_without_tls() {
    let directory = TempDir::with_prefix("etcdd-packaging-").expect("a temporary folder");
    let bin_dir = build_and_unpack(directory.path());
    let members = ["a", "b", "c"].map(|name| MemberUrls::new(name, "http"));
    check_rolling_restart(directory.path(), &bin_dir, &members, None);
    check_rolling_restart_with_tls(&bin_dir);
    succeed(Command::new(bin_dir.join("etcdutl")).arg("version"));
    for binary in ["etcdctl", "etcdutl"] {
        let script = bin_dir.join(format!("completions/{binary}.bash"));
        succeed(Command::new("bash").arg("-n").arg(script));
    }
    let read = |name: &str| fs::read_to_string(bin_dir.join(name)).expect("the file is text");
    assert!(read("man/man1/etcdctl.1").contains(".SS \"etcdctl lease keep-alive\"\n"));
    for name in ["\naws-lc-sys v", "\npreact: ", "Microsoft Corporation, Daan Leijen"] {
        assert!(read("THIRD-PARTY-LICENSES").contains(name), "{name}");
    }
    let mut check = Command::new("sha256sum");
    let checked =
        succeed(check.args(["-c", "SHA256SUMS"]).current_dir(directory.path().join("made")));
    assert!(checked.lines().count() == 2 && checked.contains("-debug.tar.gz: OK"), "{checked}");
    // Guides for etcd install its binaries like this, and their units call `etcd`.
    succeed(
        Command::new("sh").args(["-c", "mkdir ../bin && mv etcd* ../bin"]).current_dir(&bin_dir),
    );
    let version = succeed(Command::new(directory.path().join("bin/etcd")).arg("--version"));
    assert!(version.contains("Git SHA: etcdd-"), "{version}");
}

/// Runs the rolling restart with TLS, as in production: each member has a certificate, and clients
/// without one are rejected.
fn check_rolling_restart_with_tls(bin_dir: &Path) {
    let directory = TempDir::with_prefix("etcdd-packaging-").expect("a temporary folder");
    let members = ["a", "b", "c"].map(|name| MemberUrls::new(name, "https"));
    let certificates = Certificates::make(directory.path(), &members);
    check_rolling_restart(directory.path(), bin_dir, &members, Some(&certificates));
}

/// Runs three members as services. Stops each of them, writes to the others, and checks that it
/// catches up after its restart. etcd's `etcdctl` and ours read each other's writes.
fn check_rolling_restart(
    directory: &Path,
    bin_dir: &Path,
    members: &[MemberUrls; 3],
    certificates: Option<&Certificates>,
) {
    let sample = Unit::read(&bin_dir.join("etcdd.service"), &bin_dir.join("etcdd.conf"));
    let listing = |member: &MemberUrls| format!("{}={}", member.name, member.peer_url);
    let cluster = members.iter().map(listing).collect::<Vec<_>>().join(",");
    let units = members.each_ref().map(|member| {
        let unit = member.unit(&sample, &cluster, directory);
        certificates.map_or_else(|| unit.clone(), |tls| tls.secure(unit.clone(), member))
    });
    let start = |nth: usize, notify: NotifySocket| -> Service {
        units[nth].start(bin_dir, &directory.join(format!("{nth}.log")), notify)
    };
    let notify = |nth: usize| match nth {
        0 => NotifySocket::bind_abstract(&path_to_string(&directory.join("notify"))),
        nth => NotifySocket::bind_path(directory.join(format!("{nth}.notify"))),
    };
    let mut services = [0, 1, 2].map(|nth| start(nth, notify(nth))).into_iter().collect::<Vec<_>>();
    services.iter().for_each(Service::wait_until_ready);

    let endpoints = members.each_ref().map(|member| member.client_url.clone());
    let flags = certificates.map_or_else(Vec::new, |tls| client_tls_flags(&tls.0, "client"));
    let clients = [Tools::installed().etcdctl("3.5.1"), bin_dir.join("etcdctl")]
        .map(|path| Etcdctl { path, endpoints: endpoints.to_vec(), flags: flags.clone() });
    for (nth, member) in members.iter().enumerate() {
        let writer = &clients[nth % 2];
        let reader = &clients[(nth + 1) % 2];
        let (status, notify) = services.remove(0).stop();
        assert!(status.success(), "{} ended with {status}", member.name);
        let others = endpoints.iter().filter(|url| **url != member.client_url);
        let others = others.cloned().collect::<Vec<_>>();
        let key = format!("without-{}", member.name);
        eventually(WAIT_MAX, "a write", || writer.to(&others).try_run(&["put", &key, "3"]));
        let service = start(nth, notify);
        service.wait_until_ready();
        services.push(service);
        // A serializable read is served from the member's own data, so it shows when the member has
        // caught up.
        let returned = reader.to(&endpoints[nth..=nth]);
        let read = ["get", &key, "--print-value-only", "--consistency=s"];
        eventually(WAIT_MAX, "the write that the member missed", || match returned.run(&read) {
            value if value == "3\n" => Ok(()),
            other => Err(format!("{other:?}")),
        });
        clients[0].check_same_data();
    }
    if certificates.is_some() {
        for client in clients {
            let anonymous = Etcdctl { flags: flags[..1].to_vec(), ..client };
            anonymous
                .try_run(&["get", "without-a"])
                .expect_err("a client without a certificate is rejected");
        }
    }
    for service in services {
        let (status, _) = service.stop();
        assert!(status.success(), "{status}");
    }
}
