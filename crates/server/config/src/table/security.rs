//! Flags for TLS and authentication.

use super::row::{FlagDefinition, flag};
use crate::value::SettingType;

pub(super) const CLIENT_TLS: &[FlagDefinition] = &[
    flag("cert-file", SettingType::Text, "", "server certificate for clients"),
    flag("key-file", SettingType::Text, "", "key for --cert-file"),
    flag("trusted-ca-file", SettingType::Text, "", "CA bundle that verifies client certificates"),
    flag(
        "client-cert-auth",
        SettingType::Bool,
        "false",
        "require client certificates (mTLS); the common name is the user name",
    ),
    flag(
        "client-cert-optional",
        SettingType::Bool,
        "false",
        "while authentication is enabled, allow password logins without a client certificate",
    ),
    flag(
        "client-cert-allowed-hostname",
        SettingType::Text,
        "",
        "accept only client certificates with one of these SANs",
    ),
    flag("client-crl-file", SettingType::Text, "", "certificate revocation list (CRL) for clients"),
    flag("auto-tls", SettingType::Bool, "false", "generate a self-signed server certificate"),
    flag(
        "self-signed-cert-validity",
        SettingType::Uint,
        "1",
        "lifetime of self-signed certificates, in years",
    ),
    flag(
        "tls-min-version",
        SettingType::Text,
        "TLS1.2",
        "minimum TLS version for clients and peers: TLS1.2 or TLS1.3",
    ),
    flag(
        "tls-max-version",
        SettingType::Text,
        "",
        "maximum TLS version for clients and peers: TLS1.2 or TLS1.3",
    ),
    flag(
        "cipher-suites",
        SettingType::Text,
        "",
        "comma-separated TLS cipher suites for clients and peers",
    ),
];

pub(super) const PEER_TLS: &[FlagDefinition] = &[
    flag("peer-cert-file", SettingType::Text, "", "certificate for peers"),
    flag("peer-key-file", SettingType::Text, "", "key for --peer-cert-file"),
    flag(
        "peer-trusted-ca-file",
        SettingType::Text,
        "",
        "CA bundle that verifies peer certificates",
    ),
    flag(
        "peer-client-cert-auth",
        SettingType::Bool,
        "false",
        "require certificates from peers (mTLS)",
    ),
    flag(
        "peer-client-cert-file",
        SettingType::Text,
        "",
        "certificate for outgoing peer connections, if not --peer-cert-file",
    ),
    flag("peer-client-key-file", SettingType::Text, "", "key for --peer-client-cert-file"),
    flag(
        "peer-cert-allowed-cn",
        SettingType::Text,
        "",
        "accept only peer certificates with one of these common names",
    ),
    flag(
        "peer-cert-allowed-hostname",
        SettingType::Text,
        "",
        "accept only peer certificates with one of these SANs",
    ),
    flag(
        "peer-skip-client-san-verification",
        SettingType::Bool,
        "false",
        "do not check a peer's address against the SANs of its certificate",
    ),
    flag("peer-crl-file", SettingType::Text, "", "certificate revocation list (CRL) for peers"),
    flag("peer-auto-tls", SettingType::Bool, "false", "generate a self-signed peer certificate"),
];

pub(super) const AUTH: &[FlagDefinition] = &[
    flag(
        "root-password-file",
        SettingType::Text,
        "",
        "file with a root password; if authentication is disabled at startup, enable it",
    ),
    flag(
        "auth-token",
        SettingType::Text,
        "simple",
        "token type: simple, or jwt,pub-key=FILE,priv-key=FILE,sign-method=RS256,ttl=10m",
    ),
    flag(
        "auth-token-ttl",
        SettingType::Uint,
        "300",
        "seconds until an unused simple token expires",
    ),
    flag(
        "bcrypt-cost",
        SettingType::Uint,
        "10",
        "cost of password hashes, from 4 to 31; other values mean 10",
    ),
    flag(
        "cors",
        SettingType::Origins,
        "",
        "comma-separated origins whose web pages may send requests; * for all",
    ),
    flag("host-whitelist", SettingType::Text, "*", "allowed Host headers for HTTP without TLS"),
];
