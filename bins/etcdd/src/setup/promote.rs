//! `etcdd promote`: makes a standby the only voter, after the site of the voters is lost.
//!
//! A promotion is a [forced start](super::force), which ends the machine's role as a standby. So a
//! container can rerun the command, and it works again once the machine is a standby again.

use autopilot::backups;
use autopilot::standby::StandbyProgress;
use cmdline::flags::{Flag, FlagType};

use super::context::{self, SetupContext, print_line};
use super::force;
use super::launch::shell_quote;

pub(super) static FLAGS: [Flag; 3] = [
    context::DIR,
    Flag::new("force", FlagType::Bool, "promote even if a member or a backup has later writes"),
    context::START,
];

pub(super) async fn run(ctx: &SetupContext<'_>) -> Result<(), String> {
    if !ctx.loader.stored_config()?.cluster.is_standby {
        return ctx.fail_unless_member(
            "this machine is not a standby, or is promoted already; to make any member the only \
             voter, run `etcdd join -- --force-new-cluster`"
                .to_owned(),
        );
    }
    if !ctx.has_data() {
        return Err("this standby has no data; restore a backup with `etcdd init`".to_owned());
    }
    if let Some(url) = force::working_peer(ctx).await? {
        return Err(format!("the cluster still works at {url}, so no standby may be promoted"));
    }
    if !ctx.flags.bool("force") {
        check_nothing_is_ahead(ctx)
            .await
            .map_err(|reason| format!("{reason}; to promote this standby anyway, pass --force"))?;
    }
    force::force(ctx, false).await
}

async fn check_nothing_is_ahead(ctx: &SetupContext<'_>) -> Result<(), String> {
    let config = ctx.shared_config()?;
    let fingerprints = ctx.directory.ca_state()?.fingerprints();
    let progress = StandbyProgress::find(&config, &ctx.directory.peers()?, &fingerprints).await;
    let progress = progress.map_err(|error| error.to_string())?;
    let lacks = "has writes that this standby lacks, which may include revocations";
    if let Some(url) = &progress.member_ahead {
        return Err(format!(
            "the member at {url} {lacks}; on that machine, run `etcdd promote`, or `etcdd join -- \
             --force-new-cluster` if it is a voter"
        ));
    }
    let ahead = backups::backup_ahead(&config, &progress.timeline, progress.index).await;
    match (ahead, config.autopilot.backups) {
        // Either side may have writes that the other lacks, so only the operator can choose.
        (Ok(Some(backup)), _) if backup.timeline().id != progress.timeline.id => Err(format!(
            "backup {} of {:.0} is from a promotion or restore that this standby has not followed; \
             if that cluster was production, restore it; `etcdctl backup list` shows both",
            backup.name(),
            backup.time,
        )),
        (Ok(Some(backup)), Some(target)) => Err(format!(
            "backup {} of {:.0} with revision {} {lacks}; stop this member, move {} away, and run \
             `etcdd init --dir {} --restore {} --number={}`{}",
            backup.number,
            backup.time,
            backup.revision,
            ctx.data_dir.display(),
            shell_quote(&ctx.directory.0.to_string_lossy())?,
            shell_quote(&target.target)?,
            backup.name(),
            if backup.recipients().is_empty() { "" } else { " with --identity-file" }
        )),
        // The target may be in the lost site.
        (Err(error), _) => print_line(&format!("The backups may have later writes: {error}")),
        _ => Ok(()),
    }
}
