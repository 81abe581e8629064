//! Tests logging in to PostgreSQL with passwords and TLS.

use std::fs;

use harness::postgres::{PASSWORD, Postgres, ServerTls, without_password};
use journal::{FaultKind, Journal};
use journal_postgres::Database;
use tls::authority::{Authority, Subject};

use crate::open;

/// Returns whether the server accepts a login with these URL parameters. Any fault must be of kind
/// `Refused`.
fn accepts(server: &Postgres, query: &str) -> bool {
    let query = query.replace("DIR", &server.data_dir().to_string_lossy());
    let fault = open(&format!("{}?{query}", server.url()), "a").head().err();
    assert!(fault.iter().all(|fault| fault.kind == FaultKind::Refused), "{query}: {fault:?}");
    fault.is_none()
}

#[test]
fn the_password_file_is_reread_on_connect_and_the_password_is_never_printed() {
    let server = Postgres::start();
    let temp_dir = tempfile::tempdir().unwrap();
    let file = temp_dir.path().join("password");
    fs::write(&file, format!("{PASSWORD}-old")).unwrap();
    let url = without_password(&server.url());
    let mut journal = Database::new(&url, "a", Some(&file)).unwrap().open();
    let fault = journal.head().unwrap_err();
    assert_eq!(fault.kind, FaultKind::Refused);
    fs::write(&file, format!("{PASSWORD}\r\n")).unwrap();
    assert_eq!(journal.head(), Ok(None));

    let database = Database::new(&server.url(), "a", None).unwrap();
    assert_eq!(database.to_string(), url);
    let texts = format!("{fault:?} {database:?} {:?}", database.open());
    assert!(!texts.contains(PASSWORD), "{texts}");
}

#[test]
fn a_server_without_tls_is_used_only_if_the_mode_allows_it() {
    let server = Postgres::start();
    for mode in ["disable", "allow", "prefer"] {
        assert!(accepts(&server, &format!("sslmode={mode}")), "{mode}");
    }
    assert!(!accepts(&server, "sslmode=require"));
    assert!(!accepts(&server, "channel_binding=require"));
}

#[test]
fn each_sslmode_verifies_what_libpq_verifies() {
    let mut server = Postgres::start_with(ServerTls::Required, &[]);
    let other = Authority::new("other");
    fs::write(server.data_dir().join("other.pem"), other.certificate()).unwrap();
    let cases = [
        ("sslmode=disable", false),
        ("sslmode=allow", true),
        ("sslmode=prefer", true),
        ("sslmode=require&channel_binding=require", true),
        ("sslmode=require&sslrootcert=DIR/other.pem", false),
        ("sslmode=verify-ca&sslrootcert=DIR/other.pem", false),
        ("sslmode=verify-full&sslrootcert=DIR/ca.pem", true),
        ("sslmode=verify-full", false),
    ];
    for (query, expected) in cases {
        assert_eq!(accepts(&server, query), expected, "{query}");
    }

    let elsewhere = Subject { hosts: &["elsewhere.example"], ..Subject::here("server") };
    other.certify(elsewhere).write(&server.data_dir(), "server");
    server.restart();
    assert!(accepts(&server, "sslmode=verify-ca&sslrootcert=DIR/other.pem"));
    assert!(!accepts(&server, "sslmode=verify-full&sslrootcert=DIR/other.pem"));
}

#[test]
fn a_client_certificate_is_presented_to_a_server_that_requires_one() {
    let server = Postgres::start_with(ServerTls::Mutual, &[]);
    assert!(!accepts(&server, "sslmode=require"));
    assert!(accepts(&server, "sslmode=require&sslcert=DIR/client.pem&sslkey=DIR/client-key.pem"));
}
