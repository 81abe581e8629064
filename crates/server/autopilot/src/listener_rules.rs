//! Passes revoked certificates and retired CAs to the TLS listeners. They come from the registry,
//! the autopilot's replicated state.
//!
//! After `etcdctl upgrade finish`, the rules for peers also apply to outbound connections, because
//! a connection in either direction lets a peer receive data and vote.

use std::time::{Duration, UNIX_EPOCH};

use pki::{MachineDir, bundle};
use tls::RevocationRules;

use crate::pilot::{Pilot, recorded_ca_state};

/// How many of its own peer public keys a member remembers. With the default certificate lifetime,
/// this lasts for decades.
const OWN_KEYS_MAX: usize = 256;

/// Applies the revocations immediately, and returns a future that applies them again after each
/// change to the cluster.
pub fn watch_revocations(pilot: Pilot) -> impl Future<Output = ()> {
    let mut changes = pilot.handle.watch_cluster();
    apply_revocations(&pilot);
    async move {
        while changes.changed().await.is_ok() {
            apply_revocations(&pilot);
        }
    }
}

/// Passes the currently revoked certificates and CAs to the listeners.
pub fn apply_revocations(pilot: &Pilot) {
    // Without the lock, rules built from an older registry could overwrite newer ones.
    let _applying = pilot.runtime.applying_revocations.lock();
    let ((registry, _), mut rules) = (pilot.cluster(), RevocationRules::default());
    pilot.observe_registry(&registry);
    let machines = registry.machines.iter().filter(|it| it.is_revoked);
    let users = registry.certificates.iter().filter(|it| it.is_revoked);
    rules.serial_prefixes = machines.map(|it| pki::serial_prefix(&it.hash)).collect();
    rules.serials = users.map(|it| it.serial.clone()).collect();
    // If the CA files cannot be updated, use the registry's CA state. `certificates::tick` logs
    // the error.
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
    // Skip outbound connections until all members are upgraded. Release 0.1.4 does not replace a
    // revoked certificate, and the quorum may need such a member.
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
    // Admit clients without a certificate only while authentication is enabled. Otherwise the
    // certificate is the only protection.
    let has_auth = pilot.handle.peek(|state| state.auth.is_enabled());
    rules.admits_anonymous = pilot.config.cluster.client_cert_optional.then_some(has_auth);
    pilot.listeners.clients.set_rules(rules);
}

/// Remembers the public key of the member's peer certificate, so that a CA rotation can spare the
/// connections that use it.
pub(crate) fn record_own_key(pilot: &Pilot, directory: &MachineDir) {
    let key = directory.certificate(MachineDir::PEER).map(|it| it.public_key());
    let mut keys = pilot.runtime.peer_keys.lock();
    if keys.len() < OWN_KEYS_MAX {
        keys.extend(key);
    }
}
