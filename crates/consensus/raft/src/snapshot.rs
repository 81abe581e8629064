//! Sends and installs snapshots, for peers that need entries that were trimmed from the log (§5 of
//! the Raft dissertation).
//!
//! This module handles only a snapshot's metadata, the [`Marker`]: its log position and
//! configuration. The transport carries the snapshot's data.

use consensus::kit::{ApplyProgress, Unapplied};
use consensus::{Body, Effect, Marker};
use units::{Index, NodeId, injected_bug};

use crate::progress::ReplicationState;
use crate::raft::Raft;

impl Raft {
    /// Sends a snapshot that the caller has taken, if the peer still needs it.
    pub(crate) fn send_snapshot(&mut self, to: NodeId, marker: &Marker) {
        let term = self.state.term;
        let Some(peer) = self.peer_mut(to) else { return };
        if peer.state == ReplicationState::Snapshot(None) {
            peer.state = ReplicationState::Snapshot(Some(marker.position));
            self.outbox.send(to, Some(term), Body::Snapshot { marker: marker.clone() });
        }
    }

    /// Handles a leader's snapshot. It is installed if it is newer than this member's commit index
    /// and if its configuration contains this member.
    ///
    /// If the log already contains the snapshot's last entry, that entry is committed and nothing
    /// needs to be installed.
    pub(crate) fn receive_snapshot(&mut self, from: NodeId, marker: Marker) {
        if !self.accept_leader(from) || self.installing_snapshot.is_some() {
            return;
        }
        let position = marker.position;
        let is_newer = position.index > self.state.commit || injected_bug!(SnapshotOverNewerLog);
        if is_newer && self.log.matches(position) && !injected_bug!(SnapshotOverNewerLog) {
            self.commit_to(position.index);
        } else if is_newer && marker.conf_state.contains(self.config.id) {
            // Emit the pending writes first, because they must reach the log before it is replaced.
            self.write_log();
            // A pending log read must not deliver entries to the state machine during the
            // installation.
            self.apply_progress.stop();
            self.installing_snapshot = Some(marker.clone());
            return self.outbox.push(Effect::InstallSnapshot { marker });
        }
        self.acknowledge(from, self.state.commit);
    }

    /// Resets the log and the commit state after a snapshot was installed.
    pub(crate) fn finish_snapshot_install(&mut self, marker: &Marker) {
        if self.installing_snapshot.take_if(|installing| installing == marker).is_none() {
            return;
        }
        let index = marker.position.index;
        let me = self.config.id;
        let commit = self.state.commit;
        assert!(index > commit, "the snapshot at {index} must be newer than commit index {commit}");
        self.state.commit = index;
        self.log.reset(marker.position);
        self.writes.reset(index);
        // The deferred acknowledgements refer to the replaced log.
        self.outbox.drop_acks_after(Index(0));
        self.apply_progress = ApplyProgress::new(index);
        self.unapplied_changes = Unapplied::new(index);
        self.reconfigure(marker.conf_state.clone());
        if let Some(leader) = self.leader.filter(|leader| *leader != me) {
            self.acknowledge(leader, index);
        }
    }
}
