//! Identifies peers that run an etcdd release before the previous one, 0.1.5.
//!
//! A wrong guess would keep a member from starting, so a peer counts only if its responses match
//! such a release. A peer that is down, runs etcd, or belongs to another cluster does not count.
//!
//! | release | `/members` | `/timeline` | other endpoints |
//! |---|---|---|---|
//! | 0.2.0 and later | has the release header | | |
//! | 0.1.5 | | has the field `coexisting` | |
//! | 0.1.4 | | lacks that field | |
//! | 0.1.2 and 0.1.3 | | 404 | has `/etcdd/standing` |
//! | 0.1.0 and 0.1.1 | | 404 | reports etcd 3.7.1, but lacks etcd's `/raft/probing` |

use autopilot::conflicts;
use futures_util::future::join_all;
use hyper::StatusCode;
use serde_json::Value;
use state::{Level, Member};
use tokio::time::timeout;
use units::ClusterId;
use urls::Url;

use crate::context::MemberContext;
use crate::peer_client::{PeerDialer, PeerHttpError, get, parse_membership};

/// The command level that 0.1.5 introduced. A cluster at this level has no older members.
pub(super) const LEVEL_OF_0_1_5: Level = Level::BACKUPS;

/// Returns the first peer URL of `members` at which an older release runs. It must list this
/// member, and be in `cluster` if that is known.
pub(super) async fn find(
    ctx: &MemberContext,
    members: &[Member],
    cluster: Option<ClusterId>,
) -> Option<String> {
    let dialer = &ctx.dialer();
    let own_urls = &ctx.config.peers.advertise_urls.to_strings();
    let check = async |url: String| {
        let parsed = url.parse().ok()?;
        let is_older = is_older(&parsed, own_urls, cluster, dialer);
        timeout(dialer.timeout, is_older).await.ok()??.then_some(url)
    };
    let mut urls = Vec::from_iter(members.iter().flat_map(|member| member.peer_urls.clone()));
    // The member's own port does not respond yet.
    urls.retain(|url| !own_urls.contains(url));
    join_all(urls.into_iter().map(check)).await.into_iter().flatten().next()
}

/// Returns `None` if the responses are inconclusive.
async fn is_older(
    url: &Url,
    own_urls: &[String],
    cluster: Option<ClusterId>,
    dialer: &PeerDialer<'_>,
) -> Option<bool> {
    let list = get(url, "/members", dialer).await.ok()?;
    let membership = parse_membership(&list).ok()?;
    let mut listed_urls = membership.members.iter().flat_map(|member| &member.peer_urls);
    if list.headers().contains_key(proto::RELEASE_HEADER)
        || cluster.is_some_and(|cluster| cluster != membership.cluster)
        || !listed_urls.any(|listed| own_urls.contains(listed))
    {
        return Some(false);
    }
    // The inner `None` means that the peer lacks the endpoint.
    let fetch = async |path: &'static str| match get(url, path, dialer).await {
        Ok(response) => serde_json::from_slice::<Value>(response.body()).ok().map(Some),
        Err(PeerHttpError::Status { status: StatusCode::NOT_FOUND, .. }) => Some(None),
        Err(_) => None,
    };
    if let Some(report) = fetch(conflicts::PATH).await? {
        return Some(report.get("timeline").is_some() && report.get("coexisting").is_none());
    }
    if fetch("/etcdd/standing").await?.is_some() {
        return Some(true);
    }
    Some(
        fetch("/raft/probing").await?.is_none()
            && fetch("/version").await??["etcdserver"] == "3.7.1",
    )
}
