//! The member as the store of the v2 API. `rights.rs` has all checks of permissions.

mod audited;
mod rights;
mod waiting;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Instant, SystemTime};

use futures_util::future::join_all;
use identity::Password;
use lifecycle::Need;
use metrics::Counter;
use parking_lot::Mutex;
use services::v2::{
    Basic, Event, Events, Failure, Listing, Method, Position, Probes, Query, Request, Scope,
    Session, Statistics, Store, Suffix,
};
use services::{Caller, async_trait};
use state::open::Forbidden;
use state::read::Allowance;
use state::{Command, Published, Verdict};
use tokio::time::timeout;
use units::NodeId;

use self::audited::AuditedSession;
use self::rights::{Access, Rights, V2Login, permitted};
use self::waiting::Watchers;
use crate::error;
use crate::service::cluster;
use crate::shared::Shared;
use crate::shared::fair_scheduling::Collected;
use crate::shared::identify;

/// The v2 store of a member. Cheap to clone.
#[derive(Clone)]
pub(crate) struct MemberStore(Arc<StoreState>);

struct StoreState {
    service: Shared,
    started: SystemTime,
    gets_succeeded: Counter,
    gets_failed: Counter,
    watchers: Watchers,
    /// By the id of a current member.
    probes: Mutex<BTreeMap<NodeId, Probes>>,
}

struct MemberSession {
    shared: Arc<StoreState>,
    caller: Caller,
    rights: Rights,
}

impl MemberStore {
    /// This must be called on a runtime.
    pub(crate) fn new(service: Shared) -> Self {
        Self(Arc::new(StoreState {
            watchers: Watchers::new(&service),
            service,
            started: SystemTime::now(),
            gets_succeeded: Counter::default(),
            gets_failed: Counter::default(),
            probes: Mutex::default(),
        }))
    }
}

#[async_trait]
impl Store for MemberStore {
    fn position(&self) -> Position {
        let handle = &self.0.service.handle;
        let applied = handle.peek(|state| state.applied);
        let mut position = Position::default();
        position.cluster_id = handle.identity().cluster.0;
        (position.raft_index, position.raft_term) = (applied.index.0, applied.term.0);
        position
    }

    async fn log_in(
        &self,
        caller: &Caller,
        basic: Option<&Basic>,
    ) -> Result<Box<dyn Session>, Failure> {
        self.0.service.require(Need::DATA)?;
        let mut login = V2Login::default();
        let rights = Rights::of(&self.0.service, caller, basic, &mut login).await;
        let session = rights.map(|rights| MemberSession {
            shared: Arc::clone(&self.0),
            caller: caller.clone(),
            rights,
        });
        match &self.0.service.audit_log {
            None => Ok(Box::new(session?)),
            Some(log) => {
                Ok(Box::new(AuditedSession::start(log, &self.0.service, caller, login, session)?))
            }
        }
    }
}

#[async_trait]
impl Session for MemberSession {
    async fn apply(&self, request: &Request, suffix: Suffix) -> Result<Event, Failure> {
        // The state machine checks no permission for expiries and for imported requests.
        let is_of_client = request.method() != Method::Sync && request.imported_after.is_none();
        let mut query = Query::new(request.path().filter(|_| is_of_client).ok_or(Failure::Denied)?);
        query.suffix = suffix;
        query.scope = if request.is_recursive { Scope::Tree } else { Scope::Node };
        self.rights.check(Access::Write, &query)?;
        let command = Command { header: self.rights.header(), ..state::v2::command(request) };
        match self.shared.service.propose_for(&self.caller, command).await? {
            Verdict::V2(answer) => Ok((*answer)?),
            _ => Err(error::answer_dropped().into()),
        }
    }

    async fn get(&self, query: &Query) -> Result<(Listing, u64), Failure> {
        self.rights.check(Access::Read, query)?;
        let StoreState { service, gets_succeeded, gets_failed, .. } = &*self.shared;
        if query.is_linearizable {
            service.linearize().await?;
        }
        let (user, path, scope) = (self.rights.v3_user(), &query.path, query.scope);
        let short = service.glance(|state| {
            permitted(state, user, |store| {
                if store.node(path)?.is_some_and(|node| node.is_directory) {
                    return Ok(None);
                }
                Ok(Some((store.get(path, scope)?, store.summary().index)))
            })
        })?;
        let (found, index) = match short {
            Some(answer) => answer,
            None => {
                let flow = service.queues.flow(&self.caller, user);
                let (user, path) = (user.to_owned(), path.clone());
                let list = move |state: &Published, allowance: Allowance| {
                    permitted(state, &user, |store| {
                        let found = store.get_within(&path, scope, allowance.bytes)?;
                        Ok(found.map(|found| (found, store.summary().index)))
                    })
                };
                service.collect(flow, Collected::LISTING, list).await?.0
            }
        };
        let counter = if found.is_ok() { gets_succeeded } else { gets_failed };
        counter.add(1);
        Ok((found?, index))
    }

    async fn watch(&self, query: &Query, wait_index: u64) -> Result<(Events, u64), Failure> {
        self.rights.check(Access::Read, query)?;
        if !self.shared.service.policy().has_v2_history {
            return Err(error::forbidden(Forbidden::V2Api).into());
        }
        self.shared.watchers.begin(&self.caller, self.rights.v3_user(), query, wait_index).await
    }

    async fn statistics(&self) -> Result<Statistics, Failure> {
        let StoreState { service, started, gets_succeeded, gets_failed, watchers, .. } =
            &*self.shared;
        let (handle, user) = (&service.handle, self.rights.v3_user());
        let mut all = Statistics::default();
        all.writes =
            service.glance(|state| permitted(state, user, |store| Ok(store.counters().clone())))?;
        let (leading, members) = (handle.leading(), Arc::clone(&handle.published().members));
        all.id = handle.identity().node.0;
        all.name.clone_from(&handle.config().name);
        all.started = Some(*started);
        all.leader = leading.leadership.leader.map(|leader| leader.0);
        all.elected = leading.elected.and_then(|at| SystemTime::now().checked_sub(at.elapsed()));
        all.members = cluster::listed(&members);
        all.removed = members.removed.iter().map(|id| id.0).collect();
        (all.gets_succeeded, all.gets_failed) = (gets_succeeded.get(), gets_failed.get());
        all.watchers = watchers.count();
        Ok(all)
    }

    async fn probe_peers(&self) -> Vec<Probes> {
        let service = &self.shared.service;
        let mut peers: Vec<NodeId> =
            service.handle.peek(|state| state.members.current.keys().copied().collect());
        peers.retain(|id| *id != service.handle.identity().node);
        let asking: Vec<_> = peers.iter().map(|id| round_trip_ms(service, *id)).collect();
        let round_trips = join_all(asking).await;
        let mut probes = self.shared.probes.lock();
        probes.retain(|id, _| peers.contains(id));
        for (id, round_trip_ms) in peers.into_iter().zip(round_trips) {
            let known = probes.entry(id).or_default();
            known.id = id.0;
            note(known, round_trip_ms);
        }
        probes.values().copied().collect()
    }

    fn check_root(&self) -> Result<(), Failure> {
        self.rights.check_root()
    }

    async fn hash(&self, password: &str) -> Result<String, Failure> {
        self.rights.check_root()?;
        let (passwords, password) =
            (&self.shared.service.logins.passwords, Password::new(password));
        let _turn = self.shared.service.login_permit(&self.caller).await?;
        Ok(passwords.hash(&password).await.map_err(identify::failed)?)
    }

    async fn administrator(&self) -> Result<Caller, Failure> {
        self.rights.administrator(&self.shared.service, &self.caller).await
    }
}

/// `None` if the peer does not answer within an election timeout.
async fn round_trip_ms(service: &Shared, peer: NodeId) -> Option<f64> {
    let began = Instant::now();
    timeout(service.options.election_timeout, service.handle.version(peer)).await.ok()??;
    Some(began.elapsed().as_secs_f64() * 1e3)
}

/// Adds a measurement to the earlier ones.
fn note(probes: &mut Probes, round_trip_ms: Option<f64>) {
    let Some(ms) = round_trip_ms else {
        probes.failures += 1;
        return;
    };
    let before = probes.successes as f64;
    let squares = (probes.deviation_ms.powi(2) + probes.average_ms.powi(2)) * before + ms * ms;
    probes.average_ms = (probes.average_ms * before + ms) / (before + 1.0);
    probes.deviation_ms = (squares / (before + 1.0) - probes.average_ms.powi(2)).max(0.0).sqrt();
    probes.minimum_ms = if probes.successes == 0 { ms } else { probes.minimum_ms.min(ms) };
    probes.maximum_ms = probes.maximum_ms.max(ms);
    probes.current_ms = ms;
    probes.successes += 1;
}

#[cfg(test)]
mod tests {
    use super::{Probes, note};

    #[test]
    fn round_trips_are_summarized() {
        let mut probes = Probes::default();
        for round_trip_ms in [Some(6.0), None, Some(2.0)] {
            note(&mut probes, round_trip_ms);
        }
        let Probes { current_ms, average_ms, deviation_ms, minimum_ms, maximum_ms, .. } = probes;
        let figures = [current_ms, average_ms, deviation_ms, minimum_ms, maximum_ms];
        assert_eq!((figures, probes.successes, probes.failures), ([2.0, 4.0, 2.0, 2.0, 6.0], 2, 1));
    }
}
