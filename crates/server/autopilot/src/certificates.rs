//! Keeps the files of a machine current, and applies revocations.

use std::future::pending;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use config::Config;
use pki::{CertificateProfile, MachineDir, bundle};
use proto::autopilotpb::Registry;
use tls::RevocationRules;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tracing::{info, warn};

use crate::enrolment::{self, ApplyOptions, EnrolmentError, cache_of};
use crate::lineage::Lineage;
use crate::pilot::{Pilot, profile, recorded_ca_state};
use crate::{machines, settings};

/// How many of its own peer keys a member remembers. By default, that is enough for decades.
const OWN_KEYS_MAX: usize = 256;

/// What to do if no running machine has the keys of the authorities.
pub const KEYS_MISSING: &str = "this machine lacks the keys of the authorities; if no voter has \
     them, copy ca.key and peer-ca.key from a former voter, or restore an encrypted backup";

/// The longest pause between two looks at the files. A clock can jump, so no timer is set for the
/// time of the renewal.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// A member without a leader asks this often whether its credential is revoked. Its peers would
/// refuse its connections then, and could not tell it.
const ASK_EVERY: Duration = Duration::from_secs(5);

/// Renews the machine's certificates, and gives it the keys of the authorities while it is a voter.
/// There is no pilot while the member starts. Returns only if the credential is revoked.
pub async fn keep(config: &Config, pilot: Option<&Pilot>) -> EnrolmentError {
    let Some(directory) = config.cluster.autopilot.machine_dir.clone().map(MachineDir) else {
        return pending().await;
    };
    let mut changes = pilot.map(|pilot| pilot.handle.watch_cluster());
    let (mut ask_at, mut logged) = (Instant::now() + LOOK_EVERY, None);
    // Flags only change at a start.
    let mut has_recorded_flags = false;
    loop {
        let led = pilot.filter(|pilot| pilot.is_led());
        let is_in_doubt = led.is_none() && ask_at <= Instant::now();
        if led.is_some() || is_in_doubt {
            ask_at = Instant::now() + ASK_EVERY;
        }
        let has_wrong_keys = led.is_some_and(|pilot| match pilot.is_voter() {
            true => pilot.complete_keyring().is_err(),
            false => directory.can_sign(),
        });
        let looked = async {
            // A failure in one of these steps must not hold up the others.
            let stored = led.map_or(Ok(()), |pilot| store_facts(pilot, &directory));
            let renewed = renew_if_due(&directory, config).await;
            if let Some(pilot) = led {
                machines::claim(pilot, &directory.credential()?).await?;
                record_ca_state(pilot).await?;
            }
            if is_in_doubt || has_wrong_keys {
                ask_voters(&directory, config).await.map_err(|error| match error {
                    EnrolmentError::Unavailable(why) if has_wrong_keys && !directory.can_sign() => {
                        EnrolmentError::Unavailable(format!("{KEYS_MISSING} ({why})"))
                    }
                    error => error,
                })?;
            }
            if let Some(pilot) = led.filter(|pilot| !has_recorded_flags && pilot.is_upgraded()) {
                settings::record_flags(pilot).await?;
                has_recorded_flags = true;
            }
            renewed.and(stored)
        };
        match looked.await {
            Ok(()) => logged = logged.filter(|_| led.is_none()),
            Err(revoked @ EnrolmentError::Revoked) => return revoked,
            Err(error) if logged == Some(error.to_string()) => {}
            Err(error) => {
                warn!("error" = %error, "failed to refresh this machine's certificates");
                logged = Some(error.to_string());
            }
        }
        match &mut changes {
            Some(changes) => drop(timeout(LOOK_EVERY, changes.changed()).await),
            None => sleep(LOOK_EVERY).await,
        }
    }
}

/// Gives up the keys of the authorities, on the machine of a member that was removed for good.
pub async fn retire(config: &Config) {
    let directory = config.cluster.autopilot.machine_dir.clone().map(MachineDir);
    if let Some(directory) = directory.filter(MachineDir::can_sign)
        && let Err(error) = ask_voters(&directory, config).await
        && directory.can_sign()
    {
        warn!("error" = %error, "keeping the keys of the authorities, which may be the last ones");
    }
}

/// Passes the revoked certificates to the listeners, at once and after each change.
pub fn follow_revocations(pilot: Pilot) -> impl Future<Output = ()> {
    let mut changes = pilot.handle.watch_cluster();
    revoke(&pilot);
    async move {
        while changes.changed().await.is_ok() {
            revoke(&pilot);
        }
    }
}

/// Passes the certificates and CAs that are revoked at present to the listeners.
pub fn revoke(pilot: &Pilot) {
    let ((registry, _), mut rules) = (pilot.cluster(), RevocationRules::default());
    pilot.observe_registry(&registry);
    let machines = registry.machines.iter().filter(|it| it.is_revoked);
    let users = registry.certificates.iter().filter(|it| it.is_revoked);
    rules.serial_prefixes = machines.map(|it| pki::serial_prefix(&it.hash)).collect();
    rules.serials = users.map(|it| it.serial.clone()).collect();
    // `keep` logs it if the files cannot be updated.
    if let Ok(directory) = pilot.machine_dir()
        && let Some(state) = pilot.ca_state().ok().or_else(|| recorded_ca_state(&registry))
    {
        note_own_key(pilot, &directory);
        rules.retired_cas = bundle::parse(&state.retired_bundle());
        let own = state.trusted().flat_map(|[chain, _]| bundle::parse(&bundle::first(chain)));
        rules.backdating_cas = own.map(|ca| (ca, pki::BACKDATED)).collect();
        rules.spared_keys = state.spared_keys;
    }
    pilot.listeners.peers.set_rules(rules.clone());
    for (user, time) in &registry.revoked_users {
        let issued = UNIX_EPOCH + Duration::from_secs(time.unsigned_abs());
        rules.common_names.insert(user.clone(), issued);
    }
    let listed =
        registry.certificates.iter().filter(|it| rules.common_names.contains_key(&it.user));
    let of_machines = registry.machines.iter().map(|it| pki::serial_prefix(&it.hash));
    rules.exempt_prefixes = listed.map(|it| it.serial.clone()).chain(of_machines).collect();
    pilot.listeners.metrics.set_rules(rules.clone());
    // Without authentication, a client certificate is the only protection.
    let has_auth = pilot.handle.peek(|state| state.auth.is_enabled());
    rules.admits_anonymous = pilot.config.cluster.client_cert_optional.then_some(has_auth);
    pilot.listeners.clients.set_rules(rules);
}

/// The certificates that a machine needs, by what it has last learned from its cluster.
///
/// # Errors
///
/// When its files are damaged.
pub fn wanted_profile(
    directory: &MachineDir,
    config: &Config,
) -> Result<CertificateProfile, EnrolmentError> {
    let cache = directory.cache();
    let config = config.with_live_settings(&cache.settings).map_err(EnrolmentError::Unavailable)?;
    let has_unique_serials = cache.has_unique_serials;
    Ok(CertificateProfile { has_unique_serials, ..profile(&config, &directory.credential()?)? })
}

/// A voter signs for itself, so a cluster also starts after all its certificates have expired.
///
/// # Errors
///
/// When the certificates are due or damaged, and are not renewed.
pub async fn renew_if_due(directory: &MachineDir, config: &Config) -> Result<(), EnrolmentError> {
    let profile = wanted_profile(directory, config)?;
    let Some(reason) = directory.renewal_reason(&profile, SystemTime::now()) else { return Ok(()) };
    match directory.keyring().ok().filter(|it| it.signers(it.state.for_machines()).is_ok()) {
        Some(keyring) => directory.renew(&keyring, &profile)?,
        None => ask_voters(directory, config).await?,
    }
    if let Some(reason) = directory.renewal_reason(&profile, SystemTime::now()) {
        let why =
            format!("after a renewal, {reason}; compare the releases and clocks of the voters");
        return Err(EnrolmentError::Unavailable(why));
    }
    info!("reason" = reason, "renewed this machine's certificates");
    Ok(())
}

/// This machine does not ask itself, so it gives up the keys only if another one has them.
async fn ask_voters(directory: &MachineDir, config: &Config) -> Result<(), EnrolmentError> {
    let (mut peers, own) = (directory.peers()?, directory.credential()?.peer_url);
    peers.retain(|url| url.as_str() != own);
    if peers.is_empty() && directory.keyring().is_ok_and(|keyring| keyring.is_complete()) {
        return Ok(());
    }
    let options =
        ApplyOptions { sans: wanted_profile(directory, config)?.sans, ..ApplyOptions::default() };
    enrolment::apply(directory, &config.data_dir, &peers, options).await.map(drop)
}

/// Stores what the machine needs while its member does not run.
fn store_facts(pilot: &Pilot, directory: &MachineDir) -> Result<(), EnrolmentError> {
    note_own_key(pilot, directory);
    // Otherwise `init` would bootstrap again after a lost disk.
    directory.set(MachineDir::UNFINISHED, None)?;
    pilot.ca_state()?;
    directory.set_cache(&cache_of(pilot))?;
    directory.set_peers(&pilot.peer_urls())?;
    Ok(Lineage::of(pilot).write(&pilot.config.data_dir)?)
}

fn note_own_key(pilot: &Pilot, directory: &MachineDir) {
    let key = directory.certificate(MachineDir::PEER).map(|it| it.public_key());
    let mut keys = pilot.run.peer_keys.lock();
    if keys.len() < OWN_KEYS_MAX {
        keys.extend(key);
    }
}

/// Brings the registry up to date after a restore, or after an expired CA was replaced here.
async fn record_ca_state(pilot: &Pilot) -> Result<(), Status> {
    let (own, leads) = (pilot.ca_state()?, pilot.handle.leading().ready);
    let is_outdated = |registry: &Registry| match recorded_ca_state(registry) {
        None => own.version > 0,
        Some(it) => own.succeeds(&it) || leads && it != own && !it.succeeds(&own),
    };
    if !pilot.is_upgraded() || !is_outdated(&pilot.cluster().0) {
        return Ok(());
    }
    let recorded = pilot.change(|registry, _| {
        if is_outdated(registry) {
            machines::adopt_ca_state(registry, &own);
        }
        Ok(())
    });
    recorded.await
}
