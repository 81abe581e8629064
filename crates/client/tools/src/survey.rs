//! Asks all members of a cluster at once, and finds out which one has given each answer.

use futures_util::future::join_all;
use proto::etcdserverpb::{MemberListResponse, StatusResponse};

/// Asks each client URL of the members and each of the client's `own` endpoints once. Those come
/// last, because a proxy can stand for several members. Returns the endpoints with their answers.
pub(crate) async fn ask_all<F: Future>(
    list: &MemberListResponse,
    own: &[String],
    ask: impl Fn(String) -> Option<F>,
) -> Vec<(String, F::Output)> {
    let (mut endpoints, mut asking) = (Vec::new(), Vec::new());
    for endpoint in list.members.iter().flat_map(|member| &member.client_urls).chain(own) {
        if !endpoints.contains(endpoint)
            && let Some(answer) = ask(endpoint.clone())
        {
            endpoints.push(endpoint.clone());
            asking.push(answer);
        }
    }
    endpoints.into_iter().zip(join_all(asking).await).collect()
}

/// Whether a status comes from this member of this cluster. An endpoint can lead to another one.
pub(crate) fn is_from(status: &StatusResponse, cluster_id: u64, member_id: u64) -> bool {
    status.header.is_some_and(|one| (one.cluster_id, one.member_id) == (cluster_id, member_id))
}
