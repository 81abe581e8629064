//! The paths and headers of etcd's protocol, and the JSON that describes a member's program.

use axum::http::HeaderMap;
use axum::http::request::Builder;
use links::{Introduction, Options};
use serde_json::{Value, json};
use state::Version;
use transport::Standing;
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

/// The learner's id follows in decimal.
pub(crate) const PROMOTE_PREFIX: &str = "/members/promote/";

/// The kind of the stream follows, then a slash and the id of its reader in hexadecimal.
pub(crate) const STREAM_PREFIX: &str = "/raft/stream/";

/// The only path that etcd does not have.
pub(crate) const STANDING_PATH: &str = "/etcdd/standing";

pub(crate) const CLUSTER_ID: &str = "x-etcd-cluster-id";
pub(crate) const RAFT_TO: &str = "x-raft-to";
pub(crate) const SERVER_VERSION: &str = "x-server-version";
pub(crate) const STANDING: &str = "x-etcdd-standing";
const MIN_CLUSTER_VERSION: &str = "x-min-cluster-version";
const PEER_URLS: &str = "x-peerurls";
const SERVER_FROM: &str = "x-server-from";

pub(crate) const JSON: &str = "application/json";
pub(crate) const PROTOBUF: &str = "application/protobuf";

/// The oldest version with which etcd exchanges messages.
const VERSION_MIN: [u16; 3] = [3, 0, 0];

/// The most URLs that are kept of a caller. A member has one for each of its networks.
const URLS_MAX: usize = 16;

/// Adds the headers with which this member introduces itself.
pub(crate) fn introduce(request: Builder, options: &Options, version: [u16; 3]) -> Builder {
    request
        .header(SERVER_FROM, options.id.to_string())
        .header(CLUSTER_ID, options.cluster.to_string())
        .header(SERVER_VERSION, version_text(version))
        .header(MIN_CLUSTER_VERSION, version_text(VERSION_MIN))
        .header(PEER_URLS, options.urls.join(","))
}

/// Reads a caller's introduction. A caller that names no receiver means the member `local`. `None`
/// if an id is missing or invalid.
pub(crate) fn introduction(headers: &HeaderMap, local: NodeId) -> Option<Introduction> {
    let id = |name: &str| u64::from_str_radix(header(headers, name)?, 16).ok();
    let urls = header(headers, PEER_URLS).unwrap_or_default().split(',');
    let urls = urls.filter(|url| url.parse::<Url>().is_ok_and(|url| !url.is_quic()));
    Some(Introduction {
        cluster: ClusterId(id(CLUSTER_ID)?),
        from: NodeId(id(SERVER_FROM).filter(|from| *from != 0)?),
        to: if headers.contains_key(RAFT_TO) { NodeId(id(RAFT_TO)?) } else { local },
        urls: urls.take(URLS_MAX).map(str::to_owned).collect(),
    })
}

/// The cluster that a response names.
pub(crate) fn cluster(headers: &HeaderMap) -> Option<ClusterId> {
    u64::from_str_radix(header(headers, CLUSTER_ID)?, 16).ok().map(ClusterId)
}

/// Whether a caller and a member with this version accept each other. Patch numbers do not count.
pub(crate) fn is_compatible(headers: &HeaderMap, own: [u16; 3]) -> bool {
    let version = |name: &str| header(headers, name).and_then(parse_version);
    version(SERVER_VERSION).is_some_and(|theirs| theirs >= VERSION_MIN)
        && version(MIN_CLUSTER_VERSION).is_none_or(|needed| needed[..2] <= own[..2])
}

/// The value of a header, if it is text.
pub(crate) fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

pub(crate) fn version_text([major, minor, patch]: [u16; 3]) -> String {
    Version { major, minor, patch }.to_string()
}

/// The three numbers of a semantic version, which may have a suffix such as `-rc.1`.
pub(crate) fn parse_version(text: &str) -> Option<[u16; 3]> {
    let Version { major, minor, patch } = text.split(['-', '+']).next()?.parse::<Version>().ok()?;
    Some([major, minor, patch])
}

/// What the page `/version` reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReportedVersions {
    pub(crate) server: [u16; 3],
    /// `None` until a leader has derived it from the versions of all members.
    pub(crate) cluster: Option<[u16; 3]>,
}

pub(crate) fn read_versions(page: &[u8]) -> Option<ReportedVersions> {
    let page: Value = serde_json::from_slice(page).ok()?;
    let version = |name: &str| parse_version(page.get(name)?.as_str()?);
    let cluster = version("etcdcluster").filter(|cluster| *cluster > VERSION_MIN);
    Some(ReportedVersions { server: version("etcdserver")?, cluster })
}

pub(crate) fn write_standing(standing: Standing) -> String {
    let page = json!({
        "open_at": standing.open_at,
        "level": standing.level,
        "can_reopen": standing.can_reopen,
        "floor": standing.floor.0,
    });
    page.to_string()
}

/// Ignores unknown fields, so that later versions can add some.
pub(crate) fn read_standing(page: &[u8]) -> Option<Standing> {
    let page: Value = serde_json::from_slice(page).ok()?;
    let mut standing = Standing::default();
    standing.open_at = serde_json::from_value(page.get("open_at")?.clone()).ok()?;
    standing.level = u16::try_from(page.get("level")?.as_u64()?).ok()?;
    standing.can_reopen = page.get("can_reopen")?.as_bool()?;
    standing.floor = Index(page.get("floor")?.as_u64()?);
    Some(standing)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_read_with_and_without_a_suffix() {
        let read = |server: &str, cluster: &str| {
            let page = json!({ "etcdserver": server, "etcdcluster": cluster }).to_string();
            read_versions(page.as_bytes()).map(|versions| (versions.server, versions.cluster))
        };
        assert_eq!(read("3.4.23", "3.4.0"), Some(([3, 4, 23], Some([3, 4, 0]))));
        assert_eq!(read("3.7.0-rc.1", "3.7.0+7"), Some(([3, 7, 0], Some([3, 7, 0]))));
        assert_eq!(read("3.6.17", "not_decided"), Some(([3, 6, 17], None)));
        assert_eq!(read("3.6.17", "3.0.0"), Some(([3, 6, 17], None)));
        assert_eq!(read("3.6", "3.6.0"), None);
    }

    #[test]
    fn a_standing_survives_its_encoding() {
        let mut open = Standing::default();
        open.open_at = Some([3, 5, 0]);
        open.floor = Index(u64::MAX);
        let mut closed = Standing::default();
        closed.level = 7;
        closed.can_reopen = true;
        for standing in [open, closed] {
            assert_eq!(read_standing(write_standing(standing).as_bytes()), Some(standing));
        }
        assert_eq!(read_standing(b"{}"), None);
    }

    #[test]
    fn damaged_pages_cause_no_panic() {
        let mut random = fastrand::Rng::with_seed(1);
        let standing = write_standing(Standing::default());
        for page in [standing.as_str(), r#"{"etcdserver":"3.4.23","etcdcluster":"3.4.0"}"#] {
            for _ in 0..2000 {
                let mut page = page.as_bytes().to_vec();
                let at = random.usize(..page.len());
                page[at] = random.u8(..);
                assert!(read_standing(&page).is_none() || read_versions(&page).is_none());
            }
        }
    }
}
