//! Generates the self-signed certificates for `--auto-tls` and `--peer-auto-tls`.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};
use tracing::{info, warn};

use crate::{Error, Pair};

/// As in etcd, only the owner can read the directory and the key.
const DIRECTORY_MODE: u32 = 0o700;
const CERTIFICATE_MODE: u32 = 0o644;
const KEY_MODE: u32 = 0o600;

/// One year of certificate validity is 365 days, as in etcd.
const YEAR: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Returns the paths of the self-signed certificate and key in `directory`. If they do not exist,
/// generates a certificate that is valid for `years` years, with `hosts` (DNS names and IP
/// addresses) as its SANs.
///
/// The key is a P-256 key. Unlike etcd's, the certificate is not marked as a CA, because some TLS
/// libraries reject a CA certificate from a server.
///
/// # Errors
///
/// Returns an error if the certificate cannot be generated or written.
pub fn self_made(directory: &Path, hosts: &[&str], years: u32) -> Result<Pair, Error> {
    let pair = Pair { certificate: directory.join("cert.pem"), key: directory.join("key.pem") };
    if pair.certificate.exists() && pair.key.exists() {
        return Ok(pair);
    }
    DirBuilder::new()
        .recursive(true)
        .mode(DIRECTORY_MODE)
        .create(directory)
        .map_err(|error| Error::open(directory, &error))?;
    let (certificate, key) =
        generate(hosts, years).map_err(|error| Error::Tls(error.to_string()))?;
    // The certificate is written last, so that it never exists without its key.
    write_atomically(&pair.key, &key, KEY_MODE)?;
    info!("path" = %pair.key.display(), "created key file");
    write_atomically(&pair.certificate, &certificate, CERTIFICATE_MODE)?;
    info!("path" = %pair.certificate.display(), "created cert file");
    Ok(pair)
}

/// Returns a new certificate and its private key, both in PEM.
fn generate(hosts: &[&str], years: u32) -> Result<(String, String), rcgen::Error> {
    let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
    let mut params = CertificateParams::new(hosts)?;
    // `rcgen` sets a common name by default. etcd's own certificates have none.
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "etcd");
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    params.not_before = date_time_ymd(1970, 1, 1) + now;
    params.not_after = params.not_before + YEAR.saturating_mul(years);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    warn!(
        "certificate-validity-bound-not-after" = %params.not_after,
        "automatically generate certificates"
    );
    let key = KeyPair::generate()?;
    let certificate = params.self_signed(&key)?;
    Ok((certificate.pem(), key.serialize_pem()))
}

/// Writes a file atomically: it exists with all of its contents, or not at all.
fn write_atomically(path: &Path, text: &str, mode: u32) -> Result<(), Error> {
    let temp_path = path.with_extension("pem.tmp");
    let written = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(mode)
        .open(&temp_path)
        .and_then(|mut file| {
            file.write_all(text.as_bytes())?;
            file.sync_all()
        })
        .and_then(|()| fs::rename(&temp_path, path));
    written.map_err(|error| Error::open(path, &error))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;
    use tempfile::TempDir;

    use super::self_made;
    use crate::Names;

    #[test]
    fn the_certificate_has_the_requested_sans_and_is_generated_only_once() {
        let directory = TempDir::new().expect("a temporary directory must be creatable");
        let fixtures = directory.path().join("fixtures/peer");
        let hosts = ["example.com", "127.0.0.1", "::1"];
        let pair = self_made(&fixtures, &hosts, 1).expect("the certificate must be generated");
        assert_eq!(pair.certificate, fixtures.join("cert.pem"));
        let mode =
            |path| fs::metadata(path).expect("the path must exist").permissions().mode() & 0o777;
        assert_eq!((mode(fixtures.as_path()), mode(&pair.key)), (0o700, 0o600));
        let text = fs::read(&pair.certificate).expect("the file exists");
        let certificate =
            CertificateDer::from_pem_slice(&text).expect("the file must contain a PEM certificate");
        let names = Names::of(&certificate).expect("the certificate must be well-formed");
        assert_eq!(names.hosts, ["example.com"]);
        assert_eq!(names.addresses.len(), 2);
        assert_eq!(self_made(&fixtures, &["other"], 1).as_ref(), Ok(&pair));
        assert_eq!(
            fs::read(&pair.certificate).expect("the file exists"),
            text,
            "an existing certificate must be reused"
        );
    }
}
