//! Sends snapshots to peers that need trimmed entries, and installs snapshots from the leader.
//!
//! This module handles only a snapshot's metadata, the [`Marker`]: its log position and
//! configuration. The caller of [`Raftrs`] takes, transfers and installs the snapshot's data.

use consensus::kit::{ApplyProgress, Log, Unapplied};
use consensus::{Body, Effect, Marker, Message};
use raftrs::{ProgressState, Ready, SnapshotStatus};
use units::{Index, NodeId, Position};

use crate::raftrs::Raftrs;
use crate::translate::{marker_from_library, snapshot_to_library};

/// A snapshot that is being installed. raft-rs continues as if it were installed already, so
/// acknowledgements that depend on it wait in `deferred_acks`.
pub(crate) struct PendingSnapshotInstall {
    marker: Marker,
    /// The number of the raft-rs `Ready` that contained the snapshot.
    ready_number: u64,
    /// The old log, which stays on disk until the snapshot is installed.
    pub(crate) old_log: Log,
    pub(crate) deferred_acks: Vec<Message>,
}

/// The progress of a snapshot transfer to a peer.
#[derive(Clone, Copy)]
pub(crate) enum SnapshotSendState {
    /// The caller has been asked to take the snapshot.
    Requested,
    /// The snapshot was taken at this position, and its transfer may be in progress.
    InFlight(Position),
    /// The peer has received the snapshot, but has not responded since.
    Arrived(Position),
}

impl Raftrs {
    /// Returns whether a snapshot is being installed.
    pub(crate) fn is_installing(&self) -> bool {
        self.pending_install.is_some() || self.raw.snap().is_some()
    }

    /// Starts installing the snapshot in `ready`, if there is one.
    pub(crate) fn start_install(&mut self, ready: &Ready) {
        let snapshot = ready.snapshot();
        if snapshot.is_empty() {
            return;
        }
        let marker = marker_from_library(snapshot);
        let Marker { position, .. } = marker;
        let store = self.raw.mut_store();
        let old_log = std::mem::replace(&mut store.log, Log::new(position, Vec::new(), position));
        store.unapplied = Unapplied::new(position.index);
        self.apply_progress.stop();
        let ready_number = ready.number();
        self.outbox.push(Effect::InstallSnapshot { marker: marker.clone() });
        self.pending_install = Some(PendingSnapshotInstall {
            marker,
            ready_number,
            old_log,
            deferred_acks: Vec::new(),
        });
    }

    /// Resumes from a snapshot that has been installed, and releases the acknowledgements that
    /// waited for it.
    pub(crate) fn finish_install(&mut self, marker: &Marker) {
        let installed = self.pending_install.take_if(|installing| installing.marker == *marker);
        let Some(PendingSnapshotInstall { ready_number, deferred_acks, .. }) = installed else {
            return;
        };
        let index = marker.position.index;
        assert!(
            index > self.commit,
            "the snapshot at {index} must be newer than commit index {}",
            self.commit
        );
        self.commit = index;
        self.pre_snapshot_tracker = None;
        self.writes.reset(index);
        self.apply_progress = ApplyProgress::new(index);
        self.raw.on_persist_ready(ready_number);
        self.raw.advance_apply_to(index.0);
        deferred_acks.into_iter().for_each(|message| self.outbox.send_after(None, message));
    }

    /// Requests snapshots for the peers that need one. raft-rs asks for a snapshot again after each
    /// heartbeat response from such a peer, so duplicate requests are suppressed until the transfer
    /// has finished.
    ///
    /// A peer that has received a snapshot may take a long time to install it, and may not respond
    /// meanwhile. Instead of another snapshot, it is sent an empty append that follows the
    /// snapshot's position. Its response shows whether the installation succeeded.
    pub(crate) fn request_snapshots(&mut self) {
        for to in self.raw.mut_store().take_snapshot_requests() {
            match self.outgoing_snapshots.get(&to) {
                None => {
                    self.outgoing_snapshots.insert(to, SnapshotSendState::Requested);
                    self.outbox.push(Effect::SnapshotWanted { to });
                }
                Some(SnapshotSendState::Requested | SnapshotSendState::InFlight(_)) => {}
                Some(SnapshotSendState::Arrived(position)) => {
                    let previous = *position;
                    let commit = self.commit.min(position.index);
                    let body = Body::Append { previous, entries: Vec::new(), commit };
                    self.outbox.send(to, Some(self.term()), body);
                }
            }
        }
    }

    /// Stops tracking the snapshot that a peer has received, once a response from that peer shows
    /// whether the installation succeeded.
    pub(crate) fn check_snapshot_response(&mut self, from: NodeId, body: &Body) {
        if let Some(SnapshotSendState::Arrived(position)) = self.outgoing_snapshots.get(&from) {
            let is_resolved = match body {
                Body::AppendAccepted { matched } => *matched >= position.index,
                Body::AppendRejected { .. } => true,
                _ => false,
            };
            if is_resolved {
                self.outgoing_snapshots.remove(&from);
            }
        }
    }

    /// Sends a snapshot that has been taken, if the peer still needs it.
    pub(crate) fn send_snapshot(&mut self, to: NodeId, marker: &Marker) {
        if let Some(send_state) = self.outgoing_snapshots.get_mut(&to) {
            *send_state = SnapshotSendState::InFlight(marker.position);
        }
        let vote_is_pending = self.pending_vote_write().is_some();
        let trimmed_index = self.raw.store().log.head().index;
        let is_leader = self.is_leader();
        let raft = &mut self.raw.raft;
        let Some(peer) = raft.mut_prs().get_mut(to.0) else { return };
        let needs_snapshot =
            peer.state != ProgressState::Snapshot && Index(peer.next_idx) <= trimmed_index;
        // The caller expects the snapshot message among the next effects. So if the message would
        // have to wait until a vote is durable, it is not sent at all.
        if !is_leader || !needs_snapshot || vote_is_pending {
            return;
        }
        // raft-rs sends nothing to a peer that is paused or has too many messages in flight.
        if peer.state == ProgressState::Replicate {
            peer.become_probe();
        }
        peer.resume();
        self.raw.mut_store().set_offered_snapshot(Some((to, snapshot_to_library(marker))));
        self.raw.raft.send_append(to.0);
        self.raw.mut_store().set_offered_snapshot(None);
    }

    /// Handles the completion or failure of a snapshot transfer.
    pub(crate) fn end_snapshot(&mut self, to: NodeId, arrived: bool) {
        if let Some(SnapshotSendState::InFlight(position)) = self.outgoing_snapshots.remove(&to)
            && arrived
        {
            self.outgoing_snapshots.insert(to, SnapshotSendState::Arrived(position));
        }
        let status = if arrived { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.raw.report_snapshot(to.0, status);
    }
}
