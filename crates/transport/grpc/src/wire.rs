//! The generated messages, and the metadata of requests: introductions, lanes and refusals.

use links::{Introduction, Refusal, lane_name};
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::{Code, Status};
use transport::Lane;
use units::{ClusterId, NodeId};

/// The code that `build.rs` generates from `proto/`.
pub(crate) mod generated {
    #![expect(clippy::allow_attributes, reason = "generated")]
    #![expect(unreachable_pub, unused_qualifications, reason = "generated")]
    include!(concat!(env!("OUT_DIR"), "/etcdd.peer.v1.rs"));
}

/// The protocol of upgraded lanes, in the header `Upgrade` and in the offer of a peer.
pub(crate) const PROTOCOL: &str = "etcdd-frames/1";

const CLUSTER: &str = "x-etcd-cluster-id";
const FROM: &str = "x-server-from";
const TO: &str = "x-raft-to";
const URLS: &str = "x-peerurls";
const LANE: &str = "etcdd-lane";
const UPGRADE: &str = "etcdd-upgrade";
const REFUSAL: &str = "etcdd-refusal";

pub(crate) fn write_introduction(introduction: &Introduction, metadata: &mut MetadataMap) {
    metadata.insert(CLUSTER, ascii(&introduction.cluster.to_string()));
    metadata.insert(FROM, ascii(&introduction.from.to_string()));
    metadata.insert(TO, ascii(&introduction.to.to_string()));
    metadata.insert(URLS, ascii(&introduction.urls.join(",")));
}

pub(crate) fn read_introduction(metadata: &MetadataMap) -> Result<Introduction, Status> {
    let urls = text(metadata, URLS).unwrap_or_default();
    Ok(Introduction {
        cluster: ClusterId(number(metadata, CLUSTER)?),
        from: NodeId(number(metadata, FROM)?),
        to: NodeId(number(metadata, TO)?),
        urls: urls.split(',').filter(|url| !url.is_empty()).map(str::to_owned).collect(),
    })
}

/// The status for a refused caller.
pub(crate) fn refused(refusal: Refusal) -> Status {
    let mut metadata = MetadataMap::new();
    metadata.insert(REFUSAL, AsciiMetadataValue::from_static(refusal_word(refusal)));
    Status::with_metadata(Code::FailedPrecondition, refusal.to_string(), metadata)
}

/// The refusal in a peer's answer, or `None` if the answer is another error.
///
/// Only the metadata counts. A proxy between two members may answer with any status code, and it
/// must not make a member believe that it was removed, because that is permanent.
pub(crate) fn read_refusal(status: &Status) -> Option<Refusal> {
    let word = status.metadata().get(REFUSAL)?;
    Refusal::ALL.into_iter().find(|refusal| word.as_bytes() == refusal_word(*refusal).as_bytes())
}

/// Why a call has failed. A status with a source describes a local error, and its own message only
/// says that something failed.
pub(crate) fn described(status: &Status) -> String {
    std::error::Error::source(status).map_or_else(|| status.message().to_owned(), tls::innermost)
}

fn refusal_word(refusal: Refusal) -> &'static str {
    match refusal {
        Refusal::AnotherCluster => "another-cluster",
        Refusal::AnotherMember => "another-member",
        Refusal::Removed => "removed",
        Refusal::Unknown => "unknown",
    }
}

pub(crate) fn write_lane(metadata: &mut MetadataMap, lane: Lane) {
    metadata.insert(LANE, AsciiMetadataValue::from_static(lane_name(lane)));
}

pub(crate) fn read_lane(metadata: &MetadataMap) -> Result<Lane, Status> {
    let word = text(metadata, LANE);
    Lane::ALL.into_iter().find(|lane| word == Some(lane_name(*lane))).ok_or_else(|| {
        Status::invalid_argument(format!("metadata {LANE}: missing or unknown lane"))
    })
}

/// Tells the sender of a lane that this member accepts upgraded connections.
pub(crate) fn offer_upgrade(metadata: &mut MetadataMap) {
    metadata.insert(UPGRADE, AsciiMetadataValue::from_static(PROTOCOL));
}

pub(crate) fn offers_upgrade(metadata: &MetadataMap) -> bool {
    text(metadata, UPGRADE) == Some(PROTOCOL)
}

fn number(metadata: &MetadataMap, name: &'static str) -> Result<u64, Status> {
    text(metadata, name)
        .and_then(|text| u64::from_str_radix(text, 16).ok())
        .filter(|number| *number != 0)
        .ok_or_else(|| Status::invalid_argument(format!("metadata {name}: missing or invalid id")))
}

fn text<'a>(metadata: &'a MetadataMap, name: &'static str) -> Option<&'a str> {
    metadata.get(name)?.to_str().ok()
}

/// Text as a metadata value, or an empty value if the text is not valid there. Ids are always
/// valid, and URLs were checked when the member was configured.
fn ascii(text: &str) -> AsciiMetadataValue {
    text.parse().unwrap_or_else(|_| AsciiMetadataValue::from_static(""))
}
