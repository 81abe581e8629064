//! `etcdserverpb.KV`: keys and values.

use std::sync::Arc;
use std::time::Instant;

use futures_util::{StreamExt, stream};
use prost::Message;
use proto::NESTING_MAX;
use proto::etcdserverpb::request_op::Request as Operation;
use proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest,
};
use proto::spliced::{DeleteRangeResponse, PutResponse, RangeStreamResponse, TxnResponse};
use services::{Caller, Messages, PayloadKind, Unsent};
use state::{
    Command, Level, Outcome, Published, RangePiece, RangeRest, RangeStream, Refusal, StreamRefusal,
    Version, check, permit, read,
};
use tonic::Status;
use units::Revision;

use crate::activity::{received, sent};
use crate::attributes::Described;
use crate::error;
use crate::identify::Identity;
use crate::service::{Service, expect_outcome};
use crate::slow::Reading;

impl Service {
    /// Reads a range, or its beginning if its records have more than `bytes_max` bytes.
    pub(crate) async fn begin_range(
        &self,
        caller: &Caller,
        request: &RangeRequest,
        bytes_max: usize,
    ) -> Result<RangePiece, Status> {
        // The gate admits learners to every range, because it has not read the request.
        if !request.serializable {
            self.refuse_learner()?;
        }
        check::range(request).map_err(error::of_invalid)?;
        let _step = caller.traces.step("range", || request.attributes());
        let reading = Reading::begin(self.handle.metrics(), self.options.slow_read);
        let answer = self.read_range(caller, request, bytes_max).await;
        reading.end_range(request, &answer);
        let (mut response, rest) = answer?;
        self.complete(&mut response.header);
        self.activity.count(&request.key, request, &response);
        if let Some(rest) = &rest {
            self.activity.count_key(&request.key, || sent(rest.bytes()));
        }
        Ok((response, rest))
    }

    pub(crate) async fn range_stream(
        &self,
        caller: &Caller,
        request: RangeRequest,
    ) -> Result<Messages<RangeStreamResponse>, Status> {
        check::range(&request).map_err(error::of_invalid)?;
        let _step = caller.traces.step("range_streaming", || request.attributes());
        let range = RangeStream::new(request.clone(), self.options.request_bytes_max);
        let range = range.map_err(|refusal| match refusal {
            StreamRefusal::Filters => error::range_stream_filters(),
            StreamRefusal::Order => error::range_stream_sort(),
        })?;
        if !request.serializable {
            self.linearize().await?;
        }
        let identity = self.identify(caller).await?;
        permit_range(&self.handle.published(), &identity, &request).map_err(error::of_refusal)?;
        let key = request.key.clone();
        self.activity.count_key(&key, || received(request.encoded_len()));
        let (service, connection) = (self.clone(), Arc::clone(&caller.connection));
        // The first chunk fixes the revision of all chunks, and the client can delay it. So its
        // read checks the permission again.
        let mut unchecked = Some((identity, request));
        let chunks = stream::try_unfold((Some(range), None), move |(range, unsent)| {
            let (unchecked, key) = (unchecked.take(), key.clone());
            let (service, connection) = (service.clone(), Arc::clone(&connection));
            async move {
                // The former chunk counts until the client has room for the next one.
                drop(unsent);
                let _place = connection.budget.for_a_long_answer().await;
                let Some((chunk, rest)) = service.chunk(range, unchecked).await? else {
                    return Ok(None);
                };
                service.activity.count_key(&key, || sent(chunk.encoded_len()));
                let unsent = Unsent::new(&connection, PayloadKind::Answer, chunk.encoded_len());
                Ok(Some((chunk, (rest, unsent))))
            }
        });
        Ok(chunks.boxed())
    }

    pub(crate) async fn put(
        &self,
        caller: &Caller,
        request: PutRequest,
    ) -> Result<PutResponse, Status> {
        check::put(&request).map_err(error::of_invalid)?;
        let _step = caller.traces.step("put", || request.attributes());
        let kept = self.activity.keep(&request);
        let header = self.identify(caller).await?.header();
        let proposed = self.propose(Command { header, put: Some(request), ..Command::default() });
        let mut response = expect_outcome!(proposed.await?, Put);
        self.complete(&mut response.header);
        if let Some(request) = kept {
            self.activity.count(&request.key, &request, &response);
        }
        Ok(response)
    }

    pub(crate) async fn delete_range(
        &self,
        caller: &Caller,
        request: DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Status> {
        check::delete_range(&request).map_err(error::of_invalid)?;
        let _step = caller.traces.step("delete_range", || request.attributes());
        let kept = self.activity.keep(&request);
        if request.prev_kv && !request.range_end.is_empty() {
            let request = Some(Operation::RequestDeleteRange(request.clone()));
            let txn = TxnRequest { success: vec![RequestOp { request }], ..TxnRequest::default() };
            if self.may_answer_much(&txn) {
                Box::pin(self.refuse_large_answer(caller, &txn)).await?;
            }
        }
        let (header, delete_range) = (self.identify(caller).await?.header(), Some(request));
        let proposed = self.propose(Command { header, delete_range, ..Command::default() });
        let mut response = expect_outcome!(proposed.await?, DeleteRange);
        self.complete(&mut response.header);
        if let Some(request) = kept {
            self.activity.count(&request.key, &request, &response);
        }
        Ok(response)
    }

    pub(crate) async fn txn(
        &self,
        caller: &Caller,
        request: TxnRequest,
    ) -> Result<TxnResponse, Status> {
        // An embedded client's request is not decoded, and no member could decode its command.
        if is_nested_deeper(&request, NESTING_MAX) {
            return Err(error::too_many_operations());
        }
        check::txn(&request, self.options.txn_ops_max).map_err(error::of_invalid)?;
        let _step = caller.traces.step("txn", || request.attributes());
        let kept = self.activity.keep(&request);
        let mut response = if state::is_read_only(&request) {
            let reading = Reading::begin(self.handle.metrics(), self.options.slow_read);
            let answer = Box::pin(self.read_txn(caller, &request)).await;
            reading.end_txn(&request, &answer);
            answer?
        } else {
            if self.may_answer_much(&request) {
                Box::pin(self.refuse_large_answer(caller, &request)).await?;
            }
            let header = self.identify(caller).await?.header();
            let proposed =
                self.propose(Command { header, txn: Some(request), ..Command::default() });
            match proposed.await? {
                Outcome::Done if self.ignores_failed_ranges() => {
                    return Err(error::unanswered_ranges());
                }
                outcome => expect_outcome!(outcome, Txn),
            }
        };
        self.complete(&mut response.header);
        if let Some(request) = kept {
            self.activity.count_txn(&request, &response);
        }
        Ok(response)
    }

    pub(crate) async fn compact(
        &self,
        caller: &Caller,
        request: CompactionRequest,
    ) -> Result<CompactionResponse, Status> {
        let _step = caller.traces.step("compact", || request.attributes());
        let (revision, physical) = (Revision(request.revision), request.physical);
        let proposed = self.propose(Command { compaction: Some(request), ..Command::default() });
        let mut response = expect_outcome!(proposed.await?, Compact);
        if physical {
            self.wait_for_compaction(revision).await?;
        }
        self.complete(&mut response.header);
        Ok(response)
    }
}

impl Service {
    /// Reads a single key on the connection's thread, and a range of keys on a thread for blocking
    /// calls.
    async fn read_range(
        &self,
        caller: &Caller,
        request: &RangeRequest,
        bytes_max: usize,
    ) -> Result<RangePiece, Status> {
        if !request.serializable {
            self.linearize().await?;
        }
        let identity = self.identify(caller).await?;
        let read = move |state: &Published, request: &RangeRequest, identity: &Identity| {
            match permit_range(state, identity, request) {
                Ok(()) => RangeRest::begin(state, request, bytes_max, host::join_parallel),
                Err(refusal) => Ok(Err(refusal)),
            }
        };
        let budget = &caller.connection.budget;
        let (began, answer) = if request.range_end.is_empty() {
            budget.to_send(PayloadKind::Answer).await;
            (Instant::now(), self.glance(|state| read(state, request, &identity)))
        } else {
            let _place = budget.for_a_long_answer().await;
            let (began, request) = (Instant::now(), request.clone());
            // Boxed, because it would enlarge the future of every call.
            let read = Box::pin(self.read(move |state| read(state, &request, &identity)));
            (began, read.await)
        };
        self.handle.metrics().ranges[usize::from(answer.is_ok())].took(began.elapsed());
        answer
    }

    async fn read_txn(&self, caller: &Caller, request: &TxnRequest) -> Result<TxnResponse, Status> {
        if !state::is_serializable(request) {
            self.linearize().await?;
        }
        let (identity, request) = (self.identify(caller).await?, request.clone());
        let _place = caller.connection.budget.for_a_long_answer().await;
        let read = move |state: &Published| match permit::txn(state, identity.caller(), &request)?
            .and(identity.check_read(state))
        {
            Ok(()) => read::txn(state, &request),
            Err(refusal) => Ok(Err(refusal)),
        };
        self.read(read).await?.ok_or_else(error::answer_too_large)
    }

    fn ignores_failed_ranges(&self) -> bool {
        self.handle.peek(|state| writes_despite_ranges(state.level, state.cluster_version))
    }

    fn may_answer_much(&self, request: &TxnRequest) -> bool {
        self.handle.peek(|state| read::may_answer_much(state, request))
    }

    /// Refuses a transaction before it is proposed, if its answer would be too large.
    async fn refuse_large_answer(
        &self,
        caller: &Caller,
        request: &TxnRequest,
    ) -> Result<(), Status> {
        let is_too_large = async || {
            let (identity, request) = (self.identify(caller).await?, request.clone());
            // A caller without permission must not learn sizes. The state machine refuses it.
            let measure = move |state: &Published| {
                let is_permitted = permit::txn(state, identity.caller(), &request)?.is_ok();
                Ok(Ok(is_permitted && read::is_answer_too_large(state, &request)?))
            };
            self.read(measure).await
        };
        if !is_too_large().await? {
            return Ok(());
        }
        // This member may have been behind.
        self.linearize().await?;
        if is_too_large().await? { Err(error::answer_too_large()) } else { Ok(()) }
    }

    /// Waits until this member has removed the versions that were compacted.
    async fn wait_for_compaction(&self, revision: Revision) -> Result<(), Status> {
        let mut published = self.handle.watch_published();
        let done = published.wait_for(|state| state.snapshot.store().finished >= revision);
        tokio::select! {
            done = done => done.map(|_| ()).map_err(|_| error::stopped()),
            _ = self.handle.ended() => Err(error::stopped()),
        }
    }

    /// The next chunk of a range, and the rest of the range. Only the last chunk has a header.
    async fn chunk(
        &self,
        range: Option<RangeStream>,
        unchecked: Option<(Identity, RangeRequest)>,
    ) -> Result<Option<(RangeStreamResponse, Option<RangeStream>)>, Status> {
        let Some(mut range) = range else { return Ok(None) };
        let read = self.read(move |state| {
            if let Some((identity, request)) = &unchecked
                && let Err(refusal) = permit_range(state, identity, request)
            {
                return Ok(Err(refusal));
            }
            Ok(range.next(state)?.map(|chunk| (chunk, range)))
        });
        let (chunk, range) = read.await?;
        let Some(mut chunk) = chunk else { return Ok(None) };
        let is_last = chunk.header.is_some();
        if is_last {
            self.complete(&mut chunk.header);
        }
        let answer = RangeStreamResponse { range_response: Some(chunk) };
        Ok(Some((answer, (!is_last).then_some(range))))
    }
}

/// Whether a transaction contains more levels of transactions than this.
fn is_nested_deeper(txn: &TxnRequest, levels: usize) -> bool {
    txn.success.iter().chain(&txn.failure).any(|operation| match &operation.request {
        Some(Operation::RequestTxn(inner)) => levels == 0 || is_nested_deeper(inner, levels - 1),
        _ => false,
    })
}

fn permit_range(
    state: &Published,
    identity: &Identity,
    request: &RangeRequest,
) -> Result<(), Refusal> {
    permit::range(state, identity.caller(), request).and(identity.check_read(state))
}

/// Whether a transaction writes although one of its ranges fails, as in etcd 3.4 to 3.6. The open
/// version does not decide that, because it can be above the cluster's version.
fn writes_despite_ranges(level: Level, cluster_version: Option<Version>) -> bool {
    level == Level::FIRST && matches!(cluster_version, Some(Version { major: 3, minor: 4..=6, .. }))
}

#[cfg(test)]
mod tests {
    use super::{Level, Version, writes_despite_ranges};

    #[test]
    fn the_version_of_the_cluster_decides_whether_failed_ranges_are_ignored() {
        let version = |minor| Some(Version { major: 3, minor, patch: 0 });
        for (minor, expected) in [(0, false), (4, true), (6, true), (7, false)] {
            assert_eq!(writes_despite_ranges(Level::FIRST, version(minor)), expected, "{minor}");
        }
        assert!(!writes_despite_ranges(Level::FIRST, None));
        assert!(!writes_despite_ranges(Level::NEWEST, version(6)));
    }
}
