//! Executes the effects of [`lifecycle::bootstrap_check`], the background check that stops a member
//! if its peers reveal that it should not have started, for example because its data directory was
//! wiped.

use std::sync::Arc;

use futures_util::future::join_all;
use host::MemberHandle;
use lifecycle::PeerPatience;
use lifecycle::bootstrap_check::{BootstrapCheck, Effect, Event};
use tokio::time::sleep;
use units::NodeId;

use crate::context::MemberContext;
use crate::peer_client;
use crate::timelines::member_view;

/// Runs the check until it stops the member, or until the future is dropped.
pub(super) async fn run(mut check: BootstrapCheck, ctx: Arc<MemberContext>, handle: MemberHandle) {
    let mut event = Event::Done;
    loop {
        let effect = check.next(std::mem::replace(&mut event, Event::Done));
        match effect {
            Effect::Observe => event = Event::Observed(member_view(&handle)),
            Effect::Pause(delay) => sleep(delay).await,
            Effect::AwaitLeaderLoss => {
                let mut leading = handle.cluster().watch_leader_status();
                let lost = leading.wait_for(|current| current.leadership.leader.is_none()).await;
                drop(lost.expect("the handle keeps the channel open"));
            }
            Effect::FetchMembers(members) => {
                let dialer = ctx.dialer();
                let timeline = handle.cluster().peek(|it| Arc::clone(it.timeline()));
                let lists = join_all(
                    members
                        .iter()
                        .map(|it| peer_client::fetch_current_membership(it, &timeline, &dialer)),
                );
                let lists = members.iter().zip(lists.await);
                let lists = lists.filter_map(|(member, list)| Some((NodeId(member.id), list?)));
                event = Event::MembersListed(lists.collect(), member_view(&handle));
            }
            Effect::Trust(peer) => handle.trust(peer),
            Effect::Probe(members) => {
                let cluster = Some(handle.identity().cluster);
                let probed =
                    peer_client::probe(members, cluster, PeerPatience::Brief, ctx.dialer());
                event = Event::Probed(probed.await);
            }
            Effect::EnableMixedMode(version) => handle.bootstrap_as_mixed(version),
            Effect::Stop(reason) => return handle.abort(reason),
        }
    }
}
