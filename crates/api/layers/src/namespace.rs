//! A proxy layer that confines clients to the keys under one prefix, like etcd's `grpc-proxy
//! --namespace`. It wraps another implementation of the API, called the upstream.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use proto::etcdserverpb::downgrade_request::DowngradeAction;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::historypb::{TimesRequest, TimesResponse};
use proto::limits::{LimitChange, LimitList};
use proto::mvccpb::KeyValue;
use proto::{Reason, etcdserverpb as pb, inspectpb, limitspb, v3electionpb as elect, v3lockpb};
use services::{
    Caller, Election, History, Inspect, Kv, Lease, Limits, Lock, Maintenance, Messages, Services,
    Status, Watch, async_trait, status,
};

use crate::keys::{KeyRange, LOWEST_KEY};

/// Adds `prefix` to every key in a request, and strips it from every key in a response. This covers
/// ranges, transactions, watches, the keys attached to leases, locks, elections, `Inspect`, and
/// prefix quotas.
///
/// As in etcd, all namespaces share everything else: revisions and compaction, leases, users with
/// their roles and limits, members, and maintenance. So revoking a lease deletes its keys in all
/// namespaces, permissions and errors show keys with their prefix, and a snapshot contains all
/// keys.
#[must_use]
pub fn namespace(mut services: Services, prefix: Bytes) -> Services {
    if !prefix.is_empty() {
        let prefix = KeyPrefix(KeyRange::with_prefix(&prefix));
        let layer = Arc::new(NamespaceLayer { upstream: services.clone(), prefix });
        services.kv = layer.clone();
        services.watch = layer.clone();
        services.lease = layer.clone();
        services.lock = layer.clone();
        services.election = layer.clone();
        services.maintenance = layer.clone();
        services.limits = layer.clone();
        services.history = layer.clone();
        services.inspect = layer;
    }
    services
}

struct NamespaceLayer {
    upstream: Services,
    prefix: KeyPrefix,
}

/// A key prefix, stored as the range of all keys that start with it. The prefix itself is not a key
/// of the namespace, because it would map to the empty key.
#[derive(Clone)]
pub(crate) struct KeyPrefix(pub(crate) KeyRange);

impl KeyPrefix {
    /// Prepends the prefix to `name`, which may be empty.
    pub(crate) fn add(&self, name: &mut Bytes) {
        *name = [&self.0.key[..], &name[..]].concat().into();
    }

    /// Prepends the prefix to `key`. An empty key is rejected here, because the upstream cannot
    /// detect it once it has a prefix.
    fn add_to_key(&self, key: &mut Bytes) -> Result<(), Status> {
        if key.is_empty() {
            return Err(status(Reason::EmptyKey));
        }
        self.add(key);
        Ok(())
    }

    pub(crate) fn add_to_range(&self, key: &mut Bytes, end: &mut Bytes) -> Result<(), Status> {
        self.add_to_range_end(end);
        self.add_to_key(key)
    }

    /// Prepends the prefix to a range end. `\0`, which means "no upper bound", becomes the end of
    /// the namespace. An empty range end, which selects a single key, stays empty.
    fn add_to_range_end(&self, end: &mut Bytes) {
        if end[..] == [0] {
            *end = self.0.end.clone();
        } else if !end.is_empty() {
            self.add(end);
        }
    }

    fn add_to_txn(&self, txn: &mut pb::TxnRequest) -> Result<(), Status> {
        for compare in &mut txn.compare {
            // etcd's proxy accepts an empty key in a comparison, and the backup tool relies on that
            // to detect a namespace.
            self.add(&mut compare.key);
            self.add_to_range_end(&mut compare.range_end);
        }
        for operation in txn.success.iter_mut().chain(&mut txn.failure) {
            match &mut operation.request {
                Some(Request::RequestRange(range)) => {
                    self.add_to_range(&mut range.key, &mut range.range_end)?;
                }
                Some(Request::RequestPut(put)) => self.add_to_key(&mut put.key)?,
                Some(Request::RequestDeleteRange(delete)) => {
                    self.add_to_range(&mut delete.key, &mut delete.range_end)?;
                }
                Some(Request::RequestTxn(nested)) => self.add_to_txn(nested)?,
                None => {}
            }
        }
        Ok(())
    }

    fn add_to_leader_key(&self, leader: Option<&mut elect::LeaderKey>) -> Result<(), Status> {
        leader.map_or(Ok(()), |leader| {
            self.add(&mut leader.name);
            self.add_to_key(&mut leader.key)
        })
    }

    fn add_to_limit(&self, change: &mut LimitChange) {
        match change {
            LimitChange::SetQuota(quota) => self.add(&mut quota.prefix),
            LimitChange::DeleteQuota(prefix) => self.add(prefix),
            _ => {}
        }
    }

    /// Drops the quotas that are outside the namespace, and strips the prefix from the others.
    fn remove_from_limits(&self, list: &mut LimitList) -> Result<(), Status> {
        list.quotas.retain(|quota| self.stripped(&quota.prefix).is_some());
        list.quotas.iter_mut().try_for_each(|quota| self.remove(&mut quota.prefix))
    }

    /// Returns `key` without the prefix, or `None` if it does not start with the prefix.
    pub(crate) fn stripped(&self, key: &Bytes) -> Option<Bytes> {
        key.starts_with(&self.0.key).then(|| key.slice(self.0.key.len()..))
    }

    fn remove(&self, key: &mut Bytes) -> Result<(), Status> {
        let outside_error = || Status::internal("the cluster has sent a key outside the namespace");
        *key = self.stripped(key).ok_or_else(outside_error)?;
        Ok(())
    }

    fn remove_from_records<'a>(
        &self,
        records: impl IntoIterator<Item = &'a mut KeyValue>,
    ) -> Result<(), Status> {
        records.into_iter().try_for_each(|record| self.remove(&mut record.key))
    }

    fn remove_from_txn(&self, txn: &mut pb::TxnResponse) -> Result<(), Status> {
        txn.responses.iter_mut().try_for_each(|operation| match &mut operation.response {
            Some(Response::ResponseRange(range)) => self.remove_from_records(&mut range.kvs),
            Some(Response::ResponsePut(put)) => self.remove_from_records(&mut put.prev_kv),
            Some(Response::ResponseDeleteRange(delete)) => {
                self.remove_from_records(&mut delete.prev_kvs)
            }
            Some(Response::ResponseTxn(nested)) => self.remove_from_txn(nested),
            None => Ok(()),
        })
    }

    /// Applies `transform` to each message of a stream. The stream ends after its first error.
    fn map_stream<T: Send + 'static>(
        &self,
        messages: Messages<T>,
        transform: fn(&Self, &mut T) -> Result<(), Status>,
    ) -> Messages<T> {
        let state = (messages, self.clone());
        let transformed = stream::try_unfold(state, move |(mut messages, prefix)| async move {
            let Some(mut message) = messages.try_next().await? else { return Ok(None) };
            transform(&prefix, &mut message)?;
            Ok::<_, Status>(Some((message, (messages, prefix))))
        });
        transformed.boxed()
    }
}

#[async_trait]
impl Kv for NamespaceLayer {
    services::forward! {
        upstream.kv;
        compact(pb::CompactionRequest) -> pb::CompactionResponse;
    }

    async fn range(
        &self,
        caller: &Caller,
        mut request: pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Status> {
        self.prefix.add_to_range(&mut request.key, &mut request.range_end)?;
        let mut response = self.upstream.kv.range(caller, request).await?;
        self.prefix.remove_from_records(&mut response.kvs)?;
        Ok(response)
    }

    async fn range_stream(
        &self,
        caller: &Caller,
        mut request: pb::RangeRequest,
    ) -> Result<Messages<pb::RangeStreamResponse>, Status> {
        self.prefix.add_to_range(&mut request.key, &mut request.range_end)?;
        let chunks = self.upstream.kv.range_stream(caller, request).await?;
        Ok(self.prefix.map_stream(chunks, |prefix, chunk| {
            prefix.remove_from_records(
                chunk.range_response.iter_mut().flat_map(|range| &mut range.kvs),
            )
        }))
    }

    async fn put(
        &self,
        caller: &Caller,
        mut request: pb::PutRequest,
    ) -> Result<pb::PutResponse, Status> {
        self.prefix.add_to_key(&mut request.key)?;
        let mut response = self.upstream.kv.put(caller, request).await?;
        self.prefix.remove_from_records(&mut response.prev_kv)?;
        Ok(response)
    }

    async fn delete_range(
        &self,
        caller: &Caller,
        mut request: pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, Status> {
        self.prefix.add_to_range(&mut request.key, &mut request.range_end)?;
        let mut response = self.upstream.kv.delete_range(caller, request).await?;
        self.prefix.remove_from_records(&mut response.prev_kvs)?;
        Ok(response)
    }

    async fn txn(
        &self,
        caller: &Caller,
        mut request: pb::TxnRequest,
    ) -> Result<pb::TxnResponse, Status> {
        self.prefix.add_to_txn(&mut request)?;
        let mut response = self.upstream.kv.txn(caller, request).await?;
        self.prefix.remove_from_txn(&mut response)?;
        Ok(response)
    }
}

#[async_trait]
impl Watch for NamespaceLayer {
    async fn watch(
        &self,
        caller: &Caller,
        requests: Messages<pb::WatchRequest>,
    ) -> Result<Messages<pb::WatchResponse>, Status> {
        let requests = self.prefix.map_stream(requests, |prefix, request| {
            let Some(RequestUnion::CreateRequest(create)) = &mut request.request_union else {
                return Ok(());
            };
            if create.key.is_empty() {
                create.key = LOWEST_KEY;
            }
            prefix.add_to_range(&mut create.key, &mut create.range_end)
        });
        let responses = self.upstream.watch.watch(caller, requests).await?;
        Ok(self.prefix.map_stream(responses, |prefix, response| {
            let events = response.events.iter_mut();
            prefix.remove_from_records(
                events.flat_map(|event| event.kv.iter_mut().chain(&mut event.prev_kv)),
            )
        }))
    }
}

#[async_trait]
impl Lease for NamespaceLayer {
    services::forward! {
        upstream.lease;
        lease_grant(pb::LeaseGrantRequest) -> pb::LeaseGrantResponse;
        lease_revoke(pb::LeaseRevokeRequest) -> pb::LeaseRevokeResponse;
        lease_keep_alive(Messages<pb::LeaseKeepAliveRequest>)
            -> Messages<pb::LeaseKeepAliveResponse>;
        lease_leases(pb::LeaseLeasesRequest) -> pb::LeaseLeasesResponse;
    }

    async fn lease_time_to_live(
        &self,
        caller: &Caller,
        request: pb::LeaseTimeToLiveRequest,
    ) -> Result<pb::LeaseTimeToLiveResponse, Status> {
        let mut response = self.upstream.lease.lease_time_to_live(caller, request).await?;
        let keys = response.keys.iter().filter_map(|key| self.prefix.stripped(key));
        response.keys = keys.filter(|key| !key.is_empty()).collect();
        Ok(response)
    }
}

#[async_trait]
impl Lock for NamespaceLayer {
    async fn lock(
        &self,
        caller: &Caller,
        mut request: v3lockpb::LockRequest,
    ) -> Result<v3lockpb::LockResponse, Status> {
        self.prefix.add(&mut request.name);
        let mut response = self.upstream.lock.lock(caller, request).await?;
        self.prefix.remove(&mut response.key)?;
        Ok(response)
    }

    async fn unlock(
        &self,
        caller: &Caller,
        mut request: v3lockpb::UnlockRequest,
    ) -> Result<v3lockpb::UnlockResponse, Status> {
        self.prefix.add_to_key(&mut request.key)?;
        self.upstream.lock.unlock(caller, request).await
    }
}

#[async_trait]
impl Election for NamespaceLayer {
    async fn campaign(
        &self,
        caller: &Caller,
        mut request: elect::CampaignRequest,
    ) -> Result<elect::CampaignResponse, Status> {
        self.prefix.add(&mut request.name);
        let mut response = self.upstream.election.campaign(caller, request).await?;
        if let Some(leader) = &mut response.leader {
            self.prefix.remove(&mut leader.name)?;
            self.prefix.remove(&mut leader.key)?;
        }
        Ok(response)
    }

    async fn proclaim(
        &self,
        caller: &Caller,
        mut request: elect::ProclaimRequest,
    ) -> Result<elect::ProclaimResponse, Status> {
        self.prefix.add_to_leader_key(request.leader.as_mut())?;
        self.upstream.election.proclaim(caller, request).await
    }

    async fn leader(
        &self,
        caller: &Caller,
        mut request: elect::LeaderRequest,
    ) -> Result<elect::LeaderResponse, Status> {
        self.prefix.add(&mut request.name);
        let mut response = self.upstream.election.leader(caller, request).await?;
        self.prefix.remove_from_records(&mut response.kv)?;
        Ok(response)
    }

    async fn observe(
        &self,
        caller: &Caller,
        mut request: elect::LeaderRequest,
    ) -> Result<Messages<elect::LeaderResponse>, Status> {
        self.prefix.add(&mut request.name);
        let leaders = self.upstream.election.observe(caller, request).await?;
        Ok(self
            .prefix
            .map_stream(leaders, |prefix, leader| prefix.remove_from_records(&mut leader.kv)))
    }

    async fn resign(
        &self,
        caller: &Caller,
        mut request: elect::ResignRequest,
    ) -> Result<elect::ResignResponse, Status> {
        self.prefix.add_to_leader_key(request.leader.as_mut())?;
        self.upstream.election.resign(caller, request).await
    }
}

#[async_trait]
impl Maintenance for NamespaceLayer {
    services::forward! {
        upstream.maintenance;
        alarm(pb::AlarmRequest) -> pb::AlarmResponse;
        status(pb::StatusRequest) -> pb::StatusResponse;
        defragment(pb::DefragmentRequest) -> pb::DefragmentResponse;
        hash(pb::HashRequest) -> pb::HashResponse;
        hash_kv(pb::HashKvRequest) -> pb::HashKvResponse;
        snapshot(pb::SnapshotRequest) -> Messages<pb::SnapshotResponse>;
        move_leader(pb::MoveLeaderRequest) -> pb::MoveLeaderResponse;
    }

    /// Rejects actions that etcd lacks, because a member of release 0.1.5 would take them for quota
    /// commands, which must not bypass the namespace.
    async fn downgrade(
        &self,
        caller: &Caller,
        request: pb::DowngradeRequest,
    ) -> Result<pb::DowngradeResponse, Status> {
        DowngradeAction::try_from(request.action).map_err(|_| {
            Status::invalid_argument("a namespace allows only etcd's downgrade actions")
        })?;
        self.upstream.maintenance.downgrade(caller, request).await
    }
}

/// Sets `has_namespace` in the response, which tells the client that it is behind a namespace.
#[async_trait]
impl History for NamespaceLayer {
    async fn revision_times(
        &self,
        caller: &Caller,
        request: TimesRequest,
    ) -> Result<TimesResponse, Status> {
        let mut response = self.upstream.history.revision_times(caller, request).await?;
        response.has_namespace = true;
        Ok(response)
    }
}

/// Lists and changes only the quotas within the namespace. The empty prefix means the whole
/// namespace.
#[async_trait]
impl Limits for NamespaceLayer {
    async fn limits_list(
        &self,
        caller: &Caller,
        request: limitspb::ListRequest,
    ) -> Result<limitspb::LimitsResponse, Status> {
        let mut response = self.upstream.limits.limits_list(caller, request).await?;
        self.prefix.remove_from_limits(response.limits.get_or_insert_default())?;
        Ok(response)
    }

    async fn limits_change(
        &self,
        caller: &Caller,
        mut request: limitspb::ChangeRequest,
    ) -> Result<limitspb::LimitsResponse, Status> {
        request.limit_change.iter_mut().for_each(|change| self.prefix.add_to_limit(change));
        let mut response = self.upstream.limits.limits_change(caller, request).await?;
        self.prefix.remove_from_limits(response.limits.get_or_insert_default())?;
        Ok(response)
    }
}

#[async_trait]
impl Inspect for NamespaceLayer {
    async fn usage(
        &self,
        caller: &Caller,
        mut request: inspectpb::UsageRequest,
    ) -> Result<inspectpb::UsageResponse, Status> {
        self.prefix.add_to_range(&mut request.key, &mut request.range_end)?;
        self.upstream.inspect.usage(caller, request).await
    }

    /// Reports only the prefixes within the namespace. Clients are omitted, because their traffic
    /// includes other namespaces.
    async fn top(
        &self,
        caller: &Caller,
        mut request: inspectpb::TopRequest,
    ) -> Result<Messages<inspectpb::TopResponse>, Status> {
        if let (&[separator], 1..) = (&request.separator[..], request.depth) {
            // Increase the depth by the number of levels in the prefix. A leading separator does
            // not count as one.
            let levels = self.prefix.0.key.iter().skip(1).filter(|byte| **byte == separator);
            request.depth = levels.fold(request.depth, |depth, _| depth.saturating_add(1));
        }
        let reports = self.upstream.inspect.top(caller, request).await?;
        Ok(self.prefix.map_stream(reports, |prefix, report| {
            report.clients.clear();
            report.prefixes.retain(|source| prefix.stripped(&source.name).is_some());
            report.prefixes.iter_mut().try_for_each(|source| prefix.remove(&mut source.name))
        }))
    }
}
