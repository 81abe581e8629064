//! Locks out lost machines and leaked backup keys before a CA rotation, so that they do not get the
//! new CA keys too.
//!
//! A lost machine is one that the operator reports as stolen or compromised.
//!
//! Encrypted backups contain the CA keys, so a leaked backup key exposes them too.

use std::collections::BTreeSet;

use config::RECIPIENTS_FLAG;
use proto::autopilotpb::{CaRotateRequest, ConfigSetRequest, Machine};
use proto::message;
use tonic::Status;

use crate::member_reports::{self, MemberReports};
use crate::pilot::Pilot;
use crate::{machines, settings};

/// The lost machines and leaked backup keys that an operator reports when starting a CA rotation,
/// after validation.
pub(crate) struct ReportedLeaks {
    /// The lost machines, including those that are already removed.
    pub(crate) machines: Vec<Machine>,
    /// The recipients whose private keys have leaked.
    pub(crate) recipients: BTreeSet<String>,
    /// The new recipients for scheduled backups, or `None` if they do not change.
    next_recipients: Option<BTreeSet<String>>,
}

impl ReportedLeaks {
    pub(crate) async fn from_request(
        pilot: &Pilot,
        request: &CaRotateRequest,
    ) -> Result<Self, Status> {
        let reject = |problem: &str| Err(Status::invalid_argument(problem));
        let machines = lost_machines(pilot, &request.lost_machines)?;
        let [leaked_keys, new_keys] = [&request.leaked_recipients, &request.new_recipients]
            .map(|list| BTreeSet::from_iter(list.iter().map(|key| key.trim().to_lowercase())));
        if leaked_keys.is_empty() && new_keys.is_empty() {
            return Ok(Self { machines, recipients: leaked_keys, next_recipients: None });
        }
        // The error omits the value, because it may be a private key.
        if leaked_keys.iter().chain(&new_keys).any(|key| !key.starts_with("age1")) {
            return reject("specify each backup key as a public key, which begins with age1");
        }
        let current_keys = recipients(&member_reports::collect(pilot, None).await);
        // If only new keys are given, all other current keys count as leaked.
        let recipients =
            if leaked_keys.is_empty() { &current_keys - &new_keys } else { leaked_keys };
        let next_keys = &(&current_keys - &recipients) | &new_keys;
        if !new_keys.is_disjoint(&recipients) {
            reject("the new backup key must differ from the leaked one")
        } else if current_keys.is_empty() && !new_keys.is_empty() {
            reject("no scheduled backup is encrypted; pass only --leaked-backup-key")
        } else if next_keys.is_empty() && !current_keys.is_empty() {
            reject("the scheduled backups need another key; add --new-backup-key")
        } else if recipients.is_empty() {
            reject(
                "the new backup key replaces no key that is in use; pass the former backup key \
                 with --leaked-backup-key",
            )
        } else if !new_keys.is_empty() && next_keys == current_keys {
            reject(
                "the scheduled backups already use the new key, and not the leaked key; check that \
                 the two keys are not swapped, and then omit --new-backup-key",
            )
        } else {
            Ok(Self {
                machines,
                recipients,
                next_recipients: Some(next_keys).filter(|key| *key != current_keys),
            })
        }
    }

    /// Removes the lost machines, and replaces the leaked recipients. Returns a note about each
    /// step, for the operator.
    pub(crate) async fn lock_out(&self, pilot: &Pilot) -> Result<Vec<String>, Status> {
        let mut notes = Vec::new();
        for machine in self.machines.iter().filter(|lost| !lost.is_revoked) {
            let name = &machine.name;
            machines::remove(pilot, machine).await.map_err(|status| {
                let problem = format!("cannot remove {name:?}, so no rotation has started");
                Status::aborted(format!("{problem}: {}. {}", status.message(), notes.join(" ")))
            })?;
            notes.push(format!("Removed the machine {name:?}, and revoked its certificates."));
        }
        if let Some(next_keys) = &self.next_recipients {
            let list = Vec::from_iter(next_keys.iter().map(String::as_str)).join(",");
            notes.push(format!("Scheduled backups are encrypted to {list}."));
            let set = [(RECIPIENTS_FLAG.to_owned(), list)].into();
            settings::set(pilot, &message!(ConfigSetRequest { set: set })).await?;
        }
        if !self.recipients.is_empty() {
            notes.push(
                "Backups do not encrypt the CAs to a leaked key. Switch your own backup jobs to a \
                 new key, or they save without the CAs."
                    .to_owned(),
            );
        }
        Ok(notes)
    }
}

/// Returns the recipients to which any of the reporting members encrypts its scheduled backups.
pub(crate) fn recipients(reports: &MemberReports) -> BTreeSet<String> {
    let lists = reports
        .iter()
        .flat_map(|(_, report)| report)
        .filter_map(|report| report.settings.get(RECIPIENTS_FLAG));
    lists.flat_map(|list| list.split_terminator(',')).map(str::to_owned).collect()
}

/// Looks up machines by name or ID. The result lists stopped machines first, so that they are
/// removed first: the cluster refuses to remove a running voter while it needs that voter for a
/// quorum.
fn lost_machines(pilot: &Pilot, names: &[String]) -> Result<Vec<Machine>, Status> {
    let registry = pilot.registry_and_members().0;
    let mut lost = Vec::new();
    let is_running = |machine: &Machine| !machine.is_revoked && pilot.is_connected(machine.member);
    for name in names {
        let ids =
            |machine: &Machine| [format!("{:x}", machine.member), format!("{:.16}", machine.hash)];
        let matches_name =
            |machine: &&Machine| machine.name == *name || ids(machine).contains(name);
        let matching = Vec::from_iter(registry.machines.iter().filter(matches_name).cloned());
        let problem = if name.is_empty() || matching.is_empty() {
            format!("no machine has the name {name:?}; see `etcdctl autopilot status`")
        } else if matching.len() > 1 && matching.iter().any(is_running) {
            let describe = |machine: &Machine| {
                let state = if is_running(machine) { "runs" } else { "has left" };
                format!("\n  {:.16}: {state}, at {}", machine.hash, machine.peer_url)
            };
            let lines = String::from_iter(matching.iter().map(describe));
            format!(
                "several machines have had the name {name:?}; pass the ID of the lost \
                 machine:{lines}"
            )
        } else if matching
            .iter()
            .any(|machine| Some(&machine.hash) == pilot.runtime.machine_hash.as_ref())
        {
            format!("{name:?} is the machine at this endpoint; run the command on another voter")
        } else {
            lost.extend(matching);
            continue;
        };
        return Err(Status::invalid_argument(problem));
    }
    lost.sort_by_key(is_running);
    Ok(lost)
}
