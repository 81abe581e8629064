//! Loads certificates, private keys and CA bundles from files.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use pem::Pem;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SigningKey, SingleCertAndKey};

use crate::x509::{Certificate, TrustStore};
use crate::{Error, Names, Pair};

/// The label of a certificate's PEM block.
const CERTIFICATE: &str = "CERTIFICATE";

/// Strings that occur only in encrypted key files, in the PKCS #8 and legacy PEM formats.
const ENCRYPTED_KEY_MARKERS: [&[u8]; 2] =
    [b"BEGIN ENCRYPTED PRIVATE KEY", b"Proc-Type: 4,ENCRYPTED"];

/// Loads the certificate chain that this side presents, and its private key.
pub(crate) fn identity(
    pair: &Pair,
    provider: &CryptoProvider,
) -> Result<Arc<SingleCertAndKey>, Error> {
    let text = read_file(&pair.certificate)?;
    attach_key(parse_certificates(&pair.certificate, &text)?, text, pair, provider)
}

/// Like [`identity`], but rejects a certificate that has a common name, with etcd's error message.
pub(crate) fn anonymous_identity(
    pair: &Pair,
    provider: &CryptoProvider,
) -> Result<Arc<SingleCertAndKey>, Error> {
    // The file is read once, so the certificate that is checked is the one that is presented.
    let text = read_file(&pair.certificate)?;
    let certificates = parse_certificates(&pair.certificate, &text)?;
    let names =
        Names::of(&certificates[0]).map_err(|error| Error::content(&pair.certificate, error));
    let (name, file) = (names?.common_name, pair.certificate.display());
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
) -> Result<Arc<SingleCertAndKey>, Error> {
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
    Ok(Arc::new(CertifiedKey::new(certificates, key).into()))
}

/// Parses the first private key in `text`. `file` is used for error messages.
fn private_key(
    file: &Path,
    text: &[u8],
    provider: &CryptoProvider,
) -> Result<Arc<dyn SigningKey>, Error> {
    let key_error = |reason: String| match ENCRYPTED_KEY_MARKERS
        .iter()
        .any(|marker| count(text, marker) > 0)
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

fn count(text: &[u8], marker: &[u8]) -> usize {
    text.windows(marker.len()).filter(|window| *window == marker).count()
}

/// Loads the trusted CAs from `file`, or from the system trust store if `file` is `None`.
pub(crate) fn trust_store(file: Option<&Path>) -> Result<TrustStore, Error> {
    let trusted = match file {
        Some(file) => {
            // As in etcd, every block must be a certificate. A file with a key is rejected.
            let text = read_file(file)?;
            if let Some(block) = pem_blocks(file, &text)?.iter().find(|it| it.tag() != CERTIFICATE)
            {
                let reason = format!("x509: malformed certificate: it is a {}", block.tag());
                return Err(Error::content(file, reason));
            }
            let certificates = parse_certificates(file, &text)?;
            let parsed = certificates.iter().map(|der| Certificate::parse(der));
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

/// Parses all PEM blocks in `text`, except those that are commented out with `#`. A block may be
/// indented, or follow a byte order mark or another block on the same line.
///
/// Go skips a damaged block. Here it is an error, because a skipped CA would close the connections
/// of its certificates, and a skipped CRL would admit revoked ones.
pub(crate) fn pem_blocks(file: &Path, text: &[u8]) -> Result<Vec<Pem>, Error> {
    let lines = text.split_inclusive(|byte| *byte == b'\n');
    let text = Vec::from_iter(lines.filter(|line| !line.trim_ascii().starts_with(b"#"))).concat();
    let damaged = |reason: &dyn Display| Error::content(file, format!("damaged PEM: {reason}"));
    let blocks = pem::parse_many(&text).map_err(|error| damaged(&error))?;
    if [&b"--BEGIN"[..], b"--END"].iter().any(|marker| count(&text, marker) != blocks.len()) {
        return Err(damaged(&"a block has no intact BEGIN or END line"));
    }
    Ok(blocks)
}

/// Loads the certificates in a PEM file. Fails if there are none.
pub(crate) fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    parse_certificates(file, &read_file(file)?)
}

fn parse_certificates(file: &Path, text: &[u8]) -> Result<Vec<CertificateDer<'static>>, Error> {
    let blocks = pem_blocks(file, text)?.into_iter().filter(|block| block.tag() == CERTIFICATE);
    let certificates = Vec::from_iter(blocks.map(|block| block.into_contents().into()));
    if certificates.is_empty() {
        return Err(Error::content(file, "failed to find certificates: there are none in PEM"));
    }
    Ok(certificates)
}

pub(crate) fn read_file(file: &Path) -> Result<Vec<u8>, Error> {
    go::read_input(file).map_err(|error| Error::open(file, &error))
}
