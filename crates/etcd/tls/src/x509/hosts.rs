//! Hostname verification. Only the subject alternative names (SANs) count; the common name is
//! ignored.

use std::net::IpAddr;

use super::Certificate;
use super::chain::InvalidCertificate;

/// An error message lists the certificate's SANs only if there are fewer than this.
const LISTED_NAMES_MAX: usize = 100;

impl Certificate {
    /// Checks that the certificate is valid for `host`, which is a DNS name or an IP address, as
    /// Go's `VerifyHostname` does.
    pub(crate) fn check_host(&self, host: &str) -> Result<(), InvalidCertificate> {
        let unbracketed =
            host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        let is_match = match unbracketed.parse::<IpAddr>() {
            Ok(address) => {
                let address = address.to_canonical();
                self.addresses().iter().any(|san| san.to_canonical() == address)
            }
            Err(_) => self.hosts().iter().any(|pattern| matches_pattern(pattern, host)),
        };
        if is_match {
            Ok(())
        } else {
            Err(InvalidCertificate::other(self.mismatch_message(unbracketed)))
        }
    }

    fn mismatch_message(&self, host: &str) -> String {
        if self.extensions.sans.is_none() && matches_pattern(self.common_name(), host) {
            return "x509: certificate relies on legacy Common Name field, use SANs instead"
                .to_owned();
        }
        let (names, kind) = if host.parse::<IpAddr>().is_ok() {
            let addresses: Vec<_> = self.addresses().iter().map(IpAddr::to_string).collect();
            if addresses.is_empty() {
                return format!(
                    "x509: cannot validate certificate for {host} because it doesn't contain any \
                     IP SANs"
                );
            }
            (addresses, "IP SANs")
        } else {
            (self.hosts().to_vec(), "names")
        };
        match names.len() {
            0 => {
                format!("x509: certificate is not valid for any names, but wanted to match {host}")
            }
            1..LISTED_NAMES_MAX => {
                format!("x509: certificate is valid for {}, not {host}", names.join(", "))
            }
            count => {
                format!("x509: certificate is valid for {count} {kind}, but none matched {host}")
            }
        }
    }
}

/// Returns whether the DNS SAN `pattern`, which may be a wildcard, matches `host`. If either is not
/// a valid host name, they must be equal, ignoring case.
fn matches_pattern(pattern: &str, host: &str) -> bool {
    let host_labels = host.strip_suffix('.').unwrap_or(host);
    if !is_valid_hostname(host_labels) || !(is_valid_hostname(pattern) || is_wildcard(pattern)) {
        return !["", "."].contains(&pattern) && pattern.eq_ignore_ascii_case(host);
    }
    match pattern.strip_prefix("*.") {
        Some(parent) => {
            let rest = host_labels.split_once('.').map(|(_, rest)| rest);
            rest.is_some_and(|rest| rest.eq_ignore_ascii_case(parent))
        }
        None => pattern.eq_ignore_ascii_case(host_labels),
    }
}

/// Returns whether `pattern` is `*.` followed by a valid host name.
fn is_wildcard(pattern: &str) -> bool {
    pattern.strip_prefix("*.").is_some_and(is_valid_hostname)
}

fn is_valid_hostname(text: &str) -> bool {
    text.split('.').all(|label| {
        // As in Go, underscores are accepted, because names in private networks often contain them.
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        !label.is_empty() && !label.starts_with('-') && label.bytes().all(is_allowed)
    })
}
