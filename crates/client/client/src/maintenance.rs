//! Client methods for etcd's `Maintenance` service. Most of them concern a single member. A client
//! with several endpoints picks that member round-robin; use [`Client::at`] to target a specific
//! one.

use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::downgrade_request::DowngradeAction;
use proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, DefragmentRequest, DefragmentResponse,
    DowngradeRequest, DowngradeResponse, HashKvRequest, HashKvResponse, MoveLeaderRequest,
    MoveLeaderResponse, SnapshotRequest, SnapshotResponse, StatusRequest, StatusResponse,
};

use crate::call::send;
use crate::client::Client;
use crate::error::Error;
use crate::incoming::ResponseStream;

impl Client {
    /// Returns the status of a member.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn status(&self) -> Result<StatusResponse, Error> {
        self.call(StatusRequest {}, send!(maintenance.status)).await
    }

    /// Lists the active alarms.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn alarms(&self) -> Result<AlarmResponse, Error> {
        self.alarm(AlarmAction::Get, AlarmMember::default()).await
    }

    /// Raises an alarm.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn alarm_raise(&self, alarm: AlarmMember) -> Result<AlarmResponse, Error> {
        self.alarm(AlarmAction::Activate, alarm).await
    }

    /// Clears an alarm.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn alarm_disarm(&self, alarm: AlarmMember) -> Result<AlarmResponse, Error> {
        self.alarm(AlarmAction::Deactivate, alarm).await
    }

    async fn alarm(
        &self,
        action: AlarmAction,
        AlarmMember { member_id, alarm }: AlarmMember,
    ) -> Result<AlarmResponse, Error> {
        let request = AlarmRequest { action: action.into(), member_id, alarm };
        self.call(request, send!(maintenance.alarm)).await
    }

    /// Defragments a member's database. A member that runs etcd serves nothing else in the
    /// meantime.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn defragment(&self) -> Result<DefragmentResponse, Error> {
        self.call(DefragmentRequest {}, send!(maintenance.defragment)).await
    }

    /// Returns a hash of all keys and their history up to a revision; 0 means the latest.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn hash_kv(&self, revision: i64) -> Result<HashKvResponse, Error> {
        self.call(HashKvRequest { revision }, send!(maintenance.hash_kv)).await
    }

    /// Transfers the leadership to another member. Only the leader accepts this request.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn move_leader(&self, target_id: u64) -> Result<MoveLeaderResponse, Error> {
        self.call(MoveLeaderRequest { target_id }, send!(maintenance.move_leader)).await
    }

    /// Checks whether the cluster can be downgraded, prepares a downgrade, or cancels it.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn downgrade(
        &self,
        action: DowngradeAction,
        version: String,
    ) -> Result<DowngradeResponse, Error> {
        let request = DowngradeRequest { action: action.into(), version };
        self.call(request, send!(maintenance.downgrade)).await
    }

    /// Streams a snapshot of a member's database. The client's timeout does not apply.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn snapshot(&self) -> Result<Snapshot, Error> {
        let chunks =
            self.with_timeout(None).call(SnapshotRequest {}, send!(maintenance.snapshot)).await?;
        Ok(Snapshot { chunks: ResponseStream::new(chunks) })
    }
}

/// A database snapshot, received in chunks.
#[derive(Debug)]
pub struct Snapshot {
    chunks: ResponseStream<SnapshotResponse>,
}

impl Snapshot {
    /// Returns the next chunk, or `None` after the last one.
    ///
    /// # Errors
    ///
    /// Fails if the stream breaks. The chunks received so far are then an incomplete snapshot.
    pub async fn next(&mut self) -> Result<Option<SnapshotResponse>, Error> {
        self.chunks.message().await.map_err(|status| Error::from_status(&status))
    }
}
