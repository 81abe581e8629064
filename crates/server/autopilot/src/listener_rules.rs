//! Tells the TLS listeners which certificates are revoked, and which CAs are retired. This
//! information comes from the registry.
//!
//! After `etcdctl upgrade finish`, the rules for peers also apply to outbound connections, because
//! a connection in either direction lets a peer receive data and vote.

use std::sync::atomic::Ordering;
use std::time::{Duration, UNIX_EPOCH};

use pki::{MachineDir, bundle};
use tls::RevocationRules;

use crate::pilot::{Pilot, recorded_ca_state};

/// The maximum number of its own peer public keys that a member records. With the default
/// certificate lifetime, reaching it takes decades.
const OWN_KEYS_MAX: usize = 256;

/// Applies the revocations immediately, and returns a future that applies them again after each
/// change to the cluster.
pub fn watch_revocations(pilot: Pilot) -> impl Future<Output = ()> {
    let mut changes = pilot.handle.cluster().watch_changes();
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
    let (registry, _) = pilot.registry_and_members();
    let mut rules = RevocationRules::default();
    pilot.observe_registry(&registry);
    let revoked_machines = registry.machines.iter().filter(|entry| entry.is_revoked);
    let revoked_certificates = registry.certificates.iter().filter(|entry| entry.is_revoked);
    rules.serial_prefixes = revoked_machines.map(|entry| pki::serial_prefix(&entry.hash)).collect();
    rules.serials = revoked_certificates.map(|entry| entry.serial.clone()).collect();
    // If the local CA files cannot be updated, use the registry's CA state.
    // `certificates::maintain` logs the error.
    if let Ok(directory) = pilot.machine_dir()
        && let Some(ca_state) = pilot.ca_state().ok().or_else(|| recorded_ca_state(&registry))
    {
        record_own_key(pilot, &directory);
        rules.retired_cas = bundle::parse(&ca_state.retired_bundle());
        let trusted_cas =
            ca_state.trusted().flat_map(|[chain, _]| bundle::parse(&bundle::first(chain)));
        rules.backdating_cas = trusted_cas.map(|ca| (ca, pki::BACKDATE_BY)).collect();
        pki::USER_SERIAL_SUFFIX.clone_into(&mut rules.backdated_suffix);
        rules.spared_keys = ca_state.spared_keys;
    }
    pilot.listeners.outbound.set_rules(rules.clone());
    let is_locked_out = pilot.runtime.is_locked_out.load(Ordering::Acquire);
    if is_locked_out {
        // Every serial number has the empty prefix.
        rules.serial_prefixes.push(String::new());
    }
    pilot.listeners.peers.set_rules(rules.clone());
    // Revoking a user revokes all earlier certificates with that common name. Certificates that the
    // registry lists, and those of machines, are exempt, because they are revoked individually.
    for (user, time) in &registry.revoked_users {
        let revoked_at = UNIX_EPOCH + Duration::from_secs(time.unsigned_abs());
        rules.common_names.insert(user.clone(), revoked_at);
    }
    let listed =
        registry.certificates.iter().filter(|entry| rules.common_names.contains_key(&entry.user));
    rules.exempt_serials = listed.map(|entry| entry.serial.clone()).collect();
    rules.exempt_prefixes =
        registry.machines.iter().map(|entry| pki::serial_prefix(&entry.hash)).collect();
    pilot.listeners.metrics.set_rules(rules.clone());
    // Admit clients without a certificate only while authentication is enabled. Otherwise the
    // certificate is the only protection. `peek` reads a field of the applied state.
    let has_auth = pilot.handle.keyspace().peek(|ca_state| ca_state.auth.is_enabled());
    rules.admits_anonymous =
        pilot.config.clients.cert_optional.then_some(has_auth && !is_locked_out);
    pilot.listeners.clients.set_rules(rules);
}

/// Records the public key of this member's peer certificate. When a CA rotation retires the old CA,
/// peers use these keys to keep this member's existing connections open.
pub(crate) fn record_own_key(pilot: &Pilot, directory: &MachineDir) {
    let key = directory.certificate(MachineDir::PEER).map(|certificate| certificate.public_key());
    let mut keys = pilot.runtime.peer_keys.lock();
    if keys.len() < OWN_KEYS_MAX {
        keys.extend(key);
    }
}
