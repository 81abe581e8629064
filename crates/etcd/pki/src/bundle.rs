//! Parses and edits PEM bundles: strings that contain several certificates.

use pem::{EncodeConfig, LineEnding, Pem};
use tls::ParsedCertificate;

/// The beginning of each PEM block.
const BEGIN: &str = "-----BEGIN ";

/// Returns the well-formed certificates in a PEM text, and skips the others.
#[must_use]
pub fn parse(text: &str) -> Vec<ParsedCertificate> {
    let blocks = blocks(text, "CERTIFICATE");
    blocks.iter().flat_map(|block| ParsedCertificate::from_der(block.contents())).collect()
}

/// Encodes certificates as PEM.
pub fn encode<'a>(certificates: impl IntoIterator<Item = &'a ParsedCertificate>) -> String {
    certificates
        .into_iter()
        .map(|cert| encode_block(&Pem::new("CERTIFICATE", cert.der())))
        .collect()
}

/// Returns the first certificate of a chain, in PEM.
#[must_use]
pub fn first(chain: &str) -> String {
    encode(parse(chain).first())
}

/// Returns whether `chain` contains every intermediate CA of `text`, that is, every certificate
/// after the first.
#[must_use]
pub fn has_issuers_from(text: &str, chain: &str) -> bool {
    let chain = parse(chain);
    parse(text).iter().skip(1).all(|ca| chain.contains(ca))
}

/// Removes the `retired` CAs from a bundle, and also each of their issuers that has signed no
/// remaining certificate. A client would otherwise still trust a retired intermediate CA through
/// its issuer.
#[must_use]
pub fn without_chains(text: &str, retired: &str) -> String {
    let mut remaining = parse(text);
    let mut to_remove = parse(retired);
    to_remove.retain(|ca| remaining.contains(ca));
    while let Some(ca) = to_remove.pop() {
        remaining.retain(|cert| *cert != ca);
        let is_needed =
            |issuer| remaining.iter().any(|cert| cert != issuer && cert.is_signed_by(issuer));
        to_remove.extend(
            remaining.iter().filter(|cert| ca.is_signed_by(cert) && !is_needed(*cert)).cloned(),
        );
    }
    update(text, &encode(&remaining), text)
}

/// Adds and removes certificates in a bundle, and keeps all others. If nothing changes, the text is
/// returned verbatim.
#[must_use]
pub fn update(current: &str, to_add: &str, to_remove: &str) -> String {
    let before = parse(current);
    let to_remove = parse(to_remove);
    let mut after = Vec::new();
    let others = before.iter().filter(|cert| !to_remove.contains(cert)).cloned();
    for certificate in parse(to_add).into_iter().chain(others) {
        if !after.contains(&certificate) {
            after.push(certificate);
        }
    }
    let is_same = after.len() == before.len() && after.iter().all(|cert| before.contains(cert));
    if is_same { current.to_owned() } else { encode(&after) }
}

/// Returns the private keys in a PEM text, each as its own PEM block.
pub(crate) fn keys(text: &str) -> Vec<String> {
    blocks(text, "PRIVATE KEY").iter().map(encode_block).collect()
}

/// Parses each block separately, so that a damaged one does not hide the others.
fn blocks(text: &str, tag: &str) -> Vec<Pem> {
    // The parser would take everything before an empty line for headers.
    let text = Vec::from_iter(text.lines().filter(|line| !line.trim().is_empty())).join("\n");
    let blocks = text.split(BEGIN).skip(1).flat_map(|rest| pem::parse(format!("{BEGIN}{rest}")));
    blocks.filter(|block| block.tag().ends_with(tag)).collect()
}

fn encode_block(block: &Pem) -> String {
    pem::encode_config(block, EncodeConfig::new().set_line_ending(LineEnding::LF))
}

#[cfg(test)]
mod tests {
    use tls::authority::Authority;

    #[test]
    fn a_damaged_block_hides_no_other() {
        let [one, two] = ["one", "two"].map(|name| Authority::new(name).certificate());
        let text = [one.replace('\n', "\n\n"), one.replacen("MI", "M!", 1), two].concat();
        assert_eq!(super::parse(&text).len(), 2);
    }
}
