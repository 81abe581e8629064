//! `etcdd promote`: makes a standby the only voter, after the site of the voters is lost.
//!
//! A promotion is a [forced start](super::force) that ends the machine's role as a standby. So a
//! container can rerun the command, and it works again once the machine is a standby again.

use autopilot::{Pilot, backups};

use super::context::{STANDBY, SetupContext, print_line};
use super::force;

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
        let revision = pilot.forked_revision();
        print_line(&format!("The standby had reached revision {revision}."))?;
        if let Some(target) = target {
            match backups::retire_for_promotion(pilot, target).await {
                Ok(saved) if saved > revision => eprintln!(
                    "Warning: the last backup has revision {saved}; see `etcdctl backup list`, and \
                     copy its writes with `etcdctl rollback --from-backup`"
                ),
                Ok(_) => {}
                // The target may be in the lost site.
                Err(error) => eprintln!(
                    "Warning: the old site's backups are not retired: {error}; if the target is \
                     lost too, run `etcdctl config set backup-target=TARGET`"
                ),
            }
        }
        ctx.save_flag(STANDBY.name, "false")
    };
    force::force(ctx, finish).await
}
