//! Runs the steps of a CA rotation. A cluster has a client CA and a peer CA, and a rotation
//! replaces both:
//!
//! 1. *Start* makes all members trust the new CAs too (the `Trusting` phase).
//! 2. *Reissue* makes each machine get certificates from the new CAs (the `Reissuing` phase).
//! 3. *Finish* retires the old CAs.
//!
//! *Abort* goes back by one step. In [`CaState`], each pair of CAs has the client CA at index 0.
//!
//! Each step is a single change to the registry, which every machine then applies by itself. An
//! interruption therefore never leaves a step half done. The CAs' private keys are sent only along
//! with a voter's certificates.

use std::collections::BTreeSet;
use std::time::Duration;

use pki::{CaState, CertificateAuthority, Keyring, MachineDir, RotationPhase, SigningCas, bundle};
use proto::autopilotpb::ca_rotate_request::Step;
use proto::autopilotpb::{CaDependent, CaRotateRequest, CaStatusResponse, Machine, Registry};
use proto::message;
use state::Member;
use tls::ParsedCertificate;
use tokio::time::{Instant, sleep};
use tonic::Status;
use tracing::info;

use crate::expiry::unix_seconds;
use crate::leaks::{self, ReportedLeaks};
use crate::machines::is_valid;
use crate::member_reports::{self, MemberReport, MemberReports, label};
use crate::peer_http::to_json;
use crate::pilot::{Pilot, profile, recorded_ca_state, unix_time_after};
use crate::users::{check_space_to_rotate, serials_in_use, signing_ca_id};

/// The delay between two polls of the members. A member needs a few fsyncs to apply a step.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) async fn status(pilot: &Pilot) -> Result<CaStatusResponse, Status> {
    // Fail early if the cluster has no CA of its own.
    pilot.machine_dir()?;
    let reports = member_reports::collect(pilot, None).await;
    status_response(pilot, &pilot.ca_state()?, &reports)
}

pub(crate) async fn rotate(
    pilot: &Pilot,
    request: &CaRotateRequest,
) -> Result<CaStatusResponse, Status> {
    pilot.keyring()?;
    // This also catches up with the leader, so the keyring is read again afterward.
    pilot.require_shared_settings().await?;
    let keyring = pilot.keyring()?;
    let state = &keyring.state;
    let reject = |reason| Err(Status::invalid_argument(reason));
    let provided = bundle::parse(&request.certificate_pem);
    let is_same_ca = provided.is_empty()
        || bundle::parse(&state.newest()[0]).first().is_some_and(|ca| provided.contains(ca));
    let mut notes = Vec::new();
    match (request.step(), state.phase) {
        (Step::Start, RotationPhase::Idle) => notes = start(pilot, &keyring, request).await?,
        (Step::Reissue, RotationPhase::Trusting) | (Step::Finish, RotationPhase::Reissuing) => {
            advance(pilot, state, request).await?
        }
        (Step::Abort, _) if !state.lost.is_empty() => {
            return reject("the keys of the old CAs are lost, so this rotation must finish");
        }
        (Step::Abort, RotationPhase::Trusting) => {
            abort(pilot, state, request).await?;
            notes.push("The old CAs stay in use, so a leaked CA key still grants access.".into());
        }
        (Step::Start, _) if !is_same_ca => {
            return reject("a rotation to another CA is in progress; finish or abort it first");
        }
        (Step::Start, _) if request.has_compromised_keys() => {
            return reject(
                "a rotation is in progress, and its keys may have leaked too; unless this same \
                 command has started it, finish or abort it, and then repeat this command",
            );
        }
        (Step::Start, _) | (Step::Reissue, RotationPhase::Reissuing) => {}
        (Step::Abort | Step::Finish, RotationPhase::Idle) if state.version > 0 => {}
        (Step::Finish, RotationPhase::Trusting) => {
            return reject("the members still use the old CAs; run `etcdctl ca reissue` first");
        }
        (Step::Abort, RotationPhase::Reissuing) => {
            // Drop the join tokens, because they contain the fingerprint of the new peer CA.
            let change = |registry: &mut Registry| {
                registry.tokens.clear();
                Ok(())
            };
            commit_step(pilot, state, &state.revert_reissuing(), change).await?;
            notes.push(
                "The members return to the old CAs. Repeat this command to drop the new CAs."
                    .to_owned(),
            );
        }
        (_, RotationPhase::Idle) => {
            return reject("no rotation is in progress; run `etcdctl ca start` first");
        }
        _ => return reject("this step is unknown"),
    }
    let state = pilot.ca_state()?;
    let mut response = status_response(pilot, &state, &await_members(pilot, &state).await)?;
    response.notes = notes;
    if request.step() != Step::Abort {
        response.warnings = remaining_access_warnings(pilot, &state);
    }
    Ok(response)
}

fn remaining_access_warnings(pilot: &Pilot, state: &CaState) -> Vec<String> {
    let not_upgraded_warning = "until `etcdctl upgrade finish`, a copy of a machine's files can \
        still obtain the new keys, unless you remove that machine";
    let removal_warning = "a machine was removed during this rotation, and may have the new keys; \
        unless you trust it, rotate again";
    let warnings = [
        (!pilot.supports_rotation_lockout(), not_upgraded_warning),
        (state.has_lost_machine, removal_warning),
    ];
    warnings.into_iter().filter(|warning| warning.0).map(|warning| warning.1.to_owned()).collect()
}

/// Why a CA rotation cannot start with the requested CAs.
#[derive(Debug, thiserror::Error)]
enum UnusableCa {
    #[error(
        "this cluster has your own client CA; pass its successor with --authority-cert and \
         --authority-key, or use --force to generate one"
    )]
    SuccessorRequired,
    #[error(transparent)]
    Certificates(#[from] pki::Error),
    #[error(transparent)]
    Settings(#[from] config::SharedSettingError),
}

/// Starts a rotation. Returns notes for the operator about the machines and backup keys that were
/// locked out.
async fn start(
    pilot: &Pilot,
    current: &Keyring,
    request: &CaRotateRequest,
) -> Result<Vec<String>, Status> {
    if !pilot.supports_rotation_lockout() {
        return Err(Status::failed_precondition(
            "run `etcdctl upgrade finish` first; until then, a copy of a machine's files or a \
             leaked backup key could obtain the new keys",
        ));
    }
    let leaks = ReportedLeaks::from_request(pilot, request).await?;
    let CaRotateRequest { certificate_pem, key_pem, .. } = request;
    let state = &current.state;
    let directory = pilot.machine_dir()?;
    let prepare = || -> Result<Keyring, UnusableCa> {
        let is_provided = !certificate_pem.is_empty() || !key_pem.is_empty();
        if !is_provided && pki::is_external_ca(&state.current[0]) && !request.force {
            return Err(UnusableCa::SuccessorRequired);
        }
        let client_ca = is_provided
            .then(|| CertificateAuthority::import(certificate_pem, key_pem))
            .transpose()?;
        let next = Keyring::from(SigningCas::generate(client_ca)?);
        let started = state.start_rotation(next.state.current.clone());
        started.start_reissuing().finish_rotation(BTreeSet::new()).check_not_retired()?;
        let config = pilot.effective_config()?;
        let credential_template = directory.credential()?;
        // The new CA's name constraints must allow the addresses of all machines.
        let is_staying =
            |candidate: &&Machine| !candidate.is_revoked && !leaks.machines.contains(candidate);
        for machine in pilot.registry_and_members().0.machines.iter().filter(is_staying) {
            let credential = pki::MachineCredential {
                peer_url: machine.peer_url.clone(),
                ..credential_template.clone()
            };
            next.check_can_issue(&credential, &profile(&config, &credential)?)?;
        }
        Ok(next)
    };
    let next = prepare().map_err(|reason| Status::invalid_argument(reason.to_string()))?;
    let mut started = state.start_rotation(next.state.current.clone());
    started.leaked_recipients.extend(leaks.recipients.clone());
    check_space_to_rotate(&pilot.registry_and_members().0, &started)?;
    let notes = leaks.lock_out(pilot).await?;
    directory.add_keys(&next).map_err(Status::internal)?;
    let change = |registry: &mut Registry| {
        // Drop all join tokens if a machine was lost, because that machine may have one.
        registry.tokens.retain(|_| leaks.machines.is_empty());
        Ok(())
    };
    commit_step(pilot, state, &started, change).await.map(|()| notes)
}

/// Waits for the members to apply the current step. Fails unless a majority of the voters has
/// applied it.
async fn await_quorum(pilot: &Pilot, state: &CaState) -> Result<MemberReports, Status> {
    let reports = await_members(pilot, state).await;
    let is_ready =
        |member: &Member, report: &MemberReport| pending_work(state, member, report).is_none();
    let reason = "too few voters are ready, so this would cost the quorum; see `etcdctl ca status`";
    member_reports::has_majority(&reports, is_ready)
        .then_some(reports)
        .ok_or(Status::aborted(reason))
}

/// Performs the reissue or the finish step. Fails if members or users still depend on the old CAs,
/// unless the request sets `force`.
async fn advance(pilot: &Pilot, state: &CaState, request: &CaRotateRequest) -> Result<(), Status> {
    let reports = await_quorum(pilot, state).await?;
    let blocking = status_response(pilot, state, &reports)?
        .dependents
        .into_iter()
        .filter(|dependent| dependent.blocks);
    let lines = String::from_iter(blocking.take(10).map(|dependent| {
        format!("\n  {} {:?}: {}", dependent.kind, dependent.name, dependent.reason)
    }));
    if !lines.is_empty() && !request.force {
        return Err(Status::aborted(format!(
            "these still depend on the old CAs; `etcdctl ca status` lists all, and --force locks \
             them out:{lines}"
        )));
    }
    let is_final_step = state.phase == RotationPhase::Reissuing;
    let new_ca_id = signing_ca_id(state)?;
    let next = if is_final_step { final_state(state, &reports) } else { state.start_reissuing() };
    // The bundle also has the CAs that an operator has appended.
    let bundle_file = pilot.machine_dir()?.file(MachineDir::CLIENT_CA);
    let trusted_cas = pki::read(&bundle_file).map_err(Status::internal)?;
    let trusted_cas = bundle::update(&trusted_cas, "", &next.retired_bundle());
    let change = |registry: &mut Registry| {
        // Drop the join tokens. They contain the fingerprint of the old peer CA, or an attacker
        // with an old key may have created them.
        registry.tokens.clear();
        expire_user_certificates(registry, |ca| is_final_step && ca != new_ca_id);
        if is_final_step {
            forget_revoked_names(registry, &trusted_cas);
        }
        Ok(())
    };
    commit_step(pilot, state, &next, change).await
}

/// Ends the rotation, and retires the new CAs. Fails if a member or a user may still depend on
/// them, with some exceptions if the request sets `force`.
async fn abort(pilot: &Pilot, state: &CaState, request: &CaRotateRequest) -> Result<(), Status> {
    if pki::is_external_ca(&state.newest()[0]) && !request.force {
        let reason = "this retires your new CA for good, with all its certificates; add --force";
        return Err(Status::aborted(reason));
    }
    // If the reissue step was undone, a member may still have certificates from the new CAs.
    let reports = await_members(pilot, state).await;
    let not_reverted = Vec::from_iter(
        reports.iter().filter(|entry| entry.1.as_ref().is_ok_and(|entry| entry.uses_newest_cas)),
    );
    if let Some((member, _)) =
        not_reverted.iter().find(|(entry, _)| !entry.is_learner || !request.force)
    {
        let reason =
            "still has certificates from the new CAs; see its log, and repeat this command";
        return Err(Status::aborted(format!("member {} {reason}", label(member))));
    }
    let unresponsive = reports.iter().find(|(_, report)| report.is_err());
    if let Some((member, _)) = unresponsive.filter(|_| state.has_reissued && !request.force) {
        let reason = "does not respond, and may have certificates from the new CAs; start it, or \
                   --force locks it out until it joins with a new token";
        return Err(Status::aborted(format!("member {} {reason}", label(member))));
    }
    let new_ca_id = signing_ca_id(state)?;
    let mut next = final_state(state, &reports);
    next.spared_keys.extend(state.spared_keys.clone());
    let change = |registry: &mut Registry| {
        if let Some(certificate) =
            registry.certificates_in_use().find(|entry| entry.ca == new_ca_id && !request.force)
        {
            let reason =
                "has a certificate from the new CA; --force locks it out until you renew it";
            return Err(Status::aborted(format!("the user {:?} {reason}", certificate.user)));
        }
        expire_user_certificates(registry, |ca| ca == new_ca_id);
        Ok(())
    };
    commit_step(pilot, state, &next, change).await
}

/// Stores the `next` CA state and applies `change` in one registry update. Fails if another step
/// was committed since `current` was read.
async fn commit_step(
    pilot: &Pilot,
    current: &CaState,
    next: &CaState,
    change: impl Fn(&mut Registry) -> Result<(), Status>,
) -> Result<(), Status> {
    let committed = pilot.update_registry(|registry, members| {
        if recorded_ca_state(registry).is_some_and(|recorded| recorded.is_successor_of(current)) {
            return Err(Status::aborted("another step came first; see `etcdctl ca status`"));
        }
        let mut next = next.clone();
        let removed =
            registry.machines.iter().filter(|machine| !is_valid(machine, registry, members));
        next.removed_machines.extend(removed.map(|machine| pki::serial_prefix(&machine.hash)));
        next.has_lost_machine = current.next.is_some()
            && (current.has_lost_machine || next.removed_machines != current.removed_machines);
        registry.ca_state = to_json(&next);
        change(registry)
    });
    committed.await.inspect(|()| info!("phase" = ?next.phase, "took a step of the CA rotation"))
}

/// Marks the user certificates of a retired CA as expired. Unlike revoked ones, they can still be
/// renewed.
fn expire_user_certificates(registry: &mut Registry, is_retired: impl Fn(&str) -> bool) {
    // Drop the records of certificates that were already replaced, to free registry space for later
    // renewals.
    let in_use = serials_in_use(registry);
    registry.certificates.retain(|record| {
        record.is_revoked
            || record.is_unconfirmed
            || !is_retired(&record.ca)
            || in_use.contains(&record.serial)
    });
    for certificate in registry
        .certificates
        .iter_mut()
        .filter(|record| !record.is_revoked && is_retired(&record.ca))
    {
        certificate.expires = certificate.expires.min(unix_time_after(Duration::ZERO));
    }
}

/// Drops the revoked names that are older than all of the `trusted_cas`. Such a revocation covers
/// only certificates from retired CAs.
fn forget_revoked_names(registry: &mut Registry, trusted_cas: &str) {
    let earliest_use = |ca: &ParsedCertificate| match pki::is_external_ca(&bundle::encode([ca])) {
        true => ca.validity()[0],
        // A generated CA is valid from a fixed date, but its expiry shows when it was made.
        false => ca.validity()[1] - pki::LIFETIME_MAX - pki::BACKDATE_BY,
    };
    let oldest = bundle::parse(trusted_cas).iter().map(earliest_use).min().map(unix_seconds);
    registry.revoked_users.retain(|_, revoked_at| Some(*revoked_at) >= oldest);
}

/// Polls the members until all that respond have applied the current step, or the request timeout
/// expires.
async fn await_members(pilot: &Pilot, state: &CaState) -> MemberReports {
    let deadline = Instant::now() + pilot.config.request_timeout();
    loop {
        let reports = member_reports::collect(pilot, None).await;
        let is_any_pending = reports.iter().any(|(member, report)| {
            report.as_ref().is_ok_and(|report| pending_work(state, member, report).is_some())
        });
        if !is_any_pending || Instant::now() >= deadline {
            return reports;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Describes what a member still has to do in the current phase, or returns `None` if it is ready.
fn pending_work(state: &CaState, member: &Member, report: &MemberReport) -> Option<&'static str> {
    if report.ca_version < state.version {
        Some("has not stored the last step")
    } else if !member.is_learner && !report.has_all_keys {
        Some("lacks the new keys; if no voter has them, run `etcdctl ca abort`")
    } else if state.phase == RotationPhase::Reissuing && !report.uses_newest_cas {
        Some("has not renewed its certificates; see its log")
    } else if state.phase == RotationPhase::Trusting
        && report.uses_newest_cas
        && state.lost.is_empty()
    {
        Some("has not switched back to certificates from the old CAs; see its log")
    } else {
        None
    }
}

/// Returns the CA state that concludes a rotation. It exempts the open peer connections of ready
/// members from the retirement of the CAs.
///
/// A member that is not ready loses its connections. Otherwise it would look healthy, and would
/// keep receiving data until a peer restarts.
fn final_state(state: &CaState, reports: &MemberReports) -> CaState {
    let received_reports =
        reports.iter().filter_map(|(entry, report)| Some((entry, report.as_ref().ok()?)));
    let ready =
        received_reports.filter(|(member, report)| pending_work(state, member, report).is_none());
    let ready = Vec::from_iter(ready.map(|(_, report)| report));
    let connected =
        reports.iter().flat_map(|(_, entry)| entry).flat_map(|report| &report.peer_keys);
    let spared = connected.filter(|key| ready.iter().any(|entry| entry.own_keys.contains(*key)));
    state.finish_rotation(spared.cloned().collect())
}

/// Builds the rotation status. It lists the *dependents*: the members, users and connections that
/// still depend on the old CAs.
fn status_response(
    pilot: &Pilot,
    state: &CaState,
    reports: &MemberReports,
) -> Result<CaStatusResponse, Status> {
    let (registry, members) = pilot.registry_and_members();
    let mut dependents = Vec::new();
    let mut add = |kind: &str, name: &str, reason: &str, blocks: bool| {
        let [kind, name, reason] = [kind, name, reason].map(str::to_owned);
        dependents.push(message!(CaDependent {
            kind: kind,
            name: name,
            reason: reason,
            blocks: blocks
        }));
    };
    for (member, report) in reports.iter().filter(|_| state.version > 0) {
        let blocker = |report: &MemberReport| {
            let is_skewed = state.phase == RotationPhase::Trusting && report.has_clock_skew();
            let skew = "has a clock that differs from this endpoint's; synchronize the clocks";
            pending_work(state, member, report).or(is_skewed.then_some(skew))
        };
        match report.as_ref().map(|entry| (blocker(entry), entry.uses_newest_cas)) {
            Err(cause) => add("member", &label(member), &cause.0, true),
            Ok((Some(cause), _)) => add("member", &label(member), cause, true),
            Ok((None, false)) => add("member", &label(member), "is ready to reissue", false),
            Ok((None, true)) => {}
        }
    }
    if state.next.is_some() {
        let valid = registry.machines.iter().filter(|entry| is_valid(entry, &registry, &members));
        for machine in
            valid.filter(|entry| reports.iter().all(|(member, _)| member.id != entry.member))
        {
            add("member", &machine.name, "is absent; start or remove it", true);
        }
        let new_ca_id = signing_ca_id(state)?;
        let now = unix_time_after(Duration::ZERO);
        for user in registry
            .certificates_in_use()
            .filter(|entry| entry.ca != new_ca_id && entry.expires > now)
        {
            add("user", &user.user, &format!("renew or revoke certificate {}", user.serial), true);
        }
    }
    dependents.extend(dependent_connections(state, reports));
    Ok(message!(CaStatusResponse {
        phase: to_json(&state.phase).replace('"', ""),
        authority_pem: state.client_bundle(),
        dependents: dependents,
        handles_leaks: true,
        recipients: leaks::recipients(reports).into_iter().collect()
    }))
}

/// Returns the open client connections that use a certificate from the old CA, or that have only
/// verified the old server certificate.
fn dependent_connections(state: &CaState, reports: &MemberReports) -> Vec<CaDependent> {
    let is_final_step = state.phase == RotationPhase::Reissuing;
    let mut dependents = Vec::new();
    for (member, report) in
        reports.iter().filter_map(|(entry, report)| Some((entry, report.as_ref().ok()?)))
    {
        // A machine's `root.pem` changes only in the reissue step, so it cannot block that step.
        let old_certificates = report
            .clients
            .iter()
            .filter(|entry| entry.is_old && (is_final_step || !entry.is_machine));
        let old_certificates = old_certificates
            .map(|entry| (&entry.user, format!("uses old certificate {}", entry.serial), true));
        // A client checks the server's certificate only when it connects.
        let unverified = report.earlier_clients.iter().filter(|_| is_final_step);
        let unverified =
            unverified.map(|user| (user, "has not tried the new CA".to_owned(), false));
        for (user, reason, blocks) in old_certificates.chain(unverified) {
            dependents.push(message!(CaDependent {
                kind: if blocks { "connection" } else { "unverified" }.to_owned(),
                name: if user.is_empty() { "(no common name)" } else { user }.to_owned(),
                reason: format!("{reason} at {}", label(member)),
                blocks: blocks
            }));
        }
    }
    dependents
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revoked_name_is_forgotten_only_if_it_predates_all_trusted_cas() {
        let [new_ca, _] = Keyring::from(SigningCas::generate(None).unwrap()).state.current;
        let mut registry = Registry::default();
        let now = unix_time_after(Duration::ZERO);
        assert!(
            registry.revoke_user("before", now - 86_400) && registry.revoke_user("during", now)
        );
        forget_revoked_names(&mut registry, &new_ca);
        assert_eq!(Vec::from_iter(registry.revoked_users.into_keys()), ["during"]);
    }
}
