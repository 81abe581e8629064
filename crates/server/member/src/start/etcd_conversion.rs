//! Takes over an etcd data directory: converts it in place, and prevents etcd from starting on it
//! again.
//!
//! etcd is kept out by the placeholder at `member/snap/db`.

use std::sync::Arc;

use config::Error;
use datadir::etcd::{ConversionPeers, adopt};
use datadir::throttled;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lifecycle::Event;
use state::Member;
use tokio::sync::oneshot;
use tracing::{info, warn};

use crate::context::{MemberContext, run_blocking, run_detached};

/// An in-place conversion that runs on a dedicated thread. The thread sends the list of the other
/// members, and then waits for a decision on whether to convert for a mixed cluster with etcd, or
/// for an etcdd-only cluster. If this value is dropped before that decision, the directory stays in
/// etcd's format.
pub(super) struct InPlaceConversion {
    members_rx: oneshot::Receiver<Vec<Member>>,
    decision_tx: oneshot::Sender<ConversionPeers>,
    result: BoxFuture<'static, Result<Result<(), datadir::Error>, Error>>,
}

impl InPlaceConversion {
    pub(super) fn start(ctx: &MemberContext) -> Result<Self, Error> {
        let settings = ctx.etcd_conversion().expect("a member with a journal never converts");
        let (members_tx, members_rx) = oneshot::channel();
        let (decision_tx, decision_rx) = oneshot::channel();
        let result = run_detached("convert", move || {
            let mut on_progress = throttled(|progress| {
                info!("progress" = %progress, "converting the data directory of etcd");
            });
            let mut channels = Some((members_tx, decision_rx));
            let mut decide = |members: &[Member]| -> Result<ConversionPeers, datadir::Error> {
                let (members_tx, decision_rx) =
                    channels.take().expect("the conversion needs only one decision");
                let members_rx = members_tx.send(members.to_vec()).ok();
                let decision_tx = members_rx.and_then(|()| decision_rx.blocking_recv().ok());
                decision_tx
                    .ok_or_else(|| datadir::Error::DataDir("the start was cancelled".to_owned()))
            };
            adopt(&settings, &mut decide, &mut on_progress)
        })?;
        Ok(Self { members_rx, decision_tx, result: result.boxed() })
    }

    /// Waits until the conversion lists the other members, or finishes without needing them.
    /// Returns `Self` too if the conversion is waiting for a decision.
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
        // If the thread has already exited, sending fails, and the thread's result contains the
        // error.
        drop(self.decision_tx.send(decision));
        Ok(self.result.await??)
    }

    /// Cancels the conversion, and waits until the thread has removed its files and unlocked the
    /// directory.
    pub(super) async fn cancel(self) {
        drop(self.decision_tx);
        // The result is only the cancellation error.
        drop(self.result.await);
    }
}

/// Writes the placeholder file that keeps etcd from starting on the data directory.
pub(crate) async fn write_placeholder(ctx: &Arc<MemberContext>) {
    if let Err(error) = run_blocking::<_, Error>(ctx, |ctx| Ok(ctx.data.write_placeholder()?)).await
    {
        warn!("error" = %error, "failed to write member/snap/db; the next start tries again");
    }
}

#[cfg(test)]
mod tests;
