//! The flags of members with the autopilot, and what `etcdctl autopilot status` says about them.

use serde_json::Value;

use crate::machine::{Machine, Role};

/// The folder of the scheduled backups.
pub(crate) const BACKUPS: &str = "backups";

/// Long faults outlast the silence after which a member is replaced, and short ones do not.
const FLAGS: [&str; 3] = ["--autopilot", "--autopilot-replace-after=4s", "--backup-interval=3s"];

/// The output of `etcdctl autopilot status -w json`.
pub(crate) struct AutopilotStatus(pub(crate) Value);

/// The flags of all machines. The first ones are the founders.
pub(crate) fn flags(machines: &[Machine], bootstrap_count: usize) -> Vec<String> {
    let urls: Vec<_> = machines.iter().map(|machine| &*machine.peer_url).collect();
    let mut flags = FLAGS.map(str::to_owned).to_vec();
    flags.push(format!("--autopilot-founders={}", urls[..bootstrap_count].join(",")));
    flags.push(format!("--autopilot-peers={}", urls.join(",")));
    flags.push(format!("--backup-target={BACKUPS}"));
    flags
}

impl AutopilotStatus {
    /// Checks that this many voters and all other enabled machines serve, and that no other member
    /// is listed. Gives the machines their roles.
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
