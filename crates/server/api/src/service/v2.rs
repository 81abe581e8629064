//! Implements the store behind the v2 API for a member. Each v2 request logs in, which creates a
//! [`V2Session`] that executes the request. All permission checks are in `permissions.rs`.
//!
//! Reads run on [`Published`], an immutable view of the applied state. Writes are proposed through
//! Raft, and the state machine returns each result as a [`Outcome`].

mod audited;
mod permissions;
mod watches;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Instant, SystemTime};

use futures_util::future::join_all;
use identity::Password;
use lifecycle::Requirements;
use metrics::Counter;
use parking_lot::Mutex;
use services::v2::{
    Basic, Event, Events, Failure, Listing, Method, Position, Probes, Query, Request, Scope,
    Session, Statistics, Store, Suffix,
};
use services::{Caller, async_trait};
use state::mixed::Forbidden;
use state::read::ReadBudget;
use state::{Command, Outcome, Published};
use tokio::time::timeout;
use units::NodeId;

use self::audited::AuditedSession;
use self::permissions::{V2Access, V2Login, V2Permissions, read_if_permitted};
use self::watches::V2Watchers;
use crate::error;
use crate::service::cluster;
use crate::shared::ApiContext;
use crate::shared::fair_scheduling::ReadMemoryProfile;
use crate::shared::identify;

/// The v2 store of a member. Cheap to clone.
#[derive(Clone)]
pub(crate) struct MemberV2Store(Arc<V2StoreState>);

struct V2StoreState {
    shared: ApiContext,
    started: SystemTime,
    gets_succeeded: Counter,
    gets_failed: Counter,
    watchers: V2Watchers,
    /// Round-trip statistics for each current peer.
    probes: Mutex<BTreeMap<NodeId, Probes>>,
}

/// A logged-in caller's access to the v2 store.
struct V2Session {
    store: Arc<V2StoreState>,
    caller: Caller,
    permissions: V2Permissions,
    /// The v2 user that has logged in, or an empty string.
    v2_user: String,
}

impl MemberV2Store {
    /// Creates the store. Must be called within a Tokio runtime.
    pub(crate) fn new(shared: ApiContext) -> Self {
        Self(Arc::new(V2StoreState {
            watchers: V2Watchers::new(&shared),
            shared,
            started: SystemTime::now(),
            gets_succeeded: Counter::default(),
            gets_failed: Counter::default(),
            probes: Mutex::default(),
        }))
    }
}

#[async_trait]
impl Store for MemberV2Store {
    fn position(&self) -> Position {
        let handle = &self.0.shared.handle;
        let applied = handle.cluster().peek(|state| state.applied);
        let mut position = Position::default();
        position.cluster_id = handle.identity().cluster.0;
        position.raft_index = applied.index.0;
        position.raft_term = applied.term.0;
        position
    }

    async fn log_in(
        &self,
        caller: &Caller,
        basic: Option<&Basic>,
    ) -> Result<Box<dyn Session>, Failure> {
        self.0.shared.require(Requirements::DATA)?;
        let mut login = V2Login::default();
        let permissions =
            V2Permissions::authenticate(&self.0.shared, caller, basic, &mut login).await;
        let session = permissions.map(|permissions| V2Session {
            store: Arc::clone(&self.0),
            caller: caller.clone(),
            v2_user: if permissions.v3_user().is_empty() { &login.user } else { "" }.to_owned(),
            permissions,
        });
        match &self.0.shared.audit_log {
            None => Ok(Box::new(session?)),
            Some(log) => {
                Ok(Box::new(AuditedSession::start(log, &self.0.shared, caller, login, session)?))
            }
        }
    }
}

#[async_trait]
impl Session for V2Session {
    async fn apply(&self, request: &Request, suffix: Suffix) -> Result<Event, Failure> {
        // The state machine checks no permissions for requests that expire TTLs (`Sync`) or that
        // are marked as imported, so a client must not be able to send them.
        let is_from_client = request.method() != Method::Sync && request.imported_after.is_none();
        let mut query =
            Query::new(request.path().filter(|_| is_from_client).ok_or(Failure::Denied)?);
        query.suffix = suffix;
        query.scope = if request.is_recursive { Scope::Tree } else { Scope::Node };
        self.permissions.check(V2Access::Write, &query)?;
        let command = Command {
            header: self.permissions.header(),
            ..state::OwnCommand::V2(request.clone()).into()
        };
        match self.store.shared.propose_fairly(&self.caller, command).await? {
            Outcome::V2(result) => Ok((*result)?),
            _ => Err(error::response_dropped().into()),
        }
    }

    async fn get(&self, query: &Query) -> Result<(Listing, u64), Failure> {
        self.permissions.check(V2Access::Read, query)?;
        let V2StoreState { shared, gets_succeeded, gets_failed, .. } = &*self.store;
        if query.is_linearizable {
            shared.linearize().await?;
        }
        let user = self.permissions.v3_user();
        let path = &query.path;
        let scope = query.scope;
        // Read a single key on this thread. A directory can be large, so it is listed on the
        // blocking pool, within the memory budget.
        let single_node = shared.read_inline(|state| {
            read_if_permitted(state, user, |store| {
                if store.node(path)?.is_some_and(|node| node.is_directory) {
                    return Ok(None);
                }
                Ok(Some((store.get(path, scope)?, store.summary().index)))
            })
        })?;
        let (listing, index) = match single_node {
            Some(result) => result,
            None => {
                let flow = shared.queues.flow(&self.caller, user);
                let user = user.to_owned();
                let path = path.clone();
                let list = move |state: &Published, read_budget: ReadBudget| {
                    read_if_permitted(state, &user, |store| {
                        let listing = store.get_within(&path, scope, read_budget.bytes)?;
                        Ok(listing.map(|listing| (listing, store.summary().index)))
                    })
                };
                shared.read_with_growing_budget(flow, ReadMemoryProfile::V2_LISTING, list).await?.0
            }
        };
        let counter = if listing.is_ok() { gets_succeeded } else { gets_failed };
        counter.add(1);
        Ok((listing?, index))
    }

    async fn watch(&self, query: &Query, wait_index: u64) -> Result<(Events, u64), Failure> {
        self.permissions.check(V2Access::Read, query)?;
        if !self.store.shared.policy().has_v2_history {
            return Err(error::forbidden_in_mixed_cluster(Forbidden::V2Api).into());
        }
        let users = (self.permissions.v3_user(), self.v2_user.as_str());
        self.store.watchers.open_watch(&self.caller, users, query, wait_index).await
    }

    async fn statistics(&self) -> Result<Statistics, Failure> {
        let V2StoreState { shared, started, gets_succeeded, gets_failed, watchers, .. } =
            &*self.store;
        let handle = &shared.handle;
        let user = self.permissions.v3_user();
        let mut stats = Statistics::default();
        stats.writes = shared.read_inline(|state| {
            read_if_permitted(state, user, |store| Ok(store.counters().clone()))
        })?;
        let leader_status = handle.cluster().leader_status();
        let members = Arc::clone(&handle.cluster().published().members);
        stats.id = handle.identity().node.0;
        stats.name.clone_from(&handle.config().name);
        stats.started = Some(*started);
        stats.leader = leader_status.leadership.leader.map(|leader| leader.0);
        stats.elected = leader_status
            .elected
            .and_then(|elected_at| SystemTime::now().checked_sub(elected_at.elapsed()));
        stats.members = cluster::members_to_proto(&members);
        stats.removed = members.removed.iter().map(|id| id.0).collect();
        stats.gets_succeeded = gets_succeeded.get();
        stats.gets_failed = gets_failed.get();
        stats.watchers = watchers.count();
        Ok(stats)
    }

    async fn probe_peers(&self) -> Vec<Probes> {
        let shared = &self.store.shared;
        let mut peers: Vec<NodeId> =
            shared.handle.cluster().peek(|state| state.members.current.keys().copied().collect());
        peers.retain(|id| *id != shared.handle.identity().node);
        let pings: Vec<_> = peers.iter().map(|id| round_trip_ms(shared, *id)).collect();
        let round_trips = join_all(pings).await;
        let mut probes = self.store.probes.lock();
        probes.retain(|id, _| peers.contains(id));
        for (id, round_trip_ms) in peers.into_iter().zip(round_trips) {
            let peer_probes = probes.entry(id).or_default();
            peer_probes.id = id.0;
            record_round_trip(peer_probes, round_trip_ms);
        }
        probes.values().copied().collect()
    }

    fn check_root(&self) -> Result<(), Failure> {
        self.permissions.check_root()
    }

    async fn hash(&self, password: &str) -> Result<String, Failure> {
        self.permissions.check_root()?;
        let passwords = &self.store.shared.logins.passwords;
        let password = Password::new(password);
        let _permit = self.store.shared.login_permit(&self.caller).await?;
        Ok(passwords.hash(&password).await.map_err(identify::credential_error)?)
    }

    /// Returns the v3 caller to use for membership changes, if this session may make them.
    async fn administrator(&self) -> Result<Caller, Failure> {
        self.permissions.admin_caller(&self.store.shared, &self.caller).await
    }
}

/// Measures the round-trip time to a peer. Returns `None` if it does not respond within an election
/// timeout.
async fn round_trip_ms(shared: &ApiContext, peer: NodeId) -> Option<f64> {
    let start = Instant::now();
    timeout(shared.options.election_timeout, shared.handle.cluster().version(peer))
        .await
        .ok()??;
    Some(start.elapsed().as_secs_f64() * 1e3)
}

/// Adds a round-trip time, or a failure for `None`, to a peer's running statistics.
fn record_round_trip(probes: &mut Probes, round_trip_ms: Option<f64>) {
    let Some(ms) = round_trip_ms else {
        probes.failures += 1;
        return;
    };
    let count = probes.successes as f64;
    let sum_of_squares =
        (probes.deviation_ms.powi(2) + probes.average_ms.powi(2)) * count + ms * ms;
    probes.average_ms = (probes.average_ms * count + ms) / (count + 1.0);
    probes.deviation_ms =
        (sum_of_squares / (count + 1.0) - probes.average_ms.powi(2)).max(0.0).sqrt();
    probes.minimum_ms = if probes.successes == 0 { ms } else { probes.minimum_ms.min(ms) };
    probes.maximum_ms = probes.maximum_ms.max(ms);
    probes.current_ms = ms;
    probes.successes += 1;
}

#[cfg(test)]
mod tests {
    use super::{Probes, record_round_trip};

    #[test]
    fn round_trips_are_summarized() {
        let mut probes = Probes::default();
        for round_trip_ms in [Some(6.0), None, Some(2.0)] {
            record_round_trip(&mut probes, round_trip_ms);
        }
        let Probes { current_ms, average_ms, deviation_ms, minimum_ms, maximum_ms, .. } = probes;
        let stats = [current_ms, average_ms, deviation_ms, minimum_ms, maximum_ms];
        assert_eq!((stats, probes.successes, probes.failures), ([2.0, 4.0, 2.0, 2.0, 6.0], 2, 1));
    }
}
