//! Leadership transfer (§3.10 of the Raft dissertation).

use consensus::{Body, Refused};
use units::{NodeId, Time};

use crate::leading::RoleState;
use crate::raft::Raft;

/// A leadership transfer in progress. The leader rejects proposals in the meantime, so that the
/// transferee's log can catch up.
#[derive(Clone, Debug)]
pub(crate) struct LeaderTransfer {
    pub(crate) to: NodeId,
    /// When the leader aborts the transfer. A live transferee needs less than an election timeout.
    pub(crate) deadline: Time,
}

impl Raft {
    /// Transfers leadership to `to`, or forwards the request to the leader. A transfer to the
    /// leader itself cancels the current one.
    pub(crate) fn transfer_leadership(&mut self, to: NodeId) -> Result<(), Refused> {
        let deadline = self.now + self.config.election_timeout;
        let term = self.state.term;
        let RoleState::Leader(leading) = &mut self.role else {
            let leader = self.leader.ok_or(Refused::NoLeader)?;
            self.outbox.send(leader, Some(term), Body::TransferLeader { transferee: to });
            return Ok(());
        };
        if to == self.config.id {
            leading.transfer = None;
            return Ok(());
        }
        if self.conf.voters.binary_search(&to).is_err() {
            return Err(Refused::BadTransferee);
        }
        if leading.transfer.as_ref().is_none_or(|transfer| transfer.to != to) {
            leading.transfer = Some(LeaderTransfer { to, deadline });
            if let Some(peer) = leading.peers.get_mut(&to) {
                // Send an append now. An earlier one may have been lost, and waiting for a
                // heartbeat to detect that would take longer.
                peer.force_send = peer.matched < self.log.last().index;
            }
            self.maybe_send_timeout_now(to);
        }
        Ok(())
    }

    /// Handles a forwarded request to transfer leadership.
    pub(crate) fn receive_transfer(&mut self, from: NodeId, to: NodeId) {
        // A request from this member's own leader would only be forwarded back to it, in a loop.
        if self.leader.is_some_and(|leader| leader != from) {
            self.transfer_leadership(to).ok();
        }
    }

    /// Tells the peer to campaign, if it is the transferee and has all entries. Voters ignore the
    /// leader's lease in that campaign, so the leader stops using the lease for reads.
    pub(crate) fn maybe_send_timeout_now(&mut self, peer_id: NodeId) {
        let last = self.log.last().index;
        let RoleState::Leader(leading) = &mut self.role else { return };
        let is_transferee =
            leading.transfer.as_ref().is_some_and(|transfer| transfer.to == peer_id);
        let is_caught_up = leading.peers.get(&peer_id).is_some_and(|peer| peer.matched == last);
        if is_transferee && is_caught_up {
            leading.reads.revoke_lease();
            self.outbox.send(peer_id, Some(self.state.term), Body::TimeoutNow);
        }
    }
}
