//! What `doctor` and `migrate` ask the members of a cluster, and what the answers mean.

use client::{Client, Error, Reason};
use futures_util::future::join_all;
use proto::etcdserverpb::{MemberListResponse, StatusResponse};

/// How a cluster is asked whether authentication is enabled.
pub(crate) enum AuthProbe {
    /// `AuthStatus`. etcd sends it through its log, where it stops some releases of 3.4.
    Status,
    /// A login without a name. It fails before it is proposed.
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

/// Asks each client URL of the members and each of the client's `client_endpoints` endpoints once. Those come
/// last, because a proxy can stand for several members. Returns the endpoints with their answers.
pub(crate) async fn query_all<F: Future>(
    list: &MemberListResponse,
    client_endpoints: &[String],
    query: impl Fn(String) -> Option<F>,
) -> Vec<(String, F::Output)> {
    let (mut endpoints, mut requests) = (Vec::new(), Vec::new());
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

/// Whether a status comes from this member of this cluster. An endpoint can lead to another one.
pub(crate) fn is_from(status: &StatusResponse, cluster_id: u64, member_id: u64) -> bool {
    status
        .header
        .is_some_and(|header| (header.cluster_id, header.member_id) == (cluster_id, member_id))
}

/// The error of a status with which a member says that it is out of service.
pub(crate) fn find_out_of_service(errors: &[String]) -> Option<&String> {
    errors.iter().find(|error| error.starts_with(proto::OUT_OF_SERVICE))
}

/// What to do about a member that cannot dial a peer.
pub(crate) const ONE_WAY_REMEDY: &str = "snapshots, repairs and forwarded keep-alives need both \
    directions, so check the peer URLs, the firewall and the peer certificates";

/// Whether a member cannot dial a running peer. `metric` takes the name of one of the member's
/// metrics and the label with the peer's ID, and returns the value.
pub(crate) fn cannot_dial(metric: impl Fn(&str, &str) -> Option<f64>) -> bool {
    /// etcd's two probers each record a round trip of 0 every 5 s, until they first reach the peer.
    const FAILED_PROBES_MIN: f64 = 4.0;
    let probes =
        |suffix| metric(&format!("etcd_network_peer_round_trip_time_seconds_{suffix}"), "To");
    metric("etcdd_network_inbound_only_peers", "Remote") > Some(0.0)
        || probes("count") >= Some(FAILED_PROBES_MIN) && probes("sum") == Some(0.0)
}
