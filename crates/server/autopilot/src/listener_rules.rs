//! Tells the TLS listeners which certificates and CAs are revoked.
//!
//! After `upgrade finish`, the rules for peers also apply to the connections that this member
//! opens, because one direction is enough for a peer to get data and to vote.

use std::time::{Duration, UNIX_EPOCH};

use pki::{MachineDir, bundle};
use tls::RevocationRules;

use crate::pilot::{Pilot, recorded_ca_state};

/// How many of its own peer keys a member remembers. By default, that is enough for decades.
const OWN_KEYS_MAX: usize = 256;

/// Passes the revoked certificates to the listeners, at once and after each change.
pub fn watch_revocations(pilot: Pilot) -> impl Future<Output = ()> {
    let mut changes = pilot.handle.watch_cluster();
    apply_revocations(&pilot);
    async move {
        while changes.changed().await.is_ok() {
            apply_revocations(&pilot);
        }
    }
}

/// Passes the certificates and CAs that are revoked at present to the listeners.
pub fn apply_revocations(pilot: &Pilot) {
    // Otherwise the rules of an earlier registry could arrive last.
    let _applying = pilot.runtime.applying_revocations.lock();
    let ((registry, _), mut rules) = (pilot.cluster(), RevocationRules::default());
    pilot.observe_registry(&registry);
    let machines = registry.machines.iter().filter(|it| it.is_revoked);
    let users = registry.certificates.iter().filter(|it| it.is_revoked);
    rules.serial_prefixes = machines.map(|it| pki::serial_prefix(&it.hash)).collect();
    rules.serials = users.map(|it| it.serial.clone()).collect();
    // `certificates::maintain` logs it if the files cannot be updated.
    if let Ok(directory) = pilot.machine_dir()
        && let Some(state) = pilot.ca_state().ok().or_else(|| recorded_ca_state(&registry))
    {
        record_own_key(pilot, &directory);
        rules.retired_cas = bundle::parse(&state.retired_bundle());
        let trusted_cas =
            state.trusted().flat_map(|[chain, _]| bundle::parse(&bundle::first(chain)));
        rules.backdating_cas = trusted_cas.map(|ca| (ca, pki::BACKDATED)).collect();
        pki::USER_SERIAL_SUFFIX.clone_into(&mut rules.backdated_suffix);
        rules.spared_keys = state.spared_keys;
    }
    pilot.listeners.peers.set_rules(rules.clone());
    // Release 0.1.4 does not replace a revoked certificate, and the quorum may need such a member.
    if pilot.has_key_proofs() {
        pilot.listeners.outbound.set_rules(rules.clone());
    }
    for (user, time) in &registry.revoked_users {
        let issued = UNIX_EPOCH + Duration::from_secs(time.unsigned_abs());
        rules.common_names.insert(user.clone(), issued);
    }
    let listed =
        registry.certificates.iter().filter(|it| rules.common_names.contains_key(&it.user));
    rules.exempt_serials = listed.map(|it| it.serial.clone()).collect();
    rules.exempt_prefixes =
        registry.machines.iter().map(|it| pki::serial_prefix(&it.hash)).collect();
    pilot.listeners.metrics.set_rules(rules.clone());
    // Without authentication, a client certificate is the only protection.
    let has_auth = pilot.handle.peek(|state| state.auth.is_enabled());
    rules.admits_anonymous = pilot.config.cluster.client_cert_optional.then_some(has_auth);
    pilot.listeners.clients.set_rules(rules);
}

pub(crate) fn record_own_key(pilot: &Pilot, directory: &MachineDir) {
    let key = directory.certificate(MachineDir::PEER).map(|it| it.public_key());
    let mut keys = pilot.runtime.peer_keys.lock();
    if keys.len() < OWN_KEYS_MAX {
        keys.extend(key);
    }
}
