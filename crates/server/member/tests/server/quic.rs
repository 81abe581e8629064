//! Tests of members that use the QUIC peer transport.

use std::io;
use std::net::UdpSocket;
use std::sync::Arc;

use server::{Assembly, Carrier, Config, Member, Parts, Scheme, TransportPart, TransportSite};
use transport::Sink;

use crate::test_node::{TestNode, add_voter, get, put, start, stop, within};

fn config_error(peer_url: &str, extra_flags: &[&str]) -> String {
    let listen = format!("--listen-peer-urls={peer_url}");
    let advertise = format!("--initial-advertise-peer-urls={peer_url}");
    let cluster = format!("--initial-cluster=default={peer_url}");
    let flags = [listen.as_str(), &advertise, &cluster];
    let config = Config::from_flags(flags.into_iter().chain(extra_flags.iter().copied()));
    match config {
        Err(error) => error.to_string(),
        Ok(config) => Parts::compiled_in().check(&config).expect_err("it is refused").to_string(),
    }
}

/// The test does not pass `--peer-transport`, because the transport is inferred from the peer URLs.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_joins_and_restarts_over_quic() {
    let first = TestNode::with_transport("a", "quic");
    let second = TestNode::with_transport("b", "quic");
    let first_member = start(first.solo_config(&[])).await;
    put(&first, "a", "1").await;
    let error = add_voter(&first, "http://127.0.0.1:1").await;
    assert_eq!(
        error.expect_err("the transport does not support the URL").message(),
        "etcdserver: given member URLs are invalid (http://127.0.0.1:1: this cluster needs peer \
         URLs with quic://)"
    );
    add_voter(&first, &second.peer_url).await.expect("it is added");
    let cluster = format!("{},{}", first.initial_cluster_entry(), second.initial_cluster_entry());
    let joining = || second.config(&cluster, &["--initial-cluster-state=existing"]);
    let joined = start(joining()).await;
    assert_eq!(get(&second, "a").await.as_deref(), Some(&b"1"[..]));
    put(&second, "b", "2").await;
    stop(joined).await;
    let joined: Member = start(joining()).await;
    put(&second, "c", "3").await;
    assert_eq!(get(&first, "c").await.as_deref(), Some(&b"3"[..]));
    stop(joined).await;
    stop(first_member).await;
}

/// A transport that cannot listen.
struct UnbindableTransport;

impl TransportPart for UnbindableTransport {
    fn start(&self, _site: TransportSite, _sink: Arc<dyn Sink>) -> io::Result<Carrier> {
        Err(io::Error::other("listen udp somewhere: the address cannot be used"))
    }

    fn schemes(&self) -> &'static [Scheme] {
        &[Scheme::Quic]
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_cannot_listen_for_peers_does_not_start() {
    let node = TestNode::with_transport("a", "quic");
    let address = node.peer_url.trim_start_matches("quic://");
    let occupying_socket = UdpSocket::bind(address).expect("the address is free");
    let starting = Member::start(node.solo_config(&[]));
    let error = within("the failure", starting).await.err().expect("it does not start");
    let message = format!("listen udp {address}: bind: address already in use");
    assert_eq!(error.to_string(), message);
    drop(occupying_socket);
    // A member also does not start if its transport fails for any other reason.
    let mut parts = Parts::compiled_in();
    parts.transports.offer("quic", Arc::new(UnbindableTransport));
    let starting = Assembly::of(parts).start(node.solo_config(&[]));
    let error = within("the failure", starting).await.err().expect("it does not start");
    assert_eq!(error.to_string(), "listen udp somewhere: the address cannot be used");
    // A failed start releases all of its addresses.
    let member = start(node.solo_config(&[])).await;
    put(&node, "a", "1").await;
    stop(member).await;
}

/// A transport that fails to start, and reports its configured source address in the error.
struct AddressReportingTransport;

impl TransportPart for AddressReportingTransport {
    fn start(&self, site: TransportSite, _sink: Arc<dyn Sink>) -> io::Result<Carrier> {
        Err(io::Error::other(format!("connects from {:?}", site.options.local_address)))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_local_addr_feature_gate_dials_from_the_advertised_address() {
    for (gate, expected) in [(true, "connects from Some(192.0.2.7)"), (false, "connects from None")]
    {
        let node = TestNode::new("a");
        let advertised = "http://192.0.2.7:2380";
        let gate = format!("--feature-gates=SetMemberLocalAddr={gate}");
        let flags = ["--initial-advertise-peer-urls", advertised, gate.as_str()];
        let mut parts = Parts::compiled_in();
        parts.transports.offer("grpc", Arc::new(AddressReportingTransport));
        let config = node.config(&format!("a={advertised}"), &flags);
        let error = within("the failure", Assembly::of(parts).start(config)).await.err();
        assert_eq!(error.expect("it does not start").to_string(), expected);
    }
}

#[test]
fn conflicting_transport_settings_are_rejected_with_the_reason() {
    let quic = "quic://127.0.0.1:2380";
    assert_eq!(
        config_error(quic, &["--peer-transport=grpc"]),
        "--peer-transport=grpc needs peer URLs with http:// or https:// or unix:// or unixs://, \
         but one is quic://127.0.0.1:2380"
    );
    assert_eq!(
        config_error("http://127.0.0.1:2380", &["--peer-transport=quic"]),
        "--peer-transport=quic needs peer URLs with quic://, but one is http://127.0.0.1:2380"
    );
    let mixed = format!("--initial-cluster=default={quic},b=http://127.0.0.2:2380");
    assert_eq!(
        config_error(quic, &[&mixed]),
        "peer URLs quic://127.0.0.1:2380 and http://127.0.0.2:2380 need different transports: use \
         one scheme for all"
    );
    let message = config_error(quic, &["--peer-client-cert-auth"]);
    assert!(
        message.ends_with("members with quic:// URLs use self-signed certificates"),
        "{message}"
    );
    assert_eq!(
        config_error(quic, &["--tls-max-version=TLS1.2"]),
        "quic:// peer URLs need TLS 1.3, but --tls-max-version excludes it"
    );
    let clients =
        ["--listen-client-urls=quic://127.0.0.1:2379", "--advertise-client-urls=http://a:1"];
    let message = config_error(quic, &clients);
    assert!(message.starts_with("URL quic://127.0.0.1:2379: its scheme"), "{message}");
}
