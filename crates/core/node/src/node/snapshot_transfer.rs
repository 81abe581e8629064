//! How the node sends snapshots to followers, and passes received ones to consensus.
//!
//! The node never sees a snapshot's content. Its caller buffers a received snapshot, and identifies
//! it by a [`SpoolTicket`]. With a journal, a member fetches checkpoints itself, and uses them as
//! snapshots.

use bytes::Bytes;
use consensus::{Body, Marker};
use units::NodeId;

use super::Node;
use crate::effect::Effect;
use crate::event::SpoolTicket;
use crate::frame;

impl Node {
    pub(super) fn handle_snapshot_received(
        &mut self,
        from: NodeId,
        header: &Bytes,
        spool: SpoolTicket,
    ) {
        debug_assert_eq!(
            self.incoming_snapshot, None,
            "a received snapshot was neither installed nor discarded"
        );
        let decoded = if self.properties.fetches_snapshots && from == self.id {
            frame::decode_checkpoint(self.id, header)
        } else {
            frame::decode(from, self.id, header).map(|(message, _)| message)
        };
        match decoded {
            Ok(message)
                if matches!(message.body, Body::Snapshot { .. })
                    && !self.snapshots.is_installing()
                    && self.check_history(&message, header) =>
            {
                // If consensus accepts the snapshot, `drain_consensus` takes it from this field.
                self.incoming_snapshot = Some(spool);
                if let Some(failover) = &mut self.failover {
                    failover.observe_received(self.now, &message);
                }
                self.consensus.step(self.now, message);
                self.drain_consensus();
                if let Some(spool) = self.incoming_snapshot.take() {
                    self.effects.push_back(Effect::DiscardSnapshot { spool });
                }
            }
            Ok(_) => self.effects.push_back(Effect::DiscardSnapshot { spool }),
            Err(_) => {
                self.invalid_frames += 1;
                self.effects.push_back(Effect::DiscardSnapshot { spool });
            }
        }
    }

    pub(super) fn handle_snapshot_installed(&mut self, marker: &Marker) {
        assert!(
            self.applying.is_empty(),
            "a snapshot was installed before all entries were applied"
        );
        assert!(
            marker.position.index > self.applied_index,
            "the installed snapshot is not newer than the applied index"
        );
        self.snapshots.finish_install();
        self.applied_index = marker.position.index;
        self.log_floor = marker.position.index;
        self.committed = marker.position;
        self.trim.reset_to_snapshot(marker);
        let is_removed = self.membership.update(marker.conf_state.clone());
        // A leader sends snapshots only to current members, but a journal's checkpoint can contain
        // this member's removal.
        assert!(
            !is_removed || self.properties.fetches_snapshots,
            "the installed snapshot's configuration lacks this member"
        );
        // The deferred writes must precede any that consensus requests next.
        self.effects.append(&mut self.deferred_writes);
        self.consensus.snapshot_installed(self.now, marker);
        self.finish_reads();
        if is_removed {
            self.effects.push_back(Effect::Removed);
        }
    }

    pub(super) fn handle_snapshot_taken(&mut self, to: NodeId, marker: &Marker) {
        debug_assert_eq!(
            self.outgoing_snapshot, None,
            "an earlier snapshot was neither sent nor dropped"
        );
        self.snapshots.record_taken(self.now, to, marker.position.index);
        // If the peer still needs the snapshot, `drain_consensus` sends it and clears this field.
        self.outgoing_snapshot = Some(to);
        self.consensus.snapshot_started(to, marker);
        self.drain_consensus();
        if self.outgoing_snapshot.take().is_some() {
            self.effects.push_back(Effect::ForgoSnapshot { to });
            self.handle_snapshot_sent(to, false);
        }
    }

    pub(super) fn handle_snapshot_sent(&mut self, to: NodeId, arrived: bool) {
        if self.snapshots.finish_transfer(self.now, to, arrived) {
            self.consensus.snapshot_ended(self.now, to, arrived);
            self.start_snapshots();
        }
    }

    pub(super) fn start_snapshots(&mut self) {
        while let Some(to) = self.snapshots.start_next() {
            self.effects.push_back(Effect::SnapshotWanted { to });
        }
    }
}
