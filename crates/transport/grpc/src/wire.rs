//! The generated protobuf types of the peer protocol, and its gRPC metadata: the caller's hello,
//! the lane that a stream carries, the offer of an HTTP/1.1 upgrade, and rejection reasons.

use links::{HelloRejection, PeerHello, lane_name};
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::{Code, Status};
use transport::Lane;
use units::{ClusterId, NodeId};

/// The code that `cargo xtask protos` generates from `proto/`.
pub(crate) mod generated {
    #![expect(clippy::allow_attributes, reason = "generated")]
    #![expect(unreachable_pub, unused_qualifications, reason = "generated")]
    include!("../generated/etcdd.peer.v1.rs");
}

/// The protocol name of upgraded connections, used in the `Upgrade` header and in a peer's upgrade
/// offer.
pub(crate) const PROTOCOL: &str = "etcdd-frames/1";

const CLUSTER: &str = "x-etcd-cluster-id";
const FROM: &str = "x-server-from";
const TO: &str = "x-raft-to";
const URLS: &str = "x-peerurls";
const LANE: &str = "etcdd-lane";
const UPGRADE: &str = "etcdd-upgrade";
const REJECTION: &str = "etcdd-refusal";

pub(crate) fn write_hello(hello: &PeerHello, metadata: &mut MetadataMap) {
    metadata.insert(CLUSTER, ascii_value(&hello.cluster.to_string()));
    metadata.insert(FROM, ascii_value(&hello.from.to_string()));
    metadata.insert(TO, ascii_value(&hello.to.to_string()));
    metadata.insert(URLS, ascii_value(&hello.urls.join(",")));
}

pub(crate) fn read_hello(metadata: &MetadataMap) -> Result<PeerHello, Status> {
    let urls = read_text(metadata, URLS).unwrap_or_default();
    Ok(PeerHello {
        cluster: ClusterId(read_id(metadata, CLUSTER)?),
        from: NodeId(read_id(metadata, FROM)?),
        to: NodeId(read_id(metadata, TO)?),
        urls: urls.split(',').filter(|url| !url.is_empty()).map(str::to_owned).collect(),
    })
}

/// Returns the gRPC status with which to reject a caller.
pub(crate) fn rejection_status(rejection: HelloRejection) -> Status {
    let mut metadata = MetadataMap::new();
    metadata.insert(REJECTION, AsciiMetadataValue::from_static(rejection_name(rejection)));
    Status::with_metadata(Code::FailedPrecondition, rejection.to_string(), metadata)
}

/// Returns the rejection reason in a peer's status, or `None` if the status is some other error.
///
/// Only the metadata counts, never the status code. A proxy between two members can return any
/// code, and must not be able to convince a member that it was removed, because removal is
/// permanent.
pub(crate) fn read_rejection(status: &Status) -> Option<HelloRejection> {
    let name = status.metadata().get(REJECTION)?;
    HelloRejection::ALL
        .into_iter()
        .find(|rejection| name.as_bytes() == rejection_name(*rejection).as_bytes())
}

/// Describes why a call failed. If the status has a source, it wraps a local transport error and
/// its own message is generic, so this returns the root cause instead.
pub(crate) fn describe_status(status: &Status) -> String {
    std::error::Error::source(status).map_or_else(|| status.message().to_owned(), tls::innermost)
}

fn rejection_name(rejection: HelloRejection) -> &'static str {
    match rejection {
        HelloRejection::ClusterMismatch => "another-cluster",
        HelloRejection::MemberMismatch => "another-member",
        HelloRejection::Removed => "removed",
        HelloRejection::UnknownSender => "unknown",
    }
}

pub(crate) fn write_lane(metadata: &mut MetadataMap, lane: Lane) {
    metadata.insert(LANE, AsciiMetadataValue::from_static(lane_name(lane)));
}

pub(crate) fn read_lane(metadata: &MetadataMap) -> Result<Lane, Status> {
    let name = read_text(metadata, LANE);
    Lane::ALL.into_iter().find(|lane| name == Some(lane_name(*lane))).ok_or_else(|| {
        Status::invalid_argument(format!("metadata {LANE}: missing or unknown lane"))
    })
}

/// Tells the sender of a lane that this member accepts upgraded connections. Release 0.1.5
/// waits for this offer.
pub(crate) fn offer_upgrade(metadata: &mut MetadataMap) {
    metadata.insert(UPGRADE, AsciiMetadataValue::from_static(PROTOCOL));
}

fn read_id(metadata: &MetadataMap, name: &'static str) -> Result<u64, Status> {
    read_text(metadata, name)
        .and_then(|text| u64::from_str_radix(text, 16).ok())
        .filter(|id| *id != 0)
        .ok_or_else(|| Status::invalid_argument(format!("metadata {name}: missing or invalid id")))
}

fn read_text<'a>(metadata: &'a MetadataMap, name: &'static str) -> Option<&'a str> {
    metadata.get(name)?.to_str().ok()
}

/// Converts text to a metadata value, or to an empty value if it has invalid characters. IDs are
/// always valid, and URLs are validated with the member's configuration.
fn ascii_value(text: &str) -> AsciiMetadataValue {
    text.parse().unwrap_or_else(|_| AsciiMetadataValue::from_static(""))
}
