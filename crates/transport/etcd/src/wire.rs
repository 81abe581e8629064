//! The HTTP paths and headers of etcd's peer protocol, and the JSON bodies that report a member's
//! version and [`MixedStatus`].

use axum::http::HeaderMap;
use axum::http::request::Builder;
use links::{Options, PeerHello};
use serde_json::{Value, json};
use state::Version;
use transport::MixedStatus;
use units::{ClusterId, Index, NodeId};
use urls::Url;

pub(crate) const HASH_PATH: &str = "/members/hashkv";
pub(crate) const KEEP_ALIVE_PATH: &str = "/leases";
pub(crate) const MEMBERS_PATH: &str = "/members";
pub(crate) const PIPELINE_PATH: &str = "/raft";
pub(crate) const PROBING_PATH: &str = "/raft/probing";
pub(crate) const SNAPSHOT_PATH: &str = "/raft/snapshot";
pub(crate) const TIME_TO_LIVE_PATH: &str = "/leases/internal";
pub(crate) const VERSION_PATH: &str = "/version";

/// The path for promoting a learner. It is followed by the learner's ID in decimal.
pub(crate) const PROMOTE_PREFIX: &str = "/members/promote/";

/// The path of a Raft stream. It is followed by the stream's name, a slash, and the reader's member
/// ID in hexadecimal.
pub(crate) const STREAM_PREFIX: &str = "/raft/stream/";

/// The path that reports an etcdd member's mixed-cluster status. This is the only path here that
/// etcd does not serve.
pub(crate) const STATUS_PATH: &str = "/etcdd/standing";

pub(crate) const CLUSTER_ID: &str = "x-etcd-cluster-id";
pub(crate) const RAFT_TO: &str = "x-raft-to";
pub(crate) const SERVER_VERSION: &str = "x-server-version";
pub(crate) const STATUS_HEADER: &str = "x-etcdd-standing";
const MIN_CLUSTER_VERSION: &str = "x-min-cluster-version";
const PEER_URLS: &str = "x-peerurls";
const SERVER_FROM: &str = "x-server-from";

pub(crate) const JSON: &str = "application/json";
pub(crate) const PROTOBUF: &str = "application/protobuf";

/// The oldest version with which etcd exchanges messages.
const VERSION_MIN: [u16; 3] = [3, 0, 0];

/// The maximum number of peer URLs accepted from a caller. A member has one per network.
const URLS_MAX: usize = 16;

/// Adds the headers that identify this member to a request.
pub(crate) fn add_hello_headers(request: Builder, options: &Options, version: [u16; 3]) -> Builder {
    request
        .header(SERVER_FROM, options.id.to_string())
        .header(CLUSTER_ID, options.cluster.to_string())
        .header(SERVER_VERSION, format_version(version))
        .header(MIN_CLUSTER_VERSION, format_version(VERSION_MIN))
        .header(PEER_URLS, options.urls.join(","))
}

/// Parses the headers that identify a caller. The receiver defaults to `local` if the headers omit
/// it. Returns `None` if an ID is missing or invalid.
pub(crate) fn parse_hello(headers: &HeaderMap, local: NodeId) -> Option<PeerHello> {
    let id = |name: &str| u64::from_str_radix(header(headers, name)?, 16).ok();
    let urls = header(headers, PEER_URLS).unwrap_or_default().split(',');
    let urls = urls.filter(|url| url.parse::<Url>().is_ok_and(|url| !url.is_quic()));
    Some(PeerHello {
        cluster: ClusterId(id(CLUSTER_ID)?),
        from: NodeId(id(SERVER_FROM).filter(|from| *from != 0)?),
        to: if headers.contains_key(RAFT_TO) { NodeId(id(RAFT_TO)?) } else { local },
        urls: urls.take(URLS_MAX).map(str::to_owned).collect(),
    })
}

/// Returns the cluster ID in the headers of a response.
pub(crate) fn parse_cluster_id(headers: &HeaderMap) -> Option<ClusterId> {
    u64::from_str_radix(header(headers, CLUSTER_ID)?, 16).ok().map(ClusterId)
}

/// Returns whether the caller's version headers are compatible with the `local` version. Patch
/// numbers are ignored.
pub(crate) fn is_compatible(headers: &HeaderMap, local: [u16; 3]) -> bool {
    let version = |name: &str| header(headers, name).and_then(parse_version);
    version(SERVER_VERSION).is_some_and(|peer_version| peer_version >= VERSION_MIN)
        && version(MIN_CLUSTER_VERSION).is_none_or(|required| required[..2] <= local[..2])
}

/// Returns the value of a header, if it is valid text.
pub(crate) fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

pub(crate) fn format_version([major, minor, patch]: [u16; 3]) -> String {
    Version { major, minor, patch }.to_string()
}

/// Parses a semantic version into `[major, minor, patch]`, ignoring a suffix such as `-rc.1`.
pub(crate) fn parse_version(text: &str) -> Option<[u16; 3]> {
    let Version { major, minor, patch } = text.split(['-', '+']).next()?.parse::<Version>().ok()?;
    Some([major, minor, patch])
}

/// The versions that the `/version` endpoint reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReportedVersions {
    pub(crate) server: [u16; 3],
    /// The cluster version. `None` until a leader has derived it from the versions of all members.
    pub(crate) cluster: Option<[u16; 3]>,
}

/// Parses the body of a `/version` response.
pub(crate) fn parse_versions(body: &[u8]) -> Option<ReportedVersions> {
    let body: Value = serde_json::from_slice(body).ok()?;
    let version = |name: &str| parse_version(body.get(name)?.as_str()?);
    let cluster = version("etcdcluster").filter(|cluster| *cluster > VERSION_MIN);
    Some(ReportedVersions { server: version("etcdserver")?, cluster })
}

pub(crate) fn encode_status(status: MixedStatus) -> String {
    let body = json!({
        "open_at": status.mixed_version,
        "level": status.level,
        "can_reopen": status.can_reopen,
        "floor": status.floor.0,
    });
    body.to_string()
}

/// Decodes a status. Unknown fields are ignored, so that later releases can add more.
pub(crate) fn decode_status(body: &[u8]) -> Option<MixedStatus> {
    let body: Value = serde_json::from_slice(body).ok()?;
    let mut status = MixedStatus::default();
    status.mixed_version = serde_json::from_value(body.get("open_at")?.clone()).ok()?;
    status.level = u16::try_from(body.get("level")?.as_u64()?).ok()?;
    status.can_reopen = body.get("can_reopen")?.as_bool()?;
    status.floor = Index(body.get("floor")?.as_u64()?);
    Some(status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_read_with_and_without_a_suffix() {
        let read = |server: &str, cluster: &str| {
            let body = json!({ "etcdserver": server, "etcdcluster": cluster }).to_string();
            parse_versions(body.as_bytes()).map(|versions| (versions.server, versions.cluster))
        };
        assert_eq!(read("3.4.23", "3.4.0"), Some(([3, 4, 23], Some([3, 4, 0]))));
        assert_eq!(read("3.7.0-rc.1", "3.7.0+7"), Some(([3, 7, 0], Some([3, 7, 0]))));
        assert_eq!(read("3.6.17", "not_decided"), Some(([3, 6, 17], None)));
        assert_eq!(read("3.6.17", "3.0.0"), Some(([3, 6, 17], None)));
        assert_eq!(read("3.6", "3.6.0"), None);
    }

    #[test]
    fn the_mixed_cluster_status_round_trips() {
        let mut mixed = MixedStatus::default();
        mixed.mixed_version = Some([3, 5, 0]);
        mixed.floor = Index(u64::MAX);
        let mut etcdd_only = MixedStatus::default();
        etcdd_only.level = 7;
        etcdd_only.can_reopen = true;
        for status in [mixed, etcdd_only] {
            assert_eq!(decode_status(encode_status(status).as_bytes()), Some(status));
        }
        assert_eq!(decode_status(b"{}"), None);
    }

    #[test]
    fn corrupted_json_bodies_cause_no_panic() {
        let mut random = fastrand::Rng::with_seed(1);
        let status = encode_status(MixedStatus::default());
        for body in [status.as_str(), r#"{"etcdserver":"3.4.23","etcdcluster":"3.4.0"}"#] {
            for _ in 0..2000 {
                let mut body = body.as_bytes().to_vec();
                let at = random.usize(..body.len());
                body[at] = random.u8(..);
                assert!(decode_status(&body).is_none() || parse_versions(&body).is_none());
            }
        }
    }
}
