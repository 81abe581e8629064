//! Renews this machine's certificates, and keeps the other files in its machine directory up to
//! date.
//!
//! A machine keeps its certificates and its credential in its machine directory. Voters hold the CA
//! keys and sign their own certificates. Other machines request theirs from a voter.

use std::future::pending;
use std::time::{Duration, SystemTime};

use config::Config;
use pki::{CertificateProfile, MachineDir};
use proto::autopilotpb::Registry;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tracing::{info, warn};

use crate::enrolment::{self, EnrolmentError, EnrolmentOptions, cluster_cache};
use crate::lineage::{self, Lineage};
use crate::listener_rules::record_own_key;
use crate::pilot::{Pilot, profile, recorded_ca_state};
use crate::{first_token, lockout, machines, settings};

/// The error message for a machine that cannot get the CA keys from any running machine.
const KEYS_MISSING: &str = "this machine lacks the keys of the authorities; if no voter has \
     them, copy ca.key and peer-ca.key from a former voter, or restore an encrypted backup";

/// The longest time between two checks of the certificates. The certificates are polled, rather
/// than renewed on a timer, because the wall clock can jump.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// How often a member without a leader checks whether its credential is revoked. It has to poll,
/// because peers reject the connections of a revoked member, and so cannot notify it.
const REVOCATION_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Keeps the machine's certificates renewed. Also fetches the CA keys when the machine's member
/// becomes a voter, and deletes them when it stops being one.
///
/// `pilot` is `None` while the member is starting. Returns only if the machine's credential is
/// revoked.
pub async fn maintain(config: &Config, pilot: Option<&Pilot>) -> EnrolmentError {
    let Some(directory) = config.autopilot.machine_dir.clone().map(MachineDir) else {
        return pending().await;
    };
    let mut changes = pilot.map(|pilot| pilot.handle.cluster().watch_changes());
    let mut next_poll = Instant::now() + CHECK_INTERVAL;
    let mut last_error = None;
    // Flags cannot change while the member runs, so they are recorded only once.
    let mut has_recorded_flags = false;
    loop {
        // `Some` only if the member is running and has a leader.
        let with_leader = pilot.filter(|pilot| pilot.has_leader());
        let must_poll = with_leader.is_none() && next_poll <= Instant::now();
        if with_leader.is_some() || must_poll {
            next_poll = Instant::now() + REVOCATION_POLL_INTERVAL;
        }
        if let Some(pilot) = pilot.filter(|_| with_leader.is_some() || must_poll) {
            lockout::update(pilot, &directory).await;
        }
        let has_wrong_keys = with_leader.is_some_and(|pilot| match pilot.is_voter() {
            true => pilot.complete_keyring().is_err(),
            false => directory.can_sign(),
        });
        let refresh = async {
            // Errors in `persist_result` and `renew_result` are returned last, so that they do not
            // block the other steps.
            let persist_result =
                with_leader.map_or(Ok(()), |pilot| persist_cluster_info(pilot, &directory));
            let revoked = revoked_serials(pilot, must_poll.then_some(&directory)).await;
            let renew_result = match revoked_certificate(&directory, &revoked) {
                Some(name) => replace_revoked(&directory, config, name).await,
                None => renew_if_due(&directory, config).await,
            };
            if let Some(pilot) = with_leader {
                machines::link_to_member(pilot, &directory.credential()?).await?;
                record_ca_state(pilot).await?;
                first_token::maintain(pilot, &directory).await?;
            }
            if must_poll || has_wrong_keys {
                request_from_voters(&directory, config).await.map_err(|error| match error {
                    EnrolmentError::Unavailable(cause)
                        if has_wrong_keys && !directory.can_sign() =>
                    {
                        EnrolmentError::Unavailable(format!("{KEYS_MISSING} ({cause})"))
                    }
                    error => error,
                })?;
            }
            if let Some(pilot) =
                with_leader.filter(|pilot| !has_recorded_flags && pilot.supports_shared_settings())
            {
                settings::record_flags(pilot).await?;
                has_recorded_flags = true;
            }
            renew_result.and(persist_result)
        };
        match refresh.await {
            Ok(()) => last_error = last_error.filter(|_| with_leader.is_none()),
            Err(revoked @ EnrolmentError::Revoked) => return revoked,
            Err(error) if last_error == Some(error.to_string()) => {}
            Err(error) => {
                warn!("error" = %error, "failed to refresh this machine's certificates");
                last_error = Some(error.to_string());
            }
        }
        match &mut changes {
            Some(changes) => drop(timeout(CHECK_INTERVAL, changes.changed()).await),
            None => sleep(CHECK_INTERVAL).await,
        }
    }
}

/// Gives the only voter of a forced cluster new CAs, unless it has the keys of the trusted ones.
/// The member need not run with the autopilot.
///
/// # Errors
///
/// Returns an error if the machine's files or the registry cannot be written.
pub async fn replace_lost_cas(pilot: &Pilot, directory: &MachineDir) -> Result<(), Status> {
    if let Some(recorded) = recorded_ca_state(&pilot.registry_and_members().0) {
        directory.advance_ca_state(&recorded).map_err(Status::internal)?;
    }
    let abandoned = lineage::forced_fork(pilot).map(|fork| fork.parent.0);
    directory.replace_lost_cas(abandoned).map_err(Status::internal)?;
    let state = directory.ca_state().map_err(Status::internal)?;
    if state.lost.is_empty() {
        return Ok(());
    }
    let recorded = pilot.update_registry(|registry, _| {
        machines::adopt_ca_state(registry, &state);
        Ok(())
    });
    recorded.await
}

/// Deletes the CA keys from a machine whose member was permanently removed. The keys are deleted
/// only if a voter confirms that it has a copy.
pub async fn release_ca_keys(config: &Config) {
    let directory = config.autopilot.machine_dir.clone().map(MachineDir);
    if let Some(directory) = directory.filter(MachineDir::can_sign)
        && let Err(error) = request_from_voters(&directory, config).await
        && directory.can_sign()
    {
        warn!("error" = %error, "keeping the keys of the authorities, which may be the last ones");
    }
}

/// Returns the profile (lifetime and SANs) that the machine's certificates must match, based on the
/// cluster settings that the machine has cached.
///
/// # Errors
///
/// Returns an error if the machine's files are damaged.
pub fn required_profile(
    directory: &MachineDir,
    config: &Config,
) -> Result<CertificateProfile, EnrolmentError> {
    let cache = directory.cache();
    let config = config
        .with_live_settings(&cache.settings)
        .map_err(|cause| EnrolmentError::Unavailable(cause.to_string()))?;
    let has_unique_serials = cache.has_unique_serials;
    Ok(CertificateProfile { has_unique_serials, ..profile(&config, &directory.credential()?)? })
}

/// Regenerates the machine's derived files, and renews its certificates if they are due or damaged.
///
/// # Errors
///
/// Returns an error if a file cannot be read, or the renewal fails.
pub async fn renew_if_due(directory: &MachineDir, config: &Config) -> Result<(), EnrolmentError> {
    directory.check_readable()?;
    // If no copy of the CA certificates is left, the renewal below fetches them from a voter.
    if directory.ca_state().is_ok() {
        for name in directory.regenerate()? {
            info!("path" = %directory.file(name).display(), "regenerated a file");
        }
    }
    match directory.renewal_reason(&required_profile(directory, config)?, SystemTime::now()) {
        Some(reason) => renew(directory, config, reason).await,
        None => Ok(()),
    }
}

/// Renews the certificates. A voter signs its own, so a cluster can start even after all its
/// certificates have expired.
async fn renew(
    directory: &MachineDir,
    config: &Config,
    reason: &str,
) -> Result<(), EnrolmentError> {
    let profile = required_profile(directory, config)?;
    match directory.keyring().ok().filter(|local_keyring| {
        local_keyring.signers(local_keyring.state.machine_signers()).is_ok()
    }) {
        Some(keyring) => directory.renew(&keyring, &profile)?,
        None => request_from_voters(directory, config).await?,
    }
    if let Some(reason) = directory.renewal_reason(&profile, SystemTime::now()) {
        let cause =
            format!("after a renewal, {reason}; compare the releases and clocks of the voters");
        return Err(EnrolmentError::Unavailable(cause));
    }
    info!("reason" = reason, "renewed this machine's certificates");
    Ok(())
}

/// Returns the revoked serial numbers in the local registry, and those that the peers in
/// `directory` report. Without a leader, the registry may lack a revocation. The peers reject a
/// revoked certificate, even if they need this member's vote for a quorum.
async fn revoked_serials(pilot: Option<&Pilot>, directory: Option<&MachineDir>) -> Vec<String> {
    let registry = pilot.map(|pilot| pilot.registry_and_members().0).unwrap_or_default();
    let listed = registry.certificates.iter().filter(|it| it.is_revoked);
    let mut revoked = Vec::from_iter(listed.map(|it| it.serial.clone()));
    if let Some(directory) = directory {
        let peers = directory.peers().unwrap_or_default();
        let infos = lineage::fetch_cluster_info(directory, &peers).await;
        revoked.extend(infos.into_iter().flat_map(|(_, it)| it.revoked_serials));
    }
    revoked
}

/// Returns the file of a certificate of this machine that an operator has revoked by serial number.
fn revoked_certificate(directory: &MachineDir, revoked: &[String]) -> Option<&'static str> {
    let is_revoked =
        |name: &&str| directory.certificate(name).is_some_and(|it| revoked.contains(&it.serial()));
    // Unless serial numbers are unique per certificate, a renewed certificate would get the same
    // revoked number, so a renewal would not help.
    MachineDir::CERTIFICATES
        .into_iter()
        .find(is_revoked)
        .filter(|_| directory.cache().has_unique_serials)
}

/// Renews the certificates, because the one in the file `name` is revoked.
async fn replace_revoked(
    directory: &MachineDir,
    config: &Config,
    name: &str,
) -> Result<(), EnrolmentError> {
    // A renewal would keep intact certificates from lost CAs.
    let state = directory.ca_state()?;
    if directory.issuers(&state) != state.machine_signers() {
        directory.set(name, None)?;
    }
    renew(directory, config, "one is revoked").await
}

/// Requests new certificates from another machine. The response also determines whether this
/// machine keeps the CA keys. A machine never sends the request to itself, so it deletes its keys
/// only if another machine has a copy.
async fn request_from_voters(
    directory: &MachineDir,
    config: &Config,
) -> Result<(), EnrolmentError> {
    let mut peers = directory.peers()?;
    let own_url = directory.credential()?.peer_url;
    peers.retain(|url| url.as_str() != own_url);
    if peers.is_empty() && directory.keyring().is_ok_and(|keyring| keyring.is_complete()) {
        return Ok(());
    }
    let options = EnrolmentOptions {
        sans: required_profile(directory, config)?.sans,
        ..EnrolmentOptions::default()
    };
    enrolment::request_certificates(directory, &config.storage.data_dir, &peers, options)
        .await
        .map(drop)
}

/// Writes the cluster information that the machine needs while its member is not running.
fn persist_cluster_info(pilot: &Pilot, directory: &MachineDir) -> Result<(), EnrolmentError> {
    record_own_key(pilot, directory);
    // Mark the setup as finished. Otherwise, if the data disk were lost, `etcdd init` would
    // bootstrap a new cluster.
    directory.set(MachineDir::UNFINISHED, None)?;
    // This call also updates the machine's CA files from the registry.
    pilot.ca_state()?;
    directory.set_cache(&cluster_cache(pilot))?;
    directory.set_peers(&pilot.peer_urls())?;
    if directory.file(MachineDir::CONFIGURATION).exists()
        && !directory.file(MachineDir::ETCDCTL).exists()
    {
        directory.write_etcdctl_env(&pilot.config.clients.advertise_urls.to_strings().join(","))?;
    }
    Ok(Lineage::of(pilot).write(&pilot.config.storage.data_dir)?)
}

/// Copies this machine's CA state to the registry if the registry's copy is outdated. That happens
/// after a restore, or after an expired CA was replaced on this machine. CAs that replace lost ones
/// are recorded only by their forced start, because the old cluster may have survived.
async fn record_ca_state(pilot: &Pilot) -> Result<(), Status> {
    let local_state = pilot.ca_state()?;
    let is_leader = pilot.handle.cluster().leader_status().ready;
    let is_outdated = |registry: &Registry| match recorded_ca_state(registry) {
        None => local_state.version > 0,
        Some(recorded_state) => {
            local_state.is_successor_of(&recorded_state)
                || is_leader
                    && recorded_state != local_state
                    && !recorded_state.is_successor_of(&local_state)
        }
    };
    if !pilot.supports_shared_settings()
        || !local_state.lost.is_empty()
        || !is_outdated(&pilot.registry_and_members().0)
    {
        return Ok(());
    }
    let recorded = pilot.update_registry(|registry, _| {
        if is_outdated(registry) {
            machines::adopt_ca_state(registry, &local_state);
        }
        Ok(())
    });
    recorded.await
}
