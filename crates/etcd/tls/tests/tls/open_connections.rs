//! Tests which changes of the CRL file and the CA file close a connection that is already open.

use std::fs;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use futures_util::FutureExt;
use harness::soon;
use tls::authority::{Authority, Certified, Subject};
use tls::rustls::pki_types::CertificateDer;
use tls::rustls::pki_types::pem::PemObject;
use tls::{Acceptor, CloseApproval, Connector, Revocable, RevocationRules, Revocations, Settings};

use crate::fixture::{TestPki, run_handshake};

fn chain(certified: &Certified) -> [CertificateDer<'static>; 1] {
    [CertificateDer::from_pem_slice(certified.certificate.as_bytes()).expect("it is PEM")]
}

fn is_open(connection: &Revocable<()>) -> bool {
    connection.revoked().now_or_never().is_none()
}

/// Returns settings with an empty CRL in the file `crl`.
fn settings_with_crl(pki: &TestPki) -> Settings {
    let revoked = Some(pki.write("crl", pki.ca.revoke(&[])));
    Settings { revoked, ..pki.valid_settings("own") }
}

#[tokio::test]
async fn a_crl_closes_the_incoming_and_outgoing_connections_of_its_certificates() {
    let pki = TestPki::new();
    let settings = settings_with_crl(&pki);
    let acceptor = Acceptor::new(&settings, &[]);
    let connector = Connector::new(&settings, &[]).with_revocations(Some(&Revocations::default()));
    tokio::spawn(acceptor.monitor_trust());
    // This one has expired since its handshake.
    let kept = pki.ca.certify(Subject { is_expired: true, ..Subject::here("kept") });
    let lost = pki.ca.certify(Subject::here("lost"));
    let open = |certified: &Certified| {
        let outgoing = connector.guard((), &chain(certified)).expect("it has revocations");
        [acceptor.revocations().guard((), &chain(certified)), outgoing]
    };
    let kept_connections = open(&kept);
    let lost_connections = open(&lost);
    pki.write("crl", pki.ca.revoke(&[lost.serial]));
    for connection in &lost_connections {
        soon(connection.revoked()).await;
    }
    // The files are checked for new connections too, after the earlier ones.
    for connection in &open(&lost) {
        soon(connection.revoked()).await;
    }
    assert!(kept_connections.iter().all(is_open));
}

#[tokio::test]
async fn a_bundle_closes_the_connections_of_a_missing_ca_unless_their_key_is_spared() {
    let pki = TestPki::new();
    let new_ca = Authority::new("a new authority");
    pki.write("ca.pem", pki.ca.certificate() + &new_ca.certificate());
    let acceptor = Acceptor::new(&pki.valid_settings("own"), &[]);
    tokio::spawn(acceptor.monitor_trust());
    let certificates = [&pki.ca, &pki.ca, &new_ca].map(|ca| chain(&ca.certify(Subject::here("c"))));
    let mut rules = RevocationRules::default();
    let spared_certificate = tls::ParsedCertificate::from_der(&certificates[1][0]).unwrap();
    rules.spared_keys.insert(spared_certificate.public_key());
    acceptor.revocations().set_rules(rules);
    let open = |chain: &[_; 1]| acceptor.revocations().guard((), chain);
    let [old, spared, new] = certificates.each_ref().map(open);
    pki.write("ca.pem", new_ca.certificate());
    soon(old.revoked()).await;
    soon(open(&certificates[0]).revoked()).await;
    assert!(is_open(&spared) && is_open(&new));
}

#[tokio::test(start_paused = true)]
async fn an_unreadable_or_invalid_file_closes_no_connection() {
    let pki = TestPki::new();
    let acceptor = Acceptor::new(&settings_with_crl(&pki), &[]);
    acceptor.config().expect("the files are valid");
    let certified = pki.ca.certify(Subject::here("client"));
    let connection = acceptor.revocations().guard((), &chain(&certified));
    let monitor = || tokio::time::timeout(Duration::from_secs(10), acceptor.monitor_trust());
    for name in ["crl", "ca.pem"] {
        pki.write(name, "");
        monitor().await.expect_err("it never ends");
        fs::remove_file(pki.path(name)).expect("the file exists");
        monitor().await.expect_err("it never ends");
    }
    assert!(is_open(&connection));
}

/// Returns whether a server with these files admits a client with a new certificate from `ca`.
async fn admits(pki: &TestPki, ca: &Authority, bundle: &str, crl: &str) -> Result<bool, String> {
    let client = ca.certify(Subject::here("client")).write(pki.directory(), "client");
    let client = Connector::new(&pki.settings(Some(client)), &[]);
    let trusted = Some(pki.write("bundle", bundle));
    let revoked = Some(pki.write("crl", crl));
    let server = Settings { trusted, revoked, asks_clients: true, ..pki.valid_settings("own") };
    let server = Acceptor::new(&server, &[]);
    server.config().map_err(|error| error.to_string())?;
    Ok(run_handshake(&server, &client).await.0.is_ok())
}

fn pem_crl(ca: &Authority, serials: &[u64]) -> String {
    let content = BASE64_STANDARD.encode(ca.revoke(serials));
    format!("-----BEGIN X509 CRL-----\n{content}\n-----END X509 CRL-----\n")
}

#[tokio::test]
async fn no_block_of_a_bundle_or_a_crl_file_is_skipped() {
    let pki = TestPki::new();
    let other = Authority::new("another authority");
    let layouts: [fn(&str, &str) -> String; 4] = [
        |wanted, rest| format!("\u{feff}{wanted}{rest}"),
        |wanted, rest| format!("{}{wanted}", rest.trim()),
        |wanted, rest| format!("{rest}{}", wanted.replace('\n', "\n\n")),
        |wanted, rest| format!("---BEGIN MANAGED BLOCK---\n\n{wanted}\n{rest}"),
    ];
    let empty_crl = pem_crl(&other, &[]);
    let all_serials = Vec::from_iter(1000..1100);
    for layout in layouts {
        let bundle = layout(&pki.ca.certificate(), &other.certificate());
        assert_eq!(admits(&pki, &pki.ca, &bundle, &empty_crl).await, Ok(true), "{bundle}");
        // As in etcd, a CRL applies to the certificates of all CAs.
        let crl = layout(&pem_crl(&other, &all_serials), &empty_crl);
        assert_eq!(admits(&pki, &pki.ca, &bundle, &crl).await, Ok(false), "{crl}");
    }
}

#[tokio::test]
async fn a_damaged_bundle_does_not_hold_back_a_revocation() {
    let pki = TestPki::new();
    let acceptor = Acceptor::new(&settings_with_crl(&pki), &[]);
    acceptor.config().expect("the files are valid");
    tokio::spawn(acceptor.monitor_trust());
    let lost = pki.ca.certify(Subject::here("lost"));
    let connection = acceptor.revocations().guard((), &chain(&lost));
    pki.write("ca.pem", pki.ca.certificate() + &lost.key);
    pki.write("crl", pki.ca.revoke(&[lost.serial]));
    soon(connection.revoked()).await;
}

#[tokio::test(start_paused = true)]
async fn connections_that_need_an_approval_stay_open_until_it_is_granted() {
    let pki = TestPki::new();
    let (approval, mut requests) = CloseApproval::channel();
    let settings = Settings { close_approval: Some(approval), ..pki.valid_settings("own") };
    let acceptor = Acceptor::new(&settings, &[]);
    let peer = chain(&pki.ca.certify(Subject::here("peer")));
    let connection = acceptor.revocations().guard((), &peer);
    pki.write("ca.pem", Authority::new("a new authority").certificate());
    tokio::spawn(acceptor.monitor_trust());
    for decision in [false, false, true] {
        let request = requests.recv().await.expect("the monitor runs");
        assert!(is_open(&connection));
        request.send(decision).expect("the monitor waits");
    }
    soon(connection.revoked()).await;
}
