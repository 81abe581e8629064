//! Step 3 of a start for an etcd data directory, which the member converts in place. The result
//! depends on what its peers run: see [`peer_versions`].

use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use state::Member;
use tracing::{info, warn};

use super::{Lifecycle, PROBE_INTERVAL, StartDecision, StartStage};
use crate::effect::{ConversionStatus, Effect, PeerPatience, StartRefusal};
use crate::peer_versions::{self, ConversionPeers, IncompatiblePeer, ProbedPeer};
use crate::wait::WaitReason;

impl Lifecycle {
    pub(super) fn begin_conversion(&self) -> StartDecision {
        if self.flags.has_machine_dir {
            return Err(StartRefusal::RegistryLost);
        }
        Ok(vec![Effect::BeginConversion, Effect::Inspect])
    }

    pub(super) fn on_etcd_peers_listed(&mut self, members: Vec<Member>) -> Vec<Effect> {
        self.stage = StartStage::Converting(Vec::new(), String::new());
        vec![self.probe(members, None, PeerPatience::Brief)]
    }

    /// Converts an etcd data directory, or probes the peers again. Like a member without a quorum,
    /// this waits indefinitely, because a wrong guess could not be undone.
    pub(super) fn convert_or_wait(
        &mut self,
        mut peers: Vec<ProbedPeer>,
        previous_probes: &[ProbedPeer],
        last_logged: String,
    ) -> Result<Vec<Effect>, IncompatiblePeer> {
        peer_versions::keep_converting_status(&mut peers, previous_probes);
        if let Some(peer_state) = peer_versions::decide_conversion(&peers, self.flags)? {
            for peer in &peers {
                info!("result" = %peer, "probed a member before the conversion");
            }
            let status = match peer_state {
                // Keep members that switch to etcdd meanwhile from converting for an etcdd-only
                // cluster.
                ConversionPeers::Running { .. } => ConversionStatus::ToMixed,
                // Let the waiting members convert at the same time as this one.
                ConversionPeers::Stopped if self.flags.speaks_etcd && !self.flags.force_new => {
                    ConversionStatus::ToEtcddOnly
                }
                ConversionPeers::Stopped => ConversionStatus::Starting,
            };
            return Ok(vec![Effect::AnnounceStatus(status), Effect::Convert(peer_state)]);
        }
        // While a peer converts for a mixed cluster, do not report `Waiting`. Otherwise a member
        // that has missed that peer's status could count this one toward an etcdd-only majority.
        let (status, wait) = if peers.iter().any(ProbedPeer::is_converting_to_mixed) {
            (ConversionStatus::Starting, WaitReason::ConvertingPeer)
        } else {
            (ConversionStatus::Waiting, WaitReason::MajorityWithoutEtcd)
        };
        let description = peer_versions::describe(&peers);
        if description != last_logged {
            warn!(
                "members" = description,
                "remedy" = wait.remedy(),
                "waiting for the other members before the conversion"
            );
        }
        let members = peers.iter().map(|peer| peer.member.clone()).collect();
        self.stage = StartStage::Converting(peers, description);
        self.wait_reason = Some(wait);
        Ok(vec![
            Effect::AnnounceStatus(status),
            Effect::Pause(PROBE_INTERVAL),
            Effect::Probe(members, None, PeerPatience::Brief),
        ])
    }
}
