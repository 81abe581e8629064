//! The format `protobuf`: the encoded message. For answers about leases it is only the header, as
//! in etcd's `etcdctl`.

use prost::Message;
use proto::etcdserverpb::{AuthUserAddResponse, ResponseHeader, WatchResponse};

use crate::print::{Answer, Page};

pub(super) fn page(answer: Answer<'_>) -> Option<Page> {
    let header = |header: &Option<ResponseHeader>| header.unwrap_or_default().encode_to_vec();
    let bytes = match answer {
        Answer::Alarms(response) => response.encode_to_vec(),
        Answer::AuthStatus(response) => response.encode_to_vec(),
        // All responses that consist of a header have the same encoding.
        Answer::Changed(header, _) => AuthUserAddResponse { header }.encode_to_vec(),
        Answer::Delete(response) => response.encode_to_vec(),
        Answer::Downgrade(response, _) => response.encode_to_vec(),
        Answer::Get(response, _) => response.encode_to_vec(),
        Answer::Grant(response) => header(&response.header),
        Answer::KeepAlive(response) => header(&response.header),
        Answer::Leases(response) => header(&response.header),
        Answer::MemberAdd(response, _) => response.encode_to_vec(),
        Answer::MemberPromote(response, _) => response.encode_to_vec(),
        Answer::MemberRemove(response, _) => response.encode_to_vec(),
        Answer::MemberUpdate(response, _) => response.encode_to_vec(),
        Answer::Members(response) => response.encode_to_vec(),
        Answer::MoveLeader(response, ..) => response.encode_to_vec(),
        Answer::Put(response) => response.encode_to_vec(),
        Answer::Role(response, _) => response.encode_to_vec(),
        Answer::Roles(response) => response.encode_to_vec(),
        Answer::TimeToLive(response, _) => header(&response.header),
        Answer::Txn(response) => response.encode_to_vec(),
        Answer::User(response, _) => response.encode_to_vec(),
        Answer::Users(response) => response.encode_to_vec(),
        // The id of the watch has no meaning outside of its stream.
        Answer::Watch(response) => {
            WatchResponse { watch_id: 0, ..response.clone() }.encode_to_vec()
        }
        Answer::Hashes(_) | Answer::Health(_) | Answer::Revoke(..) | Answer::Statuses(_) => {
            return None;
        }
    };
    Some(Page::out(bytes))
}
