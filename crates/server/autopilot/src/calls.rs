//! The service `etcdd.autopilot.v1.Autopilot`. The member's API has checked the permission.

use std::collections::BTreeSet;
use std::time::Duration;

use pki::{Purpose, Subject};
use prost::Message;
use proto::{autopilotpb as pb, message};
use services::{Autopilot, Caller, async_trait};
use state::Level;
use tonic::Status;
use tracing::{info, warn};
use units::NodeId;
use upkeep::question::{Answer, Question};

use crate::exchange::json;
use crate::pilot::{Heritage, Pilot, VOTERS_MAX, from_now};
use crate::{drain, events};

/// The longest common name that X.509 allows.
const USER_BYTES_MAX: usize = 64;

/// Operators may fill the registry up to here. The rest remains for revocations and new members.
const FILLED_BYTES_MAX: usize = pb::Registry::BYTES_MAX * 3 / 4;

#[async_trait]
impl Autopilot for Pilot {
    async fn autopilot_status(
        &self,
        _: &Caller,
        _: pb::StatusRequest,
    ) -> Result<pb::StatusResponse, Status> {
        let (has_quorum, answers) =
            tokio::join!(self.has_quorum(), self.ask_all(Question::Candidacy(())));
        let leader = self.handle.leading().leadership.leader.filter(|_| has_quorum);
        let (registry, members) = self.cluster();
        let members = members.current.iter().map(|(id, member)| {
            message!(pb::MemberStatus {
                id: id.0,
                name: member.name.clone(),
                is_voter: !member.is_learner,
                is_leader: leader == Some(*id),
                answers: answers.contains_key(id),
                has_autopilot: answers.get(id).is_some_and(has_autopilot),
            })
        });
        let (timeline, conflicts) = self.timeline_statuses();
        Ok(message!(pb::StatusResponse {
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
        if !self.config.cluster.autopilot.is_on {
            return Err(Status::failed_precondition("this member runs without --autopilot"));
        }
        let configured = self.change(|registry, members| {
            if request.voters > 0 {
                registry.voters = request.voters;
            }
            if request.sets_names {
                registry.names = BTreeSet::from_iter(request.names.clone()).into_iter().collect();
            }
            let why = if registry.voters > VOTERS_MAX {
                format!("a cluster can have at most {VOTERS_MAX} voters")
            } else if (1..registry.voters as usize).contains(&registry.names.len()) {
                format!("{} voters need at least as many names in --members", registry.voters)
            } else if !members.current.values().any(|member| registry.wants(&member.name)) {
                "--members names no present member".to_owned()
            } else {
                return check_room(registry).map(|()| (registry.voters, registry.names.clone()));
            };
            Err(Status::invalid_argument(why))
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
        let authority = self.machine_dir()?.fingerprint().map_err(Status::internal)?;
        let (secret, expires) = (pki::new_secret(), from_now(life(request.life_seconds)?));
        let stored = message!(pb::Token { hash: pki::hash(&secret), expires: expires });
        let peers = self.change(|registry, members| {
            registry.tokens.push(stored.clone());
            check_room(registry)?;
            let voters = members.current.values().filter(|member| !member.is_learner);
            Ok(voters.filter_map(|voter| voter.peer_urls.first()?.parse().ok()).collect())
        });
        let token = pki::Token { secret, authority, peers: peers.await? };
        info!("token-id" = stored.id(), "created a token");
        Ok(message!(pb::TokenCreateResponse { token: token.reveal() }))
    }

    async fn token_revoke(
        &self,
        _: &Caller,
        request: pb::RevokeRequest,
    ) -> Result<pb::RevokeResponse, Status> {
        let revoked = self.change(|registry, _| {
            let count = registry.tokens.extract_if(.., |token| token.id() == request.name).count();
            revoked(count, "no token has this ID; see `etcdctl token list`")
        });
        revoked.await.inspect(|_| info!("token-id" = request.name, "revoked a token"))
    }

    async fn cert_issue(
        &self,
        _: &Caller,
        request: pb::CertIssueRequest,
    ) -> Result<pb::CertIssueResponse, Status> {
        let (name, life) = (&request.user, life(request.life_seconds)?);
        if !(1..=USER_BYTES_MAX).contains(&name.len()) {
            return Err(Status::invalid_argument(format!(
                "a user needs 1 to {USER_BYTES_MAX} bytes"
            )));
        }
        let (authority, serial) =
            (self.authorities()?.clients, &pki::serial_of(&pki::new_secret()));
        let subject = Subject { name, hosts: &[], purpose: Purpose::Client, serial, life };
        let signed =
            authority.sign(subject, &request.public_key).map_err(Status::invalid_argument)?;
        let listed = message!(pb::Certificate {
            serial: serial.clone(),
            user: name.clone(),
            expires: from_now(life)
        });
        let stored = self.change(|registry, _| {
            registry.certificates.push(listed.clone());
            check_room(registry)
        });
        stored.await?;
        info!("user-name" = name, "serial" = serial, "issued a certificate");
        Ok(message!(pb::CertIssueResponse {
            certificate: Some(listed),
            certificate_pem: signed,
            authority_pem: authority.certificate
        }))
    }

    async fn cert_revoke(
        &self,
        _: &Caller,
        request: pb::RevokeRequest,
    ) -> Result<pb::RevokeResponse, Status> {
        let serial = request.name.replace(':', "").to_ascii_lowercase();
        let revoked = self.change(|registry, _| {
            let all = registry.certificates.iter_mut();
            let mut named: Vec<_> =
                all.filter(|it| it.serial == serial || it.user == request.name).collect();
            named.iter_mut().for_each(|certificate| certificate.is_revoked = true);
            revoked(named.len(), "no certificate has this user or number; see `etcdctl cert list`")
        });
        revoked.await.inspect(|_| info!("name" = request.name, "revoked certificates"))
    }

    async fn backup_facts(
        &self,
        _: &Caller,
        request: pb::BackupFactsRequest,
    ) -> Result<pb::BackupFactsResponse, Status> {
        let can_name =
            self.handle.peek(|it| it.level >= Level::REGISTRY && it.registry().history.is_empty());
        if request.names_history && can_name {
            let named = self.change(|registry, _| {
                if registry.history.is_empty() {
                    registry.history = pki::new_secret();
                }
                Ok(())
            });
            named.await?;
        }
        let authorities = match request.wants_authorities && self.machine_dir().is_ok() {
            true if self.is_voter() && !self.machine_dir()?.can_sign() => {
                warn!("saving a backup without the authorities, whose keys this voter lacks");
                String::new()
            }
            true => json(&Heritage { authorities: self.authorities()?, peers: self.peer_urls() }),
            false => String::new(),
        };
        let (state, own) = (self.handle.published(), self.handle.identity().node.0);
        // A cloned member is still registered with the URLs of the original.
        let others = state.members.current.values().filter(|member| member.id != own);
        let mut peer_urls = self.config.advertise_peer_urls.to_strings();
        peer_urls.extend(others.flat_map(|member| member.peer_urls.clone()));
        peer_urls.sort();
        let timeline = state.saved_timeline().map(ToString::to_string);
        let registry = state.registry();
        Ok(message!(pb::BackupFactsResponse {
            timeline: timeline.unwrap_or_default(),
            run: self.run.id.clone(),
            peer_urls: peer_urls,
            // A drain alone leaves nothing that a backup would miss.
            registry_version: registry.for_snapshot().map_or(0, |kept| kept.version),
            history: registry.history.clone(),
            restored_from: registry.restored_from.clone(),
            authorities: authorities,
        }))
    }
}

fn has_autopilot(answer: &Answer) -> bool {
    matches!(answer, Answer::Candidacy(candidacy) if candidacy.has_autopilot)
}

fn life(seconds: i64) -> Result<Duration, Status> {
    let life = u64::try_from(seconds).ok().filter(|seconds| *seconds > 0).map(Duration::from_secs);
    life.ok_or_else(|| Status::invalid_argument("the life must be at least a second"))
}

fn check_room(registry: &pb::Registry) -> Result<(), Status> {
    let why = "the registry has too many certificates, tokens or names";
    (registry.encoded_len() <= FILLED_BYTES_MAX)
        .then_some(())
        .ok_or_else(|| Status::failed_precondition(why))
}

fn revoked(count: usize, if_none: &str) -> Result<pb::RevokeResponse, Status> {
    match u32::try_from(count).unwrap_or(u32::MAX) {
        0 => Err(Status::not_found(if_none)),
        count => Ok(message!(pb::RevokeResponse { count: count })),
    }
}
