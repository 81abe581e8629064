//! Implements `cert revoke`, and reports which certificates a command has revoked and which access
//! remains.
//!
//! `user delete` and `member remove` also revoke certificates. Their standard output must match
//! etcd's, so their reports go to standard error.
//!
//! A cluster that was created with `etcdd init` records its certificates and machines in the
//! registry. Each machine has its own credential, which lets it run a member.

use std::thread::sleep;
use std::time::{Duration, Instant};

use client::{Client, Code, Error};
use proto::autopilotpb::{Certificate, Machine, MemberStatus, Registry, RevokeRequest, Token};
use proto::message;
use serde_json::json;

use super::autopilot::{call_rpc, format_time, print_output};
use crate::call::CommandCall;
use crate::commands::exact_name;
use crate::failure::{CliFailure, ExitKind};

/// The first command level at which deleting a user revokes the user's certificates.
const USER_REVOCATION_LEVEL: u32 = 12;

/// How long to wait for the leader to revoke the credential of a removed member's machine.
const REVOCATION_WAIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The machines and certificates of a cluster before a command runs. They are read in advance,
/// because the command may revoke the caller's own certificate.
pub(super) struct PriorAccess {
    registry: Registry,
    members: Vec<MemberStatus>,
    command_level: u32,
}

pub(super) fn revoke_certificate(call: &CommandCall) -> Result<(), CliFailure> {
    let [serial_or_user] =
        call.exact_arguments("cert revoke expects one argument <serial | user>")?;
    let request = message!(RevokeRequest { name: exact_name(serial_or_user)?.to_owned() });
    let explain_disconnect = |error: &Error| {
        if matches!(error, Error::Transport { .. }) {
            eprintln!("Revoking this command's own certificate closes its connection.");
            eprintln!("See `etcdctl cert list` for whether it has taken effect.");
        }
    };
    let report = call_rpc(call, async |client| {
        client.revoke_with_report(request.clone()).await.inspect_err(explain_disconnect)
    })?;
    report.warnings.iter().for_each(|warning| eprintln!("Warning: {warning}"));
    let certificates = &report.certificates;
    let count = report.certificates.len();
    // `if_none` is the member's explanation of why no certificate matched.
    if count == 0 {
        return Err(CliFailure::new(ExitKind::Error, report.if_none));
    }
    let to_json = |cert: &Certificate| {
        json!({
            "serial": cert.serial, "user": cert.user, "expires": format_time(cert.expires),
            "changed": !cert.is_revoked,
        })
    };
    let objects = Vec::from_iter(certificates.iter().map(to_json));
    let json = json!({ "revoked": count, "certificates": objects });
    // Scripts depend on the exact standard output, so the list goes to standard error.
    let text = format_revoked(certificates);
    let (summary, list) =
        text.split_once('\n').expect("at least one certificate follows the summary line");
    print_output(call, summary, &json).inspect(|()| eprintln!("{list}"))
}

/// Runs `command`, and prints the report that `describe` builds from its result. There is a report
/// only if the cluster was created with `etcdd init`.
pub(super) fn with_report<T>(
    call: &CommandCall,
    command: impl FnOnce() -> Result<T, CliFailure>,
    describe: impl FnOnce(&PriorAccess, T) -> Result<String, CliFailure>,
) -> Result<(), CliFailure> {
    let prior_access = match call.settings()?.tls {
        Some(_) => call.block_on(PriorAccess::read(&call.client()?))?,
        None => Ok(None),
    };
    let outcome = command()?;
    match prior_access {
        Ok(Some(prior_access)) => eprintln!("{}", describe(&prior_access, outcome)?),
        Ok(None) | Err(Error::Refused { code: Code::Unimplemented, .. }) => {}
        Err(error) => {
            eprintln!("Warning: cannot determine which certificates this command revoked: {error}")
        }
    }
    Ok(())
}

impl PriorAccess {
    async fn read(client: &Client) -> Result<Option<Self>, Error> {
        let status = client.autopilot_status(Default::default()).await?;
        let Some(registry) = status.registry.filter(|it| !it.machines.is_empty()) else {
            return Ok(None);
        };
        let command_level = client.upgrade_status().await?.level;
        Ok(Some(Self { registry, members: status.members, command_level }))
    }

    /// Returns the report to print after `user` has been deleted. Fails if some of its certificates
    /// would be valid for a new user with that name.
    pub(super) fn user_report(&self, user: &str) -> Result<String, CliFailure> {
        let incomplete = |reason: &str| {
            let problem = "the user is deleted, but a new user with this name would inherit";
            Err(CliFailure::new(ExitKind::Error, format!("{problem} {reason}")))
        };
        if self.command_level < USER_REVOCATION_LEVEL {
            return incomplete(
                "its certificates; run `etcdctl upgrade finish`, and then `etcdctl cert revoke` \
                 for the user",
            );
        }
        if !self.registry.can_revoke_user(user) {
            return incomplete(
                "the certificates that `etcdctl cert list` lacks, because the list of revoked \
                 names is full; rotate the CAs with `etcdctl ca start`, which shortens the list",
            );
        }
        let certificates = self.registry.certificates.iter().filter(|cert| cert.user == user);
        let (anonymous, named): (Vec<_>, Vec<_>) =
            certificates.cloned().partition(|cert| cert.is_anonymous);
        let mut text =
            format_revoked(&named) + "\nEarlier certificates that are not listed are revoked too.";
        for cert in anonymous.iter().filter(|cert| !cert.is_revoked) {
            let note = "has no common name, and stays valid until `etcdctl cert revoke`";
            text += &format!("\nWarning: certificate {} {note}", cert.serial);
        }
        Ok(text + &self.unreachable_warnings(0))
    }

    /// Returns the report to print after member `id` has been removed. `responder` is the member
    /// that served the request.
    pub(super) fn removal_report(
        &self,
        call: &CommandCall,
        id: u64,
        responder: u64,
    ) -> Result<String, CliFailure> {
        // `id` is either a member ID, or the start of the hash that identifies a machine.
        let is_match =
            |entry: &&Machine| entry.member == id || entry.hash.starts_with(&format!("{id:016x}"));
        // A reinstalled machine takes over its predecessor's member, so several machines can match.
        // Prefer one that is not revoked.
        let machines = self.registry.machines.iter().filter(is_match);
        let Some(machine) = machines.min_by_key(|entry| entry.is_revoked) else {
            return Ok(
                "Warning: no machine had claimed this member, so no certificate is revoked; \
                       remove the machine by its ID in `etcdctl autopilot status`"
                    .to_owned(),
            );
        };
        let name = &machine.name;
        let prefix = pki::serial_prefix(&machine.hash);
        let credentials = format!(
            "the credential of the machine {name:?}, all join tokens, and its peer.pem and \
             root.pem, whose serial numbers begin with {prefix}"
        );
        let mut text = match responder != id
            && wait_for_revocation(call, machine, &self.registry.tokens)?
        {
            true => format!("Revoked {credentials}."),
            false => format!(
                "Warning: the cluster has not confirmed that it revokes {credentials}; check that \
                 `etcdctl autopilot status` and `token list` on another machine list neither, \
                 and end a listed token with `token revoke`"
            ),
        };
        text += "\nIf that machine was ever a voter, it had the CA keys, which grant root access. \
                 Unless you erase its disk yourself, rotate the CAs with `etcdctl ca start`.";
        if serde_json::from_str::<pki::CaState>(&self.registry.ca_state)
            .is_ok_and(|entry| entry.next.is_some())
        {
            text +=
                " It may have the keys of the present rotation too, so finish or abort that first.";
        }
        Ok(text + &self.unreachable_warnings(id))
    }

    /// Returns a warning line for each member that does not respond, except for `excluded_id`.
    fn unreachable_warnings(&self, excluded_id: u64) -> String {
        let unreachable =
            self.members.iter().filter(|member| !member.answers && member.id != excluded_id);
        let note = "has not confirmed this; it applies the revocation when it is back";
        unreachable.map(|member| format!("\nWarning: member {} {note}", member.name)).collect()
    }
}

/// Polls until `machine` and `tokens` are revoked. Returns `false` on a timeout, or if a request
/// fails, for example because the caller has lost its own access.
fn wait_for_revocation(
    call: &CommandCall,
    machine: &Machine,
    tokens: &[Token],
) -> Result<bool, CliFailure> {
    let client = call.client()?;
    let deadline = Instant::now() + REVOCATION_WAIT;
    while let Ok(status) = call.block_on(client.autopilot_status(Default::default()))?
        && Instant::now() < deadline
    {
        let registry = status.registry.unwrap_or_default();
        if registry.machines.iter().all(|entry| entry.hash != machine.hash || entry.is_revoked)
            && registry.tokens.iter().all(|token| tokens.iter().all(|old| old.hash != token.hash))
        {
            return Ok(true);
        }
        sleep(POLL_INTERVAL);
    }
    Ok(false)
}

/// Formats a count, followed by one line per certificate. `certificates` holds their state before
/// the revocation.
fn format_revoked(certificates: &[Certificate]) -> String {
    let line = |cert: &Certificate| {
        let note = if cert.is_revoked { ", revoked before" } else { "" };
        format!(
            "\n  {} of {:?}, expiry {}{note}",
            cert.serial,
            cert.user,
            format_time(cert.expires)
        )
    };
    format!(
        "Revoked certificates: {}{}",
        certificates.len(),
        String::from_iter(certificates.iter().map(line))
    )
}
