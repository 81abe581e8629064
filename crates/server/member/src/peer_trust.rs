//! Decides whether changed TLS files may close connections to peers.
//!
//! New certificates can be wrong in many ways that show only in a handshake, and the open
//! connections then are all that keeps the cluster running. So the member closes them only after it
//! has made new connections to a quorum.

use std::sync::Arc;

use futures_util::future::join_all;
use host::MemberHandle;
use state::Member;
use tracing::warn;

use crate::context::MemberContext;
use crate::peer_client;

/// Decides each request of the peer TLS settings' [`tls::CloseApproval`].
pub(crate) async fn approve_closes(ctx: Arc<MemberContext>, handle: MemberHandle) {
    let mut requests = ctx.security.close_requests.lock().await;
    while let Some(request) = requests.recv().await {
        let is_approved = can_connect_to_quorum(&ctx, &handle).await;
        if !is_approved {
            warn!(
                "remedy" = "check the peer certificates, the CA file and the CRL of all members",
                "keeping connections that the TLS files distrust, because new ones reach no quorum"
            );
        }
        // The receiver is gone if its connections have ended meanwhile.
        _ = request.send(is_approved);
    }
}

async fn can_connect_to_quorum(ctx: &MemberContext, handle: &MemberHandle) -> bool {
    let dialer = &ctx.dialer();
    let members = handle.cluster().peek(|state| Arc::clone(&state.members));
    let is_reached = async |voter: &Member| {
        let urls = Vec::from_iter(voter.peer_urls.iter().filter_map(|url| url.parse().ok()));
        voter.id == handle.identity().node.0
            || peer_client::fetch_membership(&urls, dialer).await.is_some()
    };
    let voters = members.current.values().filter(|member| !member.is_learner);
    let results = join_all(voters.map(is_reached)).await;
    2 * results.iter().filter(|is_reached| **is_reached).count() > results.len()
}
