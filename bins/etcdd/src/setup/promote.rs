//! `etcdd promote`: makes a standby the only voter, after the site of the voters is lost.
//!
//! A promotion is a [forced start](super::force) that ends the machine's role as a standby. So a
//! container can rerun the command, and it works again once the machine is a standby again.

use autopilot::{Pilot, backups, lineage};

use super::context::{STANDBY, SetupContext, print_line};
use super::force;
use super::launch::shell_quote;

pub(super) async fn run(ctx: &SetupContext<'_>) -> Result<(), String> {
    let config = ctx.loader.stored_config()?;
    if !config.cluster.is_standby {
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
        return Err(format!("the cluster still works at {url}; stop its voters first"));
    }
    let config = config.with_live_settings(&ctx.directory.cache().settings);
    let target = config.map_err(|error| error.to_string())?.autopilot.backups;
    let finish = async |pilot: &Pilot| {
        let revision = lineage::forked_revision(pilot);
        print_line(&format!("The standby had reached revision {revision}."))?;
        if let Some(target) = target {
            let location = shell_quote(&target.target)?;
            match backups::retire_for_promotion(pilot, target).await {
                Ok(Some(ahead)) => eprintln!(
                    "Warning: the standby has missed backup {}, which has revision {}. To copy its \
                     keys, run `etcdctl rollback PREFIX --prefix --other-history --from-backup \
                     {location} --number={}`.",
                    ahead.number,
                    ahead.revision,
                    ahead.name()
                ),
                Ok(None) => {}
                // The target may be in the lost site.
                Err(error) => eprintln!(
                    "Warning: the old site's backups are not retired: {error}; if the target is \
                     lost too, run `etcdctl config set backup-target=TARGET`"
                ),
            }
        }
        print_line(
            "Repeat the revocations, member removals and changes to users that it may have missed.",
        )?;
        ctx.save_flag(STANDBY.name, "false")
    };
    force::force(ctx, finish).await
}
