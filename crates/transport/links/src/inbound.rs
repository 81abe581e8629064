//! Decides when Raft messages (frames) may be sent over a connection that the peer has opened, as a
//! fallback while the peer cannot be dialed.
//!
//! Dialing a member's peer URL ensures that log entries go to that member. An incoming connection
//! merely claims a member ID. It is therefore trusted only if it presents a verified certificate,
//! or comes from the host in one of that member's peer URLs.

use std::net::IpAddr;
use std::time::Instant;

use tokio::net::lookup_host;
use transport::Lane;
use urls::Url;

/// Where an inbound connection comes from. The server on the peer port adds this to the extensions
/// of each request. Without it, frames are only sent on dialed connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConnectionSource {
    /// The caller has presented a verified peer certificate.
    Certified,
    /// The caller has no certificate, and connects from this address.
    Address(IpAddr),
    /// The caller has no certificate, and connects through a Unix socket.
    UnixSocket,
}

/// The connections available to each lane. The arrays are indexed by `Lane as usize`.
#[derive(Default)]
pub(crate) struct LaneRoutes {
    /// When each lane's dialed connection was established, if it has one.
    pub(crate) dialed_since: [Option<Instant>; Lane::ALL.len()],
    /// Whether dialing has failed since the lane last had a dialed connection.
    pub(crate) dial_failed: [bool; Lane::ALL.len()],
    /// When the current inbound link (the fallback connection that the peer has opened) was
    /// attached, if there is one.
    pub(crate) inbound_since: Option<Instant>,
    /// Incremented for each new inbound link, so that dropping an old link does not detach its
    /// successor.
    pub(crate) inbound_generation: u64,
}

impl ConnectionSource {
    /// Returns whether the caller may receive the frames for a member with these peer URLs.
    pub async fn is_trusted_for(self, urls: &[String]) -> bool {
        let mut urls = urls.iter().filter_map(|url| url.parse::<Url>().ok());
        let source = match self {
            Self::Certified => return true,
            Self::UnixSocket => return urls.any(|url| url.is_unix()),
            Self::Address(address) => address.to_canonical(),
        };
        for url in urls.filter(|url| !url.is_unix()).collect::<Vec<_>>() {
            // A host that cannot be resolved matches no address.
            let resolved = lookup_host((url.host(), 0)).await.into_iter().flatten();
            let mut addresses = resolved.map(|address| address.ip().to_canonical());
            if addresses.any(|candidate| {
                candidate == source || candidate.is_loopback() && source.is_loopback()
            }) {
                return true;
            }
        }
        false
    }
}

impl LaneRoutes {
    /// Returns the time since which the heartbeat and append lanes have both been connected, or
    /// `None` if either is disconnected. Raft needs both lanes. Dialed and inbound connections both
    /// count.
    pub(crate) fn connected_since(&self) -> Option<Instant> {
        let since = |lane: Lane| {
            self.dialed_since[lane as usize]
                .or(self.inbound_since.filter(|_| self.uses_inbound(lane)))
        };
        Some(since(Lane::Heartbeat)?.max(since(Lane::Append)?))
    }

    /// Returns whether this lane currently falls back to the inbound link.
    pub(crate) fn uses_inbound(&self, lane: Lane) -> bool {
        self.inbound_since.is_some() && self.dial_failed[lane as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::ConnectionSource::{Address, Certified, UnixSocket};

    #[tokio::test]
    async fn a_source_is_trusted_only_with_a_certificate_or_from_the_peer_url_host() {
        let from = |address: &str| Address(address.parse().unwrap());
        for (source, url, is_trusted) in [
            (Certified, "https://192.0.2.1:2380", true),
            (from("192.0.2.1"), "http://192.0.2.1:2380", true),
            (from("::ffff:192.0.2.1"), "http://192.0.2.1:2380", true),
            (from("2001:db8::1"), "http://[2001:db8::1]:2380", true),
            (from("127.0.0.1"), "http://127.0.0.2:2380", true),
            (UnixSocket, "unix://localhost:2380", true),
            (from("192.0.2.2"), "http://192.0.2.1:2380", false),
            (from("127.0.0.1"), "http://192.0.2.1:2380", false),
            (from("127.0.0.1"), "unix://localhost:2380", false),
            (UnixSocket, "http://127.0.0.1:2380", false),
        ] {
            assert_eq!(source.is_trusted_for(&[url.into()]).await, is_trusted, "{source:?} {url}");
        }
    }
}
