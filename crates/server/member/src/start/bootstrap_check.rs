//! Carries out the effects of [`lifecycle::bootstrap_check`].

use std::sync::Arc;

use futures_util::future::join_all;
use host::Handle;
use lifecycle::bootstrap_check::{BootstrapCheck, Effect, Event};
use tokio::time::sleep;
use units::NodeId;

use crate::peer_client::{self, Expected};
use crate::plan::Plan;
use crate::timelines::view;

/// Runs until it has stopped the member, or is dropped.
pub(super) async fn run(mut machine: BootstrapCheck, plan: Arc<Plan>, handle: Handle) {
    let mut event = Event::Done;
    loop {
        let effect = machine.next(std::mem::replace(&mut event, Event::Done));
        match effect {
            Effect::Observe => event = Event::Observed(view(&handle)),
            Effect::Pause(span) => sleep(span).await,
            Effect::AwaitLeaderLoss => {
                let mut leading = handle.watch_leading();
                let lost = leading.wait_for(|seen| seen.leadership.leader.is_none()).await;
                drop(lost.expect("the handle keeps the sender"));
            }
            Effect::AskMembers(members) => {
                let (reach, own) = (plan.reach(), handle.peek(|it| Arc::clone(it.timeline())));
                let lists =
                    join_all(members.iter().map(|it| peer_client::list_of(it, &own, &reach)));
                let lists = members.iter().zip(lists.await);
                let lists = lists.filter_map(|(member, list)| Some((NodeId(member.id), list?)));
                event = Event::Listed(lists.collect(), view(&handle));
            }
            Effect::Trust(peer) => handle.trust(peer),
            Effect::Probe(members) => {
                let expected = Expected::Id(handle.identity().cluster);
                event =
                    Event::Probed(peer_client::programs(members, &expected, &plan.reach()).await);
            }
            Effect::OpenForEtcd(version) => handle.bootstrap_as_mixed(version),
            Effect::Stop(reason) => return handle.abort(reason),
        }
    }
}
