//! Shuts out what has leaked, before a CA rotation creates keys that it could get too.

use std::collections::BTreeSet;

use pki::CaState;
use proto::autopilotpb::{CaRotateRequest, ConfigSetRequest, Machine};
use proto::message;
use tonic::Status;

use crate::member_reports::{self, MemberReports};
use crate::pilot::Pilot;
use crate::{machines, settings};

const RECIPIENTS: &str = "backup-encrypt-to";

/// The checked leaks of a request.
pub(crate) struct Leaks {
    /// The lost machines, also if they are removed already.
    pub(crate) machines: Vec<Machine>,
    /// The recipients whose private keys have leaked.
    pub(crate) recipients: BTreeSet<String>,
    /// The recipients of the scheduled backups, if they change.
    replacement: Option<BTreeSet<String>>,
}

impl Leaks {
    pub(crate) async fn of(pilot: &Pilot, request: &CaRotateRequest) -> Result<Self, Status> {
        let refuse = |why: &str| Err(Status::invalid_argument(why));
        let machines = lost_machines(pilot, &request.lost_machines)?;
        let [leaked, new] = [&request.leaked_recipients, &request.new_recipients]
            .map(|list| BTreeSet::from_iter(list.iter().map(|it| it.trim().to_lowercase())));
        if leaked.is_empty() && new.is_empty() {
            return Ok(Self { machines, recipients: leaked, replacement: None });
        }
        // The value is not shown, because it may be a private key.
        if leaked.iter().chain(&new).any(|it| !it.starts_with("age1")) {
            return refuse("name each backup key by its public key, which begins with age1");
        }
        let present = recipients(&member_reports::all(pilot, None).await);
        let recipients = if leaked.is_empty() { &present - &new } else { leaked };
        let next = &(&present - &recipients) | &new;
        if !new.is_disjoint(&recipients) {
            refuse("the new backup key must differ from the leaked one")
        } else if present.is_empty() && !new.is_empty() {
            refuse("no scheduled backup is encrypted; pass only --leaked-backup-key")
        } else if next.is_empty() && !present.is_empty() {
            refuse("the scheduled backups need another key; add --new-backup-key")
        } else if recipients.is_empty() && pilot.ca_state()?.leaked_recipients.is_empty() {
            refuse("this replaces no key; name the former one with --leaked-backup-key")
        } else {
            Ok(Self { machines, recipients, replacement: Some(next).filter(|it| *it != present) })
        }
    }

    /// Whether the rotation with this state has begun after these leaks were shut out.
    pub(crate) fn precede(&self, state: &CaState) -> bool {
        self.machines.iter().all(|machine| state.excludes(&machine.hash))
            && self.recipients.is_subset(&state.leaked_recipients)
            && self.replacement.is_none()
    }

    /// Removes the machines, and replaces the recipients. Returns a sentence for each step.
    pub(crate) async fn shut_out(&self, pilot: &Pilot) -> Result<Vec<String>, Status> {
        let mut notes = Vec::new();
        for machine in self.machines.iter().filter(|it| !it.is_revoked) {
            machines::remove(pilot, machine).await?;
            let name = &machine.name;
            notes.push(format!("Removed the machine {name:?}, and revoked its certificates."));
        }
        if let Some(next) = &self.replacement {
            let list = Vec::from_iter(next.iter().map(String::as_str)).join(",");
            notes.push(format!("Scheduled backups are encrypted to {list}."));
            let set = [(RECIPIENTS.to_owned(), list)].into();
            settings::set(pilot, &message!(ConfigSetRequest { set: set })).await?;
        }
        notes.extend(self.recipients.iter().map(|it| format!("No backup gives the CAs to {it}.")));
        Ok(notes)
    }
}

/// The recipients to which any of these members encrypts its scheduled backups.
pub(crate) fn recipients(reports: &MemberReports) -> BTreeSet<String> {
    let lists = reports.iter().flat_map(|(_, it)| it).filter_map(|it| it.settings.get(RECIPIENTS));
    lists.flat_map(|list| list.split_terminator(',')).map(str::to_owned).collect()
}

fn lost_machines(pilot: &Pilot, names: &[String]) -> Result<Vec<Machine>, Status> {
    let (registry, mut lost) = (pilot.cluster().0, Vec::new());
    for name in names {
        let named = Vec::from_iter(registry.machines.iter().filter(|it| it.name == *name));
        let valid = named.iter().find(|it| !it.is_revoked);
        let why = match (valid, &named[..]) {
            _ if name.is_empty() || named.is_empty() => {
                format!("no machine has the name {name:?}; see `etcdctl autopilot status`")
            }
            // The lost one may be the predecessor of a machine that has replaced it.
            (Some(valid), [_, _, ..]) if pilot.is_connected(valid.member) => format!(
                "a machine {name:?} was removed before, and its successor runs; omit the name, or \
                 remove that member first if it is the lost one"
            ),
            (Some(valid), _) if Some(&valid.hash) == pilot.run.machine.as_ref() => {
                format!(
                    "{name:?} is the machine at this endpoint; run the command on another voter"
                )
            }
            _ => {
                lost.extend(named.into_iter().cloned());
                continue;
            }
        };
        return Err(Status::invalid_argument(why));
    }
    Ok(lost)
}
