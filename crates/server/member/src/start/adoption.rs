//! Takes a data directory over from etcd: converts it, and keeps etcd from starting on it again.

use std::sync::Arc;

use config::Error;
use datadir::etcd::{Others, adopt_beside};
use datadir::throttled;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use host::Handle;
use lifecycle::Event;
use state::{Level, Member};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tracing::{info, warn};

use crate::plan::{Plan, blocking, detached};

/// A conversion in place, on a thread of its own. If this is dropped before the thread has its
/// answer, the directory stays etcd's.
pub(super) struct Conversion {
    asked: oneshot::Receiver<Vec<Member>>,
    answer: oneshot::Sender<Others>,
    converted: BoxFuture<'static, Result<Result<(), datadir::Error>, Error>>,
}

impl Conversion {
    pub(super) fn begin(plan: &Plan) -> Result<Self, Error> {
        let adoption = plan.adoption().expect("only such a member finds a directory of etcd");
        let ((question, asked), (answer, answered)) = (oneshot::channel(), oneshot::channel());
        let converted = detached("convert", move || {
            let mut tell = throttled(|progress| {
                info!("progress" = %progress, "converting the data directory of etcd");
            });
            let mut channels = Some((question, answered));
            let mut ask = |members: &[Member]| -> Result<Others, datadir::Error> {
                let (question, answered) = channels.take().expect("the conversion asks only once");
                let asked = question.send(members.to_vec()).ok();
                let answer = asked.and_then(|()| answered.blocking_recv().ok());
                answer.ok_or_else(|| datadir::Error::DataDir("the start was cancelled".to_owned()))
            };
            adopt_beside(&adoption, &mut ask, &mut tell)
        })?;
        Ok(Self { asked, answer, converted: converted.boxed() })
    }

    /// Waits until the conversion needs to know what the other members do, or has ended.
    pub(super) async fn question(self) -> Result<(Event, Option<Self>), Error> {
        let Self { mut asked, answer, converted } = self;
        match (&mut asked).await {
            Ok(members) => {
                Ok((Event::OthersListed(members), Some(Self { asked, answer, converted })))
            }
            Err(_) => Ok(converted.await?.map(|()| (Event::Done, None))?),
        }
    }

    pub(super) async fn complete(self, others: Others) -> Result<(), Error> {
        // If the thread has ended, its result says why.
        drop(self.answer.send(others));
        Ok(self.converted.await??)
    }

    /// Waits until the thread has removed its files, and has released the directory.
    pub(super) async fn cancel(self) {
        drop(self.answer);
        // The result is the error of a cancelled start.
        drop(self.converted.await);
    }
}

/// Gives the data directory its placeholder. Earlier versions take the file for a database, so this
/// needs a cluster in which they cannot run: an open one, or one with [`Level::PLACEHOLDER`].
pub(crate) async fn write_placeholder(plan: &Arc<Plan>) {
    if let Err(error) = blocking::<_, Error>(plan, |plan| Ok(plan.data.write_placeholder()?)).await
    {
        warn!("error" = %error, "failed to write member/snap/db; the next start tries again");
    }
}

/// Writes the placeholder at once, or in a task that waits for the level.
pub(crate) async fn keep_etcd_out(plan: &Arc<Plan>, handle: &Handle, tasks: &mut JoinSet<()>) {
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
