//! Keeps the files of a machine current, and applies revocations.

use std::collections::BTreeSet;
use std::future::pending;
use std::time::Duration;

use config::Config;
use pki::MachineDir;
use tls::Revocations;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tracing::{info, warn};

use crate::enrolment::{self, EnrolmentError};
use crate::lineage::Lineage;
use crate::pilot::Pilot;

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
    let settings = &config.cluster.autopilot;
    let Some(directory) = settings.machine_dir.clone().map(MachineDir) else {
        return pending().await;
    };
    let mut changes = pilot.map(|pilot| pilot.handle.watch_cluster());
    let (mut ask_at, mut logged) = (Instant::now() + LOOK_EVERY, None);
    loop {
        let led = pilot.filter(|pilot| pilot.is_led());
        let is_in_doubt = led.is_none() && ask_at <= Instant::now();
        if led.is_some() || is_in_doubt {
            ask_at = Instant::now() + ASK_EVERY;
        }
        let has_wrong_keys = led.is_some_and(|pilot| pilot.is_voter() != directory.can_sign());
        let looked = async {
            renew_if_due(&directory, config).await?;
            if let Some(pilot) = led {
                directory.set_peers(&pilot.peer_urls())?;
                Lineage::of(pilot).write(&config.data_dir)?;
                claim(pilot, &directory).await?;
            }
            if is_in_doubt || has_wrong_keys {
                ask_voters(&directory, config).await.map_err(|error| match error {
                    EnrolmentError::Unavailable(why) if has_wrong_keys && !directory.can_sign() => {
                        EnrolmentError::Unavailable(format!("{KEYS_MISSING} ({why})"))
                    }
                    error => error,
                })?;
            }
            Ok(())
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

/// Passes the revoked certificates to these acceptors, at once and after each change.
pub fn follow_revocations(pilot: Pilot, acceptors: Vec<Revocations>) -> impl Future<Output = ()> {
    let mut changes = pilot.handle.watch_cluster();
    revoke(&pilot, &acceptors);
    async move {
        while changes.changed().await.is_ok() {
            revoke(&pilot, &acceptors);
        }
    }
}

/// Passes the certificates that are revoked at present to these acceptors.
pub fn revoke(pilot: &Pilot, acceptors: &[Revocations]) {
    let (registry, _) = pilot.cluster();
    pilot.observe_registry(&registry);
    let machines = registry.machines.iter().filter(|it| it.is_revoked);
    let users = registry.certificates.iter().filter(|it| it.is_revoked).map(|it| it.serial.clone());
    let serials = BTreeSet::from_iter(machines.map(|it| pki::serial_of(&it.hash)).chain(users));
    acceptors.iter().for_each(|acceptor| acceptor.set(serials.clone()));
}

/// A voter signs for itself, so a cluster also starts after all its certificates have expired.
///
/// # Errors
///
/// When the certificates are due or damaged, and are not renewed.
pub async fn renew_if_due(directory: &MachineDir, config: &Config) -> Result<(), EnrolmentError> {
    let life = config.cluster.autopilot.certificate_life;
    if !directory.until_renewal(life).is_zero() {
        return Ok(());
    }
    match directory.can_sign() {
        true => directory.renew(&directory.authorities()?, life)?,
        false => ask_voters(directory, config).await?,
    }
    info!("renewed this machine's certificates");
    Ok(())
}

/// This machine does not ask itself, so it gives up the keys only if another one has them.
async fn ask_voters(directory: &MachineDir, config: &Config) -> Result<(), EnrolmentError> {
    let (mut peers, own) = (directory.peers()?, directory.credential()?.peer_url);
    peers.retain(|url| url.as_str() != own);
    if peers.is_empty() && directory.can_sign() {
        return Ok(());
    }
    enrolment::apply(directory, &config.data_dir, &peers, None).await.map(drop)
}

/// Ties the machine to this member, whose removal then revokes it. A restore changes all IDs.
async fn claim(pilot: &Pilot, directory: &MachineDir) -> Result<(), EnrolmentError> {
    let (hash, own) = (pki::hash(directory.credential()?.secret), pilot.handle.identity().node.0);
    if !pilot.cluster().0.machines.iter().any(|it| it.hash == hash && it.member != own) {
        return Ok(());
    }
    let claimed = pilot.change(|registry, _| {
        registry.machines.iter_mut().filter(|it| it.hash == hash).for_each(|it| it.member = own);
        Ok(())
    });
    claimed.await.map_err(|status: Status| EnrolmentError::Unavailable(status.message().into()))
}
