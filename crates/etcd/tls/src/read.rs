//! Loads certificates, private keys, CA bundles and certificate revocation lists (CRLs) from files.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SigningKey};
use x509_cert::crl::CertificateList;
use x509_cert::der::Decode;

use crate::x509::{
    Certificate, DerReader, SEQUENCE, TrustStore, has_valid_lengths, strip_leading_zeros,
};
use crate::{Error, Names, Pair};

/// The beginning of each PEM block.
const PEM_BEGIN: &[u8] = b"-----BEGIN";

/// Strings that occur only in encrypted key files, in the PKCS #8 and legacy PEM formats.
const ENCRYPTED_KEY_MARKERS: [&[u8]; 2] =
    [b"BEGIN ENCRYPTED PRIVATE KEY", b"Proc-Type: 4,ENCRYPTED"];

/// Loads the certificate chain that this side presents, and its private key.
pub(crate) fn identity(pair: &Pair, provider: &CryptoProvider) -> Result<CertifiedKey, Error> {
    let text = read_file(&pair.certificate)?;
    attach_key(parse_certificates(&pair.certificate, &text)?, text, pair, provider)
}

/// Like [`identity`], but rejects a certificate that has a common name, with etcd's error message.
pub(crate) fn anonymous_identity(
    pair: &Pair,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, Error> {
    // The file is read once, so the certificate that is checked is the one that is presented.
    let text = read_file(&pair.certificate)?;
    let certificates = parse_certificates(&pair.certificate, &text)?;
    let names =
        Names::of(&certificates[0]).map_err(|error| Error::content(&pair.certificate, error));
    let name = names?.common_name;
    let file = pair.certificate.display();
    if !name.is_empty() {
        return Err(Error::Tls(format!("cert has non empty Common Name ({name}): {file}")));
    }
    attach_key(certificates, text, pair, provider)
}

/// Loads the private key of `pair`, and combines it with `certificates`. `text` is the contents of
/// the certificate file.
fn attach_key(
    certificates: Vec<CertificateDer<'static>>,
    text: Vec<u8>,
    pair: &Pair,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, Error> {
    let leaf = Certificate::parse(&certificates[0])
        .map_err(|error| Error::content(&pair.certificate, error))?;
    // If one file holds both the certificate and the key, read it only once, because a renewal can
    // replace it at any time.
    let text = if pair.key == pair.certificate { text } else { read_file(&pair.key)? };
    let key = private_key(&pair.key, &text, provider)?;
    // Check that the key belongs to the certificate. `rustls` has the same check, but it cannot
    // parse X.509 v1 certificates.
    if key.public_key().is_some_and(|key| key.as_ref() != leaf.spki_der()) {
        return Err(Error::content(
            &pair.certificate,
            "tls: private key does not match public key",
        ));
    }
    Ok(CertifiedKey::new(certificates, key))
}

/// Parses the first private key in `text`. `file` is used for error messages.
fn private_key(
    file: &Path,
    text: &[u8],
    provider: &CryptoProvider,
) -> Result<Arc<dyn SigningKey>, Error> {
    let key_error = |reason: String| match ENCRYPTED_KEY_MARKERS
        .iter()
        .any(|marker| contains(text, marker))
    {
        true => Error::content(
            file,
            "tls: failed to parse private key: it is encrypted; remove its passphrase, for example \
             with `openssl pkey`",
        ),
        false => Error::content(file, reason),
    };
    let key = PrivateKeyDer::from_pem_slice(text)
        .map_err(|error| key_error(format!("failed to find a private key: {error}")))?;
    // The PEM label may not match the actual encoding. Like Go, try all encodings.
    let der = key.secret_der();
    let encodings = [
        PrivateKeyDer::Pkcs1(der.to_vec().into()),
        PrivateKeyDer::Pkcs8(der.to_vec().into()),
        PrivateKeyDer::Sec1(der.to_vec().into()),
    ];
    let mut loaded =
        encodings.into_iter().flat_map(|key| provider.key_provider.load_private_key(key));
    loaded.next().ok_or_else(|| key_error("tls: failed to parse private key".to_owned()))
}

fn contains(text: &[u8], marker: &[u8]) -> bool {
    text.windows(marker.len()).any(|window| window == marker)
}

/// Loads the trusted CAs from `file`, or from the system trust store if `file` is `None`.
pub(crate) fn trust_store(file: Option<&Path>) -> Result<TrustStore, Error> {
    let trusted = match file {
        Some(file) => {
            // As in etcd, every block must be a certificate. A file with a key is rejected.
            if let Some(label) =
                pem_labels(&tidy_pem(&read_file(file)?)).find(|label| *label != b"CERTIFICATE")
            {
                let reason = format!(
                    "x509: malformed certificate: it is a {}",
                    String::from_utf8_lossy(label)
                );
                return Err(Error::content(file, reason));
            }
            let parsed = certificates(file)?.into_iter().map(|der| Certificate::parse(&der));
            parsed.collect::<Result<_, _>>().map_err(|reason| Error::content(file, reason))?
        }
        // The system trust store has many CAs, so skip any that cannot be parsed. An empty store
        // rejects every certificate. It is not an error here, because many connections need no CA.
        None => {
            let certificates = rustls_native_certs::load_native_certs().certs;
            certificates.iter().flat_map(|der| Certificate::parse(der)).collect()
        }
    };
    Ok(TrustStore::new(trusted))
}

/// Returns the label of each PEM block in `text`.
fn pem_labels(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let lines = text.split(|byte| matches!(byte, b'\n' | b'\r'));
    lines.filter_map(|line| line.strip_prefix(PEM_BEGIN)?.trim_ascii().strip_suffix(b"-----"))
}

/// Loads a CRL file, and returns the revoked serial numbers.
pub(crate) fn revoked_serials(file: &Path) -> Result<BTreeSet<Vec<u8>>, Error> {
    parse_crl(file, read_file(file)?)
}

/// Parses one CRL in DER or any number in PEM, and returns the revoked serial numbers. `file` is
/// used for error messages.
pub(crate) fn parse_crl(file: &Path, bytes: Vec<u8>) -> Result<BTreeSet<Vec<u8>>, Error> {
    if !contains(&bytes, PEM_BEGIN) {
        return parse_der_crl(file, &bytes);
    }
    let invalid = |error| Error::pem(file, "a revocation list", &error);
    let text = tidy_pem(&bytes);
    let mut lists = CertificateRevocationListDer::pem_slice_iter(&text);
    let first = lists.next().unwrap_or(Err(pem::Error::NoItemsFound));
    let mut serials = BTreeSet::new();
    for der in [first].into_iter().chain(lists) {
        serials.extend(parse_der_crl(file, &der.map_err(invalid)?)?);
    }
    Ok(serials)
}

fn parse_der_crl(file: &Path, der: &[u8]) -> Result<BTreeSet<Vec<u8>>, Error> {
    if is_v1_crl(der) {
        return Err(Error::content(
            file,
            "x509: unsupported crl version: it must be 2 (`openssl ca` writes that if its \
             configuration has crl_extensions)",
        ));
    }
    if !has_valid_lengths(der) {
        return Err(Error::content(file, "x509: malformed crl: it is not valid DER"));
    }
    let list: CertificateList = CertificateList::from_der(der)
        .map_err(|error| Error::content(file, format!("x509: malformed crl: {error}")))?;
    let entries = list.tbs_cert_list.revoked_certificates.unwrap_or_default();
    let serials =
        entries.iter().map(|entry| strip_leading_zeros(entry.serial_number.as_bytes()).to_vec());
    Ok(serials.collect())
}

/// Returns whether a CRL has version 1, which omits the version field.
fn is_v1_crl(list: &[u8]) -> bool {
    let tbs_cert_list =
        DerReader::new(list).read_nested(SEQUENCE).and_then(|mut list| list.read_nested(SEQUENCE));
    tbs_cert_list.is_some_and(|tbs_cert_list| tbs_cert_list.peek_tag(SEQUENCE))
}

/// Loads the certificates in a PEM file. Fails if there are none.
pub(crate) fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    parse_certificates(file, &read_file(file)?)
}

fn parse_certificates(file: &Path, text: &[u8]) -> Result<Vec<CertificateDer<'static>>, Error> {
    let certificates =
        CertificateDer::pem_slice_iter(&tidy_pem(text)).collect::<Result<Vec<_>, _>>();
    let certificates = certificates.map_err(|error| Error::pem(file, "certificates", &error))?;
    if certificates.is_empty() {
        return Err(Error::content(file, "failed to find certificates: there are none in PEM"));
    }
    Ok(certificates)
}

/// Removes byte order marks, and separates blocks that were joined without a newline. The PEM
/// parser would silently skip the block after either.
fn tidy_pem(text: &[u8]) -> Vec<u8> {
    let text = String::from_utf8_lossy(text).replace('\u{feff}', "");
    text.replace("----------BEGIN", "-----\n-----BEGIN").into_bytes()
}

fn read_file(file: &Path) -> Result<Vec<u8>, Error> {
    go::read_input(file).map_err(|error| Error::open(file, &error))
}
