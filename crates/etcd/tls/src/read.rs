//! Reads certificates, keys, authorities and revocation lists from files.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SigningKey, SingleCertAndKey};
use x509_cert::crl::CertificateList;
use x509_cert::der::Decode;

use crate::x509::{Authorities, Certificate, Reader, SEQUENCE, has_valid_lengths, significant};
use crate::{Error, Names, Pair};

/// The beginning of each PEM block.
const PEM_BEGIN: &[u8] = b"-----BEGIN";

/// Texts that only files with encrypted keys contain, in PKCS #8 and in older formats.
const ENCRYPTED: [&[u8]; 2] = [b"BEGIN ENCRYPTED PRIVATE KEY", b"Proc-Type: 4,ENCRYPTED"];

/// The certificate that this side presents, with its key and the intermediate certificates.
pub(crate) fn identity(
    pair: &Pair,
    provider: &CryptoProvider,
) -> Result<Arc<SingleCertAndKey>, Error> {
    let text = bytes(&pair.certificate)?;
    with_key(certificates_in(&pair.certificate, &text)?, text, pair, provider)
}

/// The same, for a certificate that must not have a common name. The error has etcd's text.
pub(crate) fn anonymous_identity(
    pair: &Pair,
    provider: &CryptoProvider,
) -> Result<Arc<SingleCertAndKey>, Error> {
    // The file is read once, so the certificate that is checked is the one that is presented.
    let text = bytes(&pair.certificate)?;
    let certificates = certificates_in(&pair.certificate, &text)?;
    let names = Names::of(&certificates[0]).map_err(|why| Error::content(&pair.certificate, why));
    let (name, file) = (names?.common_name, pair.certificate.display());
    if !name.is_empty() {
        return Err(Error::Tls(format!("cert has non empty Common Name ({name}): {file}")));
    }
    with_key(certificates, text, pair, provider)
}

/// Adds the key of a pair to its certificates, which were parsed from `text`.
fn with_key(
    certificates: Vec<CertificateDer<'static>>,
    text: Vec<u8>,
    pair: &Pair,
    provider: &CryptoProvider,
) -> Result<Arc<SingleCertAndKey>, Error> {
    let own = Certificate::read(&certificates[0])
        .map_err(|why| Error::content(&pair.certificate, why))?;
    // A file with both is read once, because a renewal can replace it at any time.
    let text = if pair.key == pair.certificate { text } else { bytes(&pair.key)? };
    let key = private_key(&pair.key, &text, provider)?;
    // `rustls` has the same check, but it cannot read certificates of version 1.
    if key.public_key().is_some_and(|key| key.as_ref() != own.key_der()) {
        return Err(Error::content(
            &pair.certificate,
            "tls: private key does not match public key",
        ));
    }
    Ok(Arc::new(CertifiedKey::new(certificates, key).into()))
}

/// The first key in the file.
fn private_key(
    file: &Path,
    text: &[u8],
    provider: &CryptoProvider,
) -> Result<Arc<dyn SigningKey>, Error> {
    let unreadable = |why: String| match ENCRYPTED.iter().any(|mark| contains(text, mark)) {
        true => Error::content(
            file,
            "tls: failed to parse private key: it is encrypted; remove its passphrase, for example \
             with `openssl pkey`",
        ),
        false => Error::content(file, why),
    };
    let key = PrivateKeyDer::from_pem_slice(text)
        .map_err(|error| unreadable(format!("failed to find a private key: {error}")))?;
    // The label of the PEM block may name another encoding. Like Go, this function tries them all.
    let der = key.secret_der();
    let encodings = [
        PrivateKeyDer::Pkcs1(der.to_vec().into()),
        PrivateKeyDer::Pkcs8(der.to_vec().into()),
        PrivateKeyDer::Sec1(der.to_vec().into()),
    ];
    let mut loaded =
        encodings.into_iter().flat_map(|key| provider.key_provider.load_private_key(key));
    loaded.next().ok_or_else(|| unreadable("tls: failed to parse private key".to_owned()))
}

fn contains(text: &[u8], mark: &[u8]) -> bool {
    text.windows(mark.len()).any(|window| window == mark)
}

/// The authorities in a file, or those that the machine trusts if there is no file.
pub(crate) fn authorities(file: Option<&Path>) -> Result<Authorities, Error> {
    let trusted = match file {
        Some(file) => {
            // As in etcd, every block must be a certificate. A file with a key is rejected.
            if let Some(label) = labels(&bytes(file)?).find(|label| *label != b"CERTIFICATE") {
                let why = format!(
                    "x509: malformed certificate: it is a {}",
                    String::from_utf8_lossy(label)
                );
                return Err(Error::content(file, why));
            }
            let read = certificates(file)?.into_iter().map(|der| Certificate::read(&der));
            read.collect::<Result<_, _>>().map_err(|why| Error::content(file, why))?
        }
        // A machine trusts many authorities, and an unreadable certificate among them is skipped.
        // If there are no authorities at all, every certificate is refused. That is not an error
        // here, because many connections need no authorities.
        None => {
            let certificates = rustls_native_certs::load_native_certs().certs;
            certificates.iter().flat_map(|der| Certificate::read(der)).collect()
        }
    };
    Ok(Authorities::new(trusted))
}

/// The labels of the PEM blocks in a text.
fn labels(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let lines = text.split(|byte| matches!(byte, b'\n' | b'\r'));
    lines.filter_map(|line| line.strip_prefix(PEM_BEGIN)?.trim_ascii().strip_suffix(b"-----"))
}

/// The serial numbers in a revocation list.
pub(crate) fn revoked(file: &Path) -> Result<BTreeSet<Vec<u8>>, Error> {
    revoked_in(file, bytes(file)?)
}

/// The serial numbers in the contents of a file with a revocation list.
pub(crate) fn revoked_in(file: &Path, bytes: Vec<u8>) -> Result<BTreeSet<Vec<u8>>, Error> {
    let der = if bytes.starts_with(PEM_BEGIN) {
        CertificateRevocationListDer::from_pem_slice(&bytes)
            .map_err(|error| Error::pem(file, "a revocation list", &error))?
    } else {
        CertificateRevocationListDer::from(bytes)
    };
    if is_of_version_1(&der) {
        return Err(Error::content(
            file,
            "x509: unsupported crl version: it must be 2 (`openssl ca` writes that if its \
             configuration has crl_extensions)",
        ));
    }
    if !has_valid_lengths(&der) {
        return Err(Error::content(file, "x509: malformed crl: it is not valid DER"));
    }
    let list = CertificateList::from_der(&der)
        .map_err(|error| Error::content(file, format!("x509: malformed crl: {error}")))?;
    let entries = list.tbs_cert_list.revoked_certificates.unwrap_or_default();
    let serials = entries.iter().map(|entry| significant(entry.serial_number.as_bytes()).to_vec());
    Ok(serials.collect())
}

/// Whether a revocation list has version 1. Such a list does not contain its version.
fn is_of_version_1(list: &[u8]) -> bool {
    let signed = Reader::new(list).inside(SEQUENCE).and_then(|mut list| list.inside(SEQUENCE));
    signed.is_some_and(|signed| signed.has(SEQUENCE))
}

pub(crate) fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    certificates_in(file, &bytes(file)?)
}

fn certificates_in(file: &Path, text: &[u8]) -> Result<Vec<CertificateDer<'static>>, Error> {
    let certificates = CertificateDer::pem_slice_iter(text).collect::<Result<Vec<_>, _>>();
    let certificates = certificates.map_err(|error| Error::pem(file, "certificates", &error))?;
    if certificates.is_empty() {
        return Err(Error::content(file, "failed to find certificates: there are none in PEM"));
    }
    Ok(certificates)
}

fn bytes(file: &Path) -> Result<Vec<u8>, Error> {
    go::read_input(file).map_err(|error| Error::open(file, &error))
}
