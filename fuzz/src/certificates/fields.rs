//! Generates the signed fields of certificates (RFC 5280, section 4).

use std::net::IpAddr;

use fastrand::Rng;
use tls::rustls::pki_types::alg_id;

use super::der::{
    BIT_STRING, BOOLEAN, IDENTIFIER, INTEGER, OCTET_STRING, SEQUENCE, SET, element, sequence,
};
use super::signers::{FAST_SIGNERS, SIGNERS};
use crate::input::{mutate, pick, pick_word, several};

/// The group of extensions that one chain varies. If a chain varied all of them, hardly any chain
/// would be valid.
#[derive(Clone, Copy)]
pub(super) enum ExtensionGroup {
    /// SANs and name constraints with this `GeneralName` tag.
    Names(u8),
    Policies,
    Usages,
    /// Extensions that are parsed, but do not affect verification.
    References,
}

pub(super) const EXTENSION_GROUPS: [ExtensionGroup; 7] = [
    ExtensionGroup::Names(MAILBOX),
    ExtensionGroup::Names(HOST),
    ExtensionGroup::Names(URI),
    ExtensionGroup::Names(ADDRESS),
    ExtensionGroup::Policies,
    ExtensionGroup::Usages,
    ExtensionGroup::References,
];

const MAILBOX: u8 = 0x81;
const HOST: u8 = 0x82;
const URI: u8 = 0x86;
const ADDRESS: u8 = 0x87;

const HOSTS: &str = "a.test b.a.test B.A.Test *.a.test ba.test *.test";
const DOMAINS: &str = "test a.test .a.test A.TEST b.a.test other ";
const MAILBOXES: &str = r#"u@a.test u@A.test v.w@b.a.test "u"@a.test \u@a.test u..v@a.test"#;
const URIS: &str = "spiffe://a.test/b%20%ff?c#d https://u:p@b.a.test:1 s://a.test.:1 \
                    s://b:1.a.test:2 //a.test urn:a s://[::1]:1 s://10.0.0.1 s://a.test:x \
                    s://a.test/%";
const ADDRESSES: &str = "10.0.0.0 10.0.0.1 10.0.0.9 9.0.0.0 :: ::1 ::ffff:10.0.0.1";

/// The subject of a certificate, with its key.
#[derive(Clone)]
pub(super) struct Subject {
    pub(super) signer: usize,
    name: Vec<u8>,
    key: Vec<u8>,
    is_ca: bool,
}

impl Subject {
    /// Generates a subject that has `height` certificates below it in the chain.
    pub(super) fn new(random: &mut Rng, height: usize) -> Self {
        let signers = if random.u8(..4) == 0 { SIGNERS.len() } else { FAST_SIGNERS };
        let signer = random.usize(..signers);
        // Some subjects have the same name as their issuer.
        let number = height + usize::from(random.u8(..6) == 0);
        let key = SIGNERS[signer].public_key.clone();
        Self { signer, name: name(random, number), key, is_ca: height > 0 }
    }

    /// Replaces the subject's key with an X25519 key, a DSA key or an invalid curve point.
    pub(super) fn with_unusable_key(self, random: &mut Rng) -> Self {
        let number = element(INTEGER, [pick(random, &[0, 5, 5, 0xff])]);
        let dsa = [
            element(IDENTIFIER, b"\x2a\x86\x48\xce\x38\x04\x01"),
            element(SEQUENCE, number.repeat(3)),
        ];
        let (algorithm, key) = match random.u8(..4) {
            0 => (element(IDENTIFIER, b"\x2b\x65\x6e"), vec![9; random.usize(31..=32)]),
            1 => (dsa.concat(), number),
            2 => (alg_id::ECDSA_P256K1.to_vec(), vec![4; 65]),
            _ => (alg_id::ECDSA_P521.to_vec(), vec![4; 133]),
        };
        let key = [element(SEQUENCE, algorithm), element(BIT_STRING, [vec![0], key].concat())];
        Self { key: sequence(&key), ..self }
    }
}

pub(super) fn signed_fields(
    random: &mut Rng,
    subject: &Subject,
    issuer: &Subject,
    group: ExtensionGroup,
) -> Vec<u8> {
    let version = if random.u8(..24) == 0 { random.u8(..2) } else { 2 };
    let validity = ["200101000000Z", "20500101000000Z"].map(|default| match random.u8(..40) {
        0 => time(pick_word(random, "291231235959Z 300101000000Z 300101000001Z 990101000000Z")),
        _ => time(default),
    });
    let unique_id = if random.u8(..16) == 0 { element(0x81, [0, 1]) } else { Vec::new() };
    [
        if version == 0 { Vec::new() } else { element(0xa0, element(INTEGER, [version])) },
        element(INTEGER, [1, random.u8(..)]),
        SIGNERS[issuer.signer].algorithm.clone(),
        issuer.name.clone(),
        sequence(&validity),
        subject.name.clone(),
        subject.key.clone(),
        unique_id,
        element(0xa3, sequence(&extensions(random, subject, group))),
    ]
    .concat()
}

/// Generates a distinguished name, sometimes with a second common name in another ASN.1 string
/// type.
pub(super) fn name(random: &mut Rng, number: usize) -> Vec<u8> {
    let attribute = |tag, text: String| {
        element(SET, sequence(&[element(IDENTIFIER, [0x55, 4, 3]), element(tag, text)]))
    };
    let mut attributes = vec![attribute(0x0c, format!("n{number}"))];
    if random.u8(..4) == 0 {
        attributes.push(attribute(pick(random, &[0x12, 0x13, 0x14, 0x16, 0x1e]), "1234".into()));
    }
    sequence(&attributes)
}

pub(super) fn time(text: &str) -> Vec<u8> {
    let has_century = text.len() == 15;
    element(if has_century { 0x18 } else { 0x17 }, text)
}

fn extensions(random: &mut Rng, subject: &Subject, group: ExtensionGroup) -> Vec<Vec<u8>> {
    let mut all = match group {
        ExtensionGroup::Names(tag) => names(random, subject, tag),
        ExtensionGroup::Policies => policies(random),
        ExtensionGroup::Usages => usages(random),
        ExtensionGroup::References => references(random),
    };
    all.retain(|_| random.u8(..3) != 0);
    if subject.is_ca {
        let mut fields = vec![element(BOOLEAN, [0xff])];
        fields.extend((random.u8(..8) == 0).then(|| element(INTEGER, [random.u8(..3)])));
        all.push(standard(19, sequence(&fields)));
    }
    let write = |(id, value): Extension| {
        let critical = if random.u8(..16) == 0 { element(BOOLEAN, [0xff]) } else { Vec::new() };
        sequence(&[element(IDENTIFIER, id), critical, element(OCTET_STRING, value)])
    };
    all.into_iter().map(write).collect()
}

/// The OID and the value of an extension.
type Extension = (Vec<u8>, Vec<u8>);

/// Returns the extension with the OID 2.5.29.`number`.
fn standard(number: u8, value: Vec<u8>) -> Extension {
    (vec![0x55, 0x1d, number], value)
}

/// Generates SANs or name constraints.
fn names(random: &mut Rng, subject: &Subject, tag: u8) -> Vec<Extension> {
    let name = |random: &mut Rng| match tag {
        ADDRESS => element(tag, address(random)),
        MAILBOX => element(tag, text(random, MAILBOXES)),
        URI => element(tag, text(random, URIS)),
        _ => element(tag, text(random, HOSTS)),
    };
    if !subject.is_ca || random.u8(..6) == 0 {
        return vec![standard(17, sequence(&several(random, 2, name)))];
    }
    let subtree = |random: &mut Rng| {
        let base = match tag {
            ADDRESS => network(random),
            MAILBOX if random.bool() => text(random, MAILBOXES),
            _ => text(random, DOMAINS),
        };
        sequence(&[element(tag, base)])
    };
    let lists = pick(random, &[&[0xa0][..], &[0xa0], &[0xa1], &[0xa0, 0xa1]]);
    let lists = lists.iter().map(|list| element(*list, several(random, 3, subtree).concat()));
    vec![standard(30, sequence(&lists.collect::<Vec<_>>()))]
}

fn text(random: &mut Rng, words: &'static str) -> Vec<u8> {
    let mut text = pick_word(random, words).into();
    if random.u8(..6) == 0 {
        mutate(random, &mut text);
    }
    text
}

fn address(random: &mut Rng) -> Vec<u8> {
    match pick_word(random, ADDRESSES).parse().expect("it is an address") {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

fn network(random: &mut Rng) -> Vec<u8> {
    let address = address(random);
    let mask = u128::MAX.unbounded_shl(pick(random, &[0, 2, 24, 24, 128])).to_be_bytes();
    [&address, &mask[mask.len() - address.len()..]].concat()
}

/// Generates certificate policies, policy mappings, policy constraints and `inhibitAnyPolicy`.
fn policies(random: &mut Rng) -> Vec<Extension> {
    let mut ids =
        [&[0x2a, 1][..], &[0x2a, 2], &[0x55, 0x1d, 32, 0]].map(|id| element(IDENTIFIER, id));
    let mapped = if random.u8(..8) == 0 { &ids[..] } else { &ids[..2] };
    let mappings =
        several(random, 2, |random| sequence(&[pick(random, mapped), pick(random, mapped)]));
    random.shuffle(&mut ids);
    let mut limits = [0x80, 0x81].map(|tag| element(tag, [random.u8(..3)])).to_vec();
    limits.retain(|_| random.bool());
    vec![
        standard(32, sequence(&ids.map(|id| sequence(&[id]))[..random.usize(1..=2)])),
        standard(33, sequence(&mappings)),
        standard(36, sequence(&limits)),
        standard(54, element(INTEGER, [random.u8(..3)])),
    ]
}

/// Generates the key usage and extended key usage extensions.
fn usages(random: &mut Rng) -> Vec<Extension> {
    let purpose = |random: &mut Rng| match pick(random, &[0, 1, 2, 2, 3]) {
        0 => element(IDENTIFIER, [0x55, 0x1d, 37, 0]),
        number => element(IDENTIFIER, [0x2b, 6, 1, 5, 5, 7, 3, number]),
    };
    vec![
        standard(15, element(BIT_STRING, [1, pick(random, &[0, 0x04, 0x06, 0x80, 0x86])])),
        standard(37, sequence(&several(random, 3, purpose))),
    ]
}

/// Generates key identifiers, CRL distribution points, the AIA extension, and a private extension
/// whose OID has an arc at the limit of what Go accepts.
fn references(random: &mut Rng) -> Vec<Extension> {
    let uri = element(URI, "http://a.test");
    let access = sequence(&[element(IDENTIFIER, [0x2b, 6, 1, 5, 5, 7, 48, 1]), uri.clone()]);
    let highest = if random.u8(..16) == 0 { 0x88 } else { 0x87 };
    vec![
        standard(14, element(OCTET_STRING, [random.u8(..2)])),
        standard(35, sequence(&[element(0x80, [random.u8(..2)])])),
        standard(31, sequence(&[sequence(&[element(0xa0, element(0xa0, uri))])])),
        (vec![0x2b, 6, 1, 5, 5, 7, 1, 1], sequence(&[access])),
        (vec![0x2a, highest, 0xff, 0xff, 0xff, 0x7f], Vec::new()),
    ]
}
