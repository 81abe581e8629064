use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, NamedGroup, RootCertStore};
use tokio_rustls::TlsConnector;

use super::{BadProtocol, GO_ONLY_SUITES, Protocol, SUITES};
use crate::Acceptor;
use crate::authority::{Authority, Subject};

fn parse(min: &str, max: &str, suites: &[&str]) -> Result<Protocol, BadProtocol> {
    let suites: Vec<String> = suites.iter().map(|name| (*name).to_owned()).collect();
    Protocol::of(min, max, &suites)
}

#[test]
fn min_and_max_select_the_enabled_versions() {
    let versions = |min, max| parse(min, max, &[]).expect("they are fine").versions;
    assert_eq!(versions("TLS1.2", ""), [&TLS13, &TLS12]);
    assert_eq!(versions("", "TLS1.2"), [&TLS12]);
    assert_eq!(versions("TLS1.2", "TLS1.2"), [&TLS12]);
    assert_eq!(versions("TLS1.3", ""), [&TLS13]);
    assert_eq!(versions("", "TLS1.3"), [&TLS13, &TLS12]);
    let has_13 = |max| parse("", max, &[]).expect("they are fine").has_13();
    assert_eq!((has_13("TLS1.2"), has_13("")), (false, true));
}

#[test]
fn configured_suites_apply_to_tls_1_2_and_keep_their_order() {
    let names = ["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"];
    let protocol = parse("TLS1.2", "", &names).expect("they are known");
    assert_eq!(protocol.suites(), [&format!("{}_SHA256", names[0]), names[1]]);
    let provider = protocol.provider();
    let chosen: Vec<String> =
        provider.cipher_suites.iter().map(|suite| format!("{:?}", suite.suite())).collect();
    assert_eq!(
        chosen,
        [
            "TLS13_AES_256_GCM_SHA384",
            "TLS13_AES_128_GCM_SHA256",
            "TLS13_CHACHA20_POLY1305_SHA256",
            "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
            "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
        ]
    );
}

#[test]
fn unsupported_suites_are_ignored_if_a_supported_one_remains() {
    let cbc = "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256";
    let gcm = "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384";
    let protocol = parse("", "", &[cbc, gcm]).expect("one remains");
    assert_eq!((protocol.suites(), protocol.unsupported_suites()), (vec![gcm], &[cbc.into()][..]));
    assert_eq!(parse("", "", &[gcm, "NULL"]), Err(BadProtocol::Suite("NULL".to_owned())));
}

#[test]
fn invalid_versions_and_suites_fail_with_etcds_messages() {
    for (min, max, suites, message) in [
        ("x", "", &[][..], "unexpected TLS version \"x\" (must be one of: TLS1.2, TLS1.3)"),
        ("", "TLS1.1", &[], "unexpected TLS version \"TLS1.1\" (must be one of: TLS1.2, TLS1.3)"),
        ("TLS1.3", "TLS1.2", &[], "min version (TLS1.3) is greater than max version (TLS1.2)"),
        (
            "TLS1.3",
            "",
            &["TLS_AES_128_GCM_SHA256"],
            "cipher suites cannot be configured when only TLS1.3 is enabled",
        ),
        ("TLS1.2", "", &["NULL"], "unexpected TLS cipher suite \"NULL\""),
        (
            "TLS1.2",
            "",
            &["TLS_RSA_WITH_AES_128_CBC_SHA", "TLS_RSA_WITH_RC4_128_SHA"],
            "etcdd supports none of the TLS cipher suites TLS_RSA_WITH_AES_128_CBC_SHA, \
             TLS_RSA_WITH_RC4_128_SHA: name one with ECDHE and GCM or ChaCha20, such as \
             TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
        ),
    ] {
        let error = parse(min, max, suites).expect_err("the choice is invalid").to_string();
        assert_eq!(error, message, "{min} {max} {suites:?}");
    }
}

#[test]
fn supported_and_go_only_suites_are_disjoint() {
    assert!(!SUITES.iter().any(|(name, _)| GO_ONLY_SUITES.contains(name)));
}

#[test]
fn tls_1_2_suites_have_no_record_limit() {
    let suites = &Protocol::default().provider().cipher_suites;
    let mut tls12_limits = suites.iter().filter_map(|suite| match suite {
        rustls::SupportedCipherSuite::Tls12(suite) => Some(suite.common.confidentiality_limit),
        rustls::SupportedCipherSuite::Tls13(_) => None,
    });
    assert!(tls12_limits.clone().count() >= 6);
    assert!(tls12_limits.all(|limit| limit == u64::MAX));
}

#[tokio::test]
async fn a_client_that_offers_only_one_of_gos_groups_connects() {
    let ca = Authority::new("an authority");
    let directory = tempfile::tempdir().unwrap();
    let mut settings = ca.settings(directory.path(), Subject::here("server"));
    settings.trusted = None;
    let acceptor = Acceptor::new(&settings, &[]);
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca.certificate().as_bytes()).unwrap()).unwrap();
    for group in
        [NamedGroup::secp521r1, NamedGroup::secp256r1MLKEM768, NamedGroup::secp384r1MLKEM1024]
    {
        let mut provider = Arc::unwrap_or_clone(Protocol::default().provider());
        provider.kx_groups.retain(|offered| offered.name() == group);
        let builder = ClientConfig::builder_with_provider(Arc::new(provider));
        let builder = builder.with_protocol_versions(&[&TLS13]).expect("the group is supported");
        let config = builder.with_root_certificates(roots.clone()).with_no_client_auth();
        let (client, server) = tokio::io::duplex(64 << 10);
        let connect = TlsConnector::from(Arc::new(config));
        let connect = connect.connect("localhost".try_into().unwrap(), client);
        let (connected, accepted) = tokio::join!(connect, acceptor.accept(server, None));
        assert!(connected.is_ok() && accepted.is_ok(), "{group:?}");
    }
}
