//! Tests which certificates a handshake accepts, and the errors for those that it rejects.

use std::fs;
use std::net::Ipv4Addr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use tls::authority::{Authority, Subject};
use tls::rustls::ProtocolVersion;
use tls::rustls::pki_types::ServerName;
use tls::{Acceptor, Allowed, Connector, Error, Pair, Protocol, Settings};
use tokio::io::{AsyncWriteExt, duplex};

use crate::fixture::{HandshakeResults, TestPki, run_handshake, run_handshake_from};

const ACCEPTED: HandshakeResults = (Ok(()), Ok(()));

fn acceptor(settings: &Settings) -> Acceptor {
    Acceptor::new(settings, &[b"h2", b"http/1.1"])
}

fn connector(settings: &Settings) -> Connector {
    Connector::new(settings, &[b"h2"])
}

async fn handshake(server: &Settings, client: &Settings) -> HandshakeResults {
    run_handshake(&acceptor(server), &connector(client)).await
}

/// Runs a handshake that must fail, and returns the server's error message.
async fn rejection_reason(server: &Settings, client: &Settings) -> String {
    let (server_result, client_result) = handshake(server, client).await;
    client_result.expect_err("the handshake fails");
    server_result.expect_err("the handshake fails").why
}

#[tokio::test]
async fn valid_certificates_are_accepted() {
    let pki = TestPki::new();
    let server = pki.valid_settings("server");
    let client = pki.valid_settings("client");
    assert_eq!(handshake(&server, &client).await, ACCEPTED);
}

#[tokio::test]
async fn clients_need_no_certificate_if_no_ca_is_configured() {
    let pki = TestPki::new();
    let server = Settings { trusted: None, ..pki.valid_settings("server") };
    assert_eq!(handshake(&server, &pki.settings(None)).await, ACCEPTED);
}

#[tokio::test]
async fn invalid_client_certificates_are_rejected_with_a_reason() {
    let pki = TestPki::new();
    let server = pki.valid_settings("server");
    let message = rejection_reason(&server, &pki.settings(None)).await;
    assert_eq!(message, "tls: client didn't provide a certificate");
    let untrusted = Authority::new("another authority").certify(Subject::here("client"));
    let untrusted = untrusted.write(pki.directory(), "stranger");
    let message = rejection_reason(&server, &pki.settings(Some(untrusted))).await;
    assert_eq!(
        message,
        "tls: failed to verify certificate: x509: certificate signed by unknown authority"
    );
    let expired = Subject { is_expired: true, ..Subject::here("client") };
    let expired = pki.settings(Some(pki.issue("old", expired)));
    let message = rejection_reason(&server, &expired).await;
    let expected = "tls: failed to verify certificate: x509: certificate has expired or is not yet \
                    valid: current time ";
    assert!(message.starts_with(expected), "{message}");
}

/// Uses self-signed X.509 v1 certificates, as created by `openssl x509 -req -signkey`. Each file
/// also holds the key. They are valid for thousands of years.
#[tokio::test]
async fn self_signed_v1_client_certificates_are_accepted_as_in_etcd() {
    let pki = TestPki::new();
    for name in ["rsa-1024", "p521"] {
        let file = format!("{}/tests/tls/unusual/{name}.pem", env!("CARGO_MANIFEST_DIR"));
        let own = Pair { certificate: file.clone().into(), key: file.clone().into() };
        // A CA file must not contain the private key.
        let text = fs::read_to_string(&file).expect("the file exists");
        let (certificate, _) = text.split_once("-----BEGIN PRIVATE KEY").expect("both are in it");
        let trusted = pki.write(name, certificate);
        let server = Settings { trusted: Some(trusted), ..pki.valid_settings("server") };
        for version in ["TLS1.2", "TLS1.3"] {
            let protocol = Protocol::of(version, version, &[]).expect("the version exists");
            let client = Settings { protocol, ..pki.settings(Some(own.clone())) };
            assert_eq!(handshake(&server, &client).await, ACCEPTED, "{name} {version}");
            // A server that trusts a different CA rejects the same certificate.
            let (server_result, _) = handshake(&pki.valid_settings("server"), &client).await;
            let why = server_result.expect_err("its authority is unknown").why;
            assert!(why.contains("unknown authority"), "{name} {version}: {why}");
        }
    }
}

#[tokio::test]
async fn a_rejected_client_receives_the_same_alert_as_from_etcd() {
    let pki = TestPki::new();
    let server = pki.valid_settings("server");
    let alert_for = async |server: &Settings, subject| {
        let client = pki.settings(Some(pki.issue("client", subject)));
        let (_, client_result) = handshake(server, &client).await;
        client_result.expect_err("the handshake fails")
    };
    let expired = alert_for(&server, Subject { is_expired: true, ..Subject::here("client") }).await;
    assert_eq!(expired, "remote error: tls: expired certificate");
    let allowed = Allowed::CommonNames(vec!["another".to_owned()]);
    let other = alert_for(&Settings { allowed, ..server }, Subject::here("client")).await;
    assert_eq!(other, "remote error: tls: bad certificate");
}

#[tokio::test]
async fn a_server_certificate_for_another_host_is_rejected() {
    let pki = TestPki::new();
    let client = pki.valid_settings("client");
    let other = Subject { hosts: &["elsewhere.example"], ..Subject::here("server") };
    let server = pki.settings(Some(pki.issue("server", other)));
    let message = rejection_reason(&server, &client).await;
    assert_eq!(message, "remote error: tls: bad certificate");
    let insecure = Settings { trusts_any_server: true, ..client };
    assert_eq!(handshake(&server, &insecure).await, ACCEPTED);
}

#[tokio::test]
async fn revoked_client_and_server_certificates_are_rejected() {
    let pki = TestPki::new();
    let certified = pki.ca.certify(Subject::here("lost"));
    let list = pki.write("revoked.crl", pki.ca.revoke(&[]));
    let server = Settings { revoked: Some(list.clone()), ..pki.valid_settings("server") };
    let revoked_client = pki.settings(Some(certified.write(pki.directory(), "lost")));
    let server_side = acceptor(&server);
    let client_side = connector(&revoked_client);
    assert_eq!(run_handshake(&server_side, &client_side).await, ACCEPTED);

    fs::write(&list, pki.ca.revoke(&[certified.serial])).expect("the file is writable");
    let (server_result, client_result) = run_handshake(&server_side, &client_side).await;
    let rejected = server_result.expect_err("it is revoked");
    assert_eq!(
        rejected.why,
        format!("transport: certificate serial {:04x} revoked", certified.serial)
    );
    assert_eq!(rejected.server_name, "localhost");
    let names = rejected.names.expect("it was read");
    assert_eq!(names.common_name, "lost");
    assert_eq!(names.hosts, ["localhost"]);
    client_result.expect_err("the handshake fails");

    let (server_result, client_result) = handshake(&revoked_client, &server).await;
    server_result.expect_err("the handshake fails");
    client_result.expect_err("the server is revoked");
}

#[tokio::test]
async fn only_allowed_names_are_accepted() {
    let pki = TestPki::new();
    let client = pki.valid_settings("client");
    let with = |allowed| Settings { allowed, ..pki.valid_settings("server") };
    let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
    for allowed in [
        Allowed::CommonNames(names(&["other", "client"])),
        Allowed::HostNames(names(&["elsewhere.example", "localhost"])),
        Allowed::HostNames(names(&["127.0.0.1"])),
    ] {
        let (server_result, _) = handshake(&with(allowed.clone()), &client).await;
        assert_eq!(server_result, Ok(()), "{allowed:?}");
    }
    for allowed in [
        Allowed::CommonNames(names(&["other", "localhost"])),
        Allowed::HostNames(names(&["client", "127.0.0.2"])),
    ] {
        let message = rejection_reason(&with(allowed.clone()), &client).await;
        assert_eq!(message, "client certificate authentication failed", "{allowed:?}");
    }
}

#[tokio::test]
async fn a_certificate_must_be_valid_for_the_clients_address_if_that_is_required() {
    let pki = TestPki::new();
    let server = Settings { checks_addresses: true, ..pki.valid_settings("server") };
    let server = acceptor(&server);
    let with = |hosts| {
        let subject = Subject { hosts, ..Subject::here("client") };
        connector(&pki.settings(Some(pki.issue("client", subject))))
    };
    for (hosts, from, message) in [
        (&["127.0.0.1"][..], [127, 0, 0, 1], None),
        (&["localhost"], [127, 0, 0, 1], None),
        (&[], [10, 0, 0, 1], None),
        (
            &["127.0.0.191"],
            [127, 0, 0, 1],
            Some("x509: certificate is valid for 127.0.0.191, not 127.0.0.1"),
        ),
        (
            &["localhost"],
            [192, 0, 2, 1],
            Some("tls: \"192.0.2.1\" does not match any of DNSNames [\"localhost\"]"),
        ),
    ] {
        let (server_result, _) =
            run_handshake_from(&server, &with(hosts), Ipv4Addr::from(from).into()).await;
        let why = server_result.err().map(|rejected| rejected.why);
        assert_eq!(why.as_deref(), message, "{hosts:?} from {from:?}");
    }
}

#[tokio::test]
async fn changed_files_are_reloaded_and_invalid_ones_are_ignored() {
    let pki = TestPki::new();
    let server = pki.valid_settings("server");
    let client = pki.valid_settings("client");
    let server_side = acceptor(&server);
    let client_side = connector(&client);
    let is_accepted = async || run_handshake(&server_side, &client_side).await == ACCEPTED;
    assert!(is_accepted().await, "all certificates are valid");

    let Settings { own: Some(Pair { key, .. }), .. } = &server else { panic!("it has one") };
    fs::write(key, "no key").expect("the file is writable");
    assert!(is_accepted().await, "the former key is still in use");

    // Rotate the CA. From here on, both sides trust only the new one.
    let next = Authority::new("the next authority");
    next.certify(Subject::here("server")).write(pki.directory(), "server");
    pki.write("ca.pem", next.certificate());
    assert!(!is_accepted().await, "the former authority has signed the client's certificate");
    next.certify(Subject::here("client")).write(pki.directory(), "client");
    assert!(is_accepted().await, "the next authority has signed all certificates");
}

#[tokio::test]
async fn an_anonymous_connector_never_presents_a_common_name() {
    let pki = TestPki::new();
    let allowed = Allowed::CommonNames(vec!["root".to_owned()]);
    let accepts_all = acceptor(&pki.valid_settings("server"));
    let accepts_only_root = acceptor(&Settings { allowed, ..pki.valid_settings("other") });
    let client = pki.settings(Some(pki.issue("client", Subject::here(""))));
    let anonymous = Connector::anonymous(&client, &[b"h2"]);
    assert_eq!(run_handshake(&accepts_all, &anonymous).await, ACCEPTED);

    pki.issue("client", Subject::here("root"));
    assert_eq!(run_handshake(&accepts_only_root, &connector(&client)).await, ACCEPTED);
    assert!(run_handshake(&accepts_only_root, &anonymous).await.0.is_err());
    assert_eq!(
        run_handshake(&accepts_all, &anonymous).await,
        ACCEPTED,
        "the former one is still in use"
    );
    let error = Connector::anonymous(&client, &[]).config().expect_err("it has a name");
    assert!(error.to_string().starts_with("cert has non empty Common Name (root)"), "{error}");
}

#[tokio::test]
async fn only_enabled_versions_are_used() {
    let pki = TestPki::new();
    let with_versions = |min: &str, max: &str| Settings {
        protocol: Protocol::of(min, max, &[]).expect("the versions exist"),
        ..pki.valid_settings("member")
    };
    let old = with_versions("", "TLS1.2");
    let new = with_versions("TLS1.3", "");
    assert_eq!(rejection_reason(&new, &old).await, "tls: client offered only unsupported versions");
    let (client_io, server_io) = duplex(64 << 10);
    let server = acceptor(&with_versions("", ""));
    let client = connector(&old);
    let config = client.config().expect("it can be used");
    let name = ServerName::try_from("localhost").expect("a name");
    let connecting = tokio_rustls::TlsConnector::from(config).connect(name, client_io);
    let (server_result, client_result) = tokio::join!(server.accept(server_io, None), connecting);
    let server_result = server_result.expect("both have TLS 1.2");
    let _ = client_result.expect("both have TLS 1.2");
    let (_, connection) = server_result.get_ref();
    assert_eq!(connection.protocol_version(), Some(ProtocolVersion::TLSv1_2));
    assert_eq!(connection.alpn_protocol(), Some(&b"h2"[..]));
}

#[tokio::test]
async fn plaintext_clients_are_distinguished_from_clients_that_send_nothing() {
    let pki = TestPki::new();
    let server = acceptor(&pki.valid_settings("server"));
    let (mut client_io, server_io) = duplex(1024);
    client_io.write_all(b"GET /health HTTP/1.1\r\n\r\n").await.expect("there is room");
    let rejected = server.accept(server_io, None).await.expect_err("it is no handshake");
    assert_eq!(rejected.why, "tls: first record does not look like a TLS handshake");
    assert!(!rejected.was_silent);
    let (client_io, server_io) = duplex(1024);
    drop(client_io);
    let rejected = server.accept(server_io, None).await.expect_err("it is no handshake");
    assert!(rejected.was_silent, "{rejected:?}");
}

#[tokio::test(start_paused = true)]
async fn a_handshake_without_progress_times_out() {
    let pki = TestPki::new();
    let server = acceptor(&pki.valid_settings("server"));
    let (_client_io, server_io) = duplex(1024);
    let start = tokio::time::Instant::now();
    let rejected = server.accept(server_io, None).await.expect_err("it is no handshake");
    assert_eq!((rejected.why.as_str(), start.elapsed()), ("i/o timeout", tls::HANDSHAKE_TIMEOUT));
}

#[test]
fn load_errors_include_the_file_path() {
    let pki = TestPki::new();
    let good = pki.valid_settings("server");
    let missing = Settings { trusted: Some(pki.path("none.pem")), ..good.clone() };
    let path = pki.path("none.pem").display().to_string();
    let message = |settings: &Settings| {
        acceptor(settings).config().map(drop).expect_err("it cannot be used").to_string()
    };
    assert_eq!(message(&missing), format!("open {path}: no such file or directory"));
    let Some(Pair { certificate, .. }) = good.own.clone() else { panic!("it has one") };
    let other = pki.issue("other", Subject::here("other"));
    let mismatched = Pair { certificate: certificate.clone(), key: other.key };
    let mismatched = Settings { own: Some(mismatched), ..good.clone() };
    let path = certificate.display();
    assert_eq!(message(&mismatched), format!("{path}: tls: private key does not match public key"));
    let no_certificate = Settings { own: None, ..good };
    assert_eq!(acceptor(&no_certificate).config().map(drop), Err(Error::NoCertificate));
}

/// Uses unsupported files of the kinds that OpenSSL and easy-rsa produce.
#[test]
fn unsupported_file_formats_have_helpful_errors() {
    let pki = TestPki::new();
    let own = pki.issue("server", Subject::here("server"));
    let why = |settings: Settings| acceptor(&settings).config().expect_err("it is not usable");
    let key = |text: &str| {
        let own = Pair { key: pki.write("key", text), ..own.clone() };
        why(Settings { own: Some(own), ..pki.valid_settings("server") }).to_string()
    };
    let encrypted = [
        "-----BEGIN ENCRYPTED PRIVATE KEY-----\nMAA=\n-----END ENCRYPTED PRIVATE KEY-----\n",
        "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: DES-EDE3-CBC,00\n\n\
         MAA=\n-----END RSA PRIVATE KEY-----\n",
    ];
    for text in encrypted {
        let message = key(text);
        assert!(message.contains("it is encrypted; remove its passphrase"), "{message}");
    }
    let text = [&own.certificate, &own.key].map(|file| fs::read_to_string(file).expect("it is"));
    let combined = pki.write("both", text.concat());
    let message =
        why(Settings { trusted: Some(combined), ..pki.valid_settings("server") }).to_string();
    assert!(message.contains("it is a PRIVATE KEY"), "{message}");
    // A v1 CRL, which `openssl ca -gencrl` writes with its default configuration.
    let list = pki.write("list", [0x30, 4, 0x30, 2, 0x30, 0]);
    let message = why(Settings { revoked: Some(list), ..pki.valid_settings("server") }).to_string();
    assert!(message.contains("unsupported crl version"), "{message}");
}

/// A key's PEM label may not match its encoding. Go tries all encodings.
#[tokio::test]
async fn keys_are_parsed_regardless_of_their_pem_label() {
    let pki = TestPki::new();
    let server = pki.valid_settings("server");
    let own = server.own.clone().expect("the server has a certificate");
    let text = fs::read_to_string(&own.key).expect("the file exists");
    for label in ["RSA PRIVATE KEY", "EC PRIVATE KEY", "PRIVATE KEY"] {
        let key = pki.write("relabelled", text.replace(" PRIVATE KEY", &format!(" {label}")));
        let own = Pair { key, ..own.clone() };
        let server = Settings { own: Some(own), ..server.clone() };
        assert_eq!(handshake(&server, &pki.valid_settings("client")).await, ACCEPTED, "{label}");
    }
}

#[tokio::test]
async fn every_crl_in_a_pem_file_is_used() {
    let pki = TestPki::new();
    let certified = pki.ca.certify(Subject::here("lost"));
    let lists = [pki.ca.revoke(&[]), pki.ca.revoke(&[certified.serial])].map(|der| {
        format!("-----BEGIN X509 CRL-----\n{}\n-----END X509 CRL-----\n", STANDARD.encode(der))
    });
    let revoked = Some(pki.write("revoked.crl", lists.concat()));
    let server = Settings { revoked, ..pki.valid_settings("server") };
    let client = pki.settings(Some(certified.write(pki.directory(), "lost")));
    assert!(rejection_reason(&server, &client).await.ends_with("revoked"));
}
