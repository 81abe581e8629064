//! Reads certificate revocation lists (CRLs), and looks up certificates in them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::path::Path;

use x509_cert::crl::CertificateList;
use x509_cert::der::{Decode, Encode};

use crate::Error;
use crate::read::{pem_blocks, read_file};
use crate::x509::{
    Certificate, DerReader, SEQUENCE, X509Name, has_valid_lengths, strip_leading_zeros,
};

/// The label of a CRL's PEM block.
const CRL: &str = "X509 CRL";

/// A serial number of at least this many bytes is random, so no other CA has issued it too.
const RANDOM_SERIAL_BYTES_MIN: usize = 8;

/// The entries of a CRL file: each serial number, with the common names of the CAs that revoke it.
#[derive(Debug, Default)]
pub(crate) struct RevokedSerials(BTreeMap<Vec<u8>, BTreeSet<String>>);

impl RevokedSerials {
    pub(crate) fn load(file: &Path) -> Result<Self, Error> {
        Self::parse(file, &read_file(file)?)
    }

    /// Parses one CRL in DER or any number in PEM. `file` is used for error messages.
    pub(crate) fn parse(file: &Path, bytes: &[u8]) -> Result<Self, Error> {
        let mut revoked = Self::default();
        if has_valid_lengths(bytes) && bytes.starts_with(&[SEQUENCE]) {
            return revoked.add(file, bytes).map(|()| revoked);
        }
        let mut blocks = pem_blocks(file, bytes)?;
        blocks.retain(|block| block.tag() == CRL);
        if blocks.is_empty() {
            return Err(Error::content(file, "x509: malformed crl: there is none in DER or PEM"));
        }
        blocks.iter().try_for_each(|block| revoked.add(file, block.contents()))?;
        Ok(revoked)
    }

    /// Returns whether a CRL lists the certificate.
    ///
    /// etcd ignores the issuer. But CAs that count their serial numbers use the same ones, so one
    /// revocation would hit unrelated certificates. Only common names are compared, because some
    /// tools encode the rest of a name differently in a CRL.
    pub(crate) fn contains(&self, certificate: &Certificate) -> bool {
        self.0.get(certificate.serial()).is_some_and(|issuers| {
            certificate.serial().len() >= RANDOM_SERIAL_BYTES_MIN
                || issuers.contains(certificate.issuer_common_name())
        })
    }

    fn add(&mut self, file: &Path, der: &[u8]) -> Result<(), Error> {
        if is_v1(der) {
            return Err(Error::content(
                file,
                "x509: unsupported crl version: it must be 2 (`openssl ca` writes that if its \
                 configuration has crl_extensions)",
            ));
        }
        let malformed =
            |why: &dyn Display| Error::content(file, format!("x509: malformed crl: {why}"));
        if !has_valid_lengths(der) {
            return Err(malformed(&"it is not valid DER"));
        }
        let list: CertificateList =
            CertificateList::from_der(der).map_err(|why| malformed(&why))?;
        let issuer = list.tbs_cert_list.issuer.to_der().map_err(|why| malformed(&why))?;
        let issuer = X509Name::read(&issuer).map_err(|why| malformed(&why))?.common_name;
        for entry in list.tbs_cert_list.revoked_certificates.unwrap_or_default() {
            let serial = strip_leading_zeros(entry.serial_number.as_bytes());
            self.0.entry(serial.to_vec()).or_default().insert(issuer.clone());
        }
        Ok(())
    }
}

/// Returns whether a CRL has version 1, which omits the version field.
fn is_v1(list: &[u8]) -> bool {
    let tbs_cert_list =
        DerReader::new(list).read_nested(SEQUENCE).and_then(|mut list| list.read_nested(SEQUENCE));
    tbs_cert_list.is_some_and(|tbs_cert_list| tbs_cert_list.peek_tag(SEQUENCE))
}
