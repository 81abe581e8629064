//! The `etcdserverpb.KV` service: ranges, puts, deletes, transactions and compaction.
//!
//! Reads run on [`Published`], an immutable view of the applied state. They wait in a fair queue,
//! in which a [`ClientFlow`] identifies the client. Writes are proposed through Raft, and the state
//! machine returns each result as a [`Outcome`].
//!
//! Before a large response is built, its memory is reserved from the member's budget as a
//! [`Grant`]. For a write, this requires measuring the response in advance, unless it is expected
//! to be small (see `write_responses.rs`).

use std::sync::Arc;
use std::time::Instant;

use budget::{Grant, Purpose};
use futures_util::{StreamExt, stream};
use lifecycle::Requirements;
use prost::Message;
use proto::Method;
use proto::NESTING_MAX;
use proto::etcdserverpb::range_request::SortTarget;
use proto::etcdserverpb::request_op::Request as Operation;
use proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest,
};
use proto::spliced::{
    DeleteRangeResponse, PutResponse, RangeResponse, RangeStreamResponse, TxnResponse,
};
use scheduler::fair::ClientFlow;
use services::{Caller, Messages, PayloadKind, Unsent};
use state::read::ReadBudget;
use state::{
    ChunkedRange, Command, Level, Outcome, Published, RESPONSE_BYTES_MAX, RangeFragment,
    RangeRemainder, Refusal, StreamRefusal, Version, check, permit, read,
};
use tokio::task::JoinSet;
use tonic::Status;
use units::{Revision, injected_bug};

use crate::admission::diversion::client_retries;
use crate::error;
use crate::shared::fair_scheduling::{LOW_MEMORY_READ_BYTES, ReadMemoryProfile};
use crate::shared::identify::UserIdentity;
use crate::shared::{ApiContext, expect_outcome};
use crate::telemetry::activity::{received, sent};
use crate::telemetry::attributes::SpanAttributes;
use crate::telemetry::slow::ReadTimer;

/// The state of a `RangeStream` call that has chunks left to read.
struct RangeStreamState {
    range: ChunkedRange,
    flow: ClientFlow,
    /// The user and the request. They are kept until the first chunk is read, because that read
    /// checks the user's permission again.
    pending_check: Option<(UserIdentity, RangeRequest)>,
    /// The memory grant for sorted records that have not been sent yet.
    sort_memory: Grant,
}

/// Handles the RPCs of the `KV` service.
#[derive(Clone)]
pub(crate) struct KvService {
    pub(crate) shared: ApiContext,
}

impl KvService {
    /// Reads a range. If the range is large, returns its first records and a cursor for the rest.
    pub(crate) async fn begin_range(
        &self,
        caller: &Caller,
        request: &RangeRequest,
    ) -> Result<RangeFragment, Status> {
        // Learners serve only serializable ranges. The general check for learners
        // (`admission/gate.rs`) cannot enforce this, because it runs before the request is decoded.
        if !request.serializable {
            self.shared.require(Requirements::VOTER)?;
        }
        check::range(request).map_err(error::from_invalid_request)?;
        let _span = caller.traces.step("range", || request.attributes());
        let timer = ReadTimer::start(self.shared.handle.metrics(), self.shared.options.slow_read);
        let result = self.read_range(caller, request).await;
        timer.finish_range(request, &result);
        let (mut response, remainder) = result?;
        self.shared.fill_header(&mut response.header);
        self.shared.activity.count_operation(&request.key, request, &response);
        if let Some(remainder) = &remainder {
            self.shared.activity.count_key(&request.key, || sent(remainder.bytes()));
        }
        Ok((response, remainder))
    }

    pub(crate) async fn range_stream(
        &self,
        caller: &Caller,
        request: RangeRequest,
    ) -> Result<Messages<RangeStreamResponse>, Status> {
        check::range(&request).map_err(error::from_invalid_request)?;
        let _span = caller.traces.step("range_streaming", || request.attributes());
        let range = ChunkedRange::new(request.clone(), self.shared.options.request_bytes_max);
        let range = range.map_err(|refusal| match refusal {
            StreamRefusal::Filters => error::range_stream_filters(),
            StreamRefusal::Order => error::range_stream_sort(),
        })?;
        match (request.serializable, client_retries(Method::KvRangeStream, caller)) {
            (true, _) => {}
            (false, true) => self.shared.linearize_or_divert(caller).await?,
            (false, false) => self.shared.linearize().await?,
        }
        let identity = self.shared.identify(caller).await?;
        check_range_permission(&self.shared.keyspace.published(), &identity, &request)
            .map_err(error::from_refusal)?;
        let key = request.key.clone();
        self.shared.activity.count_key(&key, || received(request.encoded_len()));
        let service = self.clone();
        let connection = Arc::clone(&caller.connection);
        // All chunks are read at the revision of the first one, and the client can delay that first
        // read. The permission may be revoked meanwhile, so the first read checks it again.
        let flow = self.shared.queues.flow(caller, identity.user());
        let pending_check = Some((identity, request));
        let sort_memory = Grant::default();
        let chunks = Some(RangeStreamState { range, flow, pending_check, sort_memory });
        let chunks = stream::try_unfold((chunks, None), move |(chunks, unsent)| {
            let service = service.clone();
            let connection = Arc::clone(&connection);
            let key = key.clone();
            async move {
                // The previous chunk counts against the connection's limit on unsent bytes until
                // the client is ready for the next one.
                drop(unsent);
                // Read in a separate task, so that a client that stops polling cannot hold on to a
                // read permit. Dropping the `JoinSet` aborts the task.
                let mut task = JoinSet::new();
                task.spawn(async move {
                    let _permit = connection.budget.for_a_long_answer().await;
                    service.next_chunk(chunks).await.map(|chunk| {
                        let (chunk, remainder) = chunk?;
                        let bytes = chunk.encoded_len();
                        service.shared.activity.count_key(&key, || sent(bytes));
                        Some((
                            chunk,
                            (remainder, Unsent::new(&connection, PayloadKind::Range, bytes)),
                        ))
                    })
                });
                task.join_next().await.and_then(Result::ok).unwrap_or_else(|| Err(error::stopped()))
            }
        });
        Ok(chunks.boxed())
    }

    pub(crate) async fn put(
        &self,
        caller: &Caller,
        request: PutRequest,
    ) -> Result<PutResponse, Status> {
        check::put(&request).map_err(error::from_invalid_request)?;
        let _span = caller.traces.step("put", || request.attributes());
        let recorded_request = self.shared.activity.clone_if_recording(&request);
        let unmeasured = self.try_unmeasured_put(&request);
        let _grant = if unmeasured.is_none() {
            let put = Operation::RequestPut(request.clone());
            Box::pin(self.reserve_prev_kv(caller, put))
                .await
                .map(|reservation| Some(Box::new(reservation)))?
        } else {
            None
        };
        let header = self.shared.identify(caller).await?.header();
        let proposed = self
            .shared
            .propose_fairly(caller, Command { header, put: Some(request), ..Command::default() });
        let mut response = expect_outcome!(proposed.await?, Put);
        // A deliberate bug for fault-injection builds: make the client retry an applied write.
        if injected_bug!(ApiRepeatsWrite) && self.shared.header().revision % 16 == 0 {
            return Err(error::diverted());
        }
        self.shared.fill_header(&mut response.header);
        if let Some(request) = recorded_request {
            self.shared.activity.count_operation(&request.key, &request, &response);
        }
        Ok(response)
    }

    pub(crate) async fn delete_range(
        &self,
        caller: &Caller,
        request: DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Status> {
        check::delete_range(&request).map_err(error::from_invalid_request)?;
        let _span = caller.traces.step("delete_range", || request.attributes());
        let recorded_request = self.shared.activity.clone_if_recording(&request);
        let _grant = if request.prev_kv {
            let delete = Operation::RequestDeleteRange(request.clone());
            Some(Box::pin(self.reserve_prev_kv(caller, delete)).await?)
        } else {
            None
        };
        let header = self.shared.identify(caller).await?.header();
        let delete_range = Some(request);
        let proposed = self
            .shared
            .propose_fairly(caller, Command { header, delete_range, ..Command::default() });
        let mut response = expect_outcome!(proposed.await?, DeleteRange);
        self.shared.fill_header(&mut response.header);
        if let Some(request) = recorded_request {
            self.shared.activity.count_operation(&request.key, &request, &response);
        }
        Ok(response)
    }

    pub(crate) async fn txn(
        &self,
        caller: &Caller,
        request: TxnRequest,
    ) -> Result<TxnResponse, Status> {
        // An embedded client's request bypasses the decoder's nesting limit. Check the limit here,
        // or no member could decode the command.
        if is_nested_deeper(&request, NESTING_MAX) {
            return Err(error::too_many_operations());
        }
        check::txn(&request, self.shared.options.txn_ops_max)
            .map_err(error::from_invalid_request)?;
        let _span = caller.traces.step("txn", || request.attributes());
        let recorded_request = self.shared.activity.clone_if_recording(&request);
        let mut response = if state::is_read_only(&request) {
            let timer =
                ReadTimer::start(self.shared.handle.metrics(), self.shared.options.slow_read);
            let result = Box::pin(self.read_txn(caller, &request)).await;
            timer.finish_txn(&request, &result);
            result?
        } else {
            let unmeasured = self.try_unmeasured_txn(&request);
            let _grant = if unmeasured.is_none() {
                Some(Box::pin(self.reserve_response(caller, &request)).await?)
            } else {
                None
            };
            let header = self.shared.identify(caller).await?.header();
            let proposed = self.shared.propose_fairly(
                caller,
                Command { header, txn: Some(request), ..Command::default() },
            );
            match proposed.await? {
                // `Done` means that the transaction was applied, but has no response.
                Outcome::Done if self.applies_txn_despite_failed_range() => {
                    return Err(error::txn_response_missing());
                }
                outcome => expect_outcome!(outcome, Txn),
            }
        };
        self.shared.fill_header(&mut response.header);
        if let Some(request) = recorded_request {
            self.shared.activity.count_txn(&request, &response);
        }
        Ok(response)
    }

    pub(crate) async fn compact(
        &self,
        caller: &Caller,
        request: CompactionRequest,
    ) -> Result<CompactionResponse, Status> {
        let _span = caller.traces.step("compact", || request.attributes());
        let revision = Revision(request.revision);
        let physical = request.physical;
        let proposed = self
            .shared
            .propose_fairly(caller, Command { compaction: Some(request), ..Command::default() });
        let mut response = expect_outcome!(proposed.await?, Compact);
        if physical {
            self.wait_for_compaction(revision).await?;
        }
        self.shared.fill_header(&mut response.header);
        Ok(response)
    }

    /// Reads a single key on the connection's thread, or a key range on the blocking thread pool.
    async fn read_range(
        &self,
        caller: &Caller,
        request: &RangeRequest,
    ) -> Result<RangeFragment, Status> {
        if !request.serializable && !injected_bug!(ApiReadsLocally) {
            self.shared.linearize_or_divert(caller).await?;
        }
        let identity = self.shared.identify(caller).await?;
        let budget = &caller.connection.budget;
        // The slow paths are boxed, because they would enlarge the future of every call.
        let (start, result) = if request.range_end.is_empty() {
            // Wait until the connection is below its limit on unsent response bytes.
            budget.to_send(PayloadKind::Answer).await;
            let start = Instant::now();
            let bytes = match self.read_key(request, &identity) {
                Ok(response) if !self.has_memory_for(&response) => response.kvs.encoded_len(),
                result => {
                    return self.record_latency(start, result.map(|response| (response, None)));
                }
            };
            let result = Box::pin(self.read_key_after_reserving(request, &identity, bytes)).await;
            (start, result.map(|response| (response, None)))
        } else {
            // A connection may run only a limited number of multi-key reads at once.
            let _permit = budget.for_a_long_answer().await;
            (Instant::now(), Box::pin(self.read_key_range(caller, request.clone(), identity)).await)
        };
        self.record_latency(start, result)
    }

    fn record_latency<T>(&self, start: Instant, result: Result<T, Status>) -> Result<T, Status> {
        self.shared.handle.metrics().ranges[usize::from(result.is_ok())].took(start.elapsed());
        result
    }

    fn read_key(
        &self,
        request: &RangeRequest,
        identity: &UserIdentity,
    ) -> Result<RangeResponse, Status> {
        self.shared.read_inline(|state| match check_range_permission(state, identity, request) {
            Ok(()) => read::range(state, request),
            Err(refusal) => Ok(Err(refusal)),
        })
    }

    /// Returns whether the member's memory budget has enough free memory for this response now.
    /// This reserves nothing; the response is charged to the connection later.
    fn has_memory_for(&self, response: &RangeResponse) -> bool {
        let bytes = response.kvs.encoded_len();
        bytes <= LOW_MEMORY_READ_BYTES
            || self.shared.handle.memory().try_take(Purpose::Answer, bytes).is_ok()
    }

    /// Waits until the memory budget can fit `bytes`, and then reads the key.
    async fn read_key_after_reserving(
        &self,
        request: &RangeRequest,
        identity: &UserIdentity,
        bytes: usize,
    ) -> Result<RangeResponse, Status> {
        let _grant = self.shared.reserve_memory(Purpose::Answer, bytes).await?;
        self.read_key(request, identity)
    }

    async fn read_key_range(
        &self,
        caller: &Caller,
        request: RangeRequest,
        identity: UserIdentity,
    ) -> Result<RangeFragment, Status> {
        let flow = self.shared.queues.flow(caller, identity.user());
        let profile =
            if is_sorted(&request) { ReadMemoryProfile::SORTED } else { ReadMemoryProfile::RANGE };
        let read = move |state: &Published, read_budget: ReadBudget| match check_range_permission(
            state, &identity, &request,
        ) {
            Ok(()) => {
                RangeRemainder::start_within(state, &request, read_budget, host::join_parallel)
            }
            Err(refusal) => Ok(Err(refusal)),
        };
        Ok(self.shared.read_with_growing_budget(flow, profile, read).await?.0)
    }

    async fn read_txn(&self, caller: &Caller, request: &TxnRequest) -> Result<TxnResponse, Status> {
        if !state::is_serializable(request) {
            self.shared.linearize_or_divert(caller).await?;
        }
        let identity = self.shared.identify(caller).await?;
        let request = request.clone();
        let _permit = caller.connection.budget.for_a_long_answer().await;
        let flow = self.shared.queues.flow(caller, identity.user());
        let read = move |state: &Published, read_budget: ReadBudget| {
            let permitted = permit::txn(state, identity.caller(), &request)?;
            if let Err(refusal) = permitted {
                return Ok(Err(refusal));
            }
            // Once the read budget has reached the response size limit, a retry with a larger
            // budget cannot help.
            let is_final = read_budget.bytes >= RESPONSE_BYTES_MAX;
            let response = read::txn_within(state, &request, read_budget)?;
            Ok(response.map(|response| (is_final || response.is_some()).then_some(response)))
        };
        let (response, _) = self
            .shared
            .read_with_growing_budget(flow, ReadMemoryProfile::TRANSACTION, read)
            .await?;
        response.ok_or_else(error::response_too_large)
    }

    /// Evaluates [`writes_despite_failed_ranges`] for the cluster's current state.
    fn applies_txn_despite_failed_range(&self) -> bool {
        self.shared
            .handle
            .cluster()
            .peek(|state| writes_despite_failed_ranges(state.level, state.cluster_version))
    }

    /// Waits until this member has physically removed the key versions compacted at `revision`.
    async fn wait_for_compaction(&self, revision: Revision) -> Result<(), Status> {
        let _compaction_guard = self.shared.handle.pace().await_compaction();
        let mut published = self.shared.keyspace.watch_published();
        let done = published.wait_for(|state| state.snapshot.store().finished >= revision);
        tokio::select! {
            done = done => done.map(|_| ()).map_err(|_| error::stopped()),
            _ = self.shared.handle.stopped() => Err(error::stopped()),
        }
    }

    /// Reads the next chunk of a range, and returns it with the state for the remaining chunks.
    /// Only the last chunk has a header.
    async fn next_chunk(
        &self,
        stream_state: Option<RangeStreamState>,
    ) -> Result<Option<(RangeStreamResponse, Option<RangeStreamState>)>, Status> {
        let Some(RangeStreamState { mut range, flow, mut pending_check, mut sort_memory }) =
            stream_state
        else {
            return Ok(None);
        };
        if let Some((identity, request)) = pending_check.take_if(|(_, request)| is_sorted(request))
        {
            let unsorted = range;
            let sort =
                move |state: &Published, read_budget: ReadBudget| match check_range_permission(
                    state, &identity, &request,
                ) {
                    Ok(()) => unsorted.sorted_within(state, read_budget),
                    Err(refusal) => Ok(Err(refusal)),
                };
            (range, sort_memory) =
                self.shared.read_with_growing_budget(flow, ReadMemoryProfile::SORTED, sort).await?;
            sort_memory.resize(range.sorted_bytes());
        }
        let read = self.shared.read_short(flow, move |state, bytes_max| {
            if let Some((identity, request)) = &pending_check
                && let Err(refusal) = check_range_permission(state, identity, request)
            {
                return Ok(Err(refusal));
            }
            Ok(range.next_within(state, bytes_max)?.map(|chunk| (chunk, range)))
        });
        let ((chunk, range), _) = read.await?;
        let Some(mut chunk) = chunk else { return Ok(None) };
        let is_last = chunk.header.is_some();
        if is_last {
            self.shared.fill_header(&mut chunk.header);
        }
        let response = RangeStreamResponse { range_response: Some(chunk) };
        let remainder = RangeStreamState { range, flow, pending_check: None, sort_memory };
        Ok(Some((response, (!is_last).then_some(remainder))))
    }
}

/// Returns whether a transaction contains more than `levels` levels of nested transactions.
fn is_nested_deeper(txn: &TxnRequest, levels: usize) -> bool {
    txn.success.iter().chain(&txn.failure).any(|operation| match &operation.request {
        Some(Operation::RequestTxn(inner)) => levels == 0 || is_nested_deeper(inner, levels - 1),
        _ => false,
    })
}

/// Returns whether a range returns records sorted by a field other than the key.
fn is_sorted(request: &RangeRequest) -> bool {
    request.sort_target != i32::from(SortTarget::Key) && !request.count_only
}

fn check_range_permission(
    state: &Published,
    identity: &UserIdentity,
    request: &RangeRequest,
) -> Result<(), Refusal> {
    permit::range(state, identity.caller(), request)
}

/// Returns whether a transaction's writes are applied even if one of its ranges fails, as in etcd
/// 3.4 to 3.6.
///
/// etcdd copies this behavior only at the first command level, which every cluster with etcd
/// members uses. The result depends on the current cluster version, not on the possibly higher etcd
/// version that is allowed to join.
fn writes_despite_failed_ranges(level: Level, cluster_version: Option<Version>) -> bool {
    level == Level::FIRST && matches!(cluster_version, Some(Version { major: 3, minor: 4..=6, .. }))
}

#[cfg(test)]
mod tests {
    use super::{Level, Version, writes_despite_failed_ranges};

    #[test]
    fn the_version_of_the_cluster_decides_whether_failed_ranges_are_ignored() {
        let version = |minor| Some(Version { major: 3, minor, patch: 0 });
        for (minor, expected) in [(0, false), (4, true), (6, true), (7, false)] {
            assert_eq!(
                writes_despite_failed_ranges(Level::FIRST, version(minor)),
                expected,
                "{minor}"
            );
        }
        assert!(!writes_despite_failed_ranges(Level::FIRST, None));
        assert!(!writes_despite_failed_ranges(Level::NEWEST, version(6)));
    }
}
