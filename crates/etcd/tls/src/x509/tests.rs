//! Compares verification results with Go's for unusual certificates, and checks that corrupted
//! certificates are rejected.

use std::collections::BTreeMap;
use std::time::Duration;

use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};

use super::{Certificate, CertificateRole, InvalidCertificateKind, TrustStore};

/// The output of `tests/verdicts.go` with Go 1.26.
const VERDICTS: &str = include_str!("tests/verdicts.txt");

/// The time at which all certificates are verified: the beginning of 2030.
const NOW: UnixTime = UnixTime::since_unix_epoch(Duration::from_secs(1_893_456_000));

/// One test case from `verdicts.txt`: the certificates, and Go's verdict and error message.
struct Case<'a> {
    title: &'a str,
    usage: CertificateRole<'a>,
    certificate: &'a [u8],
    intermediates: Vec<&'a [u8]>,
    trusted: Vec<&'a [u8]>,
    verdict: &'a str,
    message: &'a str,
}

fn for_each_case(text: &str, mut check: impl FnMut(&Case<'_>)) {
    let mut certificates = BTreeMap::new();
    for line in text.lines() {
        let (kind, rest) = line.split_once(' ').expect("a kind and fields");
        if kind == "certificate" {
            let (name, der) = rest.split_once(' ').expect("a name and a certificate");
            certificates.insert(name, decode(der));
            continue;
        }
        let fields: Vec<&str> = rest.splitn(7, ' ').collect();
        let [title, host, certificate, intermediates, trusted, verdict, message] = fields[..]
        else {
            panic!("a verdict has seven fields: {line}");
        };
        let look_up = |names: &str| {
            let names = names.split(',').filter(|name| *name != "-");
            names.map(|name| certificates[name].as_slice()).collect()
        };
        check(&Case {
            title,
            usage: if host == "-" {
                CertificateRole::Client
            } else {
                CertificateRole::Server(host)
            },
            certificate: &certificates[certificate],
            intermediates: look_up(intermediates),
            trusted: look_up(trusted),
            verdict,
            message,
        });
    }
}

fn decode(base64: &str) -> Vec<u8> {
    let pem = format!("-----BEGIN CERTIFICATE-----\n{base64}\n-----END CERTIFICATE-----\n");
    CertificateDer::from_pem_slice(pem.as_bytes()).expect("it is Base64").to_vec()
}

/// Verifies a certificate. Returns the verdict, spelled as in `verdicts.txt`, and the error
/// message.
fn verify_case(case: &Case<'_>, certificate: &[u8]) -> (&'static str, String) {
    let read_all = |all: &[&[u8]]| -> Result<Vec<_>, String> {
        all.iter().map(|der| Certificate::parse(der).map_err(|error| error.to_string())).collect()
    };
    let read = || {
        let intermediates = read_all(&case.intermediates)?;
        let trusted = read_all(&case.trusted)?;
        Ok::<_, String>((
            read_all(&[certificate])?.remove(0),
            intermediates,
            TrustStore::new(trusted),
        ))
    };
    let (certificate, intermediates, trust_store) = match read() {
        Ok(read) => read,
        Err(why) => return ("malformed", why),
    };
    let algorithms = aws_lc_rs::default_provider().signature_verification_algorithms;
    match trust_store.verify(&certificate, &intermediates, case.usage, NOW, algorithms) {
        Ok(()) => ("valid", "-".to_owned()),
        Err(invalid) => {
            let kind = match invalid.kind {
                InvalidCertificateKind::Expired => "expired",
                InvalidCertificateKind::UnknownCa => "unknown",
                InvalidCertificateKind::Other => "other",
            };
            (kind, invalid.message)
        }
    }
}

#[test]
fn verification_results_match_go() {
    let mut differences = Vec::new();
    let mut count = 0;
    for_each_case(VERDICTS, |case| {
        count += 1;
        let (verdict, message) = verify_case(case, case.certificate);
        if verdict != case.verdict {
            let Case { title, verdict: expected, message: why, .. } = case;
            differences.push(format!("{title}: {verdict} ({message}), and Go: {expected} ({why})"));
        }
    });
    assert!(differences.is_empty(), "of {count}:\n{}", differences.join("\n"));
    assert!(count > 100, "{count}");
}

/// Operators search their logs for etcd's messages. Only the messages about excluded names and
/// about policies differ from Go's.
#[test]
fn error_messages_match_go() {
    for_each_case(VERDICTS, |case| {
        if !["excluded", "policy"].iter().any(|word| case.title.contains(word)) {
            assert_eq!(verify_case(case, case.certificate).1, case.message, "{}", case.title);
        }
    });
}

#[test]
fn a_corrupted_certificate_is_never_valid() {
    let mut random = fastrand::Rng::with_seed(7);
    for_each_case(VERDICTS, |case| {
        // Skip directly trusted certificates, which are compared byte for byte.
        if case.verdict != "valid" || case.trusted.contains(&case.certificate) {
            return;
        }
        for _ in 0..40 {
            let mut corrupted = case.certificate.to_vec();
            let position = random.usize(..corrupted.len());
            match random.u8(..3) {
                0 => corrupted.truncate(position),
                1 => corrupted[position] ^= 1 << random.u8(..8),
                _ => corrupted.insert(position, corrupted[position]),
            }
            let (verdict, _) = verify_case(case, &corrupted);
            assert_ne!(verdict, "valid", "{}: {corrupted:02x?}", case.title);
        }
    });
}
