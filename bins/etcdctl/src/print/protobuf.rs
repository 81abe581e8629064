//! The `protobuf` output format, which prints the encoded message. As in etcd's `etcdctl`, lease
//! responses print only their header.

use prost::Message;
use proto::etcdserverpb::{AuthUserAddResponse, ResponseHeader, WatchResponse};

use crate::print::{Printable, Rendered};

pub(super) fn render(printable: Printable<'_>) -> Option<Rendered> {
    let header = |header: &Option<ResponseHeader>| header.unwrap_or_default().encode_to_vec();
    let bytes = match printable {
        Printable::Alarms(response) => response.encode_to_vec(),
        Printable::AuthStatus(response) => response.encode_to_vec(),
        // All header-only responses have the same encoding, so any of their types will do.
        Printable::Changed(header, _) => AuthUserAddResponse { header }.encode_to_vec(),
        Printable::Delete(response) => response.encode_to_vec(),
        Printable::Downgrade(response, _) => response.encode_to_vec(),
        Printable::Get(response, _) => response.encode_to_vec(),
        Printable::Grant(response) => header(&response.header),
        Printable::KeepAlive(response) => header(&response.header),
        Printable::Leases(response) => header(&response.header),
        Printable::MemberAdd(response, _) => response.encode_to_vec(),
        Printable::MemberPromote(response, _) => response.encode_to_vec(),
        Printable::MemberRemove(response, _) => response.encode_to_vec(),
        Printable::MemberUpdate(response, _) => response.encode_to_vec(),
        Printable::Members(response) => response.encode_to_vec(),
        Printable::MoveLeader(response, ..) => response.encode_to_vec(),
        Printable::Put(response) => response.encode_to_vec(),
        Printable::Role(response, _) => response.encode_to_vec(),
        Printable::Roles(response) => response.encode_to_vec(),
        Printable::TimeToLive(response, _) => header(&response.header),
        Printable::Txn(response) => response.encode_to_vec(),
        Printable::User(response, _) => response.encode_to_vec(),
        Printable::Users(response) => response.encode_to_vec(),
        // The watch ID has no meaning outside its stream.
        Printable::Watch(response) => {
            WatchResponse { watch_id: 0, ..response.clone() }.encode_to_vec()
        }
        Printable::Hashes(_)
        | Printable::EndpointHealth(_)
        | Printable::Revoke(..)
        | Printable::Statuses(_) => {
            return None;
        }
    };
    Some(Rendered::stdout(bytes))
}
