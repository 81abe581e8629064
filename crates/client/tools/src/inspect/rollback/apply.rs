//! Writes the steps of a plan.

use std::num::NonZero;

use client::{Client, Code, Compare, Delete, Error, Get, Put, Reason, Relation, Txn};
use proto::etcdserverpb::response_op::Response;

use super::RollbackError;
use super::file::PlanReader;
use super::order::WriteOrder;
use super::plan::{PlanStep, RollbackPlan};

/// Bytes in a transaction of several keys: the default of `--max-request-bytes`, less a header.
const TXN_BYTES_MAX: u64 = (1536 - 1) << 10;

/// A plan that is being applied.
pub struct Rollback<'a> {
    client: &'a Client,
    steps: PlanReader<'a>,
    order: WriteOrder,
    /// The position after the last step that was read.
    read_position: u64,
    /// The first write that was in no batch yet.
    next: Option<PlanStep>,
    txn_ops_max: usize,
    /// Whether a batch must not be split.
    is_atomic: bool,
}

/// The result of some steps.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct RollbackBatch {
    /// What happened to each key.
    pub outcomes: Vec<(PlanStep, KeyOutcome)>,
    /// The revision of the last write, if there was one.
    pub revision: Option<i64>,
}

/// What happened to a key that a plan wanted to write.
#[derive(Debug)]
#[non_exhaustive]
pub enum KeyOutcome {
    /// It has its earlier state again.
    Written,
    /// It had that state already, for example from an interrupted run.
    AlreadyDone,
    /// It has changed since the plan was made, and was left alone.
    Conflict,
    /// The server refuses this write: its lease has ended, or it is too large for a transaction.
    Refused(Error),
}

impl RollbackPlan {
    /// Whether the unfinished writes fit one transaction.
    pub fn is_atomic(&self, txn_ops_max: NonZero<usize>) -> bool {
        self.writes() <= 1
            || self.kubernetes_objects() == 0 && self.non_kubernetes_writes_fit(txn_ops_max)
    }

    /// Whether the unfinished writes fit one transaction, apart from Kubernetes objects.
    pub fn non_kubernetes_writes_fit(&self, txn_ops_max: NonZero<usize>) -> bool {
        let others = self.writes() - self.kubernetes_objects();
        others <= txn_ops_max.get() as u64 && self.request_bytes <= TXN_BYTES_MAX
    }

    /// Starts at the first unfinished step.
    ///
    /// # Errors
    ///
    /// If the plan cannot be read.
    pub fn apply<'a>(
        &'a mut self,
        client: &'a Client,
        txn_ops_max: NonZero<usize>,
    ) -> Result<Rollback<'a>, RollbackError> {
        let (is_atomic, order) = (self.non_kubernetes_writes_fit(txn_ops_max), self.order);
        let (steps, txn_ops_max) = (self.all_steps()?, txn_ops_max.get());
        let mut rollback =
            Rollback { client, steps, order, read_position: 0, next: None, txn_ops_max, is_atomic };
        rollback.next = rollback.read_next_write()?;
        Ok(rollback)
    }
}

impl Rollback<'_> {
    /// Writes the next batch, or returns `None` after the last one.
    ///
    /// # Errors
    ///
    /// If a request fails. It is safe to apply the plan again, but not to continue with this value.
    pub async fn next(&mut self) -> Result<Option<RollbackBatch>, RollbackError> {
        // The caller has reported the previous batch, so a later run can skip it.
        self.steps.set_finished(self.read_position - u64::from(self.next.is_some()))?;
        if self.next.is_none() {
            return Ok(None);
        }
        let (mut pending, mut batch) = (vec![self.read_batch()?], RollbackBatch::default());
        while let Some(mut steps) = pending.pop() {
            match self.write(&mut steps, &mut batch).await {
                Ok(()) => {}
                Err(error) if steps.len() == 1 && is_permanent(&error) => {
                    batch.outcomes.push((steps.remove(0), KeyOutcome::Refused(error)));
                }
                Err(error) if steps.len() > 1 && self.is_atomic && is_too_large(&error) => {
                    return Err(RollbackError::NotAtomic(error));
                }
                // Halving adapts to a server with lower limits, and finds a key that it refuses.
                Err(error)
                    if steps.len() > 1
                        && !self.is_atomic
                        && (is_permanent(&error) || is_too_large(&error)) =>
                {
                    pending.extend([steps.split_off(steps.len() / 2), steps]);
                }
                Err(error) if error.reason() == Reason::PermissionDenied => {
                    steps.sort_by(|one, other| one.key.cmp(&other.key));
                    let [first, last] = [0, steps.len() - 1].map(|index| steps[index].key.clone());
                    return Err(RollbackError::Denied(first, last));
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(Some(batch))
    }

    fn read_batch(&mut self) -> Result<Vec<PlanStep>, RollbackError> {
        let (mut steps, mut bytes) = (Vec::new(), 0);
        while let Some(step) = self.next.take_if(|step| {
            let fits =
                steps.len() < self.txn_ops_max && bytes + step.request_bytes() <= TXN_BYTES_MAX;
            steps.is_empty() || fits && !step.is_kubernetes_object()
        }) {
            let is_alone = step.is_kubernetes_object();
            bytes += step.request_bytes();
            steps.push(step);
            self.next = self.read_next_write()?;
            if is_alone {
                break;
            }
        }
        Ok(steps)
    }

    /// The next unfinished write, in the order of the passes.
    fn read_next_write(&mut self) -> Result<Option<PlanStep>, RollbackError> {
        while self.read_position < self.order.end() {
            let (position, index) = (self.read_position, self.read_position % self.order.steps);
            if index == 0 {
                self.steps.rewind_to_steps()?;
            }
            let step: PlanStep = self.steps.next()?.ok_or(RollbackError::Damaged)?;
            self.read_position += 1;
            if position >= self.steps.finished
                && step.is_write()
                && self.order.position(index, step.pass()) == position
            {
                return Ok(Some(step));
            }
        }
        Ok(None)
    }

    /// Writes all unchanged keys in one transaction. Each failed attempt removes a changed key.
    async fn write(
        &self,
        steps: &mut Vec<PlanStep>,
        batch: &mut RollbackBatch,
    ) -> Result<(), Error> {
        while !steps.is_empty() {
            let response = self.client.txn(build_txn(steps)).await?;
            if response.succeeded {
                batch.revision = response.header.map(|header| header.revision);
                batch.outcomes.extend(steps.drain(..).map(|step| (step, KeyOutcome::Written)));
                break;
            }
            let (mut reads, mut index) = (response.responses.into_iter(), 0);
            let attempted = steps.len();
            while let Some(step) = steps.get(index) {
                if let Some(Response::ResponseRange(read)) = reads.next().and_then(|it| it.response)
                    && step.is_unchanged(read.kvs.first())
                {
                    index += 1;
                    continue;
                }
                let is_done = step
                    .is_at_target(self.client.get(Get::new(step.key.clone())).await?.kvs.first());
                let outcome = if is_done { KeyOutcome::AlreadyDone } else { KeyOutcome::Conflict };
                batch.outcomes.push((steps.remove(index), outcome));
            }
            if steps.len() == attempted {
                let message = "the server failed a comparison of unchanged keys".to_owned();
                return Err(Error::Transport { message });
            }
        }
        Ok(())
    }
}

fn build_txn(steps: &[PlanStep]) -> Txn {
    let conditions = steps.iter().map(|PlanStep { key, current, .. }| {
        Compare::mod_revision(
            key.clone(),
            Relation::Equal,
            current.as_ref().map_or(0, |it| it.mod_revision),
        )
    });
    let writes = steps.iter().map(|PlanStep { key, target, .. }| match target {
        Some(target) => Put::new(key.clone(), target.value.clone()).lease(target.lease).into(),
        None => Delete::new(key.clone()).into(),
    });
    let reads = steps.iter().map(|step| Get::new(step.key.clone()).keys_only().into());
    Txn::new().when(conditions).then(writes).otherwise(reads)
}

/// Whether the server will never accept a write, although it accepts others.
fn is_permanent(error: &Error) -> bool {
    matches!(error.reason(), Reason::LeaseNotFound | Reason::RequestTooLarge)
}

/// Whether a smaller transaction may succeed. gRPC reports a large message as exhaustion.
fn is_too_large(error: &Error) -> bool {
    matches!(error.reason(), Reason::RequestTooLarge | Reason::TooManyOperations)
        || matches!(
            error,
            Error::Refused { code: Code::ResourceExhausted, reason: Reason::Other, .. }
        )
}
