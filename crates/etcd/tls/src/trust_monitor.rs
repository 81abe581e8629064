//! Closes open connections when the CRL file revokes the remote side's certificate, or when the CA
//! file no longer has its CA.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::yield_now;
use tokio::time::sleep;
use tracing::warn;

use crate::revocations::Revocations;
use crate::verify::{CertificateRules, Distrust};

/// How often the files are checked for changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Checks the connections in `revocations` against the rules that `load` returns, which are the
/// same object as long as the files are unchanged.
pub(crate) async fn monitor(
    revocations: Revocations,
    load: impl Fn() -> Option<Arc<CertificateRules>>,
) -> Infallible {
    let (mut latest, mut checked) = (None::<Arc<CertificateRules>>, BTreeSet::new());
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(rules) = load() else { continue };
        // Act only on files that have stopped changing. A bundle that is being written can be valid
        // and still lack a CA.
        if !latest.replace(Arc::clone(&rules)).is_some_and(|last| Arc::ptr_eq(&last, &rules)) {
            checked.clear();
            continue;
        }
        // A handshake that began before a change can end after it, so new chains are checked too.
        let chains = revocations.open_chains();
        for (_, chain) in chains.iter().filter(|(id, _)| !checked.contains(id)) {
            let reason = match rules.distrust(chain) {
                Some(Distrust::Revoked) => Some("the certificate is revoked"),
                Some(Distrust::UnknownCa) if !revocations.spares(&chain[0]) => {
                    Some("the certificate's CA is no longer trusted")
                }
                _ => None,
            };
            if let Some(reason) = reason {
                let subject = chain[0].names().subject;
                // Such files are probably a mistake. If all members have them, then those that the
                // files reject stay connected to each other, and so do those that they accept.
                if let Some(own_error) = rules.own_rejection() {
                    warn!(
                        "subject" = %subject,
                        "error" = reason,
                        "own-error" = own_error,
                        "keeping connections, because the TLS files reject this member too"
                    );
                } else {
                    revocations.close(chain);
                    warn!("subject" = %subject, "error" = reason, "closed connections");
                }
            }
            // Checking signatures takes a while, and there can be thousands of chains.
            yield_now().await;
        }
        checked = chains.iter().map(|(id, _)| *id).collect();
    }
}
