//! Handles `-- --force-new-cluster` in the setup commands (`etcdd init` and `etcdd join`). After
//! quorum is lost, it restarts the cluster from this machine's data, with this machine's member as
//! the only voter. It raises the revision, so that clients notice the lost writes.
//!
//! A temporary member runs with the flag inside this process, so the flag is never saved in the
//! configuration.

use autopilot::{Pilot, backups, certificates, enrolment, lineage};
use urls::Url;

use super::context::{self, STANDBY, SetupContext, print_line};
use super::launch;

const FLAG: &str = "force-new-cluster";

/// A marker file that records that the previous command had the flag, and ran the member in its own
/// process instead of through systemd. A container reruns its command at every restart, and the
/// marker makes the flag take effect only once.
const FORCE_USED_MARKER: &str = "force-used";

/// Removes the marker after a command without the flag, so that the flag takes effect the next
/// time.
pub(super) fn clear_marker(ctx: &SetupContext<'_>) -> Result<(), String> {
    if ctx.directory.file(FORCE_USED_MARKER).exists() {
        ctx.directory.set(FORCE_USED_MARKER, None)?;
    }
    Ok(())
}

pub(super) fn is_requested(ctx: &SetupContext<'_>) -> bool {
    ctx.config_path().exists() && ctx.extra_flags.get(FLAG).is_some_and(|value| value == "true")
}

pub(super) async fn run(ctx: &SetupContext<'_>) -> Result<(), String> {
    let directory = &ctx.directory;
    let credential = ctx.credential(None)?;
    let was_used = directory.file(FORCE_USED_MARKER).exists();
    if lineage::is_force_repeated(&ctx.data_dir, was_used).map_err(|error| error.to_string())? {
        eprintln!(
            "Warning: ignoring --{FLAG}, because the previous command had it too; to force again, \
             delete {}",
            directory.file(FORCE_USED_MARKER).display()
        );
        return Ok(());
    }
    if !ctx.has_data() {
        return Err(format!("--{FLAG} needs this member's data; or restore a backup"));
    }
    let runs_member_in_process =
        ctx.flags.bool(context::START.name) && !launch::has_systemd_unit(ctx);
    if let Some(url) = working_peer(ctx).await? {
        // Mark the flag as used. Otherwise a container would keep rerunning this command, and at
        // the next outage it would force a new cluster from stale data.
        if runs_member_in_process && context::bind_ports(&credential).is_ok() {
            directory.set(FORCE_USED_MARKER, Some(FLAG))?;
        }
        return Err(format!("the cluster still works at {url}; omit --{FLAG}"));
    }
    let mut other_flags = ctx.extra_flags.clone();
    other_flags.remove(FLAG);
    ctx.check_saved(&other_flags)?;
    force(ctx, runs_member_in_process).await
}

/// Returns the URL of a known peer that still has a quorum. No cluster may be forced then.
pub(super) async fn working_peer(ctx: &SetupContext<'_>) -> Result<Option<Url>, String> {
    let fingerprints = ctx.directory.ca_state()?.fingerprints();
    let found = enrolment::find_cluster(&ctx.directory.peers()?, &fingerprints).await;
    Ok(found.ok().filter(|(_, info)| info.has_quorum).map(|(url, _)| url))
}

/// Makes this machine's member the only voter. `records_use` says whether to write the
/// [marker](FORCE_USED_MARKER).
pub(super) async fn force(ctx: &SetupContext<'_>, records_use: bool) -> Result<(), String> {
    let directory = &ctx.directory;
    let mut config = ctx.loader.config_with(&[(FLAG.into(), "true".into())].into())?;
    // Disable the autopilot for this run. Until the registry (the autopilot's replicated state) is
    // updated below, it would treat the other machines as removed by an operator.
    let settings = &mut config.autopilot;
    settings.is_on = false;
    settings.machine_dir = None;
    settings.backups = None;
    config.cluster.initial_token = pki::new_secret();
    // The forced start counts as interrupted until `finish_force` is called below.
    config.recovery.force_has_more_steps = true;
    launch::stop_unit(ctx)?;
    context::bind_ports(&directory.credential()?)
        .map_err(|reason| format!("stop the member first: {reason}"))?;
    let member = launch::start_in_process(config.clone()).await?;
    let pilot = Pilot::new(member.host(), &config);
    let own_id = member.host().identity().node.0;
    // List the other members as replaced, which allows their machines to rejoin.
    let updated = pilot.update_registry(|registry, _| {
        for machine in registry.machines.iter().filter(|entry| !entry.is_revoked) {
            let id = machine.member;
            if ![0, own_id].contains(&id) && !registry.replaced.contains(&id) {
                registry.replaced.push(id);
            }
        }
        Ok(())
    });
    updated.await.map_err(|status| status.message().to_owned())?;

    let replaced = certificates::replace_lost_cas(&pilot, directory).await;
    replaced.map_err(|status| status.message().to_owned())?;
    if records_use {
        directory.set(FORCE_USED_MARKER, Some(FLAG))?;
    }
    if config.cluster.is_standby {
        finish_promotion(ctx, &pilot).await?;
    }
    pilot.finish_force().map_err(|error| error.to_string())?;
    // A timeline identifies one history of the cluster. Data from older releases has none, so other
    // machines cannot compare their history with this one.
    if member.host().cluster().published().timeline().is_unknown() {
        eprintln!(
            "Warning: this data is from before `etcdctl upgrade finish`, so other machines with \
             such data will set it aside; stop them if they may have newer writes"
        );
    }
    print_consequences(&pilot);
    if !directory.ca_state()?.lost.is_empty() {
        eprintln!(
            "This machine lacks the CA keys, so it has created new CAs. The old certificates keep \
             working. Give each client the new CA with `etcdctl cert issue --renew`, and then run \
             `etcdctl ca reissue` and `etcdctl ca finish`."
        );
    }
    member.stop().await.map_err(|error| error.to_string())?;
    print_line(
        "This member is the only voter. The others join when their data directories are empty.",
    )
}

/// Ends the role of a standby whose member a forced start has made the only voter.
async fn finish_promotion(ctx: &SetupContext<'_>, pilot: &Pilot) -> Result<(), String> {
    print_line(&format!("The standby had reached revision {}.", lineage::forked_revision(pilot)))?;
    if let Some(target) = ctx.shared_config()?.autopilot.backups
        && let Err(error) = backups::retire_for_promotion(pilot, target).await
    {
        eprintln!(
            "Warning: the old site's backups are not retired: {error}; if the target is lost too, \
             run `etcdctl config set backup-target=TARGET`"
        );
    }
    print_line(
        "Repeat the revocations, member removals and changes to users that it may have missed.",
    )?;
    ctx.save_flag(STANDBY.name, "false")
}

/// Tells the operator what the forced start has changed besides the membership.
fn print_consequences(pilot: &Pilot) {
    eprintln!(
        "If this member has missed a CA rotation, the old CAs and backup keys are in use again; \
         repeat that rotation with the same flags."
    );
    match pilot.saved_history() {
        Some(file) => eprintln!(
            "The revision was raised, and the key history is in {}, for `etcdctl rollback \
             --from-snapshot`. Delete that file when you no longer need it.",
            file.display()
        ),
        None => eprintln!("The revision was raised, and the key history was discarded."),
    }
}
