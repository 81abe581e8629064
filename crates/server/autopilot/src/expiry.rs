//! Metrics for the expiry of CA, member and user certificates.
//!
//! CA and member certificates are read from local files. User certificates are listed in the
//! registry.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use metrics::Page;
use proto::autopilotpb::Certificate;
use tls::ParsedCertificate;

use crate::pilot::{Pilot, unix_time_after};

/// How long an expired user certificate is still reported. After that, it counts as unused.
const REPORT_AFTER_EXPIRY_S: i64 = 24 * 3_600;

impl Pilot {
    /// Adds the earliest expiry time and the number of certificates that expire soon to `page`, for
    /// each kind of certificate in use. Also adds the number of CAs that must be replaced because
    /// their keys are lost.
    pub fn write_expiry_metrics(&self, page: &mut Page) {
        let tls_configs = [&self.config.clients.tls, &self.config.peers.tls];
        let now = unix_time_after(Duration::ZERO);
        // Skip an unreadable file. The TLS listeners already log that error.
        let read = |file: &Path| ParsedCertificate::from_file(file).unwrap_or_default();
        let member_certificates = tls_configs
            .iter()
            .flat_map(|entry| entry.own.iter().chain(&entry.client))
            .flat_map(|pair| read(&pair.certificate));
        let ca_state = self.machine_dir().ok().and_then(|directory| directory.ca_state().ok());
        if let Some(state) = &ca_state {
            page.add("etcdd_cas_with_lost_keys", &[], 2 * state.lost.len() as u64);
        }
        // `current[0]` is the client CA's chain. Skip the CA itself, to get the CAs that issued it.
        let issuers = ca_state
            .iter()
            .flat_map(|entry| pki::bundle::parse(&entry.current[0]).into_iter().skip(1));
        let trusted =
            tls_configs.iter().flat_map(|entry| &entry.trusted).flat_map(|file| read(file));
        let (registry, _) = self.registry_and_members();
        let user_certificates = registry
            .certificates_in_use()
            .filter(|entry| entry.expires > now - REPORT_AFTER_EXPIRY_S);
        let kinds: [(&str, Vec<Certificate>); 3] = [
            ("ca", trusted.chain(issuers).map(|entry| expiry_record(&entry)).collect()),
            ("member", member_certificates.map(|entry| expiry_record(&entry)).collect()),
            ("user", user_certificates.cloned().collect()),
        ];
        for (kind, certificates) in kinds {
            let Some(earliest) = certificates.iter().map(|entry| entry.expires).min() else {
                continue;
            };
            let expiring = certificates.iter().filter(|entry| entry.is_expiring(now)).count();
            page.add("etcdd_certificate_expiry_timestamp_seconds", &[("kind", kind)], earliest);
            page.add("etcdd_certificates_expiring", &[("kind", kind)], expiring as u64);
        }
    }
}

pub(crate) fn unix_seconds(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs().cast_signed()
}

/// Returns a registry record that has only the certificate's expiry time and lifetime.
fn expiry_record(certificate: &ParsedCertificate) -> Certificate {
    proto::message!(Certificate {
        expires: unix_seconds(certificate.validity()[1]),
        life_seconds: pki::lifetime_of(certificate).as_secs().max(1).cast_signed()
    })
}
