use std::thread;

use simple_dns::ResourceRecord;
use simple_dns::rdata::SRV;

use super::*;

/// Starts a UDP-only name server. `fill` completes each reply, and gets the payload size that the
/// query advertises.
fn spawn_dns_server(fill: fn(&mut Packet<'_>, Option<u16>)) -> SocketAddr {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port is free");
    let address = socket.local_addr().expect("it is bound");
    thread::spawn(move || {
        let mut bytes = [0; 512];
        while let Ok((length, from)) = socket.recv_from(&mut bytes) {
            let query = Packet::parse(&bytes[..length]).expect("the query is valid");
            let advertised_size = query.opt().map(|opt| opt.udp_packet_size);
            let mut reply = query.into_reply();
            fill(&mut reply, advertised_size);
            let limit = usize::from(advertised_size.unwrap_or(512));
            if reply.build_bytes_vec().expect("it is valid").len() > limit {
                reply.answers.clear();
                reply.set_flags(PacketFlag::TRUNCATION);
            }
            let reply = reply.build_bytes_vec().expect("it is valid");
            socket.send_to(&reply, from).expect("it is sent");
        }
    });
    address
}

fn add_records(reply: &mut Packet<'_>, count: u16) {
    for port in 0..count {
        let srv = SRV { priority: 0, weight: 0, port, target: Name::new_unchecked("member.test") };
        let name = reply.questions[0].qname.clone();
        reply.answers.push(ResourceRecord::new(name, CLASS::IN, 60, RData::SRV(srv)));
    }
}

fn count_records(servers: &[SocketAddr]) -> Result<usize, String> {
    let resolver = DnsResolver { servers: servers.to_vec(), config: resolv_conf::Config::new() };
    resolver.lookup("a.test.").map(|records| records.len()).map_err(|error| error.to_string())
}

#[test]
fn a_response_above_512_bytes_needs_no_tcp() {
    assert_eq!(count_records(&[spawn_dns_server(|reply, _| add_records(reply, 25))]), Ok(25));
}

#[test]
fn a_query_is_retried_without_edns0_if_the_server_rejects_it() {
    let old = spawn_dns_server(|reply, advertised_size| match advertised_size {
        Some(_) => *reply.rcode_mut() = RCODE::FormatError,
        None => add_records(reply, 1),
    });
    assert_eq!(count_records(&[old]), Ok(1));
}

#[test]
fn an_empty_response_counts_only_from_an_authoritative_or_recursive_server() {
    let lame = spawn_dns_server(|_, _| {});
    let good = spawn_dns_server(|reply, _| add_records(reply, 1));
    assert_eq!(count_records(&[lame, good]), Ok(1));
    assert_eq!(count_records(&[lame]), Err(format!("lookup a.test. on {lame}: lame referral")));
    let authoritative =
        spawn_dns_server(|reply, _| reply.set_flags(PacketFlag::AUTHORITATIVE_ANSWER));
    let recursive = spawn_dns_server(|reply, _| reply.set_flags(PacketFlag::RECURSION_AVAILABLE));
    for first in [authoritative, recursive] {
        assert_eq!(count_records(&[first, good]), Err("lookup a.test.: no such host".to_owned()));
    }
}

#[test]
fn short_names_are_looked_up_in_the_search_domains_first() {
    let resolver = DnsResolver::parse(b"nameserver ::1\nnonsense\nsearch x y.\noptions ndots:2\n");
    assert_eq!(resolver.servers[0].to_string(), "[::1]:53");
    assert_eq!(resolver.candidates("a.b"), ["a.b.x", "a.b.y", "a.b"]);
    assert_eq!(resolver.candidates("a.b.c"), ["a.b.c", "a.b.c.x", "a.b.c.y"]);
    assert_eq!(resolver.candidates("a.b."), ["a.b"]);
}
