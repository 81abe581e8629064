//! Implements the autopilot's gRPC services (`etcdd.autopilot.v1`): status, drains, join tokens,
//! certificates, CA rotation and shared settings.
//!
//! The API layer has already checked the caller's permissions. Most calls read or update the
//! registry.
//!
//! In the protobuf messages, `authorities` are CAs, and `answers` says whether a member responds.

use std::collections::BTreeSet;

use prost::Message;
use proto::{autopilotpb as pb, message};
use services::{Autopilot, Caller, async_trait};
use state::Level;
use tonic::Status;
use tracing::{info, warn};
use units::NodeId;
use upkeep::peer_rpc::{PeerRequest, PeerResponse};

use crate::backup_secrets::BackupSecrets;
use crate::peer_http::to_json;
use crate::pilot::{Pilot, VOTERS_MAX, check_registry_size, parse_lifetime, unix_time_after};
use crate::{
    consequences, drain, events, machines, member_reports, revocation, rotation, settings, users,
};

#[async_trait]
impl Autopilot for Pilot {
    async fn autopilot_status(
        &self,
        _: &Caller,
        _: pb::StatusRequest,
    ) -> Result<pb::StatusResponse, Status> {
        let (has_quorum, responses) =
            tokio::join!(self.has_quorum(), self.query_all(PeerRequest::ReconcilerSettings(())));
        let leader = self.handle.cluster().leader_status().leadership.leader.filter(|_| has_quorum);
        let (registry, members) = self.registry_and_members();
        let members = members.current.iter().map(|(id, member)| {
            message!(pb::MemberStatus {
                id: id.0,
                name: member.name.clone(),
                is_voter: !member.is_learner,
                is_leader: leader == Some(*id),
                answers: responses.contains_key(id),
                has_autopilot: responses.get(id).is_some_and(has_autopilot),
            })
        });
        let (timeline, conflicts) = self.timeline_statuses();
        let local_ca_state =
            self.machine_dir().ok().and_then(|directory| directory.ca_state().ok());
        Ok(message!(pb::StatusResponse {
            ca_expiries: local_ca_state
                .map(|ca_state| users::ca_expiries(&registry, &ca_state))
                .unwrap_or_default(),
            timeline: Some(timeline),
            conflicts: conflicts,
            registry: Some((*registry).clone()),
            members: members.collect()
        }))
    }

    async fn autopilot_configure(
        &self,
        _: &Caller,
        request: pb::ConfigureRequest,
    ) -> Result<pb::Done, Status> {
        if !self.config.autopilot.is_on {
            return Err(Status::failed_precondition("this member runs without --autopilot"));
        }
        let configured = self.update_registry(|registry, members| {
            if request.voters > 0 {
                registry.voters = request.voters;
            }
            if request.sets_names {
                registry.names = BTreeSet::from_iter(request.names.clone()).into_iter().collect();
            }
            let problem = if registry.voters > VOTERS_MAX {
                format!("a cluster can have at most {VOTERS_MAX} voters")
            } else if (1..registry.voters as usize).contains(&registry.names.len()) {
                format!("{} voters need at least as many names in --members", registry.voters)
            } else if !members.current.values().any(|member| registry.wants(&member.name)) {
                // None of the names in `--members` belongs to a current member.
                "--members names no present member".to_owned()
            } else {
                return check_registry_size(registry)
                    .map(|()| (registry.voters, registry.names.clone()));
            };
            Err(Status::invalid_argument(problem))
        });
        let (voters, names) = configured.await?;
        info!("voters" = voters, "names" = ?names, "set the wanted members");
        Ok(pb::Done::default())
    }

    async fn member_drain(
        &self,
        _: &Caller,
        request: pb::DrainRequest,
    ) -> Result<pb::Done, Status> {
        let id = NodeId(request.member);
        if request.undo {
            drain::undo(self, id).await?
        } else {
            drain::drain(self, id).await?
        }
        Ok(pb::Done::default())
    }

    async fn events(&self, _: &Caller, _: pb::EventsRequest) -> Result<pb::EventList, Status> {
        Ok(message!(pb::EventList { events: events::list(self).await }))
    }

    async fn token_create(
        &self,
        _: &Caller,
        request: pb::TokenCreateRequest,
    ) -> Result<pb::TokenCreateResponse, Status> {
        // Fail early if the cluster has no CA of its own.
        self.machine_dir()?;
        let secret = pki::new_secret();
        let expires = unix_time_after(parse_lifetime(request.life_seconds)?);
        let stored = message!(pb::Token { hash: pki::hash(&secret), expires: expires });
        let created = self.update_registry(|registry, members| {
            let [_, peer_ca] = self.machine_dir()?.issuers(&self.ca_state()?).clone();
            let ca_fingerprint = pki::CertificateAuthority::fingerprint(&peer_ca);
            let ca_fingerprint = ca_fingerprint.map_err(Status::internal)?;
            machines::apply_removals(registry, members);
            registry.tokens.push(stored.clone());
            check_registry_size(registry)?;
            let voters = members.current.values().filter(|member| !member.is_learner);
            let peers = voters.filter_map(|voter| voter.peer_urls.first()?.parse().ok()).collect();
            Ok(pki::JoinToken { secret: secret.clone(), ca_fingerprint, peers })
        });
        let token = created.await?;
        info!("token-id" = stored.id(), "created a token");
        Ok(message!(pb::TokenCreateResponse { token: token.encode() }))
    }

    async fn token_revoke(
        &self,
        _: &Caller,
        request: pb::RevokeRequest,
    ) -> Result<pb::RevokeResponse, Status> {
        let result = self.update_registry(|registry, _| {
            let count = registry.tokens.extract_if(.., |token| token.id() == request.name).count();
            revoke_response(count, "no token has this ID; see `etcdctl token list`")
        });
        result.await.inspect(|_| info!("token-id" = request.name, "revoked a token"))
    }

    async fn cert_issue(
        &self,
        _: &Caller,
        request: pb::CertIssueRequest,
    ) -> Result<pb::CertIssueResponse, Status> {
        users::issue(self, request).await
    }

    async fn cert_revoke(
        &self,
        _: &Caller,
        request: pb::RevokeRequest,
    ) -> Result<pb::RevokeResponse, Status> {
        let report = revocation::revoke(self, &request.name).await?;
        revoke_response(report.certificates.len(), &report.if_none)
    }

    async fn revoke_with_report(
        &self,
        _: &Caller,
        request: pb::RevokeRequest,
    ) -> Result<pb::RevocationReport, Status> {
        revocation::revoke(self, &request.name).await
    }

    async fn ca_status(
        &self,
        _: &Caller,
        _: pb::CaStatusRequest,
    ) -> Result<pb::CaStatusResponse, Status> {
        rotation::status(self).await
    }

    async fn ca_rotate(
        &self,
        _: &Caller,
        request: pb::CaRotateRequest,
    ) -> Result<pb::CaStatusResponse, Status> {
        rotation::rotate(self, &request).await
    }

    async fn config_get(
        &self,
        _: &Caller,
        _: pb::ConfigGetRequest,
    ) -> Result<pb::ConfigResponse, Status> {
        Ok(settings::get(self).await)
    }

    async fn config_set(
        &self,
        _: &Caller,
        request: pb::ConfigSetRequest,
    ) -> Result<pb::ConfigResponse, Status> {
        settings::set(self, &request).await?;
        Ok(settings::get(self).await)
    }

    async fn config_preview(
        &self,
        _: &Caller,
        request: pb::ConfigSetRequest,
    ) -> Result<pb::ConfigPreviewResponse, Status> {
        let consequences =
            consequences::preview(self, &settings::propose(self, &request).await?).await;
        Ok(message!(pb::ConfigPreviewResponse { consequences: consequences }))
    }

    /// Returns the cluster metadata that is stored with a backup, and the CA keys if they are
    /// requested.
    async fn backup_facts(
        &self,
        _: &Caller,
        request: pb::BackupFactsRequest,
    ) -> Result<pb::BackupFactsResponse, Status> {
        // `history` is a random ID of the cluster's history, and `names_history` requests that one
        // be assigned if it is missing. `peek` reads a field of the applied state.
        let needs_history_id = self.handle.cluster().peek(|applied| {
            applied.level >= Level::REGISTRY && applied.registry().history.is_empty()
        });
        if request.names_history && needs_history_id {
            let id_assigned = self.update_registry(|registry, _| {
                if registry.history.is_empty() {
                    registry.history = pki::new_secret();
                }
                Ok(())
            });
            id_assigned.await?;
        }
        let (cas, leaked_recipients) = match self.machine_dir() {
            Ok(_) if request.wants_authorities => export_cas(self, request)?,
            _ => Default::default(),
        };
        let clock_ahead_seconds =
            if request.compares_clocks { member_reports::clock_ahead_s(self).await } else { 0 };
        if request.is_linearizable {
            // Fail at once without a leader, so that a retry can reach another member.
            if self.handle.cluster().leader_status().leadership.leader.is_none() {
                return Err(Status::unavailable("the member cannot reach a quorum"));
            }
            let caught_up = self.handle.keyspace().linearize().await;
            caught_up.map_err(|error| Status::unavailable(error.to_string()))?;
        }
        let previous = Some(request.previous_identity).filter(|identity| *identity != 0);
        let identity = if request.commits_identity {
            self.keyspace.commit_backup_identity(previous).await?
        } else {
            None
        };
        let state = self.keyspace.data.published();
        let to_status = |fault: state::Fault| Status::data_loss(fault.to_string());
        let ledger = state.backup_ledger().map_err(to_status)?;
        let settings = match request.wants_settings {
            true => state::database::settings(&state).map_err(to_status)?,
            false => Vec::new(),
        };
        let timeline = state.saved_timeline().map(ToString::to_string);
        let registry = state.registry();
        Ok(message!(pb::BackupFactsResponse {
            timeline: timeline.unwrap_or_default(),
            links_backups: state.level >= Level::BACKUP_TREE,
            settings: settings,
            peer_urls: self.running_urls(),
            ledger: ledger.encode_to_vec().into(),
            problems: self.keyspace.backup_problems.lock().clone(),
            // Report version 0 if the registry only records drained members, because a backup does
            // not need that information.
            registry_version: registry
                .for_snapshot()
                .map_or(0, |registry_snapshot| registry_snapshot.version),
            history: registry.history.clone(),
            restored_from: registry.restored_from.clone(),
            authorities: cas,
            leaked_recipients: leaked_recipients,
            clock_ahead_seconds: clock_ahead_seconds,
            identity: identity.unwrap_or_default(),
        }))
    }
}

/// Returns the CAs and their private keys as JSON, to be included in an encrypted backup.
///
/// Also returns the leaked recipients, to which the caller must not encrypt the CAs.
fn export_cas(
    pilot: &Pilot,
    request: pb::BackupFactsRequest,
) -> Result<(String, Vec<String>), Status> {
    if pilot.is_voter() && !pilot.machine_dir()?.can_sign() {
        warn!("saving a backup without the authorities, whose keys this voter lacks");
        return Ok((String::new(), Vec::from_iter(pilot.ca_state()?.leaked_recipients)));
    }
    // Read the keys and the leaked recipients from the same keyring, because a CA rotation may be
    // starting.
    let keyring = pilot.keyring()?.without_pending_keys();
    let leaked = Vec::from_iter(keyring.state.leaked_recipients.clone());
    if !leaked.is_empty() && !request.checks_recipients {
        warn!("saving a backup without the CAs, because this etcdctl would accept a leaked key");
        return Ok((String::new(), leaked));
    }
    Ok((to_json(&backup_secrets(pilot, keyring)?), leaked))
}

fn backup_secrets(pilot: &Pilot, keyring: pki::Keyring) -> Result<BackupSecrets, Status> {
    let registry = pilot.registry_and_members().0;
    let machines =
        registry.machines.iter().filter(|entry| entry.is_revoked).map(|entry| &entry.hash);
    let certificates = registry.certificates.iter().filter(|entry| entry.is_revoked);
    Ok(BackupSecrets {
        authorities: keyring.signers(keyring.state.machine_signers()).map_err(Status::internal)?,
        revoked_machines: machines.cloned().collect(),
        revoked_certificates: certificates
            .map(|entry| (entry.serial.clone(), (entry.user.clone(), entry.expires)))
            .collect(),
        revoked_users: registry.revoked_users.clone(),
        keyring: Some(keyring),
        configuration: Some((registry.flags.clone(), registry.settings.clone())),
        peers: pilot.peer_urls(),
    })
}

fn has_autopilot(response: &PeerResponse) -> bool {
    matches!(response, PeerResponse::ReconcilerSettings(settings) if settings.has_autopilot)
}

fn revoke_response(count: usize, not_found_message: &str) -> Result<pb::RevokeResponse, Status> {
    match u32::try_from(count).unwrap_or(u32::MAX) {
        0 => Err(Status::not_found(not_found_message)),
        count => Ok(message!(pb::RevokeResponse { count: count })),
    }
}
