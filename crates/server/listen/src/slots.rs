//! Shares a server's connection slots fairly among its clients.
//!
//! A connection that finds no free slot is an *overflow* connection. It is served like any other,
//! but only for a few seconds. By then its client is known, and it gets the slot of an idle
//! connection, or of a client that has more connections. The displaced connection becomes an
//! overflow connection in turn. So no client can lock out the others, and one that merely has too
//! many connections keeps those that it has.
//!
//! A client is a user, or else a certificate name, or else an IP address. A client without
//! credentials displaces no connection that has them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use budget::Holder;
use futures_util::future::{AbortHandle, AbortRegistration};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::requests::ConnectionLoad;

/// The maximum number of overflow connections. Together they use 6 MiB.
const OVERFLOW_MAX: usize = 256;

/// How often slots are reassigned.
const REASSIGN_INTERVAL: Duration = Duration::from_secs(1);

/// A new connection may replace an overflow connection of this age, even a busy one. That one has
/// had its chance to get a slot.
const REPLACEABLE_AGE: Duration = Duration::from_secs(2);

/// How long an overflow connection accepts requests, and how long they may take after that.
const OVERFLOW_GRACE: Duration = Duration::from_secs(5);

/// The connection slots of a server. Clones share them.
#[derive(Clone)]
pub(crate) struct ConnectionSlots(Arc<Mutex<SlotTable>>);

/// A guard that keeps a connection in the table until it is dropped.
pub(crate) struct SlotGuard(ConnectionSlots, u64);

/// The open connections. Their IDs are in the order of arrival.
struct SlotTable {
    slots_max: usize,
    overflow_max: usize,
    settled: BTreeMap<u64, OpenConnection>,
    overflow: BTreeMap<u64, OpenConnection>,
    last_id: u64,
    has_warned: bool,
}

struct OpenConnection {
    load: ConnectionLoad,
    holder: Holder,
    task: AbortHandle,
    opened_at: Instant,
    /// When the connection stopped accepting requests.
    dismissed_at: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum ClientKey<'a> {
    Name(&'a str),
    /// A client without credentials. It has no address on a Unix socket.
    Address(Option<IpAddr>),
}

/// A connection that has a slot, as a candidate for displacement.
struct Candidate {
    id: u64,
    is_idle: bool,
    /// The connection's position among those of its client, from 1 for the oldest.
    rank: usize,
    has_credentials: bool,
}

impl ConnectionSlots {
    /// Creates `slots_max` slots, or fewer if only `connections_max` connections can be open.
    pub(crate) fn new(slots_max: usize, connections_max: usize) -> Self {
        // Leave room to accept the connection that replaces an overflow connection.
        let open_max = connections_max.saturating_sub(1).max(1);
        let overflow_max = OVERFLOW_MAX.min(open_max / 4);
        Self(Arc::new(Mutex::new(SlotTable {
            slots_max: slots_max.min(open_max - overflow_max),
            overflow_max,
            settled: BTreeMap::new(),
            overflow: BTreeMap::new(),
            last_id: 0,
            has_warned: false,
        })))
    }

    /// Adds a connection. Its task must end when the returned registration is aborted. Returns
    /// `None` if there is no room, in which case the connection must be closed immediately.
    pub(crate) fn admit(
        &self,
        load: &ConnectionLoad,
        holder: &Holder,
    ) -> Option<(SlotGuard, AbortRegistration)> {
        let mut table = self.0.lock();
        let now = Instant::now();
        let has_slot = table.settled.len() < table.slots_max;
        if !has_slot && !std::mem::replace(&mut table.has_warned, true) {
            tracing::warn!(
                "connections" = table.slots_max,
                "memory-limit" = holder.memory().limit(),
                "closing excess connections, because memory or file descriptors are too few"
            );
        }
        if !has_slot && table.overflow.len() >= table.overflow_max {
            let (_, replaced) =
                table.overflow.extract_if(.., |_, open| open.is_replaceable(now)).next()?;
            replaced.close();
        }
        let (task, registration) = AbortHandle::new_pair();
        let load = load.clone();
        let holder = holder.clone();
        let open = OpenConnection { load, holder, task, opened_at: now, dismissed_at: None };
        table.last_id += 1;
        let id = table.last_id;
        if has_slot { &mut table.settled } else { &mut table.overflow }.insert(id, open);
        Some((SlotGuard(self.clone(), id), registration))
    }

    /// Reassigns the slots periodically. Never returns.
    pub(crate) async fn run(self) {
        loop {
            ticks::wait(REASSIGN_INTERVAL).await;
            self.0.lock().reassign(Instant::now());
        }
    }
}

impl Drop for SlotGuard {
    fn drop(&mut self) {
        let mut table = self.0.0.lock();
        table.settled.remove(&self.1);
        table.overflow.remove(&self.1);
    }
}

impl SlotTable {
    /// Gives slots to the overflow connections that deserve one, and closes the expired ones.
    fn reassign(&mut self, now: Instant) {
        for (id, displaced_id) in self.plan() {
            if let Some((id, mut displaced)) =
                displaced_id.and_then(|id| self.settled.remove_entry(&id))
            {
                displaced.dismiss(now);
                self.overflow.insert(id, displaced);
            }
            self.settled.extend(self.overflow.remove_entry(&id));
        }
        self.overflow.retain(|_, open| match open.dismissed_at {
            Some(dismissed_at) if now >= dismissed_at + OVERFLOW_GRACE => {
                open.close();
                false
            }
            None if now >= open.opened_at + OVERFLOW_GRACE => {
                open.dismiss(now);
                true
            }
            _ => true,
        });
    }

    /// Returns the overflow connections that get a slot, each with the connection that it
    /// displaces, if no slot is free.
    fn plan(&self) -> Vec<(u64, Option<u64>)> {
        let mut waiting = self.overflow.iter().filter(|(_, open)| open.dismissed_at.is_none());
        let free = waiting.by_ref().take(self.slots_max - self.settled.len());
        let mut moves = Vec::from_iter(free.map(|(id, _)| (*id, None)));
        // Only a connection that has passed its handshake and is in use displaces another.
        let waiting = Vec::from_iter(waiting.filter(|(_, open)| open.load.has_had_request()));
        if waiting.is_empty() {
            return moves;
        }
        let mut counts = HashMap::<ClientKey<'_>, usize>::new();
        let mut candidates = Vec::from_iter(self.settled.iter().map(|(id, open)| {
            let count = counts.entry(open.client()).or_default();
            *count += 1;
            let has_credentials = matches!(open.client(), ClientKey::Name(_));
            Candidate { id: *id, is_idle: open.load.is_idle(), rank: *count, has_credentials }
        }));
        candidates.sort_by_key(|candidate| Reverse((candidate.is_idle, candidate.rank)));
        for (id, open) in waiting {
            let is_anonymous = matches!(open.client(), ClientKey::Address(_));
            let count = counts.entry(open.client()).or_default();
            let position = candidates
                .iter()
                .take_while(|candidate| candidate.is_idle || candidate.rank > *count + 1)
                .position(|found| !(is_anonymous && found.has_credentials));
            if let Some(position) = position {
                moves.push((*id, Some(candidates.remove(position).id)));
                *count += 1;
            }
        }
        moves
    }
}

impl OpenConnection {
    fn client(&self) -> ClientKey<'_> {
        let client = self.load.client();
        let certified = || client?.certificate.as_deref().filter(|name| !name.is_empty());
        match self.holder.user().or_else(certified) {
            Some(name) => ClientKey::Name(name),
            None => ClientKey::Address(client.and_then(|client| Some(client.address?.ip()))),
        }
    }

    fn is_replaceable(&self, now: Instant) -> bool {
        self.load.is_idle() && self.load.client().is_some()
            || now >= self.opened_at + REPLACEABLE_AGE
    }

    fn dismiss(&mut self, now: Instant) {
        self.dismissed_at = Some(now);
        self.holder.dismiss();
    }

    fn close(&self) {
        self.task.abort();
        // A WebSocket has its own task.
        self.holder.evict();
    }
}

#[cfg(test)]
mod tests;
