//! Implements `cert revoke`, and reports which certificates a command has revoked and which access
//! remains.
//!
//! `user delete` and `member remove` also revoke certificates. Their standard output must match
//! etcd's, so their reports go to standard error.

use std::thread::sleep;
use std::time::{Duration, Instant};

use client::{Client, Code, Error};
use proto::autopilotpb::{Certificate, Machine, MemberStatus, Registry, RevokeRequest};
use proto::message;
use serde_json::json;

use super::autopilot::{call_if_supported, call_rpc, format_time, show};
use crate::call::CommandCall;
use crate::commands::exact_name;
use crate::failure::{CliFailure, ExitKind};

/// The command level (the cluster's enabled feature set) from which deleting a user revokes its
/// certificates.
const USER_REVOCATION_LEVEL: u32 = 12;

/// How long to wait for the leader to revoke the credential of a removed member's machine.
const REVOCATION_WAIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The machines and certificates of a cluster that was created with `etcdd init`. They are read
/// before a command runs, because the command may revoke the caller's own certificate.
pub(super) struct PriorAccess {
    registry: Registry,
    members: Vec<MemberStatus>,
    level: u32,
}

pub(super) fn revoke_certificate(call: &CommandCall) -> Result<(), CliFailure> {
    let [serial_or_user] =
        call.exact_arguments("cert revoke expects one argument <serial | user>")?;
    let request = message!(RevokeRequest { name: exact_name(serial_or_user)?.to_owned() });
    let explain = |error: &Error| {
        if matches!(error, Error::Transport { .. }) {
            eprintln!("Revoking this command's own certificate closes its connection.");
            eprintln!("See `etcdctl cert list` for whether it has taken effect.");
        }
    };
    let report = call_if_supported(call, async |client| {
        client.revoke_with_report(request.clone()).await.inspect_err(explain)
    })?;
    // An older release cannot list the revoked certificates, so fall back to the plain RPC.
    let Some(report) = report else {
        let count = call_rpc(call, async |client| client.cert_revoke(request).await)?.count;
        eprintln!(
            "Warning: an older release also counts an unknown serial number; check `cert list`"
        );
        return show(call, &format!("Revoked certificates: {count}"), &json!({ "revoked": count }));
    };
    report.warnings.iter().for_each(|warning| eprintln!("Warning: {warning}"));
    let (certificates, count) = (&report.certificates, report.certificates.len());
    if count == 0 {
        return Err(CliFailure::new(ExitKind::Error, report.if_none));
    }
    let object = |it: &Certificate| {
        json!({
            "serial": it.serial, "user": it.user, "expires": format_time(it.expires),
            "changed": !it.is_revoked,
        })
    };
    let objects = Vec::from_iter(certificates.iter().map(object));
    let json = json!({ "revoked": count, "certificates": objects });
    // Scripts depend on the exact standard output, so the list goes to standard error.
    let text = format_revoked(certificates);
    let (summary, list) = text.split_once('\n').expect("there is a certificate");
    show(call, summary, &json).inspect(|()| eprintln!("{list}"))
}

/// Runs `command`, and prints the report that `describe` builds from its result. There is a report
/// only if the cluster was created with `etcdd init`.
pub(super) fn with_report<T>(
    call: &CommandCall,
    command: impl FnOnce() -> Result<T, CliFailure>,
    describe: impl FnOnce(&PriorAccess, T) -> Result<String, CliFailure>,
) -> Result<(), CliFailure> {
    let before = match call.settings()?.tls {
        Some(_) => call.wait(PriorAccess::read(&call.client()?))?,
        None => Ok(None),
    };
    let outcome = command()?;
    match before {
        Ok(Some(before)) => eprintln!("{}", describe(&before, outcome)?),
        Ok(None) | Err(Error::Refused { code: Code::Unimplemented, .. }) => {}
        Err(error) => eprintln!("Warning: cannot say which certificates this has ended: {error}"),
    }
    Ok(())
}

impl PriorAccess {
    async fn read(client: &Client) -> Result<Option<Self>, Error> {
        let status = client.autopilot_status(Default::default()).await?;
        let Some(registry) = status.registry.filter(|it| !it.machines.is_empty()) else {
            return Ok(None);
        };
        let level = client.upgrade_status().await?.level;
        Ok(Some(Self { registry, members: status.members, level }))
    }

    /// Returns the report to print after `user` has been deleted.
    pub(super) fn user_report(&self, user: &str) -> String {
        if self.level < USER_REVOCATION_LEVEL {
            return "Warning: until `etcdctl upgrade finish`, this revokes no certificate, and a \
                    new user with this name gets them; run `etcdctl cert revoke` for the user"
                .to_owned();
        }
        let certificates = self.registry.certificates.iter().filter(|it| it.user == user);
        let (anonymous, named): (Vec<_>, Vec<_>) =
            certificates.cloned().partition(|it| it.is_anonymous);
        let mut text = format_revoked(&named)
            + "\nEarlier certificates that are not listed are revoked too.\nAs with etcd, a watch \
               that was opened with the user's password continues until its connection ends.";
        for it in anonymous.iter().filter(|it| !it.is_revoked) {
            let why = "has no common name, and stays valid until `etcdctl cert revoke`";
            text += &format!("\nWarning: certificate {} {why}", it.serial);
        }
        text + &self.unreachable_warnings(0)
    }

    /// Returns the report to print after member `id` has been removed. `responder` is the member
    /// that served the request.
    pub(super) fn removal_report(
        &self,
        call: &CommandCall,
        id: u64,
        responder: u64,
    ) -> Result<String, CliFailure> {
        let is_match =
            |it: &&Machine| it.member == id || it.hash.starts_with(&format!("{id:016x}"));
        // A reinstalled machine takes over its predecessor's member, so several machines can match.
        // Prefer one that is not revoked.
        let machines = self.registry.machines.iter().filter(is_match);
        let Some(machine) = machines.min_by_key(|it| it.is_revoked) else {
            return Ok(
                "Warning: no machine had claimed this member, so no certificate is revoked; \
                       remove the machine by its ID in `etcdctl autopilot status`"
                    .to_owned(),
            );
        };
        let (name, prefix) = (&machine.name, pki::serial_prefix(&machine.hash));
        let what = format!(
            "the credential of the machine {name:?}, and its peer.pem and root.pem, whose serial \
             numbers begin with {prefix}"
        );
        let mut text = match responder != id && wait_for_revocation(call, machine)? {
            true => format!("Revoked {what}."),
            false => format!(
                "Warning: the cluster has not confirmed that it revokes {what}; check that \
                 `etcdctl autopilot status` on another machine does not list it"
            ),
        };
        let now = jiff::Timestamp::now().as_second();
        if self.registry.tokens.iter().any(|token| token.expires > now) {
            text += "\nWith a token from `etcdctl token list`, it can join again.";
        }
        text += "\nIf that machine was ever a voter, it had the CA keys, which grant root \
                 access. To end that access, rotate the CAs with `etcdctl ca start`.";
        if serde_json::from_str::<pki::CaState>(&self.registry.ca_state)
            .is_ok_and(|it| it.next.is_some())
        {
            text +=
                " It may have the keys of the present rotation too, so finish or abort that first.";
        }
        Ok(text + &self.unreachable_warnings(id))
    }

    fn unreachable_warnings(&self, except: u64) -> String {
        let unreachable = self.members.iter().filter(|it| !it.answers && it.id != except);
        let why = "has not confirmed this; it follows when it returns";
        unreachable.map(|it| format!("\nWarning: member {} {why}", it.name)).collect()
    }
}

/// Polls until `machine` is revoked. Returns `false` on a timeout, or if a request fails, for
/// example because the caller has lost its own access.
fn wait_for_revocation(call: &CommandCall, machine: &Machine) -> Result<bool, CliFailure> {
    let (client, deadline) = (call.client()?, Instant::now() + REVOCATION_WAIT);
    while let Ok(status) = call.wait(client.autopilot_status(Default::default()))?
        && Instant::now() < deadline
    {
        let machines = status.registry.unwrap_or_default().machines;
        if machines.iter().all(|it| it.hash != machine.hash || it.is_revoked) {
            return Ok(true);
        }
        sleep(POLL_INTERVAL);
    }
    Ok(false)
}

/// Formats a count, followed by one line per certificate. `certificates` holds their state before
/// the revocation.
fn format_revoked(certificates: &[Certificate]) -> String {
    let line = |it: &Certificate| {
        let note = if it.is_revoked { ", revoked before" } else { "" };
        format!("\n  {} of {:?}, expiry {}{note}", it.serial, it.user, format_time(it.expires))
    };
    format!(
        "Revoked certificates: {}{}",
        certificates.len(),
        String::from_iter(certificates.iter().map(line))
    )
}
