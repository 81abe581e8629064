//! Detects whether each member runs etcdd or etcd, and which release of etcd.

use std::collections::BTreeMap;
use std::sync::Arc;

use proto::ApplyRule;
use tokio::task::JoinSet;
use transport::{CallError, PeerProgram};
use units::NodeId;
use upkeep::peer_rpc::{PeerRequest, PeerResponse};

use super::PeerNetwork;

const ETCDD: &str = "etcdd";
const UNREACHABLE: &str = "unreachable";

impl PeerNetwork {
    /// Returns the etcd release that a peer ran when it last responded; `None` if it did not run
    /// etcd, or if that is unknown.
    pub(crate) fn etcd_release(&self, peer: NodeId) -> Option<[u16; 3]> {
        match self.transport()?.program(peer)? {
            PeerProgram::Etcd(release) => Some(release),
            _ => None,
        }
    }

    /// Finds a member whose etcd release does not implement `rule`, a rule for applying entries.
    /// Returns the member and the release that it was last seen running.
    pub(crate) fn find_etcd_without(&self, rule: ApplyRule) -> Option<(NodeId, [u16; 3])> {
        let members = self.latest.peek(|state| Arc::clone(&state.members));
        let others = members.current.keys().filter(|id| **id != self.node);
        others
            .filter_map(|id| Some((*id, self.etcd_release(*id)?)))
            .find(|(_, release)| !rule.is_in(*release))
    }

    /// Queries all members concurrently, and returns the name of the server that each runs, sorted
    /// by member ID.
    pub(crate) async fn server_names(self: &Arc<Self>) -> Vec<(NodeId, String)> {
        let members = self.latest.peek(|state| Arc::clone(&state.members));
        let mut names = BTreeMap::new();
        let mut requests = JoinSet::new();
        for &id in members.current.keys() {
            names.insert(id, UNREACHABLE.to_owned());
            let peers = Arc::clone(self);
            requests.spawn(async move { (id, peers.server_name_of(id).await) });
        }
        while let Some(result) = requests.join_next().await {
            if let Ok((id, Some(name))) = result {
                names.insert(id, name);
            }
        }
        names.into_iter().collect()
    }

    /// Returns `etcdd`, or `etcd` with its release; `None` if the member does not respond.
    async fn server_name_of(&self, id: NodeId) -> Option<String> {
        if id == self.node {
            return Some(ETCDD.to_owned());
        }
        match self.call(id, PeerRequest::Status(())).await.ok()? {
            Ok(bytes)
                if matches!(
                    PeerResponse::from_wire(&bytes),
                    Some(PeerResponse::Status(_) | PeerResponse::OutOfService(_))
                ) =>
            {
                return Some(ETCDD.to_owned());
            }
            Err(CallError::TimedOut) => return None,
            // etcd does not support the status request, so fall back to a version request.
            _ => {}
        }
        // The transport keeps a peer's last known release even while the peer is down, so first
        // check that the peer responds.
        self.request(id, PeerRequest::Version(())).await.ok()?;
        let etcd = self.etcd_release(id).map(PeerProgram::Etcd);
        Some(etcd.map_or_else(|| ETCDD.to_owned(), |etcd| etcd.to_string()))
    }
}
