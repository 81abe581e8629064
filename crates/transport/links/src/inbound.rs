//! Sends frames on a connection that the peer has opened, while dialing the peer fails.
//!
//! A dialed URL proves who receives the log's entries. A caller only claims its ID, so it needs a
//! verified certificate, or must connect from the member's registered host.

use std::net::IpAddr;
use std::time::Instant;

use tokio::net::lookup_host;
use transport::Lane;
use urls::Url;

/// Where an inbound connection comes from. The owner of the peer port adds this to the extensions
/// of each request. Without it, frames are sent only on dialed connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConnectionSource {
    /// The caller has presented a verified peer certificate.
    Certified,
    /// The caller has no certificate, and this address.
    Address(IpAddr),
    /// The caller has no certificate, and uses a Unix socket.
    UnixSocket,
}

/// Which connections can carry the frames of each lane, by `Lane as usize`.
#[derive(Default)]
pub(crate) struct LaneRoutes {
    /// Since when each lane has a dialed connection.
    pub(crate) dialed_since: [Option<Instant>; Lane::ALL.len()],
    /// Whether dialing has failed since the lane last had such a connection.
    pub(crate) dial_failed: [bool; Lane::ALL.len()],
    /// Since when the newest inbound link exists.
    pub(crate) inbound_since: Option<Instant>,
    /// The number of that link.
    pub(crate) inbound_generation: u64,
}

impl ConnectionSource {
    /// Whether the caller may receive the frames for a member with these peer URLs.
    pub async fn is_trusted_for(self, urls: &[String]) -> bool {
        let mut urls = urls.iter().filter_map(|url| url.parse::<Url>().ok());
        let source = match self {
            Self::Certified => return true,
            Self::UnixSocket => return urls.any(|url| url.is_unix()),
            Self::Address(address) => address.to_canonical(),
        };
        for url in urls.filter(|url| !url.is_unix()).collect::<Vec<_>>() {
            // A host that cannot be resolved has no address.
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
    /// Since when the lanes that raft cannot do without are connected, in either direction.
    pub(crate) fn connected_since(&self) -> Option<Instant> {
        let since = |lane: Lane| {
            self.dialed_since[lane as usize]
                .or(self.inbound_since.filter(|_| self.uses_inbound(lane)))
        };
        Some(since(Lane::Heartbeat)?.max(since(Lane::Append)?))
    }

    pub(crate) fn uses_inbound(&self, lane: Lane) -> bool {
        self.inbound_since.is_some() && self.dial_failed[lane as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::ConnectionSource::{Address, Certified, UnixSocket};

    #[tokio::test]
    async fn a_caller_needs_a_certificate_or_the_registered_host() {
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
