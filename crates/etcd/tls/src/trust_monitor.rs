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

/// How long a refused [approval](crate::CloseApproval) holds. Deciding it takes new connections,
/// whose failures are logged.
const REFUSAL_PAUSE: Duration = Duration::from_secs(10);

/// Checks the connections in `revocations` against the rules that `load` returns, which are the
/// same object as long as the files are unchanged.
pub(crate) async fn monitor(
    revocations: Revocations,
    load: impl Fn() -> Option<Arc<CertificateRules>>,
) -> Infallible {
    let mut latest = None::<Arc<CertificateRules>>;
    let mut checked = BTreeSet::new();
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
        let mut distrusted = Vec::new();
        for (_, chain) in chains.iter().filter(|(id, _)| !checked.contains(id)) {
            match rules.distrust(chain) {
                Some(Distrust::Revoked) => distrusted.push((chain, "the certificate is revoked")),
                Some(Distrust::UnknownCa) if !revocations.spares(&chain[0]) => {
                    distrusted.push((chain, "the certificate's CA is no longer trusted"));
                }
                _ => {}
            }
            // Checking signatures takes a while, and there can be thousands of chains.
            yield_now().await;
        }
        if let Some(approval) = rules.close_approval.as_ref().filter(|_| !distrusted.is_empty()) {
            if !approval.is_granted().await {
                sleep(REFUSAL_PAUSE).await;
                continue;
            }
            if !load().is_some_and(|current| Arc::ptr_eq(&current, &rules)) {
                continue;
            }
        }
        for (chain, reason) in distrusted {
            revocations.close(chain);
            let subject = chain[0].names().subject;
            warn!("subject" = %subject, "error" = reason, "closed connections");
        }
        checked = chains.iter().map(|(id, _)| *id).collect();
    }
}
