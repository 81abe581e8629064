//! Computes member and cluster IDs as etcd does, so that the same flags give the same IDs on every
//! member.

use sha1::{Digest, Sha1};
use units::{ClusterId, NodeId};

use crate::Urls;

/// Returns the ID of a bootstrap member, from its peer URLs and the initial cluster token.
#[must_use]
pub fn bootstrap_member(peer_urls: &Urls, token: &str) -> NodeId {
    NodeId(truncate_to_u64(hash_urls(&peer_urls.to_strings()).chain_update(token)))
}

/// Returns the ID of a member that is added at runtime, from its peer URLs and the current time.
#[must_use]
pub fn added_member(peer_urls: &[String], unix_seconds: u64) -> NodeId {
    NodeId(truncate_to_u64(hash_urls(peer_urls).chain_update(unix_seconds.to_string())))
}

/// Returns a cluster's ID, from the IDs of its bootstrap members.
#[must_use]
pub fn cluster(bootstrap_members: impl IntoIterator<Item = NodeId>) -> ClusterId {
    let mut bootstrap_members: Vec<NodeId> = bootstrap_members.into_iter().collect();
    bootstrap_members.sort();
    let hash = bootstrap_members
        .iter()
        .fold(Sha1::new(), |hash, member| hash.chain_update(member.0.to_be_bytes()));
    ClusterId(truncate_to_u64(hash))
}

fn hash_urls(urls: &[String]) -> Sha1 {
    let mut urls: Vec<&str> = urls.iter().map(String::as_str).collect();
    urls.sort_unstable();
    urls.iter().fold(Sha1::new(), |hash, url| hash.chain_update(url))
}

fn truncate_to_u64(hash: Sha1) -> u64 {
    let [a, b, c, d, e, f, g, h, ..]: [u8; 20] = hash.finalize().into();
    u64::from_be_bytes([a, b, c, d, e, f, g, h])
}

#[cfg(test)]
mod tests {
    use crate::Urls;
    use units::{ClusterId, NodeId};

    use super::{added_member, bootstrap_member, cluster};

    #[test]
    fn ids_match_those_of_etcd() {
        // Computed by etcd 3.5.1 with these flags.
        let urls = Urls::parse_list("http://127.77.0.1:31002,http://127.0.0.1:31002")
            .expect("the test's URLs must be valid");
        let member = bootstrap_member(&urls, "tok");
        assert_eq!(member, NodeId(9_145_215_042_442_419_445));
        assert_eq!(cluster([member]), ClusterId(6_046_322_958_442_704_351));
    }

    #[test]
    fn order_does_not_matter_but_time_and_token_do() {
        let urls = ["http://b:1".to_owned(), "http://a:1".to_owned()];
        let swapped = [urls[1].clone(), urls[0].clone()];
        assert_eq!(added_member(&urls, 7), added_member(&swapped, 7));
        assert_ne!(added_member(&urls, 7), added_member(&urls, 8));
        let parsed = Urls::parse(&urls).expect("the test's URLs must be valid");
        assert_ne!(bootstrap_member(&parsed, "one"), bootstrap_member(&parsed, "two"));
        let one = NodeId(1);
        let two = NodeId(2);
        assert_eq!(cluster([one, two]), cluster([two, one]));
    }

    #[test]
    fn the_case_of_the_scheme_does_not_change_the_id() {
        let id = |url: &str| {
            bootstrap_member(&Urls::parse(&[url]).expect("the test's URLs must be valid"), "token")
        };
        assert_eq!(id("HTTP://a:1"), id("http://a:1"));
        // Go preserves the case of the host.
        assert_ne!(id("http://A:1"), id("http://a:1"));
    }
}
