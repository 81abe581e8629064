//! The current leader, and the first election after a start.

use std::sync::Arc;
use std::time::{Duration, Instant};

use node::{Event, Leadership, Role};
use tokio::time::{sleep, timeout};
use tracing::info;
use units::NodeId;

use crate::shared::Shared;

/// How long a member that starts waits until it is connected to a majority. etcd's value.
const LOOK_OUT: Duration = Duration::from_secs(5);

/// How long it waits between two checks of its connections. etcd's value.
const LOOK_AGAIN: Duration = Duration::from_millis(50);

/// The heartbeat intervals that remain until the first election. If there is a leader, its
/// heartbeat arrives in this time.
const HEARTBEATS_LEFT: u32 = 2;

/// The current leader, as far as this member knows.
#[derive(Clone, Copy, Debug)]
pub struct Leading {
    /// The leader, the term, and this member's role in it.
    pub leadership: Leadership,
    /// Whether this member leads and has applied all entries of earlier terms.
    pub ready: bool,
    /// When the newest leader became known.
    pub elected: Option<Instant>,
    /// How often another leader became known.
    pub changes: u64,
}

impl Leading {
    /// The state at a start, before a leader is known.
    pub(crate) fn new(leadership: Leadership) -> Self {
        Self { leadership, ready: false, elected: None, changes: 0 }
    }

    /// Changes the leadership, and logs a new role or leader. `node` is this member.
    pub(crate) fn change(&mut self, node: NodeId, leadership: Leadership) {
        log_role(node, self.leadership, leadership);
        let former = (self.leadership.term, self.leadership.leader);
        if former != (leadership.term, leadership.leader) {
            log_change(node, former.1, leadership);
            self.ready = false;
            if leadership.leader.is_some() {
                self.elected = Some(Instant::now());
                self.changes += u64::from(former.1 != leadership.leader);
            }
        }
        self.leadership = leadership;
    }
}

/// Logs a change of this member's role or term in the words of etcd's raft.
fn log_role(node: NodeId, former: Leadership, Leadership { term, role, .. }: Leadership) {
    if (former.term, former.role) == (term, role) {
        return;
    }
    if former.role == Role::Follower && role != Role::Follower {
        info!("logger" = "raft", "{node} is starting a new election at term {}", former.term);
    }
    let role = match role {
        Role::Follower => "follower",
        Role::PreCandidate => "pre-candidate",
        Role::Candidate => "candidate",
        Role::Leader => "leader",
    };
    info!("logger" = "raft", "{node} became {role} at term {term}");
}

/// Logs a change of leaders in the words of etcd's raft, because operators search for them.
fn log_change(node: NodeId, former: Option<NodeId>, leadership: Leadership) {
    let term = leadership.term;
    let change = match (former, leadership.leader) {
        (None, Some(leader)) => format!("elected leader {leader}"),
        (Some(former), Some(leader)) => format!("changed leader from {former} to {leader}"),
        (Some(former), None) => format!("lost leader {former}"),
        (None, None) => return,
    };
    info!("logger" = "raft", "raft.node: {node} {change} at term {term}");
}

/// Shortens the first election timeout. A member that starts has not lost a leader, so it need not
/// wait for a whole timeout. Once it is connected to a majority, it waits just long enough for the
/// heartbeat of an existing leader. (etcd's members wait for connections to two others. In a
/// cluster of three, these are all.)
pub(crate) async fn hasten_election(shared: Arc<Shared>) {
    let mut ending = shared.ending.subscribe();
    let reached = tokio::select! {
        _ = ending.wait_for(Option::is_some) => return,
        reached = timeout(LOOK_OUT, others_reached(&shared)) => reached,
    };
    let Ok(others) = reached else { return };
    if shared.leading().leadership.leader.is_none() {
        let config = &shared.config.consensus;
        let by = config.election_timeout.saturating_sub(config.heartbeat * HEARTBEATS_LEFT);
        let ticks = |span: Duration| span.div_duration_f64(config.heartbeat).round() as u64;
        info!(
            "local-member-id" = %shared.identity.node,
            "forward-ticks" = ticks(by),
            "forward-duration" = ?by,
            "election-ticks" = ticks(config.election_timeout),
            "election-timeout" = ?config.election_timeout,
            "active-remote-members" = others,
            "initialized peer connections; fast-forwarding election ticks"
        );
        shared.post(Event::HastenElection { by });
    }
}

/// Waits until this member is connected to a majority of the voters. Returns how many others it is
/// connected to.
async fn others_reached(shared: &Shared) -> usize {
    loop {
        // Only this is cloned, because the whole published state would keep an old view of the
        // engine open during the sleep.
        let conf_state = Arc::clone(&shared.published().conf_state);
        let voters = &conf_state.voters;
        let reached = shared.peers.connected(voters, Duration::ZERO);
        // A single voter campaigns at once, so its election need not be hastened.
        if voters.len() > 1 && reached > voters.len() / 2 {
            return reached - 1;
        }
        sleep(LOOK_AGAIN).await;
    }
}
