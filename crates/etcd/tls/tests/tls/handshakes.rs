//! Which certificates are accepted, and why others are refused.

use std::fs;
use std::net::Ipv4Addr;

use tls::authority::{Authority, Subject};
use tls::rustls::ProtocolVersion;
use tls::rustls::pki_types::ServerName;
use tls::{Acceptor, Allowed, Connector, Error, Pair, Protocol, Settings};
use tokio::io::{AsyncWriteExt, duplex};

use crate::pair::{Outcomes, World, shake, shake_from};

const ACCEPTED: Outcomes = (Ok(()), Ok(()));

fn acceptor(settings: &Settings) -> Acceptor {
    Acceptor::new(settings, &[b"h2", b"http/1.1"])
}

fn connector(settings: &Settings) -> Connector {
    Connector::new(settings, &[b"h2"])
}

async fn handshake(server: &Settings, client: &Settings) -> Outcomes {
    shake(&acceptor(server), &connector(client)).await
}

/// Why the server rejects a client with these settings.
async fn refusal(server: &Settings, client: &Settings) -> String {
    let (served, asked) = handshake(server, client).await;
    asked.expect_err("the handshake fails");
    served.expect_err("the handshake fails").why
}

#[tokio::test]
async fn valid_certificates_are_accepted() {
    let world = World::new();
    let (server, client) = (world.ordinary("server"), world.ordinary("client"));
    assert_eq!(handshake(&server, &client).await, ACCEPTED);
}

#[tokio::test]
async fn clients_need_no_certificate_if_no_authority_is_set() {
    let world = World::new();
    let server = Settings { trusted: None, ..world.ordinary("server") };
    assert_eq!(handshake(&server, &world.settings(None)).await, ACCEPTED);
}

#[tokio::test]
async fn invalid_certificates_of_clients_are_refused_with_the_reason() {
    let world = World::new();
    let server = world.ordinary("server");
    let words = refusal(&server, &world.settings(None)).await;
    assert_eq!(words, "tls: client didn't provide a certificate");
    let stranger = Authority::new("another authority").certify(Subject::here("client"));
    let stranger = stranger.write(world.directory(), "stranger");
    let words = refusal(&server, &world.settings(Some(stranger))).await;
    assert_eq!(
        words,
        "tls: failed to verify certificate: x509: certificate signed by unknown authority"
    );
    let old = Subject { is_expired: true, ..Subject::here("client") };
    let old = world.settings(Some(world.certify("old", old)));
    let words = refusal(&server, &old).await;
    let expected = "tls: failed to verify certificate: x509: certificate has expired or is not yet \
                    valid: current time ";
    assert!(words.starts_with(expected), "{words}");
}

/// Uses self-signed certificates of X.509 version 1, as `openssl x509 -req -signkey` creates them,
/// with their keys. They are valid for thousands of years.
#[tokio::test]
async fn unusual_certificates_of_clients_are_accepted_as_by_etcd() {
    let world = World::new();
    for name in ["rsa-1024", "p521"] {
        let file = format!("{}/tests/tls/unusual/{name}.pem", env!("CARGO_MANIFEST_DIR"));
        let own = Pair { certificate: file.clone().into(), key: file.clone().into() };
        // A file with authorities must not contain the key.
        let text = fs::read_to_string(&file).expect("the file exists");
        let (certificate, _) = text.split_once("-----BEGIN PRIVATE KEY").expect("both are in it");
        let trusted = world.write(name, certificate);
        let server = Settings { trusted: Some(trusted), ..world.ordinary("server") };
        for version in ["TLS1.2", "TLS1.3"] {
            let protocol = Protocol::of(version, version, &[]).expect("the version exists");
            let client = Settings { protocol, ..world.settings(Some(own.clone())) };
            assert_eq!(handshake(&server, &client).await, ACCEPTED, "{name} {version}");
            // A server that trusts another authority refuses the same certificate.
            let (served, _) = handshake(&world.ordinary("server"), &client).await;
            let why = served.expect_err("its authority is unknown").why;
            assert!(why.contains("unknown authority"), "{name} {version}: {why}");
        }
    }
}

#[tokio::test]
async fn the_other_side_gets_the_alert_that_etcd_sends() {
    let world = World::new();
    let server = world.ordinary("server");
    let told = async |server: &Settings, subject| {
        let client = world.settings(Some(world.certify("client", subject)));
        let (_, asked) = handshake(server, &client).await;
        asked.expect_err("the handshake fails")
    };
    let old = told(&server, Subject { is_expired: true, ..Subject::here("client") }).await;
    assert_eq!(old, "remote error: tls: expired certificate");
    let allowed = Allowed::CommonNames(vec!["another".to_owned()]);
    let other = told(&Settings { allowed, ..server }, Subject::here("client")).await;
    assert_eq!(other, "remote error: tls: bad certificate");
}

#[tokio::test]
async fn servers_with_the_wrong_host_are_refused() {
    let world = World::new();
    let client = world.ordinary("client");
    let other = Subject { hosts: &["elsewhere.example"], ..Subject::here("server") };
    let server = world.settings(Some(world.certify("server", other)));
    let words = refusal(&server, &client).await;
    assert_eq!(words, "remote error: tls: bad certificate");
    let trusting = Settings { trusts_any_server: true, ..client };
    assert_eq!(handshake(&server, &trusting).await, ACCEPTED);
}

#[tokio::test]
async fn revoked_certificates_are_refused_on_both_sides() {
    let world = World::new();
    let certified = world.authority.certify(Subject::here("lost"));
    let list = world.write("revoked.crl", world.authority.revoke(&[]));
    let server = Settings { revoked: Some(list.clone()), ..world.ordinary("server") };
    let lost = world.settings(Some(certified.write(world.directory(), "lost")));
    let (keeps, asks) = (acceptor(&server), connector(&lost));
    assert_eq!(shake(&keeps, &asks).await, ACCEPTED);

    fs::write(&list, world.authority.revoke(&[certified.serial])).expect("the file is writable");
    let (served, asked) = shake(&keeps, &asks).await;
    let rejected = served.expect_err("it is revoked");
    assert_eq!(
        rejected.why,
        format!("transport: certificate serial {:04x} revoked", certified.serial)
    );
    assert_eq!(rejected.server_name, "localhost");
    let names = rejected.names.expect("it was read");
    assert_eq!(names.common_name, "lost");
    assert_eq!(names.hosts, ["localhost"]);
    asked.expect_err("the handshake fails");

    let (served, asked) = handshake(&lost, &server).await;
    served.expect_err("the handshake fails");
    asked.expect_err("the server is revoked");
}

#[tokio::test]
async fn only_allowed_names_are_accepted() {
    let world = World::new();
    let client = world.ordinary("client");
    let with = |allowed| Settings { allowed, ..world.ordinary("server") };
    let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
    for allowed in [
        Allowed::CommonNames(names(&["other", "client"])),
        Allowed::HostNames(names(&["elsewhere.example", "localhost"])),
        Allowed::HostNames(names(&["127.0.0.1"])),
    ] {
        let (served, _) = handshake(&with(allowed.clone()), &client).await;
        assert_eq!(served, Ok(()), "{allowed:?}");
    }
    for allowed in [
        Allowed::CommonNames(names(&["other", "localhost"])),
        Allowed::HostNames(names(&["client", "127.0.0.2"])),
    ] {
        let words = refusal(&with(allowed.clone()), &client).await;
        assert_eq!(words, "client certificate authentication failed", "{allowed:?}");
    }
}

#[tokio::test]
async fn a_certificate_must_be_valid_for_the_clients_address_if_that_is_required() {
    let world = World::new();
    let server = Settings { checks_addresses: true, ..world.ordinary("server") };
    let server = acceptor(&server);
    let with = |hosts| {
        let subject = Subject { hosts, ..Subject::here("client") };
        connector(&world.settings(Some(world.certify("client", subject))))
    };
    for (hosts, from, words) in [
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
        let (served, _) = shake_from(&server, &with(hosts), Ipv4Addr::from(from).into()).await;
        let why = served.err().map(|rejected| rejected.why);
        assert_eq!(why.as_deref(), words, "{hosts:?} from {from:?}");
    }
}

#[tokio::test]
async fn certificates_can_be_replaced_and_unusable_ones_are_ignored() {
    let world = World::new();
    let (server, client) = (world.ordinary("server"), world.ordinary("client"));
    let (keeps, asks) = (acceptor(&server), connector(&client));
    let both = async || shake(&keeps, &asks).await == ACCEPTED;
    assert!(both().await, "all certificates are valid");

    let Settings { own: Some(Pair { key, .. }), .. } = &server else { panic!("it has one") };
    fs::write(key, "no key").expect("the file is writable");
    assert!(both().await, "the former key is still in use");

    // Replaces the authority. Both sides trust only the next one from here on.
    let next = Authority::new("the next authority");
    next.certify(Subject::here("server")).write(world.directory(), "server");
    world.write("ca.pem", next.certificate());
    assert!(!both().await, "the former authority has signed the client's certificate");
    next.certify(Subject::here("client")).write(world.directory(), "client");
    assert!(both().await, "the next authority has signed all certificates");
}

#[tokio::test]
async fn an_anonymous_connector_never_presents_a_common_name() {
    let world = World::new();
    let allowed = Allowed::CommonNames(vec!["root".to_owned()]);
    let of_all = acceptor(&world.ordinary("server"));
    let of_root = acceptor(&Settings { allowed, ..world.ordinary("other") });
    let client = world.settings(Some(world.certify("client", Subject::here(""))));
    let anonymous = Connector::anonymous(&client, &[b"h2"]);
    assert_eq!(shake(&of_all, &anonymous).await, ACCEPTED);

    world.certify("client", Subject::here("root"));
    assert_eq!(shake(&of_root, &connector(&client)).await, ACCEPTED);
    assert!(shake(&of_root, &anonymous).await.0.is_err());
    assert_eq!(shake(&of_all, &anonymous).await, ACCEPTED, "the former one is still in use");
    let error = Connector::anonymous(&client, &[]).config().expect_err("it has a name");
    assert!(error.to_string().starts_with("cert has non empty Common Name (root)"), "{error}");
}

#[tokio::test]
async fn only_enabled_versions_are_used() {
    let world = World::new();
    let at_least = |min: &str, max: &str| Settings {
        protocol: Protocol::of(min, max, &[]).expect("the versions exist"),
        ..world.ordinary("member")
    };
    let (old, new) = (at_least("", "TLS1.2"), at_least("TLS1.3", ""));
    assert_eq!(refusal(&new, &old).await, "tls: client offered only unsupported versions");
    let (near, far) = duplex(64 << 10);
    let (server, client) = (acceptor(&at_least("", "")), connector(&old));
    let config = client.config().expect("it can be used");
    let name = ServerName::try_from("localhost").expect("a name");
    let asking = tokio_rustls::TlsConnector::from(config).connect(name, near);
    let (served, asked) = tokio::join!(server.accept(far, None), asking);
    let (served, _) = (served.expect("both have TLS 1.2"), asked.expect("both have TLS 1.2"));
    let (_, connection) = served.get_ref();
    assert_eq!(connection.protocol_version(), Some(ProtocolVersion::TLSv1_2));
    assert_eq!(connection.alpn_protocol(), Some(&b"h2"[..]));
}

#[tokio::test]
async fn clients_without_tls_and_silent_clients_are_distinguished() {
    let world = World::new();
    let server = acceptor(&world.ordinary("server"));
    let (mut near, far) = duplex(1024);
    near.write_all(b"GET /health HTTP/1.1\r\n\r\n").await.expect("there is room");
    let rejected = server.accept(far, None).await.expect_err("it is no handshake");
    assert_eq!(rejected.why, "tls: first record does not look like a TLS handshake");
    assert!(!rejected.was_silent);
    let (near, far) = duplex(1024);
    drop(near);
    let rejected = server.accept(far, None).await.expect_err("it is no handshake");
    assert!(rejected.was_silent, "{rejected:?}");
}

#[tokio::test(start_paused = true)]
async fn a_handshake_without_progress_times_out() {
    let world = World::new();
    let server = acceptor(&world.ordinary("server"));
    let (_near, far) = duplex(1024);
    let begin = tokio::time::Instant::now();
    let rejected = server.accept(far, None).await.expect_err("it is no handshake");
    assert_eq!((rejected.why.as_str(), begin.elapsed()), ("i/o timeout", tls::HANDSHAKE_TIMEOUT));
}

#[test]
fn errors_name_the_unusable_file() {
    let world = World::new();
    let good = world.ordinary("server");
    let missing = Settings { trusted: Some(world.path("none.pem")), ..good.clone() };
    let path = world.path("none.pem").display().to_string();
    let words = |settings: &Settings| {
        acceptor(settings).config().map(drop).expect_err("it cannot be used").to_string()
    };
    assert_eq!(words(&missing), format!("open {path}: no such file or directory"));
    let Some(Pair { certificate, .. }) = good.own.clone() else { panic!("it has one") };
    let other = world.certify("other", Subject::here("other"));
    let apart = Pair { certificate: certificate.clone(), key: other.key };
    let apart = Settings { own: Some(apart), ..good.clone() };
    let path = certificate.display();
    assert_eq!(words(&apart), format!("{path}: tls: private key does not match public key"));
    let nothing = Settings { own: None, ..good };
    assert_eq!(acceptor(&nothing).config().map(drop), Err(Error::NoCertificate));
}

/// Uses files as OpenSSL and easy-rsa write them, of kinds that are not supported.
#[test]
fn unusable_files_are_explained() {
    let world = World::new();
    let own = world.certify("server", Subject::here("server"));
    let why = |settings: Settings| acceptor(&settings).config().expect_err("it is not usable");
    let key = |text: &str| {
        let own = Pair { key: world.write("key", text), ..own.clone() };
        why(Settings { own: Some(own), ..world.ordinary("server") }).to_string()
    };
    let encrypted = [
        "-----BEGIN ENCRYPTED PRIVATE KEY-----\nMAA=\n-----END ENCRYPTED PRIVATE KEY-----\n",
        "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: DES-EDE3-CBC,00\n\n\
         MAA=\n-----END RSA PRIVATE KEY-----\n",
    ];
    for text in encrypted {
        let words = key(text);
        assert!(words.contains("it is encrypted; remove its passphrase"), "{words}");
    }
    let text = [&own.certificate, &own.key].map(|file| fs::read_to_string(file).expect("it is"));
    let both = world.write("both", text.concat());
    let words = why(Settings { trusted: Some(both), ..world.ordinary("server") }).to_string();
    assert!(words.contains("it is a PRIVATE KEY"), "{words}");
    // `openssl ca -gencrl` writes such a list with its default configuration.
    let list = world.write("list", [0x30, 4, 0x30, 2, 0x30, 0]);
    let words = why(Settings { revoked: Some(list), ..world.ordinary("server") }).to_string();
    assert!(words.contains("unsupported crl version"), "{words}");
}

/// The label before a key may name another encoding. Go tries all encodings.
#[tokio::test]
async fn keys_are_read_regardless_of_their_label() {
    let world = World::new();
    let server = world.ordinary("server");
    let own = server.own.clone().expect("the server has a certificate");
    let text = fs::read_to_string(&own.key).expect("the file exists");
    for label in ["RSA PRIVATE KEY", "EC PRIVATE KEY", "PRIVATE KEY"] {
        let key = world.write("relabelled", text.replace(" PRIVATE KEY", &format!(" {label}")));
        let own = Pair { key, ..own.clone() };
        let server = Settings { own: Some(own), ..server.clone() };
        assert_eq!(handshake(&server, &world.ordinary("client")).await, ACCEPTED, "{label}");
    }
}
