//! The ids of members and clusters, computed as etcd computes them, so that equal flags give equal
//! ids on every member.

use sha1::{Digest, Sha1};
use units::{ClusterId, NodeId};

use crate::Urls;

/// A founding member's id, from its peer URLs and the cluster's token.
#[must_use]
pub fn founding_member(peer_urls: &Urls, token: &str) -> NodeId {
    NodeId(first_bytes(hash_urls(&peer_urls.to_strings()).chain_update(token)))
}

/// The id of a member that is added later, from its peer URLs and the time.
#[must_use]
pub fn added_member(peer_urls: &[String], unix_seconds: u64) -> NodeId {
    NodeId(first_bytes(hash_urls(peer_urls).chain_update(unix_seconds.to_string())))
}

/// A cluster's id, from those of its founders.
#[must_use]
pub fn cluster(founders: impl IntoIterator<Item = NodeId>) -> ClusterId {
    let mut founders: Vec<NodeId> = founders.into_iter().collect();
    founders.sort();
    let hash = founders
        .iter()
        .fold(Sha1::new(), |hash, founder| hash.chain_update(founder.0.to_be_bytes()));
    ClusterId(first_bytes(hash))
}

fn hash_urls(urls: &[String]) -> Sha1 {
    let mut urls: Vec<&str> = urls.iter().map(String::as_str).collect();
    urls.sort_unstable();
    urls.iter().fold(Sha1::new(), |hash, url| hash.chain_update(url))
}

fn first_bytes(hash: Sha1) -> u64 {
    let [a, b, c, d, e, f, g, h, ..]: [u8; 20] = hash.finalize().into();
    u64::from_be_bytes([a, b, c, d, e, f, g, h])
}

#[cfg(test)]
mod tests {
    use crate::Urls;
    use units::{ClusterId, NodeId};

    use super::{added_member, cluster, founding_member};

    #[test]
    fn ids_are_those_of_etcd() {
        // Computed by etcd 3.5.1 with these flags.
        let urls =
            Urls::parse_list("http://127.77.0.1:31002,http://127.0.0.1:31002").expect("valid");
        let member = founding_member(&urls, "tok");
        assert_eq!(member, NodeId(9_145_215_042_442_419_445));
        assert_eq!(cluster([member]), ClusterId(6_046_322_958_442_704_351));
    }

    #[test]
    fn order_does_not_matter_but_time_and_token_do() {
        let urls = ["http://b:1".to_owned(), "http://a:1".to_owned()];
        let turned = [urls[1].clone(), urls[0].clone()];
        assert_eq!(added_member(&urls, 7), added_member(&turned, 7));
        assert_ne!(added_member(&urls, 7), added_member(&urls, 8));
        let parsed = Urls::parse(&urls).expect("valid");
        assert_ne!(founding_member(&parsed, "one"), founding_member(&parsed, "two"));
        let (one, two) = (NodeId(1), NodeId(2));
        assert_eq!(cluster([one, two]), cluster([two, one]));
    }

    #[test]
    fn the_case_of_a_scheme_makes_no_other_id() {
        let id = |url: &str| founding_member(&Urls::parse(&[url]).expect("valid"), "token");
        assert_eq!(id("HTTP://a:1"), id("http://a:1"));
        // Go keeps the case of a host.
        assert_ne!(id("http://A:1"), id("http://a:1"));
    }
}
