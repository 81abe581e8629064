//! Asks the peers whether this member may start, for `--force-new-cluster` and for
//! [fencing](lifecycle::fencing).

use autopilot::{lineage, presence};
use config::Error;
use futures_util::future::join_all;
use lifecycle::Event;
use lifecycle::source_cluster::{RESPONSE_TIMEOUT, SourceResponse};
use tokio::time::timeout;

use crate::context::MemberContext;
use crate::{peer_client, timelines};

/// Fetches the timeline reports, and looks for a known machine that has restored this cluster.
pub(super) async fn query_peers(ctx: &MemberContext, urls: Vec<String>) -> Result<Event, Error> {
    let record = ctx.recovery_files().timeline()?;
    let (reports, restored) = tokio::join!(
        timelines::fetch_reports(ctx, urls),
        lineage::find_restored(&ctx.config, &record)
    );
    Ok(Event::PeersQueried { reports, restored })
}

/// Asks the voters at `urls` concurrently, and omits those that do not respond in time.
pub(super) async fn ask_source_cluster(ctx: &MemberContext, urls: Vec<String>) -> Event {
    let dialer = &ctx.dialer();
    let ask = async |url: String| {
        let report = peer_client::fetch_timeline(&url, dialer).await?;
        let membership = peer_client::fetch_membership(&[url.parse().ok()?], dialer).await?;
        let timeline = report.timeline;
        let has_leader = report.has_leader;
        Some(SourceResponse { url, timeline, has_leader, members: membership.members })
    };
    let responses = join_all(urls.into_iter().map(|url| timeout(RESPONSE_TIMEOUT, ask(url)))).await;
    Event::SourceResponded(responses.into_iter().flatten().flatten().collect())
}

pub(super) async fn check_quorum_lost(ctx: &MemberContext) -> Event {
    let connector = ctx.dialer().connector;
    Event::QuorumChecked(presence::check_quorum_lost(&ctx.config, &connector).await)
}
