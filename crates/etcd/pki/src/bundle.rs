//! PEM texts with several certificates.

use pem::{EncodeConfig, LineEnding, Pem};
use tls::ParsedCertificate;

/// The well-formed certificates in a text.
#[must_use]
pub fn parse(text: &str) -> Vec<ParsedCertificate> {
    let blocks = blocks(text, "CERTIFICATE");
    blocks.iter().flat_map(|block| ParsedCertificate::from_der(block.contents())).collect()
}

/// The text of these certificates.
pub fn encode<'a>(certificates: impl IntoIterator<Item = &'a ParsedCertificate>) -> String {
    certificates.into_iter().map(|it| encode_block(&Pem::new("CERTIFICATE", it.der()))).collect()
}

/// The first certificate of a chain.
#[must_use]
pub fn first(chain: &str) -> String {
    encode(parse(chain).first())
}

/// Adds and removes certificates, and keeps all others. Without a change, the text stays as it is.
#[must_use]
pub fn update(present: &str, wanted: &str, unwanted: &str) -> String {
    let (before, unwanted, mut after) = (parse(present), parse(unwanted), Vec::new());
    let others = before.iter().filter(|it| !unwanted.contains(it)).cloned();
    for certificate in parse(wanted).into_iter().chain(others) {
        if !after.contains(&certificate) {
            after.push(certificate);
        }
    }
    let is_same = after.len() == before.len() && after.iter().all(|it| before.contains(it));
    if is_same { present.to_owned() } else { encode(&after) }
}

/// The private keys in a text, each in PEM.
pub(crate) fn keys(text: &str) -> Vec<String> {
    blocks(text, "PRIVATE KEY").iter().map(encode_block).collect()
}

fn blocks(text: &str, tag: &str) -> Vec<Pem> {
    let mut blocks = pem::parse_many(text).unwrap_or_default();
    blocks.retain(|block| block.tag().ends_with(tag));
    blocks
}

fn encode_block(block: &Pem) -> String {
    pem::encode_config(block, EncodeConfig::new().set_line_ending(LineEnding::LF))
}
