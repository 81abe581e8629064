//! A mock DNS server that serves SRV records for the discovery tests. It runs until the test
//! process exits.

use std::io::{self, Read, Write};
use std::net::{TcpListener, UdpSocket};
use std::process::Command;
use std::thread;

use integration::free_address;
use simple_dns::rdata::{RData, SRV};
use simple_dns::{CLASS, Name, Packet, PacketFlag, RCODE, ResourceRecord};

/// A DNS server that truncates UDP responses to one record, so that a client must retry over TCP to
/// get several.
pub(super) struct NameServer {
    address: String,
}

impl NameServer {
    /// Starts a server with one SRV record for each pair of DNS name and URL.
    pub(super) fn start(records: &[(&str, &str)]) -> Self {
        let address = free_address();
        let udp = UdpSocket::bind(&address).expect("the address is free");
        let tcp = TcpListener::bind(&address).expect("the address is free");
        let records: Vec<_> = records.iter().map(|(name, url)| record(name, url)).collect();
        let tcp_records = records.clone();
        thread::spawn(move || serve_udp(&udp, &records).expect("the socket works"));
        thread::spawn(move || serve_tcp(&tcp, &tcp_records).expect("the socket works"));
        Self { address }
    }

    /// Configures `command` to send its DNS queries only to this server.
    pub(super) fn for_command(&self, mut command: Command) -> Command {
        command.env("ETCDD_DNS_SERVER", &self.address);
        command
    }
}

/// Returns the host and port of a URL.
pub(super) fn address(url: &str) -> (&str, u16) {
    let address = url.rsplit('/').next().and_then(|address| address.split_once(':'));
    let (host, port) = address.expect("the URL has a port");
    (host, port.parse().expect("a port is a number"))
}

fn record(name: &str, url: &str) -> ResourceRecord<'static> {
    let (host, port) = address(url);
    let srv = SRV { priority: 0, weight: 0, port, target: Name::new_unchecked(host) };
    ResourceRecord::new(Name::new_unchecked(name), CLASS::IN, 60, RData::SRV(srv)).into_owned()
}

fn serve_udp(socket: &UdpSocket, records: &[ResourceRecord<'_>]) -> io::Result<()> {
    let mut query = [0; 512];
    loop {
        let (length, from) = socket.recv_from(&mut query)?;
        // First send a response with the wrong query ID, which the client must ignore.
        let mut stray = build_response(&query[..length], &[], 1);
        stray[0] ^= 1;
        socket.send_to(&stray, from)?;
        socket.send_to(&build_response(&query[..length], records, 1), from)?;
    }
}

fn serve_tcp(listener: &TcpListener, records: &[ResourceRecord<'_>]) -> io::Result<()> {
    loop {
        let mut stream = listener.accept()?.0;
        let mut length = [0; 2];
        stream.read_exact(&mut length)?;
        let mut query = vec![0; u16::from_be_bytes(length).into()];
        stream.read_exact(&mut query)?;
        let response = build_response(&query, records, usize::MAX);
        stream.write_all(&u16::try_from(response.len()).expect("it is short").to_be_bytes())?;
        stream.write_all(&response)?;
    }
}

fn build_response(query: &[u8], records: &[ResourceRecord<'_>], records_max: usize) -> Vec<u8> {
    let mut reply = Packet::parse(query).expect("the query is valid").into_reply();
    let name = &reply.questions[0].qname;
    reply.answers = records.iter().filter(|record| record.name == *name).cloned().collect();
    if reply.answers.is_empty() {
        *reply.rcode_mut() = RCODE::NameError;
    } else if reply.answers.len() > records_max {
        reply.answers.truncate(records_max);
        reply.set_flags(PacketFlag::TRUNCATION);
    }
    reply.build_bytes_vec_compressed().expect("the answer is valid")
}
