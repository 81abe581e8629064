//! `-- --force-new-cluster`: continues from this machine's data after a lost quorum.
//!
//! A member runs with that flag in this process, so the flag never reaches the configuration.

use autopilot::{Pilot, certificates, enrolment, lineage};

use super::launch;
use super::site::{self, Site, say};

const FLAG: &str = "force-new-cluster";

/// This file exists while a command with the flag runs the member, as in a container.
const USED: &str = "force-used";

/// Lets the flag act again, after a command without it.
pub(super) fn reset(site: &Site<'_>) -> Result<(), String> {
    if site.directory.file(USED).exists() {
        site.directory.set(USED, None)?;
    }
    Ok(())
}

pub(super) fn is_requested(site: &Site<'_>) -> bool {
    site.configuration().exists() && site.given.get(FLAG).is_some_and(|value| value == "true")
}

pub(super) async fn run(site: &Site<'_>) -> Result<(), String> {
    let (directory, credential) = (&site.directory, site.credential(None)?);
    if lineage::is_force_repeated(&site.data_dir, directory.file(USED).exists())
        .map_err(|error| error.to_string())?
    {
        eprintln!(
            "Warning: ignoring --{FLAG}, because the previous command had it too; to force again, \
             delete {}",
            directory.file(USED).display()
        );
        return Ok(());
    }
    if !site.has_data() {
        return Err(format!("--{FLAG} needs this member's data; or restore a backup"));
    }
    if !directory.can_sign() {
        return Err(certificates::KEYS_MISSING.into());
    }
    let runs_member = site.flags.bool(site::START.name) && !launch::has_unit(site);
    if let Ok((url, greeting)) =
        enrolment::find_cluster(&directory.peers()?, &directory.ca_state()?.fingerprints()).await
        && greeting.has_quorum
    {
        // A container would repeat the command until the next outage, and then force stale data.
        if runs_member && site::bind(&credential).is_ok() {
            directory.set(USED, Some(FLAG))?;
        }
        return Err(format!("the cluster still works at {url}; omit --{FLAG}"));
    }
    let (mut others, flags) = (site.given.clone(), [(FLAG.into(), "true".into())].into());
    others.remove(FLAG);
    site.warn_of_ignored(&others)?;
    let mut config = site.loader.config(&flags)?;
    // Until the registry is changed, the other machines would count as removed by an operator.
    let settings = &mut config.cluster.autopilot;
    (settings.is_on, settings.machine_dir, settings.backups) = (false, None, None);
    config.initial_cluster_token = pki::new_secret();
    config.cluster.force_has_more_steps = true;
    launch::stop_unit(site)?;
    site::bind(&credential)?;
    let member = launch::start_here(config.clone()).await?;
    let (pilot, own) = (Pilot::new(member.handle(), &config), member.handle().identity().node.0);
    let invited = pilot.update_registry(|registry, _| {
        for machine in registry.machines.iter().filter(|it| !it.is_revoked) {
            if ![0, own].contains(&machine.member) && !registry.replaced.contains(&machine.member) {
                registry.replaced.push(machine.member);
            }
        }
        Ok(())
    });
    invited.await.map_err(|status| status.message().to_owned())?;

    if runs_member {
        directory.set(USED, Some(FLAG))?;
    }
    pilot.finish_force().map_err(|error| error.to_string())?;
    if member.handle().published().timeline().is_unknown() {
        eprintln!(
            "Warning: this data is from before `etcdctl upgrade finish`, so other machines with \
             such data will set it aside; stop them if they may have newer writes"
        );
    }
    eprintln!(
        "If this member has missed a CA rotation, the old CAs and backup keys are in use again; \
         repeat that rotation with the same flags."
    );
    member.stop().await.map_err(|error| error.to_string())?;
    say("This member is the only voter. The others join when their data directories are empty.")
}
