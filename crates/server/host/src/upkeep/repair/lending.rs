//! A voter keeps its state after a mark, and serves it to the member that is repaired.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use parking_lot::Mutex;
use state::{Published, Refusal};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use units::NodeId;

use super::Action;
use super::wire::answer_of;
use super::{DONE, Delivery, Digest, PENDING, Step, Unrepaired};
use crate::disks::content::Export;
use crate::error::Error;
use crate::peers::ask::{Answer, Question};
use crate::upkeep::Upkeep;

/// A loan ends if it is not used for this long, because its view keeps old files of the engine
/// open. This is several times the timeout of a question.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// A chunk ends with the block that brings it to this size. Each chunk costs a round trip, and must
/// arrive within the timeout of a question.
const CHUNK_BYTES: usize = 1 << 20;

/// The states that are kept, at most one for each member of the cluster.
#[derive(Default)]
pub(crate) struct Loans(Mutex<BTreeMap<u64, Loan>>);

struct Loan {
    repair: u64,
    used: Instant,
    /// `None` before the mark, and while a chunk is read.
    content: Option<Export>,
    /// Is taken when the mark is applied.
    unmarked: Option<watch::Sender<Option<Result<Digest, Error>>>>,
    digest: watch::Receiver<Option<Result<Digest, Error>>>,
}

impl Loans {
    /// Drops all kept states, so that the engine can be closed.
    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }

    pub(super) fn release(&self, step: Step) -> Answer {
        self.0.lock().retain(|_, loan| loan.repair != step.repair);
        DONE
    }

    fn with<T>(&self, step: Step, act: impl FnOnce(&mut Loan) -> T) -> Result<T, Unrepaired> {
        let mut all = self.0.lock();
        let loan = all.get_mut(&step.member).filter(|loan| loan.repair == step.repair);
        let loan = loan.ok_or_else(no_state)?;
        // A loan whose mark never arrives must expire, for example if a snapshot has skipped it.
        if loan.unmarked.is_none() {
            loan.used = Instant::now();
        }
        Ok(act(loan))
    }
}

/// Ends the loans of members that have stopped asking. Does not return.
pub(crate) async fn expire_loans(upkeep: &Upkeep) {
    loop {
        sleep(IDLE_MAX / 4).await;
        upkeep.loans.0.lock().retain(|_, loan| loan.used.elapsed() < IDLE_MAX);
    }
}

impl Upkeep {
    pub(super) fn prepare_loan(&self, step: Step) -> Result<Answer, Unrepaired> {
        if !self.latest.published().members.current.contains_key(&NodeId(step.member)) {
            return Err(Error::Refused(Refusal::MemberNotFound).into());
        }
        let (sender, digest) = watch::channel(None);
        let (repair, used) = (step.repair, Instant::now());
        let loan = Loan { repair, used, content: None, unmarked: Some(sender), digest };
        self.loans.0.lock().insert(step.member, loan);
        Ok(DONE)
    }

    /// Keeps the state and begins to hash it, if a loan waits for the mark of this repair.
    pub(crate) fn lend(&self, repair: u64, state: &Published) {
        let mut all = self.loans.0.lock();
        let Some(loan) = all.values_mut().find(|loan| loan.repair == repair) else { return };
        let Some((digest, upkeep)) = loan.unmarked.take().zip(self.itself.upgrade()) else {
            return;
        };
        loan.content = Some(Export::new(Box::new(state::Export::new(state))));
        let state = state.clone();
        // This hash is not paced, because the alarm stops all writes until the repair has ended.
        self.runtime.spawn(async move {
            digest.send_replace(Some(upkeep.reads.read(move |_| Digest::of(&state)).await));
        });
    }

    pub(super) async fn lend_digest(&self, step: Step) -> Result<Answer, Unrepaired> {
        let mut digest = self.loans.with(step, |loan| loan.digest.clone())?;
        let known = digest.wait_for(Option::is_some);
        let Ok(known) = timeout(self.config.request_timeout / 4, known).await else {
            return Ok(PENDING);
        };
        Ok(Answer::Digest(known.ok().and_then(|known| *known).ok_or_else(no_state)??))
    }

    /// Sends the next chunk to the member of the loan. The transport knows that member's registered
    /// peer URLs, because its addition was applied before the mark, and prefers them to the URLs
    /// that a caller names.
    pub(super) async fn push_chunk(&self, step: Step) -> Result<Answer, Unrepaired> {
        let mut content =
            self.loans.with(step, |loan| loan.content.take())?.ok_or_else(no_state)?;
        let read = self.reads.read(move |_| {
            let mut chunk = BytesMut::new();
            while chunk.len() < CHUNK_BYTES
                && let Some(block) = content.chunk()?
            {
                chunk.extend_from_slice(&block);
            }
            Ok((chunk.freeze(), content))
        });
        let (chunk, content) = read.await?;
        self.loans.with(step, |loan| loan.content = Some(content))?;
        let (member, delivery) = (NodeId(step.member), Delivery { repair: step.repair, chunk });
        let delivered = self.peers.call(member, Question::Deliver(delivery).into_wire()).await?;
        answer_of(member, Action::Push, delivered)
            .map(|_| DONE)
            .map_err(|why| Unrepaired(format!("it cannot send the copy to the peer URL of {why}")))
    }
}

fn no_state() -> Unrepaired {
    Unrepaired::because("it keeps no state for this repair, because it lags or has restarted")
}
