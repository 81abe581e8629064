//! Metrics for the expiry of CA, member and user certificates.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use metrics::Page;
use proto::autopilotpb::Certificate;
use tls::ParsedCertificate;

use crate::pilot::{Pilot, unix_time_after};

/// How long an expired user certificate is still reported. After that, it counts as unused.
const EXPIRED_REPORT_S: i64 = 24 * 3_600;

impl Pilot {
    /// Adds the earliest expiry time and the number of certificates that expire soon to `page`, for
    /// each kind of certificate in use.
    pub fn write_expiry_metrics(&self, page: &mut Page) {
        let (tls_configs, now) =
            ([&self.config.client_tls, &self.config.peer_tls], unix_time_after(Duration::ZERO));
        // Skip an unreadable file. The TLS listeners already log that error.
        let read = |file: &Path| ParsedCertificate::from_file(file).unwrap_or_default();
        let own = tls_configs
            .iter()
            .flat_map(|it| it.own.iter().chain(&it.client))
            .flat_map(|pair| read(&pair.certificate));
        let state = self.machine_dir().ok().and_then(|directory| directory.ca_state().ok());
        let issuers =
            state.iter().flat_map(|it| pki::bundle::parse(&it.current[0]).into_iter().skip(1));
        let trusted = tls_configs.iter().flat_map(|it| &it.trusted).flat_map(|file| read(file));
        let (registry, _) = self.cluster();
        let users = registry.certificates_in_use().filter(|it| it.expires > now - EXPIRED_REPORT_S);
        let kinds: [(&str, Vec<Certificate>); 3] = [
            ("ca", trusted.chain(issuers).map(|it| expiry_record(&it)).collect()),
            ("member", own.map(|it| expiry_record(&it)).collect()),
            ("user", users.cloned().collect()),
        ];
        for (kind, certificates) in kinds {
            let Some(earliest) = certificates.iter().map(|it| it.expires).min() else { continue };
            let expiring = certificates.iter().filter(|it| it.is_expiring(now)).count();
            page.add("etcdd_certificate_expiry_timestamp_seconds", &[("kind", kind)], earliest);
            page.add("etcdd_certificates_expiring", &[("kind", kind)], expiring as u64);
        }
    }
}

pub(crate) fn unix_seconds(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs().cast_signed()
}

fn expiry_record(certificate: &ParsedCertificate) -> Certificate {
    proto::message!(Certificate {
        expires: unix_seconds(certificate.validity()[1]),
        life_seconds: pki::lifetime_of(certificate).as_secs().max(1).cast_signed()
    })
}
