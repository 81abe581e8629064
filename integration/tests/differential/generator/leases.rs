//! Generates lease requests. No lease expires while a script runs, and no two leases expire at the
//! same time.

use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
};

use super::{Generator, TargetServers};
use crate::compare::SHORT_LEASE;

/// The lease IDs that scripts use.
const IDS: [i64; 6] = [1, 2, 3, 4, 5, 6];

/// Valid IDs whose leases etcd 3.5 loses when it restarts.
const NEGATIVE_IDS: [i64; 2] = [-3, i64::MIN];

/// The difference between the TTLs of two leases, in seconds. A script takes much less time.
const TTL_STEP: i64 = 1_000;

/// The longest TTL that a server accepts.
const TTL_MAX: i64 = 9_000_000_000;

impl Generator {
    pub(super) fn grant(&mut self) {
        self.grants += 1;
        let ttl = self.grants * TTL_STEP;
        let id = self.some_lease();
        match self.rng.u8(0..20) {
            0 => self.plan("Lease.LeaseGrant", &LeaseGrantRequest { id: 0, ttl }),
            1 => {
                let ttl = self.pick(&[TTL_MAX + 1, i64::MAX]);
                self.plan("Lease.LeaseGrant", &LeaseGrantRequest { id, ttl });
            }
            // A lease with a short TTL is revoked at once, so that it does not expire later.
            2 => {
                let ttl = self.pick(&[0, -1, 1, i64::MIN]);
                let id = SHORT_LEASE;
                self.plan("Lease.LeaseGrant", &LeaseGrantRequest { id, ttl });
                self.plan("Lease.LeaseRevoke", &LeaseRevokeRequest { id });
            }
            3 => {
                let id = 8;
                let ttl = TTL_MAX;
                self.plan("Lease.LeaseGrant", &LeaseGrantRequest { id, ttl });
                self.plan("Lease.LeaseTimeToLive", &LeaseTimeToLiveRequest { id, keys: false });
                self.plan("Lease.LeaseRevoke", &LeaseRevokeRequest { id });
            }
            _ => self.plan("Lease.LeaseGrant", &LeaseGrantRequest { id, ttl }),
        }
    }

    pub(super) fn revoke(&mut self) {
        let id = if self.one_in(10) { 0 } else { self.some_lease() };
        self.plan("Lease.LeaseRevoke", &LeaseRevokeRequest { id });
    }

    pub(super) fn query_lease(&mut self) {
        let id = if self.one_in(10) { 99 } else { self.some_lease() };
        match self.rng.u8(0..3) {
            0 => self.plan("Lease.LeaseLeases", &LeaseLeasesRequest::default()),
            1 => self.plan("Lease.LeaseKeepAlive", &LeaseKeepAliveRequest { id }),
            _ => {
                let request = LeaseTimeToLiveRequest { id, keys: self.rng.bool() };
                self.plan("Lease.LeaseTimeToLive", &request);
            }
        }
    }

    /// Picks the ID of a lease that may or may not exist.
    pub(super) fn some_lease(&mut self) -> i64 {
        if self.targets == TargetServers::Newest && self.one_in(4) {
            return self.pick(&NEGATIVE_IDS);
        }
        self.pick(&IDS)
    }
}
