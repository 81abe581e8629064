//! Transactions in the reference model: evaluates the comparisons, validates the chosen operations,
//! and executes them.

use std::cmp::Ordering;

use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{Compare, RangeRequest, RequestOp, ResponseHeader, TxnRequest};
use proto::mvccpb::KeyValue;
use proto::spliced::{Response, ResponseOp, TxnResponse};
use state::Refusal;

use super::range::range;
use super::{Keyspace, Model, RevisionRange, header};

pub(super) fn write(model: &mut Model, request: &TxnRequest) -> Result<TxnResponse, Refusal> {
    let at = model.keyspace.revisions();
    let plan = Plan::new(&model.keyspace, request, at);
    plan.check(at, Some(model))?;
    let mut response = plan.run(model, at);
    response.header = header(model.keyspace.newest());
    Ok(response)
}

pub(super) fn read(
    keyspace: &Keyspace,
    request: &TxnRequest,
    at: RevisionRange,
) -> Result<TxnResponse, Refusal> {
    let plan = Plan::new(keyspace, request, at);
    plan.check(at, None)?;
    let mut responses = Vec::new();
    for step in plan.steps {
        if let PlanStep::Op(Request::RequestRange(request)) = step {
            responses.push(response_op(Response::ResponseRange(range(keyspace, request, at)?)));
        }
    }
    Ok(TxnResponse { header: header(at.newest), succeeded: plan.succeeded, responses })
}

/// The operations that a transaction will execute. All comparisons use the state before it.
struct Plan<'a> {
    succeeded: bool,
    steps: Vec<PlanStep<'a>>,
}

enum PlanStep<'a> {
    Op(&'a Request),
    Nested(Plan<'a>),
}

impl<'a> Plan<'a> {
    fn new(keyspace: &Keyspace, txn: &'a TxnRequest, at: RevisionRange) -> Self {
        let succeeded = txn.compare.iter().all(|one| evaluate(keyspace, one, at));
        let branch = if succeeded { &txn.success } else { &txn.failure };
        let step = |op: &'a RequestOp| match op.request.as_ref() {
            Some(Request::RequestTxn(txn)) => PlanStep::Nested(Self::new(keyspace, txn, at)),
            Some(request) => PlanStep::Op(request),
            None => unreachable!("clients send no empty operations"),
        };
        Self { succeeded, steps: branch.iter().map(step).collect() }
    }

    fn check(&self, at: RevisionRange, model: Option<&Model>) -> Result<(), Refusal> {
        for step in &self.steps {
            match (step, model) {
                (PlanStep::Nested(plan), _) => plan.check(at, model)?,
                (PlanStep::Op(Request::RequestRange(range)), _) => check_range(range, at)?,
                (PlanStep::Op(Request::RequestPut(put)), Some(model)) => {
                    model.check_lease(put)?;
                    model.check_key_exists(put)?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn run(&self, model: &mut Model, at: RevisionRange) -> TxnResponse {
        let mut responses = Vec::new();
        for step in &self.steps {
            responses.push(response_op(match step {
                PlanStep::Nested(plan) => Response::ResponseTxn(plan.run(model, at)),
                PlanStep::Op(Request::RequestPut(put)) => Response::ResponsePut(model.put(put)),
                PlanStep::Op(Request::RequestDeleteRange(delete)) => {
                    Response::ResponseDeleteRange(model.delete_range(delete))
                }
                PlanStep::Op(Request::RequestRange(request)) => {
                    let now = RevisionRange { newest: model.keyspace.newest(), ..at };
                    let found = range(&model.keyspace, request, now);
                    Response::ResponseRange(found.expect("the revision was checked"))
                }
                PlanStep::Op(Request::RequestTxn(_)) => {
                    unreachable!("nested transactions are plans")
                }
            }));
        }
        // As in etcd, only the outermost response has a revision. `write` sets it.
        let header = Some(ResponseHeader::default());
        TxnResponse { header, succeeded: self.succeeded, responses }
    }
}

fn check_range(request: &RangeRequest, at: RevisionRange) -> Result<(), Refusal> {
    match request.revision {
        0 => Ok(()),
        requested if requested > at.newest => Err(Refusal::Future),
        requested if requested < at.compacted => Err(Refusal::Compacted),
        _ => Ok(()),
    }
}

/// Evaluates a comparison. All keys in its range must pass. If there are none, it is evaluated on
/// an all-zero record, except that a value comparison fails.
fn evaluate(keyspace: &Keyspace, compare: &Compare, at: RevisionRange) -> bool {
    let mut found = keyspace.live_records(&compare.key, &compare.range_end, at.newest).peekable();
    if found.peek().is_none() {
        return compare.target() != CompareTarget::Value && passes(compare, &KeyValue::default());
    }
    found.all(|record| passes(compare, record))
}

fn passes(compare: &Compare, record: &KeyValue) -> bool {
    let order = match &compare.target_union {
        Some(TargetUnion::Version(version)) => record.version.cmp(version),
        Some(TargetUnion::CreateRevision(create)) => record.create_revision.cmp(create),
        Some(TargetUnion::ModRevision(modified)) => record.mod_revision.cmp(modified),
        Some(TargetUnion::Value(value)) => record.value.cmp(value),
        Some(TargetUnion::Lease(lease)) => record.lease.cmp(lease),
        None => unreachable!("clients send comparisons with a target"),
    };
    match compare.result() {
        CompareResult::Equal => order == Ordering::Equal,
        CompareResult::Greater => order == Ordering::Greater,
        CompareResult::Less => order == Ordering::Less,
        CompareResult::NotEqual => order != Ordering::Equal,
    }
}

fn response_op(response: Response) -> ResponseOp {
    ResponseOp { response: Some(response) }
}
