//! Runs the steps of a CA rotation: start, reissue, finish and abort. [`CaState`] describes the
//! phases.
//!
//! Each step is a single change to the registry (the autopilot's replicated state), which every
//! machine then applies by itself. An interruption therefore never leaves a step half done. The
//! CAs' private keys are sent only along with a voter's certificates.

use std::collections::BTreeSet;
use std::time::Duration;

use pki::{CaState, CertificateAuthority, Keyring, RotationPhase, SigningCas, bundle};
use proto::autopilotpb::ca_rotate_request::Step;
use proto::autopilotpb::{CaDependent, CaRotateRequest, CaStatusResponse, Machine, Registry};
use proto::message;
use state::Member;
use tokio::time::{Instant, sleep};
use tonic::Status;
use tracing::info;

use crate::leaks::{self, ReportedLeaks};
use crate::machines::is_valid;
use crate::member_reports::{self, MemberReport, MemberReports, label};
use crate::peer_http::json;
use crate::pilot::{Pilot, profile, recorded_ca_state, unix_time_after};
use crate::users::{check_space_to_rotate, serials_in_use, signing_ca_id};

/// The delay between two polls of the members. A member needs a few fsyncs to apply a step.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) async fn status(pilot: &Pilot) -> Result<CaStatusResponse, Status> {
    pilot.machine_dir()?;
    let reports = member_reports::collect(pilot, None).await;
    status_response(pilot, &pilot.ca_state()?, &reports)
}

pub(crate) async fn rotate(
    pilot: &Pilot,
    request: &CaRotateRequest,
) -> Result<CaStatusResponse, Status> {
    pilot.keyring()?;
    pilot.require_upgrade().await?;
    let keyring = pilot.keyring()?;
    let (state, reject) = (&keyring.state, |why| Err(Status::invalid_argument(why)));
    let provided = bundle::parse(&request.certificate_pem);
    let is_same_ca = provided.is_empty()
        || bundle::parse(&state.newest()[0]).first().is_some_and(|ca| provided.contains(ca));
    let mut notes = Vec::new();
    match (request.step(), state.phase) {
        (Step::Start, RotationPhase::Idle) => notes = start(pilot, &keyring, request).await?,
        (Step::Reissue, RotationPhase::Trusting) | (Step::Finish, RotationPhase::Reissuing) => {
            advance(pilot, state, request).await?
        }
        (Step::Abort, RotationPhase::Trusting) => {
            abort(pilot, state, request).await?;
            notes.push("The old CAs stay, so a leaked key of theirs still grants access.".into());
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
            // Drop the join tokens, because they pin the new peer CA.
            let change = |registry: &mut Registry| {
                registry.tokens.clear();
                Ok(())
            };
            commit_step(pilot, state, &state.reverted(), change).await?;
            notes.push(
                "The members return to the old CAs. Repeat this to drop the new ones.".to_owned(),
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
    let old_members = "until `etcdctl upgrade finish`, a copy of a machine's files still gets the \
        new keys, unless you remove that machine";
    let removal = "a machine was removed during this rotation, and may have the new keys; unless \
        you trust it, rotate again";
    let warnings = [(!pilot.has_key_proofs(), old_members), (state.has_lost_machine, removal)];
    warnings.into_iter().filter(|it| it.0).map(|it| it.1.to_owned()).collect()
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
    let leaks = ReportedLeaks::from_request(pilot, request).await?;
    let CaRotateRequest { certificate_pem, key_pem, .. } = request;
    let (state, directory) = (&current.state, pilot.machine_dir()?);
    let prepare = || -> Result<Keyring, UnusableCa> {
        let is_provided = !certificate_pem.is_empty() || !key_pem.is_empty();
        if !is_provided && pki::is_external_ca(&state.current[0]) && !request.force {
            return Err(UnusableCa::SuccessorRequired);
        }
        let clients = is_provided
            .then(|| CertificateAuthority::import(certificate_pem, key_pem))
            .transpose()?;
        let next = Keyring::from(SigningCas::generate(clients)?);
        let started = state.trusting(next.state.current.clone());
        started.reissuing().concluded(BTreeSet::new()).check_not_retired()?;
        let (config, credential_template) = (pilot.effective_config()?, directory.credential()?);
        // The new CA's name constraints must allow the addresses of all machines.
        let is_staying = |it: &&Machine| !it.is_revoked && !leaks.machines.contains(it);
        for machine in pilot.cluster().0.machines.iter().filter(is_staying) {
            let credential = pki::MachineCredential {
                peer_url: machine.peer_url.clone(),
                ..credential_template.clone()
            };
            next.check_can_issue(&credential, &profile(&config, &credential)?)?;
        }
        Ok(next)
    };
    let next = prepare().map_err(|why| Status::invalid_argument(why.to_string()))?;
    let mut started = state.trusting(next.state.current.clone());
    // Record leaked recipients only if all members support that. Release 0.1.4 drops the list when
    // it stores a step, so the members would disagree.
    if pilot.has_key_proofs() {
        started.leaked_recipients.extend(leaks.recipients.clone());
    }
    check_space_to_rotate(&pilot.cluster().0, &started)?;
    let notes = leaks.lock_out(pilot).await?;
    directory.add_keys(&next).map_err(Status::internal)?;
    let change = |registry: &mut Registry| {
        // A lost machine may hold a join token.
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
    let why = "too few voters are ready, so this would cost the quorum; see `etcdctl ca status`";
    member_reports::has_majority(&reports, is_ready).then_some(reports).ok_or(Status::aborted(why))
}

/// Takes the reissue or the finish step. Fails if members or users still depend on the old CAs,
/// unless the request forces it.
async fn advance(pilot: &Pilot, state: &CaState, request: &CaRotateRequest) -> Result<(), Status> {
    let reports = await_quorum(pilot, state).await?;
    let blocking =
        status_response(pilot, state, &reports)?.dependents.into_iter().filter(|it| it.blocks);
    let lines = String::from_iter(
        blocking.take(10).map(|it| format!("\n  {} {:?}: {}", it.kind, it.name, it.reason)),
    );
    if !lines.is_empty() && !request.force {
        return Err(Status::aborted(format!(
            "these still depend on the old CAs; `etcdctl ca status` lists all, and --force locks \
             them out:{lines}"
        )));
    }
    let (is_final_step, new_ca_id) =
        (state.phase == RotationPhase::Reissuing, signing_ca_id(state)?);
    let next = if is_final_step { final_state(state, &reports) } else { state.reissuing() };
    let change = |registry: &mut Registry| {
        // Drop the join tokens. They pin the old peer CA, or the holder of an old key may have
        // created them.
        registry.tokens.clear();
        expire_user_certificates(registry, |ca| is_final_step && ca != new_ca_id);
        Ok(())
    };
    commit_step(pilot, state, &next, change).await
}

async fn abort(pilot: &Pilot, state: &CaState, request: &CaRotateRequest) -> Result<(), Status> {
    if pki::is_external_ca(&state.newest()[0]) && !request.force {
        let why = "this retires your new CA for good, with all its certificates; add --force";
        return Err(Status::aborted(why));
    }
    // If the reissue step was undone, a member may still have certificates from the new CAs.
    let reports = await_members(pilot, state).await;
    let not_reverted = Vec::from_iter(
        reports.iter().filter(|it| it.1.as_ref().is_ok_and(|it| it.uses_newest_cas)),
    );
    if let Some((member, _)) = not_reverted.iter().find(|(it, _)| !it.is_learner || !request.force)
    {
        let why = "still has certificates from the new CAs; see its log, and repeat this command";
        return Err(Status::aborted(format!("member {} {why}", label(member))));
    }
    let unresponsive = reports.iter().find(|(_, report)| report.is_err());
    if let Some((member, _)) = unresponsive.filter(|_| state.has_reissued && !request.force) {
        let why = "does not respond, and may have certificates from the new CAs; start it, or \
                   --force locks it out until it joins with a new token";
        return Err(Status::aborted(format!("member {} {why}", label(member))));
    }
    let (new_ca_id, mut next) = (signing_ca_id(state)?, final_state(state, &reports));
    next.spared_keys.extend(state.spared_keys.clone());
    let change = |registry: &mut Registry| {
        if let Some(moved) =
            registry.certificates_in_use().find(|it| it.ca == new_ca_id && !request.force)
        {
            let why = "has a certificate from the new CA; --force locks it out until you renew it";
            return Err(Status::aborted(format!("the user {:?} {why}", moved.user)));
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
        let removed = registry.machines.iter().filter(|it| !is_valid(it, registry, members));
        next.removed_machines.extend(removed.map(|it| pki::serial_prefix(&it.hash)));
        next.has_lost_machine = current.next.is_some()
            && (current.has_lost_machine || next.removed_machines != current.removed_machines);
        registry.ca_state = json(&next);
        change(registry)
    });
    committed.await.inspect(|()| info!("phase" = ?next.phase, "took a step of the CA rotation"))
}

/// Marks the user certificates of a retired CA as expired. Unlike revoked ones, they can still be
/// renewed.
fn expire_user_certificates(registry: &mut Registry, is_retired: impl Fn(&str) -> bool) {
    // Drop the records of replaced certificates, whose space later renewals need.
    let in_use = serials_in_use(registry);
    registry.certificates.retain(|it| {
        it.is_revoked || it.is_unconfirmed || !is_retired(&it.ca) || in_use.contains(&it.serial)
    });
    for certificate in
        registry.certificates.iter_mut().filter(|it| !it.is_revoked && is_retired(&it.ca))
    {
        certificate.expires = certificate.expires.min(unix_time_after(Duration::ZERO));
    }
}

/// Polls the members until all that respond have applied the current step, or the request timeout
/// expires.
async fn await_members(pilot: &Pilot, state: &CaState) -> MemberReports {
    let deadline = Instant::now() + pilot.config.request_timeout();
    loop {
        let reports = member_reports::collect(pilot, None).await;
        let is_any_late = reports.iter().any(|(member, report)| {
            report.as_ref().is_ok_and(|report| pending_work(state, member, report).is_some())
        });
        if !is_any_late || Instant::now() >= deadline {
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
    } else if state.phase == RotationPhase::Trusting && report.uses_newest_cas {
        Some("has not returned to the old certificates; see its log")
    } else {
        None
    }
}

/// Returns the CA state that concludes a rotation. The open peer connections of ready members are
/// spared. A member that is not ready loses its connections, or it would look healthy and keep
/// receiving data until a peer restarts.
fn final_state(state: &CaState, reports: &MemberReports) -> CaState {
    let responses = reports.iter().filter_map(|(it, report)| Some((it, report.as_ref().ok()?)));
    let ready = responses.filter(|(member, report)| pending_work(state, member, report).is_none());
    let ready = Vec::from_iter(ready.map(|(_, report)| report));
    let connected = reports.iter().flat_map(|(_, it)| it).flat_map(|report| &report.peer_keys);
    let spared = connected.filter(|key| ready.iter().any(|it| it.own_keys.contains(*key)));
    state.concluded(spared.cloned().collect())
}

fn status_response(
    pilot: &Pilot,
    state: &CaState,
    reports: &MemberReports,
) -> Result<CaStatusResponse, Status> {
    let (registry, members) = pilot.cluster();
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
            let skew = "has a clock that differs from this endpoint's; synchronize them";
            pending_work(state, member, report).or(is_skewed.then_some(skew))
        };
        match report.as_ref().map(|it| (blocker(it), it.uses_newest_cas)) {
            Err(why) => add("member", &label(member), &why.0, true),
            Ok((Some(why), _)) => add("member", &label(member), why, true),
            Ok((None, false)) => add("member", &label(member), "is ready to reissue", false),
            Ok((None, true)) => {}
        }
    }
    if state.next.is_some() {
        let valid = registry.machines.iter().filter(|it| is_valid(it, &registry, &members));
        for machine in valid.filter(|it| reports.iter().all(|(member, _)| member.id != it.member)) {
            add("member", &machine.name, "is absent; start or remove it", true);
        }
        let (new_ca_id, now) = (signing_ca_id(state)?, unix_time_after(Duration::ZERO));
        for user in
            registry.certificates_in_use().filter(|it| it.ca != new_ca_id && it.expires > now)
        {
            add("user", &user.user, &format!("renew or revoke certificate {}", user.serial), true);
        }
    }
    dependents.extend(dependent_connections(state, reports));
    Ok(message!(CaStatusResponse {
        phase: json(&state.phase).replace('"', ""),
        authority_pem: state.client_bundle(),
        dependents: dependents,
        handles_leaks: true,
        recipients: leaks::recipients(reports).into_iter().collect()
    }))
}

/// Returns the open client connections that use a certificate from the old CA, or that have only
/// verified the old server certificate.
fn dependent_connections(state: &CaState, reports: &MemberReports) -> Vec<CaDependent> {
    let (is_final_step, mut dependents) = (state.phase == RotationPhase::Reissuing, Vec::new());
    for (member, report) in
        reports.iter().filter_map(|(it, report)| Some((it, report.as_ref().ok()?)))
    {
        // A machine's `root.pem` changes only in the reissue step, so it cannot block that step.
        let old = report.clients.iter().filter(|it| it.is_old && (is_final_step || !it.is_machine));
        let old = old.map(|it| (&it.user, format!("uses old certificate {}", it.serial), true));
        // A client checks the server's certificate only when it connects.
        let earlier = report.earlier_clients.iter().filter(|_| is_final_step);
        let earlier = earlier.map(|user| (user, "has not tried the new CA".to_owned(), false));
        for (user, why, blocks) in old.chain(earlier) {
            dependents.push(message!(CaDependent {
                kind: if blocks { "connection" } else { "unverified" }.to_owned(),
                name: if user.is_empty() { "(no common name)" } else { user }.to_owned(),
                reason: format!("{why} at {}", label(member)),
                blocks: blocks
            }));
        }
    }
    dependents
}
