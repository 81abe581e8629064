//! Transactions: evaluate the comparisons, check the operations, execute them.

use std::cmp::Ordering;

use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{Compare, RangeRequest, RequestOp, ResponseHeader, TxnRequest};
use proto::mvccpb::KeyValue;
use proto::spliced::{Response, ResponseOp, TxnResponse};
use state::Refusal;

use super::range::range;
use super::{At, Keyspace, Model, header};

pub(super) fn write(model: &mut Model, request: &TxnRequest) -> Result<TxnResponse, Refusal> {
    let at = model.keyspace.at();
    let plan = Plan::of(&model.keyspace, request, at);
    plan.check(at, Some(model))?;
    let mut response = plan.run(model, at);
    response.header = header(model.keyspace.newest());
    Ok(response)
}

pub(super) fn read(
    keyspace: &Keyspace,
    request: &TxnRequest,
    at: At,
) -> Result<TxnResponse, Refusal> {
    let plan = Plan::of(keyspace, request, at);
    plan.check(at, None)?;
    let mut responses = Vec::new();
    for step in plan.steps {
        if let MemberOutput::Do(Request::RequestRange(request)) = step {
            responses.push(answer(Response::ResponseRange(range(keyspace, request, at)?)));
        }
    }
    Ok(TxnResponse { header: header(at.newest), succeeded: plan.succeeded, responses })
}

/// The operations that a transaction will execute. All comparisons use the state before it.
struct Plan<'a> {
    succeeded: bool,
    steps: Vec<MemberOutput<'a>>,
}

enum MemberOutput<'a> {
    Do(&'a Request),
    Nested(Plan<'a>),
}

impl<'a> Plan<'a> {
    fn of(keyspace: &Keyspace, txn: &'a TxnRequest, at: At) -> Self {
        let succeeded = txn.compare.iter().all(|one| holds(keyspace, one, at));
        let branch = if succeeded { &txn.success } else { &txn.failure };
        let step = |op: &'a RequestOp| match op.request.as_ref() {
            Some(Request::RequestTxn(txn)) => MemberOutput::Nested(Self::of(keyspace, txn, at)),
            Some(request) => MemberOutput::Do(request),
            None => unreachable!("clients send no empty operations"),
        };
        Self { succeeded, steps: branch.iter().map(step).collect() }
    }

    fn check(&self, at: At, model: Option<&Model>) -> Result<(), Refusal> {
        for step in &self.steps {
            match (step, model) {
                (MemberOutput::Nested(plan), _) => plan.check(at, model)?,
                (MemberOutput::Do(Request::RequestRange(range)), _) => check_range(range, at)?,
                (MemberOutput::Do(Request::RequestPut(put)), Some(model)) => {
                    model.check_lease(put)?;
                    model.check_kept(put)?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn run(&self, model: &mut Model, at: At) -> TxnResponse {
        let mut responses = Vec::new();
        for step in &self.steps {
            responses.push(answer(match step {
                MemberOutput::Nested(plan) => Response::ResponseTxn(plan.run(model, at)),
                MemberOutput::Do(Request::RequestPut(put)) => Response::ResponsePut(model.put(put)),
                MemberOutput::Do(Request::RequestDeleteRange(delete)) => {
                    Response::ResponseDeleteRange(model.delete_range(delete))
                }
                MemberOutput::Do(Request::RequestRange(request)) => {
                    let now = At { newest: model.keyspace.newest(), ..at };
                    let found = range(&model.keyspace, request, now);
                    Response::ResponseRange(found.expect("the revision was checked"))
                }
                MemberOutput::Do(Request::RequestTxn(_)) => {
                    unreachable!("nested transactions are plans")
                }
            }));
        }
        // As in etcd, only the outermost answer has a revision. `write` sets it.
        let header = Some(ResponseHeader::default());
        TxnResponse { header, succeeded: self.succeeded, responses }
    }
}

fn check_range(request: &RangeRequest, at: At) -> Result<(), Refusal> {
    match request.revision {
        0 => Ok(()),
        asked if asked > at.newest => Err(Refusal::Future),
        asked if asked < at.compacted => Err(Refusal::Compacted),
        _ => Ok(()),
    }
}

/// All keys in the interval must pass. If there is none, a record of zeros must pass, and a
/// comparison with a value fails.
fn holds(keyspace: &Keyspace, compare: &Compare, at: At) -> bool {
    let mut found = keyspace.living(&compare.key, &compare.range_end, at.newest).peekable();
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

fn answer(response: Response) -> ResponseOp {
    ResponseOp { response: Some(response) }
}
