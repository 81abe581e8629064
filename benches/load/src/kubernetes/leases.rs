//! Reuses etcd leases the way kube-apiserver does: keys with the same lifetime share a lease if
//! they are written within a short time of each other.

use std::mem;
use std::time::{Duration, Instant};

use prost::Message;
use proto::etcdserverpb::{LeaseGrantRequest, LeaseGrantResponse};

use crate::wire::framed;

pub(super) const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";

/// kube-apiserver attaches a lease to at most this many keys.
const KEYS_MAX: u32 = 1_000;

/// A granted lease that several keys may share.
#[derive(Clone, Copy, Debug)]
pub(super) struct SharedLease {
    pub(super) id: i64,
    /// The lease must not expire before this time.
    pub(super) earliest_expiry: Instant,
    /// No more keys are attached after this time.
    reusable_until: Instant,
    keys: u32,
}

/// The current lease for keys of one lifetime, and the writes that are waiting for the next lease.
#[derive(Debug)]
pub(super) struct LeasePool<W> {
    lifetime: Duration,
    /// How long a lease is reused for further keys. Its TTL is extended by the same amount.
    reuse_period: Duration,
    current: Option<SharedLease>,
    /// When the pending grant request was sent, if there is one.
    requested: Option<Instant>,
    waiting: Vec<W>,
}

impl<W> LeasePool<W> {
    pub(super) fn new(lifetime: Duration, reuse_period: Duration) -> Self {
        Self { lifetime, reuse_period, current: None, requested: None, waiting: Vec::new() }
    }

    /// Returns the lease for a key that is written at `now`, or `None` if a new lease is needed.
    pub(super) fn attach(&mut self, now: Instant) -> Option<SharedLease> {
        let lease = self.current.as_mut()?;
        if now >= lease.reusable_until || lease.keys >= KEYS_MAX {
            return None;
        }
        lease.keys += 1;
        Some(*lease)
    }

    /// Queues a write until the next lease is granted. Returns the grant request to send, unless
    /// one is already in flight.
    pub(super) fn enqueue(&mut self, write: W, now: Instant) -> Option<Vec<u8>> {
        self.waiting.push(write);
        if self.requested.is_some() {
            return None;
        }
        self.requested = Some(now);
        let ttl = (self.lifetime + self.reuse_period).as_secs() as i64;
        Some(framed(&LeaseGrantRequest { ttl, id: 0 }))
    }

    /// Handles the response to the grant request. Returns the writes that were waiting for the
    /// lease.
    ///
    /// # Errors
    ///
    /// Fails if the response does not grant a lease.
    pub(super) fn handle_grant(&mut self, response: &[u8], now: Instant) -> Result<Vec<W>, String> {
        let response = LeaseGrantResponse::decode(response).map_err(|error| error.to_string())?;
        let requested = self.requested.take().ok_or("a lease was granted without a request")?;
        if response.id == 0 || !response.error.is_empty() {
            return Err(format!("no lease was granted: {}", response.error));
        }
        self.current = Some(SharedLease {
            id: response.id,
            // The TTL starts after the request was sent, so the lease lives at least until this
            // time.
            earliest_expiry: requested + self.lifetime + self.reuse_period,
            reusable_until: now + self.reuse_period,
            keys: 0,
        });
        Ok(mem::take(&mut self.waiting))
    }

    /// Handles a failed grant request. Returns the writes that were waiting for the lease.
    pub(super) fn handle_failure(&mut self) -> Vec<W> {
        self.requested = None;
        mem::take(&mut self.waiting)
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use prost::Message;
    use proto::etcdserverpb::LeaseGrantResponse;

    use super::LeasePool;

    #[test]
    fn keys_share_a_lease_for_a_while() {
        let lifetime = Duration::from_secs(60);
        let reuse_period = Duration::from_secs(5);
        let mut leases = LeasePool::new(lifetime, reuse_period);
        let now = Instant::now();
        assert!(leases.attach(now).is_none());
        assert!(leases.enqueue("a", now).is_some(), "the lease must be requested");
        assert!(leases.enqueue("b", now).is_none(), "the lease was requested before");
        let response = LeaseGrantResponse { id: 7, ttl: 65, ..LeaseGrantResponse::default() };
        assert_eq!(leases.handle_grant(&response.encode_to_vec(), now), Ok(vec!["a", "b"]));
        let lease = leases.attach(now).expect("the lease was granted");
        assert_eq!((lease.id, lease.earliest_expiry), (7, now + lifetime + reuse_period));
        assert!(leases.attach(now + reuse_period).is_none(), "another one is needed");
        assert!((1..1_000).all(|_| leases.attach(now).is_some()));
        assert!(leases.attach(now).is_none(), "the lease has the maximum of keys");
    }
}
