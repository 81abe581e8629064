//! Locks out lost machines and leaked backup keys before a CA rotation, so that they do not get the
//! new CA keys too.
//!
//! Encrypted backups contain the CA keys. A recipient is the `age` public key to which a backup is
//! encrypted.

use std::collections::BTreeSet;

use config::RECIPIENTS_FLAG;
use proto::autopilotpb::{CaRotateRequest, ConfigSetRequest, Machine};
use proto::message;
use tonic::Status;

use crate::member_reports::{self, MemberReports};
use crate::pilot::Pilot;
use crate::{machines, settings};

/// The validated leaks that a request to start a CA rotation reports.
pub(crate) struct ReportedLeaks {
    /// The lost machines, including those that are already removed.
    pub(crate) machines: Vec<Machine>,
    /// The recipients whose private keys have leaked.
    pub(crate) recipients: BTreeSet<String>,
    /// The new recipients for scheduled backups, or `None` if they do not change.
    replacement: Option<BTreeSet<String>>,
}

impl ReportedLeaks {
    pub(crate) async fn from_request(
        pilot: &Pilot,
        request: &CaRotateRequest,
    ) -> Result<Self, Status> {
        let reject = |problem: &str| Err(Status::invalid_argument(problem));
        let machines = lost_machines(pilot, &request.lost_machines)?;
        let [leaked, new] = [&request.leaked_recipients, &request.new_recipients]
            .map(|list| BTreeSet::from_iter(list.iter().map(|it| it.trim().to_lowercase())));
        if leaked.is_empty() && new.is_empty() {
            return Ok(Self { machines, recipients: leaked, replacement: None });
        }
        // The error omits the value, because it may be a private key.
        if leaked.iter().chain(&new).any(|it| !it.starts_with("age1")) {
            return reject("name each backup key by its public key, which begins with age1");
        }
        let current = recipients(&member_reports::collect(pilot, None).await);
        let recipients = if leaked.is_empty() { &current - &new } else { leaked };
        let next = &(&current - &recipients) | &new;
        if !new.is_disjoint(&recipients) {
            reject("the new backup key must differ from the leaked one")
        } else if current.is_empty() && !new.is_empty() {
            reject("no scheduled backup is encrypted; pass only --leaked-backup-key")
        } else if next.is_empty() && !current.is_empty() {
            reject("the scheduled backups need another key; add --new-backup-key")
        } else if recipients.is_empty() {
            reject("this replaces no key; name the former one with --leaked-backup-key")
        } else if !new.is_empty() && next == current {
            reject(
                "the scheduled backups use the new key, and not the leaked one; check that the two \
                 are not swapped, and then omit --new-backup-key",
            )
        } else {
            Ok(Self { machines, recipients, replacement: Some(next).filter(|it| *it != current) })
        }
    }

    /// Removes the lost machines, and replaces the leaked recipients. Returns a note about each
    /// step, for the operator.
    pub(crate) async fn lock_out(&self, pilot: &Pilot) -> Result<Vec<String>, Status> {
        let mut notes = Vec::new();
        for machine in self.machines.iter().filter(|it| !it.is_revoked) {
            let name = &machine.name;
            machines::remove(pilot, machine).await.map_err(|status| {
                let problem = format!("cannot remove {name:?}, so no rotation has started");
                Status::aborted(format!("{problem}: {}. {}", status.message(), notes.join(" ")))
            })?;
            notes.push(format!("Removed the machine {name:?}, and revoked its certificates."));
        }
        if let Some(next) = &self.replacement {
            let list = Vec::from_iter(next.iter().map(String::as_str)).join(",");
            notes.push(format!("Scheduled backups are encrypted to {list}."));
            let set = [(RECIPIENTS_FLAG.to_owned(), list)].into();
            settings::set(pilot, &message!(ConfigSetRequest { set: set })).await?;
        }
        if !self.recipients.is_empty() {
            notes.push(
                match pilot.has_key_proofs() {
                    true => {
                        "No backup gives the CAs to a leaked key. Give your own backup timers \
                         a new key, and an etcdctl after 0.1.4, or they save without the CAs."
                    }
                    false => {
                        "Warning: a manual backup can still give the new CAs to the leaked key, so \
                         change your backup timers now. The cluster remembers only a key that you \
                         name after `etcdctl upgrade finish`."
                    }
                }
                .to_owned(),
            );
        }
        Ok(notes)
    }
}

/// Returns the recipients to which any of the reporting members encrypts its scheduled backups.
pub(crate) fn recipients(reports: &MemberReports) -> BTreeSet<String> {
    let lists =
        reports.iter().flat_map(|(_, it)| it).filter_map(|it| it.settings.get(RECIPIENTS_FLAG));
    lists.flat_map(|list| list.split_terminator(',')).map(str::to_owned).collect()
}

/// Looks up machines by name or ID. Those that are down come first, because the cluster refuses to
/// remove a running voter that it needs for a quorum.
fn lost_machines(pilot: &Pilot, names: &[String]) -> Result<Vec<Machine>, Status> {
    let (registry, mut lost) = (pilot.cluster().0, Vec::new());
    let is_running = |it: &Machine| !it.is_revoked && pilot.is_connected(it.member);
    for name in names {
        let ids = |it: &Machine| [format!("{:x}", it.member), format!("{:.16}", it.hash)];
        let is_named = |it: &&Machine| it.name == *name || ids(it).contains(name);
        let named = Vec::from_iter(registry.machines.iter().filter(is_named).cloned());
        let problem = if name.is_empty() || named.is_empty() {
            format!("no machine has the name {name:?}; see `etcdctl autopilot status`")
        } else if named.len() > 1 && named.iter().any(is_running) {
            let line = |it: &Machine| {
                let state = if is_running(it) { "runs" } else { "has left" };
                format!("\n  {:.16}: {state}, at {}", it.hash, it.peer_url)
            };
            let lines = String::from_iter(named.iter().map(line));
            format!("several machines have had the name {name:?}; pass the lost one's ID:{lines}")
        } else if named.iter().any(|it| Some(&it.hash) == pilot.runtime.machine_hash.as_ref()) {
            format!("{name:?} is the machine at this endpoint; run the command on another voter")
        } else {
            lost.extend(named);
            continue;
        };
        return Err(Status::invalid_argument(problem));
    }
    lost.sort_by_key(is_running);
    Ok(lost)
}
