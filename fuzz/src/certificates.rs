//! Fuzz targets for certificate chain verification, and for certificate revocation lists.
//!
//! A chain's input consists of sections. The first is the server's host name, or empty for a client
//! chain. Each later section is an unsigned certificate: a flags byte, the index of the signer, and
//! the to-be-signed fields. [`Chain::sign`] adds the signatures after all mutations.

mod der;
mod fields;
mod signers;

use std::time::Duration;

use fastrand::Rng;
use tls::rustls::pki_types::UnixTime;

use self::der::{BIT_STRING, INTEGER, SEQUENCE, element, elements, sequence};
use self::fields::{Subject, name, signed_fields, time};
use self::signers::SIGNERS;
use crate::input::{join, pick, pick_word, several, split};

/// The time at which chains are verified: the start of 2030.
pub const NOW: UnixTime = UnixTime::since_unix_epoch(Duration::from_secs(1_893_456_000));

/// The flag that marks a certificate as a trusted root. All others are presented to the verifier.
const TRUSTED: u8 = 1;
/// The flag that makes a signature's BIT STRING claim one unused bit.
const UNALIGNED: u8 = 2;

/// The certificates of one handshake, in DER.
#[derive(Debug, Default)]
pub struct Chain {
    /// The server's host name, or an empty string for a client chain.
    pub host: String,
    /// The leaf certificate, followed by possible intermediates.
    pub presented: Vec<Vec<u8>>,
    /// The trusted root certificates.
    pub trusted: Vec<Vec<u8>>,
}

impl Chain {
    /// Builds a chain from a fuzz input by signing its certificates.
    pub fn sign(input: &[u8]) -> Self {
        let sections = split(input);
        let mut chain =
            Self { host: String::from_utf8_lossy(sections[0]).into(), ..Self::default() };
        for section in &sections[1..] {
            let [flags, signer, fields @ ..] = section else { continue };
            let signed = element(SEQUENCE, fields);
            let signature = SIGNERS[usize::from(*signer) % SIGNERS.len()].sign(&signed);
            let signature = [vec![u8::from(flags & UNALIGNED != 0)], signature].concat();
            // The outer signature algorithm must match the one in the signed fields.
            let algorithm = elements(fields).0.into_iter().find(|(tag, _)| *tag == SEQUENCE);
            let algorithm = element(SEQUENCE, algorithm.unwrap_or_default().1);
            let list = if flags & TRUSTED == 0 { &mut chain.presented } else { &mut chain.trusted };
            list.push(sequence(&[signed, algorithm, element(BIT_STRING, signature)]));
        }
        chain
    }

    /// Returns the common name if etcdd accepts the chain, and the reason for the rejection
    /// otherwise.
    pub fn verify(&self) -> Result<String, String> {
        tls::fuzzing::verify(&self.presented, &self.trusted, &self.host, NOW)
            .map_err(|error| error.to_string())
    }
}

/// Generates the input for a chain. In half of the chains, one certificate is mutated.
pub fn chain(random: &mut Rng) -> Vec<u8> {
    let length = random.usize(2..=4);
    let subjects: Vec<_> = (0..length).map(|height| Subject::new(random, height)).collect();
    let focus = pick(random, &fields::EXTENSION_GROUPS);
    let certify = |random: &mut Rng, subject: &Subject, issuer: usize, flags: u8| {
        let issuer = &subjects[issuer.min(length - 1)];
        let flags = if random.u8(..64) == 0 { flags | UNALIGNED } else { flags };
        ([flags, issuer.signer as u8], signed_fields(random, subject, issuer, focus))
    };
    let mut certificates = Vec::new();
    for (height, subject) in subjects.iter().enumerate() {
        let flags = if height == length - 1 { TRUSTED } else { 0 };
        certificates.push(certify(random, subject, height + 1, flags));
    }
    // Sometimes add a certificate that forms a second path to the CA or a cycle, or that is unused.
    if random.u8(..4) == 0 {
        let subject = pick(random, &subjects);
        let issuer = random.usize(..length);
        let subject = if random.bool() { subject.with_unusable_key(random) } else { subject };
        certificates.push(certify(random, &subject, issuer, 0));
    }
    let chosen = random.usize(..certificates.len());
    for _ in 0..pick(random, &[0, 0, 0, 1, 1, 2]) {
        certificates[chosen].1 = der::mutate(random, &certificates[chosen].1);
    }
    let hosts = "a.test A.test. b.a.test c.b.a.test 10.0.0.1 [::ffff:10.0.0.1]";
    let host = if random.u8(..6) == 0 { pick_word(random, hosts) } else { "" };
    let sections = certificates.iter().map(|(head, fields)| [&head[..], fields].concat());
    join(&[host.into()].into_iter().chain(sections).collect::<Vec<Vec<u8>>>())
}

pub(crate) fn check_chain(input: &[u8]) -> bool {
    Chain::sign(input).verify().is_ok()
}

/// Generates a revocation list in DER or PEM. Like etcd, the parser ignores its signature.
pub(crate) fn revocations(random: &mut Rng) -> Vec<u8> {
    let algorithm = SIGNERS[0].algorithm.clone();
    let date = time("290101000000Z");
    let entry = |random: &mut Rng| sequence(&[element(INTEGER, [1, random.u8(..)]), date.clone()]);
    let entries = sequence(&several(random, 3, entry));
    let signed =
        sequence(&[element(INTEGER, [1]), algorithm.clone(), name(random, 1), date, entries]);
    let list = sequence(&[signed, algorithm, element(BIT_STRING, [0, 1])]);
    match random.u8(..4) {
        0 => pem::encode(&pem::Pem::new("X509 CRL", list)).into(),
        1 => der::mutate(random, &list),
        _ => list,
    }
}
