//! Member queries that `etcdctl doctor` and `etcdctl migrate` share, and helpers that interpret the
//! responses.

use client::{Client, Error, Reason};
use futures_util::future::join_all;
use proto::etcdserverpb::{MemberListResponse, StatusResponse};

/// A way to find out whether authentication is enabled.
pub(crate) enum AuthProbe {
    /// Send `AuthStatus`. etcd proposes this request through its Raft log, and some etcd 3.4
    /// releases stop when they apply it.
    Status,
    /// Log in with an empty user name. This fails before anything is proposed.
    Login,
}

impl AuthProbe {
    pub(crate) async fn is_auth_enabled(&self, client: &Client) -> Result<bool, Error> {
        let result = match self {
            Self::Status => client.auth_status().await.map(|status| status.enabled),
            Self::Login => client.authenticate("", "").await.map(|_| true),
        };
        result.or_else(|error| match error.reason() {
            Reason::AuthNotEnabled => Ok(false),
            Reason::AuthFailed | Reason::PermissionDenied | Reason::UserEmpty => Ok(true),
            _ => Err(error),
        })
    }
}

/// Runs `query` concurrently for each distinct endpoint, and returns the endpoints with their
/// results. An endpoint is skipped if `query` returns `None`.
///
/// The members' own client URLs come first. `client_endpoints` come last, because each may be a
/// proxy in front of several members.
pub(crate) async fn query_all<F: Future>(
    list: &MemberListResponse,
    client_endpoints: &[String],
    query: impl Fn(String) -> Option<F>,
) -> Vec<(String, F::Output)> {
    let mut endpoints = Vec::new();
    let mut requests = Vec::new();
    for endpoint in
        list.members.iter().flat_map(|member| &member.client_urls).chain(client_endpoints)
    {
        if !endpoints.contains(endpoint)
            && let Some(request) = query(endpoint.clone())
        {
            endpoints.push(endpoint.clone());
            requests.push(request);
        }
    }
    endpoints.into_iter().zip(join_all(requests).await).collect()
}

/// Returns whether `status` came from the given member and cluster. A member's client URL may be
/// served by a different member, or even by a different cluster.
pub(crate) fn is_from(status: &StatusResponse, cluster_id: u64, member_id: u64) -> bool {
    status
        .header
        .is_some_and(|header| (header.cluster_id, header.member_id) == (cluster_id, member_id))
}

/// Returns the status error in which a member reports that it is out of service, which means that
/// it still votes but serves no clients.
pub(crate) fn find_out_of_service(errors: &[String]) -> Option<&String> {
    errors.iter().find(|error| error.starts_with(proto::OUT_OF_SERVICE))
}

/// The advice for a member that cannot dial a peer.
pub(crate) const ONE_WAY_REMEDY: &str = "snapshots, repairs and forwarded keep-alives need both \
    directions, so check the peer URLs, the firewall and the peer certificates";

/// Returns whether a member's metrics show that it cannot dial a running peer. `metric(name,
/// label)` returns the value of the series of `name` whose `label` is the peer's ID.
pub(crate) fn cannot_dial(metric: impl Fn(&str, &str) -> Option<f64>) -> bool {
    /// Until it first reaches a peer, each of etcd's two probers records a round-trip time of 0
    /// every 5 s. This many such samples show that dialing keeps failing.
    const FAILED_PROBES_MIN: f64 = 4.0;
    let probes =
        |suffix| metric(&format!("etcd_network_peer_round_trip_time_seconds_{suffix}"), "To");
    metric("etcdd_network_inbound_only_peers", "Remote") > Some(0.0)
        || probes("count") >= Some(FAILED_PROBES_MIN) && probes("sum") == Some(0.0)
}
