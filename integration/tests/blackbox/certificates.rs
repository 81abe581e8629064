//! Tests the certificates that common tools create by default. Each is tried with etcd 3.7 and the
//! server under test, and with upstream `etcdctl` and etcdd's. All combinations must agree on
//! whether it is accepted.
//!
//! `openssl` creates all certificates, with the extensions that the respective tool writes.

use std::fs;
use std::process::Command;
use std::time::Duration;

use harness::{client_tls_flags, loopback_ip, member_tls_flags};
use integration::{Cluster, Etcdctl, Server, Tools, WAIT_MAX, eventually, succeed};
use tempfile::TempDir;

use crate::secured::wait_for_tls_error;

const EC: &[&str] = &["EC", "ec_paramgen_curve:P-256"];
const P521: &[&str] = &["EC", "ec_paramgen_curve:P-521"];
const RSA: &[&str] = &["RSA", "rsa_keygen_bits:2048"];
const RSA_1024: &[&str] = &["RSA", "rsa_keygen_bits:1024"];
const ED25519: &[&str] = &["ED25519"];

/// The log message of a member that rejects a client's certificate.
const REJECTED: &str = "rejected connection on client endpoint";

/// A kind of certificate, and whether etcd accepts it.
struct CertificateCase {
    /// The tool or command that creates such certificates.
    tool: &'static str,
    key: &'static [&'static str],
    /// The subject, in the syntax of `openssl -subj`.
    subject: &'static str,
    /// The extensions, as lines of an OpenSSL configuration. `$hosts` is replaced by the SANs of
    /// the members.
    extensions: &'static str,
    /// Additional flags for `openssl x509`.
    flags: &'static [&'static str],
    /// The error that both servers log when they reject the certificate; `None` if it is accepted.
    rejection: Option<&'static str>,
}

const DEFAULT_CASE: CertificateCase = CertificateCase {
    tool: "",
    key: RSA,
    subject: "/CN=client",
    extensions: "",
    flags: &[],
    rejection: None,
};

const WRONG_USAGE: Option<&str> = Some(
    "tls: failed to verify certificate: x509: certificate specifies an incompatible key usage",
);

/// The client certificates to test.
const CLIENTS: &[CertificateCase] = &[
    // OpenSSL before 3.2 creates an X.509 version 1 certificate here.
    CertificateCase { tool: "openssl x509 -req", ..DEFAULT_CASE },
    CertificateCase { tool: "openssl, P-521", key: P521, ..DEFAULT_CASE },
    CertificateCase { tool: "openssl, RSA with 1024 bits", key: RSA_1024, ..DEFAULT_CASE },
    CertificateCase { tool: "openssl, Ed25519", key: ED25519, ..DEFAULT_CASE },
    CertificateCase {
        tool: "easy-rsa build-client-full",
        extensions: "basicConstraints=CA:FALSE\nsubjectKeyIdentifier=hash\n\
                     authorityKeyIdentifier=keyid,issuer:always\nextendedKeyUsage=clientAuth\n\
                     keyUsage=digitalSignature",
        ..DEFAULT_CASE
    },
    CertificateCase {
        tool: "easy-rsa build-server-full",
        extensions: "basicConstraints=CA:FALSE\nsubjectKeyIdentifier=hash\n\
                     authorityKeyIdentifier=keyid,issuer:always\nextendedKeyUsage=serverAuth\n\
                     keyUsage=digitalSignature,keyEncipherment",
        rejection: WRONG_USAGE,
        ..DEFAULT_CASE
    },
    CertificateCase {
        tool: "cfssl gencert, with etcd's profile for peers",
        key: EC,
        extensions: "keyUsage=critical,digitalSignature,keyEncipherment\n\
                     extendedKeyUsage=serverAuth,clientAuth\nbasicConstraints=critical,CA:FALSE\n\
                     subjectKeyIdentifier=hash\nauthorityKeyIdentifier=keyid\n$hosts",
        ..DEFAULT_CASE
    },
    CertificateCase {
        tool: "cfssl gencert, without a profile",
        key: EC,
        extensions: "keyUsage=critical,digitalSignature,keyEncipherment\n\
                     extendedKeyUsage=serverAuth\nbasicConstraints=critical,CA:FALSE\n\
                     subjectKeyIdentifier=hash\nauthorityKeyIdentifier=keyid",
        rejection: WRONG_USAGE,
        ..DEFAULT_CASE
    },
    CertificateCase {
        tool: "step ca certificate",
        key: EC,
        extensions: "keyUsage=critical,digitalSignature\nextendedKeyUsage=serverAuth,clientAuth\n\
                     subjectKeyIdentifier=hash\nauthorityKeyIdentifier=keyid\n$hosts\n\
                     1.3.6.1.4.1.37476.9000.64.1=ASN1:UTF8String:admin",
        ..DEFAULT_CASE
    },
    CertificateCase {
        tool: "cert-manager, without a common name",
        subject: "/",
        extensions: "keyUsage=critical,digitalSignature,keyEncipherment\n\
                     basicConstraints=critical,CA:FALSE\nauthorityKeyIdentifier=keyid\n\
                     subjectAltName=critical,DNS:client.example",
        ..DEFAULT_CASE
    },
    CertificateCase {
        tool: "openssl, with an unknown critical extension",
        extensions: "1.2.3.4=critical,ASN1:NULL",
        rejection: Some("tls: failed to verify certificate: x509: unhandled critical extension"),
        ..DEFAULT_CASE
    },
    CertificateCase {
        tool: "openssl x509 -req -sha1",
        flags: &["-sha1"],
        rejection: Some(
            "tls: failed to verify certificate: x509: certificate signed by unknown authority \
             (possibly because of \\\"x509: cannot verify signature: insecure algorithm \
             SHA1-RSA\\\" while trying to verify candidate authority certificate \\\"an \
             authority\\\")",
        ),
        ..DEFAULT_CASE
    },
];

/// The server certificates to test.
const SERVERS: &[CertificateCase] = &[
    CertificateCase { tool: "openssl, with hosts", extensions: "$hosts", ..DEFAULT_CASE },
    CertificateCase { tool: "openssl, P-521", key: P521, extensions: "$hosts", ..DEFAULT_CASE },
    CertificateCase {
        tool: "openssl, RSA with 1024 bits",
        key: RSA_1024,
        extensions: "$hosts",
        ..DEFAULT_CASE
    },
    CertificateCase {
        tool: "openssl x509 -req",
        rejection: Some("x509: cannot validate certificate"),
        ..DEFAULT_CASE
    },
    CertificateCase {
        tool: "openssl, for clients only",
        extensions: "extendedKeyUsage=clientAuth\n$hosts",
        rejection: Some("x509: certificate specifies an incompatible key usage"),
        ..DEFAULT_CASE
    },
];

/// A temporary directory with a CA and the certificates that it has signed.
struct CertificateDir(TempDir);

impl CertificateDir {
    fn new() -> Self {
        let files = Self(TempDir::with_prefix("etcdd-certificates-").expect("a temporary folder"));
        files.self_sign("ca", "/CN=an authority", &[]);
        files
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    fn openssl(&self, arguments: &[&str]) {
        succeed(
            Command::new(harness::installed("bin/openssl"))
                .args(arguments)
                .current_dir(self.0.path()),
        );
    }

    /// Creates `<name>.pem` and its key with `openssl req -x509`. By default this makes a
    /// self-signed CA.
    fn self_sign(&self, name: &str, subject: &str, flags: &[&str]) {
        let key = format!("{name}-key.pem");
        let out = format!("{name}.pem");
        let usual = ["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2"];
        let named = ["-subj", subject, "-keyout", &key, "-out", &out];
        self.openssl(&[&usual[..], &named, flags].concat());
    }

    /// Creates `<name>.pem` and its key, signed by the CA.
    fn certify(&self, name: &str, case: &CertificateCase) {
        let key = format!("{name}-key.pem");
        let out = format!("{name}.pem");
        let (algorithm, options) = case.key.split_first().expect("a key has an algorithm");
        let mut generate = vec!["genpkey", "-algorithm", algorithm, "-out", &key];
        generate.extend(options.iter().flat_map(|option| ["-pkeyopt", *option]));
        self.openssl(&generate);
        self.openssl(&["req", "-new", "-key", &key, "-subj", case.subject, "-out", "request.pem"]);
        let sign = ["x509", "-req", "-in", "request.pem", "-CA", "ca.pem", "-CAkey", "ca-key.pem"];
        let mut sign = [&sign[..], &["-CAcreateserial", "-days", "2", "-out", &out]].concat();
        if !case.extensions.is_empty() {
            let extensions = case.extensions.replace("$hosts", &san_extension());
            fs::write(self.path("extensions"), extensions).expect("the file can be written");
            sign.extend(["-extfile", "extensions"]);
        }
        sign.extend(case.flags);
        self.openssl(&sign);
    }

    /// Returns the `etcdctl` flags for using this client certificate.
    fn client_flags(&self, name: &str) -> Vec<String> {
        client_tls_flags(self.0.path(), name)
    }
}

/// Returns the SAN extension that covers all members that this process starts.
fn san_extension() -> String {
    format!("subjectAltName=DNS:localhost,IP:127.0.0.1,IP:{}", loopback_ip())
}

/// Returns etcd 3.7 and the server under test.
fn servers() -> [Server; 2] {
    [Server::at(Tools::installed().etcd_3_7()), Server::under_test().clone()]
}

/// Returns upstream `etcdctl`, and etcdd's from the same build as the server under test.
fn clients(cluster: &Cluster) -> [Etcdctl; 2] {
    [cluster.etcdctl("3.5.1"), cluster.own_etcdctl()]
}

/// Starts a member that uses the certificate `member`. The test may replace the file while the
/// member runs.
fn start(server: &Server, files: &CertificateDir, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare_secured(server, 1, flags);
    let member = &mut cluster.members[0];
    files.certify("member", &SERVERS[0]);
    for flag in member_tls_flags(files.0.path(), "member") {
        member.add_flag(flag);
    }
    cluster.start_all();
    cluster
}

/// Reads a key. The timeout is short if the certificate should be rejected, because the client then
/// retries until the timeout.
fn try_get(ctl: &Etcdctl, flags: &[String], case: &CertificateCase) -> Result<String, String> {
    let timeout = if case.rejection.is_some() { "1s" } else { "15s" };
    let ctl = Etcdctl { flags: flags.to_vec(), ..ctl.clone() };
    ctl.try_run(&[&format!("--command-timeout={timeout}"), "get", "k"])
}

#[test]
fn client_certificates_are_accepted_and_rejected_as_in_etcd() {
    let files = CertificateDir::new();
    for (number, case) in CLIENTS.iter().enumerate() {
        files.certify(&format!("client{number}"), case);
    }
    for server in servers() {
        let mut cluster = start(&server, &files, &[]);
        for (number, case) in CLIENTS.iter().enumerate() {
            let flags = files.client_flags(&format!("client{number}"));
            for ctl in clients(&cluster) {
                let result = try_get(&ctl, &flags, case);
                let context = (case.tool, &ctl.path, &server.path);
                assert_eq!(result.is_ok(), case.rejection.is_none(), "{context:?}: {result:?}");
            }
            if let Some(why) = case.rejection {
                let why = format!("\"error\":\"{why}\"");
                // On a slow machine, the commands can time out before their handshakes.
                let line = eventually(WAIT_MAX, case.tool, || {
                    let logged = cluster.members[0].process().wait_for_line(&why, Duration::ZERO);
                    logged.inspect_err(|_| drop(try_get(&clients(&cluster)[0], &flags, case)))
                });
                assert!(line.contains(REJECTED), "{line}");
                if server.is_etcdd() {
                    assert!(line.contains("\"subject\":\"CN=client\""), "{line}");
                }
            }
        }
    }
    println!("{} kinds of certificates, two servers, two clients", CLIENTS.len());
}

#[test]
fn server_certificates_are_accepted_and_rejected_as_in_etcd() {
    let files = CertificateDir::new();
    files.certify("client", &DEFAULT_CASE);
    let client = files.client_flags("client");
    for server in servers() {
        let cluster = start(&server, &files, &[]);
        for (number, case) in SERVERS.iter().enumerate() {
            // Both servers reload their certificate for each connection. They start with the first
            // case, because etcd exits if its files are incomplete at startup.
            if number > 0 {
                files.certify("member", case);
            }
            for ctl in clients(&cluster) {
                println!("{:?}", (case.tool, &ctl.path, &server.path));
                match case.rejection {
                    Some(why) => wait_for_tls_error(&ctl, &client, &["get", "k"], why),
                    None => try_get(&ctl, &client, case).expect("the certificate is trusted"),
                };
            }
        }
    }
    println!("{} kinds of certificates, two servers, two clients", SERVERS.len());
}

#[test]
fn one_self_signed_certificate_works_for_all_members_and_clients() {
    let files = CertificateDir::new();
    let server = Server::under_test();
    let mut cluster = Cluster::prepare_secured(server, 3, &[]);
    files.self_sign("ca", "/CN=one for all", &["-addext", &san_extension()]);
    for member in &mut cluster.members {
        for flag in member_tls_flags(files.0.path(), "ca") {
            member.add_flag(flag);
        }
    }
    cluster.start_all();
    for ctl in clients(&cluster) {
        let found = try_get(&ctl, &files.client_flags("ca"), &DEFAULT_CASE);
        assert_eq!(found.as_deref(), Ok(""), "{}", ctl.path.display());
    }
    println!("one self-signed certificate for three members and their clients");
}

#[test]
fn cipher_suites_that_only_etcd_supports_are_ignored() {
    let files = CertificateDir::new();
    files.certify("client", &DEFAULT_CASE);
    let cbc = "TLS_RSA_WITH_AES_128_CBC_SHA";
    let gcm = "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256";
    let flags = [&*format!("--cipher-suites={cbc},{gcm}"), "--tls-max-version=TLS1.2"];
    for server in servers() {
        let mut cluster = start(&server, &files, &flags);
        for ctl in clients(&cluster) {
            let served = try_get(&ctl, &files.client_flags("client"), &DEFAULT_CASE);
            served.expect("both servers support the GCM suite");
        }
        if server.is_etcdd() {
            cluster.members[0].wait_for_log(&["ignoring TLS cipher suites", cbc]);
        }
    }
    println!("--cipher-suites with CBC and GCM");
}
