//! Stops serving while the cluster has retired the CA of this member's certificates. Such a member
//! learns of no rotation or revocation, so the holder of an old key could read all its data.
//!
//! The peers' certificates are from a CA that this machine does not know, so their word cannot be
//! verified. The lockout therefore applies only without a leader, changes no file, and ends as soon
//! as the responding peers no longer give a reason for it.

use std::slice;
use std::sync::atomic::Ordering;

use pki::MachineDir;
use tracing::{error, info};

use crate::enrolment::find_cluster;
use crate::listener_rules::apply_revocations;
use crate::pilot::Pilot;

/// Starts or ends the lockout. Without a leader, this queries the peers.
pub(crate) async fn update(pilot: &Pilot, directory: &MachineDir) {
    let mut is_locked_out = false;
    if !pilot.has_leader() {
        // `certificates::maintain` logs these errors.
        let own_ca = directory.ca_state().and_then(|state| state.fingerprint());
        let (Ok(own_ca), Ok(mut peers)) = (own_ca, directory.peers()) else { return };
        peers.retain(|url| pilot.config.peers.advertise_urls.iter().all(|own| own != url));
        let Ok((_, info)) = find_cluster(&peers, slice::from_ref(&own_ca)).await else { return };
        is_locked_out = info.retired_fingerprints.contains(&own_ca);
    }
    if pilot.runtime.is_locked_out.swap(is_locked_out, Ordering::AcqRel) == is_locked_out {
        return;
    }
    apply_revocations(pilot);
    if is_locked_out {
        error!(
            "remedy" = "run `etcdd join` on this machine with a token from `etcdctl token create`",
            "rejecting all connections, because a CA rotation has locked this member out"
        );
    } else {
        info!("accepting connections again");
    }
}
