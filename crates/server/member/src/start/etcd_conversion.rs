//! Takes a data directory over from etcd: converts it, and keeps etcd from starting on it again.

use std::sync::Arc;

use config::Error;
use datadir::etcd::{ConversionPeers, adopt_rolling};
use datadir::throttled;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use host::Handle;
use lifecycle::Event;
use state::{Level, Member};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tracing::{info, warn};

use crate::plan::{MemberPlan, run_blocking, run_detached};

/// A conversion in place, on a thread of its own. If this is dropped before the thread has its
/// answer, the directory stays etcd's.
pub(super) struct InPlaceConversion {
    members_rx: oneshot::Receiver<Vec<Member>>,
    decision_tx: oneshot::Sender<ConversionPeers>,
    result: BoxFuture<'static, Result<Result<(), datadir::Error>, Error>>,
}

impl InPlaceConversion {
    pub(super) fn start(plan: &MemberPlan) -> Result<Self, Error> {
        let settings =
            plan.etcd_conversion().expect("only such a member finds a directory of etcd");
        let ((members_tx, members_rx), (decision_tx, decision_rx)) =
            (oneshot::channel(), oneshot::channel());
        let result = run_detached("convert", move || {
            let mut on_progress = throttled(|progress| {
                info!("progress" = %progress, "converting the data directory of etcd");
            });
            let mut channels = Some((members_tx, decision_rx));
            let mut decide = |members: &[Member]| -> Result<ConversionPeers, datadir::Error> {
                let (members_tx, decision_rx) =
                    channels.take().expect("the conversion asks only once");
                let members_rx = members_tx.send(members.to_vec()).ok();
                let decision_tx = members_rx.and_then(|()| decision_rx.blocking_recv().ok());
                decision_tx
                    .ok_or_else(|| datadir::Error::DataDir("the start was cancelled".to_owned()))
            };
            adopt_rolling(&settings, &mut decide, &mut on_progress)
        })?;
        Ok(Self { members_rx, decision_tx, result: result.boxed() })
    }

    /// Waits until the conversion needs to know what the other members do, or has ended.
    pub(super) async fn wait_for_members(self) -> Result<(Event, Option<Self>), Error> {
        let Self { mut members_rx, decision_tx, result } = self;
        match (&mut members_rx).await {
            Ok(members) => {
                Ok((Event::PeersListed(members), Some(Self { members_rx, decision_tx, result })))
            }
            Err(_) => Ok(result.await?.map(|()| (Event::Done, None))?),
        }
    }

    pub(super) async fn complete(self, decision: ConversionPeers) -> Result<(), Error> {
        // If the thread has ended, its result says why.
        drop(self.decision_tx.send(decision));
        Ok(self.result.await??)
    }

    /// Waits until the thread has removed its files, and has released the directory.
    pub(super) async fn cancel(self) {
        drop(self.decision_tx);
        // The result is the error of a cancelled start.
        drop(self.result.await);
    }
}

/// Gives the data directory its placeholder. Earlier versions take the file for a database, so this
/// needs a cluster in which they cannot run: an open one, or one with [`Level::PLACEHOLDER`].
pub(crate) async fn write_placeholder(plan: &Arc<MemberPlan>) {
    if let Err(error) =
        run_blocking::<_, Error>(plan, |plan| Ok(plan.data.write_placeholder()?)).await
    {
        warn!("error" = %error, "failed to write member/snap/db; the next start tries again");
    }
}

/// Writes the placeholder at once, or in a task that waits for the level.
pub(crate) async fn ensure_placeholder(
    plan: &Arc<MemberPlan>,
    handle: &Handle,
    tasks: &mut JoinSet<()>,
) {
    let mut states = handle.watch_published();
    let level = states.borrow().level;
    if level >= Level::PLACEHOLDER {
        write_placeholder(plan).await;
    } else {
        let plan = Arc::clone(plan);
        tasks.spawn(async move {
            if states.wait_for(|state| state.level >= Level::PLACEHOLDER).await.is_ok() {
                drop(states);
                write_placeholder(&plan).await;
            }
        });
    }
}

#[cfg(test)]
mod tests;
