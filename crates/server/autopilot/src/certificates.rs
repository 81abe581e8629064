//! Keeps the files of a machine current.

use std::future::pending;
use std::time::{Duration, SystemTime};

use config::Config;
use pki::{CertificateProfile, MachineDir};
use proto::autopilotpb::Registry;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tracing::{info, warn};

use crate::enrolment::{self, ApplyOptions, EnrolmentError, cache_of};
use crate::lineage::{self, Lineage};
use crate::listener_rules::note_own_key;
use crate::pilot::{Pilot, profile, recorded_ca_state};
use crate::{machines, settings};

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
            let registry = pilot.map(|pilot| pilot.cluster().0).unwrap_or_default();
            let listed = registry.certificates.iter().filter(|it| it.is_revoked);
            let mut revoked = Vec::from_iter(listed.map(|it| it.serial.clone()));
            if is_in_doubt {
                // The peers refuse a revoked certificate, and may need this vote for a quorum.
                let peers = directory.peers().unwrap_or_default();
                let greetings = lineage::greetings(&directory, &peers).await;
                revoked.extend(greetings.into_iter().flat_map(|(_, it)| it.revoked_serials));
            }
            let renewed = match has_revoked_file(&directory, &revoked) {
                true => renew(&directory, config, "one is revoked").await,
                false => renew_if_due(&directory, config).await,
            };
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
    let config = config
        .with_live_settings(&cache.settings)
        .map_err(|why| EnrolmentError::Unavailable(why.to_string()))?;
    let has_unique_serials = cache.has_unique_serials;
    Ok(CertificateProfile { has_unique_serials, ..profile(&config, &directory.credential()?)? })
}

/// Regenerates the machine's files, and renews its certificates if they are due or damaged.
///
/// # Errors
///
/// When a file cannot be read, or the certificates are not renewed.
pub async fn renew_if_due(directory: &MachineDir, config: &Config) -> Result<(), EnrolmentError> {
    directory.check_readable()?;
    // Without any copy of the CAs, the renewal fetches them from a voter.
    if directory.ca_state().is_ok() {
        for name in directory.regenerate()? {
            info!("path" = %directory.file(name).display(), "regenerated a file");
        }
    }
    match directory.renewal_reason(&wanted_profile(directory, config)?, SystemTime::now()) {
        Some(reason) => renew(directory, config, reason).await,
        None => Ok(()),
    }
}

/// A voter signs for itself, so a cluster also starts after all its certificates have expired.
async fn renew(
    directory: &MachineDir,
    config: &Config,
    reason: &str,
) -> Result<(), EnrolmentError> {
    let profile = wanted_profile(directory, config)?;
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

/// Whether an operator has revoked the serial number of one of this machine's certificates.
fn has_revoked_file(directory: &MachineDir, revoked: &[String]) -> bool {
    let own = MachineDir::CERTIFICATES.map(|name| Some(directory.certificate(name)?.serial()));
    // Until then, a renewal has the same serial number.
    directory.cache().has_unique_serials && own.iter().flatten().any(|it| revoked.contains(it))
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
    if directory.file(MachineDir::CONFIGURATION).exists()
        && !directory.file(MachineDir::ETCDCTL).exists()
    {
        directory
            .write_etcdctl_variables(&pilot.config.advertise_client_urls.to_strings().join(","))?;
    }
    Ok(Lineage::of(pilot).write(&pilot.config.data_dir)?)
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
