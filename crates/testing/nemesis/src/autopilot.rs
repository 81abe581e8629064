//! Support for clusters that run with `--autopilot`, which adds, replaces and removes members
//! automatically: their flags, and a check of `etcdctl autopilot status`.

use serde_json::Value;

use crate::machine::{Machine, Role};

/// The directory for scheduled backups.
pub(crate) const BACKUPS: &str = "backups";

/// The replacement delay is chosen so that long faults get a member replaced, and short ones do
/// not.
const FLAGS: [&str; 3] = ["--autopilot", "--autopilot-replace-after=4s", "--backup-interval=3s"];

/// The output of `etcdctl autopilot status -w json`.
pub(crate) struct AutopilotStatus(pub(crate) Value);

/// Returns the flags that all machines share. The first `bootstrap_count` machines bootstrap the
/// cluster.
pub(crate) fn flags(machines: &[Machine], bootstrap_count: usize) -> Vec<String> {
    let urls: Vec<_> = machines.iter().map(|machine| &*machine.peer_url).collect();
    let mut flags = FLAGS.map(str::to_owned).to_vec();
    flags.push(format!("--autopilot-founders={}", urls[..bootstrap_count].join(",")));
    flags.push(format!("--autopilot-peers={}", urls.join(",")));
    flags.push(format!("--backup-target={BACKUPS}"));
    flags
}

impl AutopilotStatus {
    /// Checks that the cluster has exactly `voters` voters, that every enabled machine is a healthy
    /// member, and that no other member is listed. Updates each machine's role from the status.
    pub(crate) fn assign_roles(
        &self,
        machines: &mut [Machine],
        voters: usize,
    ) -> Result<(), String> {
        let members = self.0["members"].as_array().expect("the status lists the members");
        let enabled: Vec<_> = machines.iter_mut().filter(|machine| machine.is_enabled).collect();
        if self.0["next"] != "nothing"
            || self.0["voters"] != voters
            || members.len() != enabled.len()
        {
            return Err(self.0.to_string());
        }
        for machine in enabled {
            let listed =
                members.iter().find(|it| it["name"] == machine.name && it["state"] == "ok");
            let is_replica = listed.ok_or_else(|| self.0.to_string())?["role"] == "replica";
            machine.role = if is_replica { Role::Replica } else { Role::Voter };
        }
        Ok(())
    }
}
