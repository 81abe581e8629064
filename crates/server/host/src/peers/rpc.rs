//! Sends peer RPCs, either to a given member or, with retries, to the current leader.

use std::time::Duration;

use bytes::Bytes;
use node::{Leadership, Ticket};
use state::Version;
use tokio::time::sleep;
use transport::{CallError, CallTicket};
use units::NodeId;
use upkeep::peer_rpc::{PeerFeatures, PeerRequest, PeerResponse};

use super::PeerNetwork;
use crate::error::{Error, TimeoutCause};
use crate::latest::LeaderStatus;

/// The backoff before a request is retried on a connected leader that could not serve it. Same as
/// in etcd.
const BACKOFF: Duration = Duration::from_millis(50);

/// How long a learner promotion keeps waiting for the previous leader's response after a new leader
/// is known. If the previous leader is alive, it needs a few round trips to finish the promotion.
const DEPOSED_LEADER_WAIT: Duration = Duration::from_millis(300);

/// A guard for a peer RPC in flight. Dropping it unregisters the ticket, so that a late response is
/// ignored.
struct PeerRpcGuard<'a> {
    peers: &'a PeerNetwork,
    ticket: Ticket,
}

impl Drop for PeerRpcGuard<'_> {
    fn drop(&mut self) {
        drop(self.peers.pending_calls.take(self.ticket));
    }
}

impl PeerNetwork {
    /// Sends a request to a member, and waits for the response. Even if no response arrives, the
    /// member may have executed the request.
    pub(crate) async fn request(
        &self,
        to: NodeId,
        peer_request: PeerRequest,
    ) -> Result<PeerResponse, Error> {
        decode(self.call(to, peer_request).await?)
    }

    /// Sends a request, and returns the undecoded response. The inner error is the transport's.
    pub(crate) async fn call(
        &self,
        to: NodeId,
        peer_request: PeerRequest,
    ) -> Result<Result<Bytes, CallError>, Error> {
        self.call_with_token(to, peer_request, None).await
    }

    async fn call_with_token(
        &self,
        to: NodeId,
        peer_request: PeerRequest,
        token: Option<&str>,
    ) -> Result<Result<Bytes, CallError>, Error> {
        let ticket = Ticket(self.ids.next_id());
        let receiver = self.pending_calls.register(ticket)?;
        let guard = PeerRpcGuard { peers: self, ticket };
        let transport = self.transport().ok_or(Error::Stopped)?;
        let call_ticket = CallTicket(ticket.0);
        // The tag identifies this member's timeline, so that a peer on another timeline ignores the
        // request.
        let request =
            [&peer_request.into_wire()[..], self.latest.timeline_gate().tag()].concat().into();
        match token {
            Some(token) => transport.call_with_token(to, call_ticket, request, token),
            None => transport.call(to, call_ticket, request),
        }
        drop(transport);
        let response = receiver.await.map_err(|_| Error::Stopped);
        drop(guard);
        response
    }

    /// Sends a request to the leader, and retries until there is a response, following leader
    /// changes. The caller must apply a timeout. A learner promotion is not idempotent, so it is
    /// retried only if it is known to have had no effect.
    ///
    /// `token` is the client's auth token, for requests whose permission an etcd leader would
    /// check.
    ///
    /// Fails with [`Error::LeaderChanged`] if this member is the leader.
    pub(crate) async fn request_from_leader(
        &self,
        peer_request: PeerRequest,
        token: Option<&str>,
    ) -> Result<PeerResponse, Error> {
        let is_idempotent = !matches!(peer_request, PeerRequest::Promote(_));
        loop {
            let leadership = self
                .latest
                .wait_for_leader_status(|status| status.leadership.leader.is_some())
                .await;
            let leadership = leadership.leadership;
            let leader =
                leadership.leader.filter(|id| *id != self.node).ok_or(Error::LeaderChanged)?;
            // A frozen or partitioned leader neither responds nor closes the connection, so stop
            // waiting for it once a new leader is known.
            let leader_replaced = async {
                self.wait_for_new_leader(leadership).await;
                if !is_idempotent {
                    sleep(DEPOSED_LEADER_WAIT).await;
                }
            };
            let result = tokio::select! {
                biased;
                () = leader_replaced => None,
                result = self.call_with_token(leader, peer_request, token) => Some(result?),
            };
            let is_unsent = matches!(result, Some(Err(CallError::Unreachable)));
            match result.map_or(Err(Error::TimedOut(TimeoutCause::LeaderFailed)), decode) {
                // After these errors, another attempt or another leader can succeed. All other
                // errors are final.
                Err(
                    Error::LeaderChanged
                    | Error::NotLeader
                    | Error::NotPrimary
                    | Error::TooManyRequests,
                ) => {}
                Err(Error::NoLeader | Error::TimedOut(_)) if is_idempotent || is_unsent => {}
                response => return response,
            }
            // The leader has not served the request, and no event signals when it can. Back off,
            // and retry once the leader is connected or replaced.
            let backoff = async {
                sleep(BACKOFF).await;
                self.wait_for_connections(|| {
                    self.is_connected(leader) || self.transport().is_none()
                })
                .await;
            };
            tokio::select! {
                () = self.wait_for_new_leader(leadership) => {}
                () = backoff => {}
            }
        }
    }

    /// Waits until this member knows the leader of a later term.
    async fn wait_for_new_leader(&self, previous: Leadership) {
        let is_replaced = |status: &LeaderStatus| {
            status.leadership.leader.is_some() && status.leadership.term > previous.term
        };
        self.latest.wait_for_leader_status(is_replaced).await;
    }

    /// Queries a member for its features, and caches them. Returns `None` if it does not report
    /// any.
    pub(crate) async fn features_of(&self, id: NodeId) -> Result<Option<PeerFeatures>, CallError> {
        let call = async || {
            self.call(id, PeerRequest::Features(())).await.unwrap_or(Err(CallError::Unreachable))
        };
        let response = match call().await {
            // The first call after the peer's restart can fail on the old connection.
            Err(CallError::Unreachable) => call().await,
            response => response,
        };
        let features = match response.map(|bytes| PeerResponse::from_wire(&bytes)) {
            Ok(Some(PeerResponse::Features(features))) => Some(features),
            Ok(_) | Err(CallError::NoAnswer) => None,
            Err(error) => return Err(error),
        };
        let mut cache = self.features.lock();
        cache.retain(|id, _| self.latest.peek(|state| state.conf_state.contains(*id)));
        cache.insert(id, features.clone());
        Ok(features)
    }

    /// Returns the last successful result of [`features_of`](Self::features_of).
    pub(crate) fn last_features_of(&self, id: NodeId) -> Option<PeerFeatures> {
        self.features.lock().get(&id).cloned()?
    }

    /// Returns the etcd version that a member implements; `None` if it does not respond.
    pub(crate) async fn version_of(&self, id: NodeId) -> Option<Version> {
        match self.request(id, PeerRequest::Version(())).await {
            Ok(PeerResponse::Version(text)) => text.parse().ok(),
            _ => None,
        }
    }
}

/// Decodes the transport's result into a response, or into the error that it carries.
fn decode(result: Result<Bytes, CallError>) -> Result<PeerResponse, Error> {
    let bytes = result.map_err(|_| Error::TimedOut(TimeoutCause::ConnectionLost))?;
    PeerResponse::from_wire(&bytes).ok_or(Error::TimedOut(TimeoutCause::Unknown))?.into_result()
}
