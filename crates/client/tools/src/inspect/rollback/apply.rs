//! Applies a rollback plan, in batches of conditional writes.
//!
//! A plan has one step for each key that differs from its earlier state. A step is written only if
//! its key has not changed since the plan was made. Each Kubernetes object is written in its own
//! transaction, because the API server expects a revision to change only one object.

use std::num::NonZero;

use client::{Client, Code, Compare, Delete, Error, Get, Put, Reason, Relation, Txn};
use proto::etcdserverpb::response_op::Response;

use super::RollbackError;
use super::file::PlanReader;
use super::order::WriteOrder;
use super::plan::{PlanStep, RollbackPlan};

/// The maximum size of a multi-key transaction: the default `--max-request-bytes`, minus a header.
const TXN_BYTES_MAX: u64 = (1536 - 1) << 10;

/// A rollback in progress. Call [`Self::next`] until it returns `None`.
pub struct Rollback<'a> {
    client: &'a Client,
    steps: PlanReader<'a>,
    order: WriteOrder,
    /// The position just after the last step that was read, as numbered by `order`.
    read_position: u64,
    /// The next write, which was read ahead and is not in a batch yet.
    next_write: Option<PlanStep>,
    txn_ops_max: usize,
    /// Whether a batch must not be split.
    is_atomic: bool,
}

/// The result of applying one batch of steps.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct RollbackBatch {
    /// What happened to each key.
    pub outcomes: Vec<(PlanStep, KeyOutcome)>,
    /// The revision of the last write, if there was one.
    pub revision: Option<i64>,
}

/// The outcome of one planned write.
#[derive(Debug)]
#[non_exhaustive]
pub enum KeyOutcome {
    /// The key was restored to its earlier state.
    Written,
    /// The key already had its earlier state, for example from an interrupted run.
    AlreadyDone,
    /// The key has changed since the plan was made, and was left alone.
    Conflict,
    /// The server rejected the write: its lease has expired, or it is too large for a transaction.
    Refused(Error),
}

impl RollbackPlan {
    /// Returns whether the remaining writes fit in one transaction.
    pub fn is_atomic(&self, txn_ops_max: NonZero<usize>) -> bool {
        self.writes() <= 1
            || self.kubernetes_objects() == 0 && self.non_kubernetes_writes_fit(txn_ops_max)
    }

    /// Returns whether the remaining writes, excluding Kubernetes objects, fit in one transaction.
    pub fn non_kubernetes_writes_fit(&self, txn_ops_max: NonZero<usize>) -> bool {
        let other_writes = self.writes() - self.kubernetes_objects();
        other_writes <= txn_ops_max.get() as u64 && self.request_bytes <= TXN_BYTES_MAX
    }

    /// Starts applying the plan at its first unfinished step.
    ///
    /// # Errors
    ///
    /// Fails if the plan cannot be read.
    pub fn apply<'a>(
        &'a mut self,
        client: &'a Client,
        txn_ops_max: NonZero<usize>,
    ) -> Result<Rollback<'a>, RollbackError> {
        let is_atomic = self.non_kubernetes_writes_fit(txn_ops_max);
        let order = self.order;
        let steps = self.all_steps()?;
        let txn_ops_max = txn_ops_max.get();
        let mut rollback = Rollback {
            client,
            steps,
            order,
            read_position: 0,
            next_write: None,
            txn_ops_max,
            is_atomic,
        };
        rollback.next_write = rollback.read_next_write()?;
        Ok(rollback)
    }
}

impl Rollback<'_> {
    /// Writes the next batch, or returns `None` after the last one.
    ///
    /// # Errors
    ///
    /// Fails if a request fails. It is then safe to apply the plan again, but this `Rollback` must
    /// not be used further.
    pub async fn next(&mut self) -> Result<Option<RollbackBatch>, RollbackError> {
        // The caller has reported the previous batch by now, so mark it as finished for later runs.
        self.steps
            .set_finished_position(self.read_position - u64::from(self.next_write.is_some()))?;
        if self.next_write.is_none() {
            return Ok(None);
        }
        let mut pending = vec![self.read_batch()?];
        let mut batch = RollbackBatch::default();
        while let Some(mut steps) = pending.pop() {
            match self.write(&mut steps, &mut batch).await {
                Ok(()) => {}
                Err(error) if steps.len() == 1 && is_permanent(&error) => {
                    batch.outcomes.push((steps.remove(0), KeyOutcome::Refused(error)));
                }
                Err(error) if steps.len() > 1 && self.is_atomic && is_too_large(&error) => {
                    return Err(RollbackError::NotAtomic(error));
                }
                // Splitting the batch adapts to a server with lower limits, and isolates a rejected
                // key.
                Err(error)
                    if steps.len() > 1
                        && !self.is_atomic
                        && (is_permanent(&error) || is_too_large(&error)) =>
                {
                    pending.extend([steps.split_off(steps.len() / 2), steps]);
                }
                Err(error) if error.reason() == Reason::PermissionDenied => {
                    steps.sort_by(|left, right| left.key.cmp(&right.key));
                    let [first, last] = [0, steps.len() - 1].map(|index| steps[index].key.clone());
                    return Err(RollbackError::Denied(first, last));
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(Some(batch))
    }

    /// Reads as many writes as fit in one transaction. A Kubernetes object gets its own batch.
    fn read_batch(&mut self) -> Result<Vec<PlanStep>, RollbackError> {
        let mut steps = Vec::new();
        let mut bytes = 0;
        while let Some(step) = self.next_write.take_if(|step| {
            let fits =
                steps.len() < self.txn_ops_max && bytes + step.request_bytes() <= TXN_BYTES_MAX;
            steps.is_empty() || fits && !step.is_kubernetes_object()
        }) {
            let needs_own_batch = step.is_kubernetes_object();
            bytes += step.request_bytes();
            steps.push(step);
            self.next_write = self.read_next_write()?;
            if needs_own_batch {
                break;
            }
        }
        Ok(steps)
    }

    /// Reads the next unfinished write. Steps are written in several passes (see [`WriteOrder`]),
    /// and each pass reads the whole plan again.
    fn read_next_write(&mut self) -> Result<Option<PlanStep>, RollbackError> {
        while self.read_position < self.order.end() {
            let position = self.read_position;
            let index = self.read_position % self.order.step_count;
            if index == 0 {
                self.steps.rewind_to_steps()?;
            }
            let step: PlanStep = self.steps.next()?.ok_or(RollbackError::Damaged)?;
            self.read_position += 1;
            if position >= self.steps.finished_position
                && step.is_write()
                && self.order.position(index, step.pass()) == position
            {
                return Ok(Some(step));
            }
        }
        Ok(None)
    }

    /// Writes `steps` in one transaction, on the condition that none of their keys has changed. If
    /// the condition fails, this drops the changed keys and retries with the rest.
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
            let mut reads = response.responses.into_iter();
            let mut index = 0;
            let attempted = steps.len();
            while let Some(step) = steps.get(index) {
                if let Some(Response::ResponseRange(read)) = reads.next().and_then(|op| op.response)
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
            current.as_ref().map_or(0, |record| record.mod_revision),
        )
    });
    let writes = steps.iter().map(|PlanStep { key, target, .. }| match target {
        Some(target) => Put::new(key.clone(), target.value.clone()).lease(target.lease).into(),
        None => Delete::new(key.clone()).into(),
    });
    let reads = steps.iter().map(|step| Get::new(step.key.clone()).keys_only().into());
    Txn::new().when(conditions).then(writes).otherwise(reads)
}

/// Returns whether `error` is specific to one write, and would recur on every retry.
fn is_permanent(error: &Error) -> bool {
    matches!(error.reason(), Reason::LeaseNotFound | Reason::RequestTooLarge)
}

/// Returns whether a smaller transaction may succeed. gRPC reports an oversized message as
/// `ResourceExhausted`.
fn is_too_large(error: &Error) -> bool {
    matches!(error.reason(), Reason::RequestTooLarge | Reason::TooManyOperations)
        || matches!(
            error,
            Error::Refused { code: Code::ResourceExhausted, reason: Reason::Other, .. }
        )
}
