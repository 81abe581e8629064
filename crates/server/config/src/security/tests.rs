//! Tests for the TLS flags.

use std::path::Path;

use tls::{Allowed, Pair};

use super::super::tests::{assert_rejected, config};
use crate::Config;

#[test]
fn tls_is_disabled_by_default() {
    let config = config(&[]);
    assert_eq!(config.clients.tls, tls::Settings::default());
    assert_eq!(config.peers.tls, tls::Settings { checks_addresses: true, ..config.clients.tls });
}

#[test]
fn tls_flags_map_to_client_and_peer_settings() {
    let config = config(&[
        "--cert-file=c.pem",
        "--key-file=c-key.pem",
        "--client-cert-auth",
        "--trusted-ca-file=ca.pem",
        "--client-crl-file=c.crl",
        "--client-cert-allowed-hostname=a,b",
        "--peer-cert-file=p.pem",
        "--peer-key-file=p-key.pem",
        "--peer-client-cert-file=pc.pem",
        "--peer-client-key-file=pc-key.pem",
        "--peer-trusted-ca-file=pca.pem",
        "--peer-crl-file=p.crl",
        "--peer-cert-allowed-cn=x,y",
        "--peer-skip-client-san-verification",
        "--listen-client-urls=https://127.0.0.1:1",
        "--advertise-client-urls=https://a:1",
        "--listen-peer-urls=https://127.0.0.1:2",
    ]);
    let texts = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
    let path = |name: &str| Some(Path::new(name).to_owned());
    let pair = |certificate, key| Pair::of(certificate, key).expect("both files are given");
    let clients = &config.clients.tls;
    assert_eq!(clients.own, pair("c.pem", "c-key.pem"));
    assert!(clients.asks_clients && !clients.checks_addresses);
    assert_eq!((&clients.trusted, &clients.revoked), (&path("ca.pem"), &path("c.crl")));
    assert_eq!(clients.allowed, Allowed::HostNames(texts(&["a", "b"])));
    let peers = &config.peers.tls;
    assert_eq!(peers.own, pair("p.pem", "p-key.pem"));
    assert_eq!(peers.client, pair("pc.pem", "pc-key.pem"));
    assert!(!peers.asks_clients && !peers.checks_addresses);
    assert_eq!((&peers.trusted, &peers.revoked), (&path("pca.pem"), &path("p.crl")));
    assert_eq!(peers.allowed, Allowed::CommonNames(texts(&["x", "y"])));
}

#[test]
fn a_config_file_can_restrict_client_common_names() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join("etcd.yml");
    let section = "client-transport-security: {cert-file: c, key-file: k, allowed-cn: [a, b]}";
    std::fs::write(&path, section).expect("the file is writable");
    let config = config(&["--config-file", path.to_str().expect("the path is UTF-8")]);
    assert_eq!(config.clients.tls.allowed, Allowed::CommonNames(vec!["a".into(), "b".into()]));
}

#[test]
fn invalid_settings_get_etcds_errors() {
    assert_rejected(&[
        (&["--cert-file=a.pem"], "KeyFile and CertFile must both be present[key: , cert: a.pem]"),
        (
            &["--peer-client-key-file=a.pem"],
            "ClientKeyFile and ClientCertFile must both be present or both absent: key: a.pem, \
             cert: ]",
        ),
        (
            &[
                "--peer-cert-file=a",
                "--peer-key-file=b",
                "--peer-cert-allowed-cn=x",
                "--peer-cert-allowed-hostname=y,z",
            ],
            "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[\"x\"], \
             hostnames=[\"y\" \"z\"])",
        ),
        (
            &["--tls-max-version=TLS1.4"],
            "unexpected TLS version \"TLS1.4\" (must be one of: TLS1.2, TLS1.3)",
        ),
        (&["--cipher-suites=a,b"], "unexpected TLS cipher suite \"a\""),
        (
            &["--auto-tls", "--self-signed-cert-validity=0"],
            "selfSignedCertValidity is invalid,it should be greater than 0",
        ),
    ]);
}

#[test]
fn peer_tls_flags_without_a_certificate_are_accepted_as_in_etcd() {
    let names = ["--peer-cert-allowed-cn=x", "--peer-cert-allowed-hostname=y"];
    assert_eq!(config(&names).peers.tls.allowed, Allowed::All);
    let automatic = ["--listen-peer-urls=https://127.0.0.1:2", "--peer-auto-tls"];
    assert!(Config::from_flags(automatic).is_ok());
}
