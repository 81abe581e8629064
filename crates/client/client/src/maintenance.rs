//! Calls of etcd's maintenance service. Most of them concern one member. A client with several
//! endpoints sends them to the next member in turn; [`Client::at`] creates a client of one member.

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
    /// The status of a member.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`], or a connection error or timeout, as in every call.
    pub async fn status(&self) -> Result<StatusResponse, Error> {
        self.call(StatusRequest {}, send!(maintenance.status)).await
    }

    /// Lists the active alarms.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`], or a connection error or timeout, as in every call.
    pub async fn alarms(&self) -> Result<AlarmResponse, Error> {
        self.alarm(AlarmAction::Get, AlarmMember::default()).await
    }

    /// Raises an alarm.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`], or a connection error or timeout, as in every call.
    pub async fn alarm_raise(&self, alarm: AlarmMember) -> Result<AlarmResponse, Error> {
        self.alarm(AlarmAction::Activate, alarm).await
    }

    /// Clears an alarm.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`], or a connection error or timeout, as in every call.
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

    /// Defragments a member's database. A genuine etcd member does nothing else meanwhile.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`], or a connection error or timeout, as in every call.
    pub async fn defragment(&self) -> Result<DefragmentResponse, Error> {
        self.call(DefragmentRequest {}, send!(maintenance.defragment)).await
    }

    /// A hash of all keys and their history up to a revision; 0 means the newest.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`], or a connection error or timeout, as in every call.
    pub async fn hash_kv(&self, revision: i64) -> Result<HashKvResponse, Error> {
        self.call(HashKvRequest { revision }, send!(maintenance.hash_kv)).await
    }

    /// Transfers the leadership to another member. Only the leader accepts this request.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`], or a connection error or timeout, as in every call.
    pub async fn move_leader(&self, target_id: u64) -> Result<MoveLeaderResponse, Error> {
        self.call(MoveLeaderRequest { target_id }, send!(maintenance.move_leader)).await
    }

    /// Checks whether the cluster can be downgraded, prepares a downgrade, or cancels it.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`], or a connection error or timeout, as in every call.
    pub async fn downgrade(
        &self,
        action: DowngradeAction,
        version: String,
    ) -> Result<DowngradeResponse, Error> {
        let request = DowngradeRequest { action: action.into(), version };
        self.call(request, send!(maintenance.downgrade)).await
    }

    /// A copy of a member's database. The client's timeout does not apply to it.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`], or a connection error or timeout, as in every call.
    pub async fn snapshot(&self) -> Result<Snapshot, Error> {
        let chunks =
            self.with_timeout(None).call(SnapshotRequest {}, send!(maintenance.snapshot)).await?;
        Ok(Snapshot { chunks: ResponseStream::new(chunks) })
    }
}

/// A copy of a database, chunk by chunk.
#[derive(Debug)]
pub struct Snapshot {
    chunks: ResponseStream<SnapshotResponse>,
}

impl Snapshot {
    /// The next chunk, or `None` after the last one.
    ///
    /// # Errors
    ///
    /// When the stream breaks. The chunks received until then are not the whole copy.
    pub async fn next(&mut self) -> Result<Option<SnapshotResponse>, Error> {
        self.chunks.message().await.map_err(|status| Error::from_status(&status))
    }
}
