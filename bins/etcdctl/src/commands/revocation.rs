//! Says which certificates a command has ended, and which access remains.
//!
//! `user delete` and `member remove` are etcd's commands, so their reports go to standard error.

use std::thread::sleep;
use std::time::{Duration, Instant};

use client::{Client, Code, Error};
use proto::autopilotpb::{Certificate, Machine, MemberStatus, Registry, RevokeRequest};
use proto::message;
use serde_json::json;

use super::autopilot::{ask, ask_if_known, show, time};
use crate::call::Call;
use crate::commands::exact_name;
use crate::failure::{Exit, Failure};

/// The level from which deleting a user revokes its certificates.
const REVOKING_LEVEL: u32 = 12;

/// How long the leader may take to revoke the machine of a removed member, and the pause between
/// two checks.
const REVOCATION_WAIT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(100);

/// A cluster from `etcdd init`, before a command that may revoke the caller's own certificate.
pub(super) struct Before {
    registry: Registry,
    members: Vec<MemberStatus>,
    level: u32,
}

pub(super) fn revoke_certificate(call: &Call) -> Result<(), Failure> {
    let [named] = call.exactly("cert revoke expects one argument <serial | user>")?;
    let request = message!(RevokeRequest { name: exact_name(named)?.to_owned() });
    let explain = |error: &Error| {
        if matches!(error, Error::Transport { .. }) {
            eprintln!("Revoking this command's own certificate closes its connection.");
            eprintln!("See `etcdctl cert list` for whether it has taken effect.");
        }
    };
    let report = ask_if_known(call, async |client| {
        client.revoke_with_report(request.clone()).await.inspect_err(explain)
    })?;
    let Some(report) = report else {
        let count = ask(call, async |client| client.cert_revoke(request).await)?.count;
        eprintln!(
            "Warning: an older release also counts an unknown serial number; check `cert list`"
        );
        return show(call, &format!("Revoked certificates: {count}"), &json!({ "revoked": count }));
    };
    report.warnings.iter().for_each(|warning| eprintln!("Warning: {warning}"));
    let (certificates, count) = (&report.certificates, report.certificates.len());
    if count == 0 {
        return Err(Failure::new(Exit::Error, report.if_none));
    }
    let object = |it: &Certificate| {
        json!({
            "serial": it.serial, "user": it.user, "expires": time(it.expires),
            "changed": !it.is_revoked,
        })
    };
    let objects = Vec::from_iter(certificates.iter().map(object));
    let json = json!({ "revoked": count, "certificates": objects });
    // Scripts compare the released output, so the list goes to standard error.
    let listing = listing(certificates);
    let (summary, list) = listing.split_once('\n').expect("there is a certificate");
    show(call, summary, &json).inspect(|()| eprintln!("{list}"))
}

/// Runs `command`, and then prints the report that `describe` makes of its result. Only clusters
/// from `etcdd init` have one.
pub(super) fn with_report<T>(
    call: &Call,
    command: impl FnOnce() -> Result<T, Failure>,
    describe: impl FnOnce(&Before, T) -> Result<String, Failure>,
) -> Result<(), Failure> {
    let before = match call.settings()?.tls {
        Some(_) => call.wait(Before::read(&call.client()?))?,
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

impl Before {
    async fn read(client: &Client) -> Result<Option<Self>, Error> {
        let status = client.autopilot_status(Default::default()).await?;
        let Some(registry) = status.registry.filter(|it| !it.machines.is_empty()) else {
            return Ok(None);
        };
        let level = client.upgrade_status().await?.level;
        Ok(Some(Self { registry, members: status.members, level }))
    }

    /// What to say once this user is deleted.
    pub(super) fn user_report(&self, user: &str) -> String {
        if self.level < REVOKING_LEVEL {
            return "Warning: until `etcdctl upgrade finish`, this revokes no certificate, and a \
                    new user with this name gets them; run `etcdctl cert revoke` for the user"
                .to_owned();
        }
        let own = self.registry.certificates.iter().filter(|it| it.user == user);
        let (labelled, named): (Vec<_>, Vec<_>) = own.cloned().partition(|it| it.is_anonymous);
        let mut text = listing(&named)
            + "\nEarlier certificates that are not listed are revoked too.\nAs with etcd, a watch \
               that was opened with the user's password continues until its connection ends.";
        for it in labelled.iter().filter(|it| !it.is_revoked) {
            let why = "has no common name, and stays valid until `etcdctl cert revoke`";
            text += &format!("\nWarning: certificate {} {why}", it.serial);
        }
        text + &self.silent_members(0)
    }

    /// What to say about the removal of this member, which the member `by` has confirmed.
    pub(super) fn removal_report(&self, call: &Call, id: u64, by: u64) -> Result<String, Failure> {
        let is_named =
            |it: &&Machine| it.member == id || it.hash.starts_with(&format!("{id:016x}"));
        // A machine that was installed again has taken over the member of its predecessor.
        let named = self.registry.machines.iter().filter(is_named);
        let Some(machine) = named.min_by_key(|it| it.is_revoked) else {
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
        let mut text = match by != id && is_revoked_soon(call, machine)? {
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
        Ok(text + &self.silent_members(id))
    }

    fn silent_members(&self, except: u64) -> String {
        let silent = self.members.iter().filter(|it| !it.answers && it.id != except);
        let why = "has not confirmed this; it follows when it returns";
        silent.map(|it| format!("\nWarning: member {} {why}", it.name)).collect()
    }
}

/// Also false if the caller has lost its own access meanwhile.
fn is_revoked_soon(call: &Call, machine: &Machine) -> Result<bool, Failure> {
    let (client, deadline) = (call.client()?, Instant::now() + REVOCATION_WAIT);
    while let Ok(status) = call.wait(client.autopilot_status(Default::default()))?
        && Instant::now() < deadline
    {
        let machines = status.registry.unwrap_or_default().machines;
        if machines.iter().all(|it| it.hash != machine.hash || it.is_revoked) {
            return Ok(true);
        }
        sleep(POLL);
    }
    Ok(false)
}

/// A count, and a line for each certificate as it was before the revocation.
fn listing(certificates: &[Certificate]) -> String {
    let line = |it: &Certificate| {
        let note = if it.is_revoked { ", revoked before" } else { "" };
        format!("\n  {} of {:?}, expiry {}{note}", it.serial, it.user, time(it.expires))
    };
    format!(
        "Revoked certificates: {}{}",
        certificates.len(),
        String::from_iter(certificates.iter().map(line))
    )
}
