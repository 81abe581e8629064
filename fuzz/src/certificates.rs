//! Chains of certificates, and revocation lists.
//!
//! The first section of a chain's input is the server's host, or empty for a client. Each further
//! one is a certificate without its signature: a byte of flags, the number of the signer, and the
//! signed fields. [`Chain::sign`] adds the signatures after all mutations.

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

/// The time at which chains are verified: the beginning of 2030.
pub const NOW: UnixTime = UnixTime::since_unix_epoch(Duration::from_secs(1_893_456_000));

/// The flag of a certificate that the verifier trusts. The others are sent to it.
const TRUSTED: u8 = 1;
/// The flag of a signature that claims to have an unused bit.
const UNALIGNED: u8 = 2;

/// The certificates of one handshake, in DER.
#[derive(Debug, Default)]
pub struct Chain {
    /// The server's host, or an empty string if the chain is that of a client.
    pub host: String,
    /// The certificate to verify, and possible intermediate ones.
    pub presented: Vec<Vec<u8>>,
    /// The trusted certificates.
    pub trusted: Vec<Vec<u8>>,
}

impl Chain {
    /// Signs the certificates of an input.
    pub fn sign(input: &[u8]) -> Self {
        let sections = split(input);
        let mut chain =
            Self { host: String::from_utf8_lossy(sections[0]).into(), ..Self::default() };
        for section in &sections[1..] {
            let [flags, signer, fields @ ..] = section else { continue };
            let signed = element(SEQUENCE, fields);
            let signature = SIGNERS[usize::from(*signer) % SIGNERS.len()].sign(&signed);
            let signature = [vec![u8::from(flags & UNALIGNED != 0)], signature].concat();
            // The algorithm must be equal to the one among the signed fields.
            let algorithm = elements(fields).0.into_iter().find(|(tag, _)| *tag == SEQUENCE);
            let algorithm = element(SEQUENCE, algorithm.unwrap_or_default().1);
            let list = if flags & TRUSTED == 0 { &mut chain.presented } else { &mut chain.trusted };
            list.push(sequence(&[signed, algorithm, element(BIT_STRING, signature)]));
        }
        chain
    }

    /// The common name if etcdd accepts the chain, or the reason why it does not.
    pub fn verify(&self) -> Result<String, String> {
        tls::fuzzing::verify(&self.presented, &self.trusted, &self.host, NOW)
            .map_err(|error| error.to_string())
    }
}

/// Generates the input of a chain. In half of them, one certificate is mutated.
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
    // A second way to the authority, a circle, or a certificate that no chain needs.
    if random.u8(..4) == 0 {
        let (subject, issuer) = (pick(random, &subjects), random.usize(..length));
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

/// A revocation list in DER or PEM. Like etcd, the parser ignores its signature.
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
