//! A minimal blocking DNS client for SRV and PTR records. It uses UDP, and falls back to TCP if the
//! response is truncated.

use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;
use std::{env, fs};

use simple_dns::rdata::{OPT, RData};
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE, header_buffer};

/// The environment variable that overrides the system's name servers with one address.
const DNS_SERVER_ENV: &str = "ETCDD_DNS_SERVER";

const RESOLV_CONF: &str = "/etc/resolv.conf";

const DNS_PORT: u16 = 53;

/// The size of a DNS message header, in bytes.
const HEADER_BYTES: usize = 12;

/// The UDP payload size that a query advertises (EDNS0, RFC 6891). Go uses the same value, because
/// such a datagram fits into the minimum IPv6 MTU.
const DATAGRAM_BYTES_MAX: u16 = 1_232;

/// The maximum number of datagrams read for one query. The ephemeral port may receive late
/// responses that were meant for an earlier socket.
const DATAGRAMS_MAX: usize = 4;

/// An SRV record. The field order defines the sort order, so the preferred record sorts first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SrvRecord {
    pub(crate) priority: u16,
    /// The target host, without a trailing dot.
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) weight: u16,
}

/// Extracts the records of one type from a DNS response.
type ExtractRecords<T> = fn(&Packet<'_>) -> io::Result<Vec<T>>;

/// Why a DNS lookup failed. The messages are Go's.
#[derive(Debug, thiserror::Error)]
pub enum LookupError {
    /// `ETCDD_DNS_SERVER` has this value, which is not a valid address.
    #[error("{DNS_SERVER_ENV}={0:?} is not an IP address")]
    InvalidServer(String),
    /// `/etc/resolv.conf` cannot be read.
    #[error("open {RESOLV_CONF}: {}", go::os_error_message(.0))]
    UnreadableSettings(io::Error),
    /// The name cannot be encoded in a query.
    #[error(transparent)]
    InvalidName(simple_dns::SimpleDnsError),
    /// This name has no records.
    #[error("lookup {}: no such host", go::escape(.0))]
    NotFound(String),
    /// No server responded to the query for this name.
    #[error("lookup {} on {}", go::escape(.0), .1)]
    Failed(String, ServerFailure),
    /// No server responded to a reverse query.
    #[error(transparent)]
    ReverseFailed(ServerFailure),
}

/// The failure of the last DNS server that was tried.
#[derive(Debug, thiserror::Error)]
#[error("{server}: {}", match .error.kind() {
    ErrorKind::WouldBlock => "i/o timeout".to_owned(),
    _ => go::os_error_message(.error),
})]
pub struct ServerFailure {
    server: SocketAddr,
    error: io::Error,
}

/// The name servers to query, and the `resolv.conf` options.
pub(crate) struct DnsResolver {
    servers: Vec<SocketAddr>,
    config: resolv_conf::Config,
}

impl DnsResolver {
    /// Creates a resolver from `ETCDD_DNS_SERVER` if that is set, and otherwise from
    /// `/etc/resolv.conf`.
    pub(crate) fn from_system() -> Result<Self, LookupError> {
        if let Some(text) = env::var_os(DNS_SERVER_ENV).filter(|text| !text.is_empty()) {
            let text = text.to_string_lossy();
            let server =
                text.parse().or_else(|_| text.parse().map(|ip| SocketAddr::new(ip, DNS_PORT)));
            let server = server.map_err(|_| LookupError::InvalidServer(text.to_string()))?;
            return Ok(Self { servers: vec![server], config: resolv_conf::Config::new() });
        }
        match fs::read(RESOLV_CONF) {
            Ok(text) => Ok(Self::parse(&text)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::parse(b"")),
            Err(error) => Err(LookupError::UnreadableSettings(error)),
        }
    }

    fn parse(text: &[u8]) -> Self {
        // Ignore unknown lines, as the C library does.
        let (config, _) = resolv_conf::Config::parse_with_errors(text);
        let servers = config.get_nameservers_or_local();
        let servers = servers.iter().map(|ip| SocketAddr::new(ip.into(), DNS_PORT)).collect();
        Self { servers, config }
    }

    /// Returns the sorted SRV records of a name. Fails if there are none.
    pub(crate) fn lookup(&self, name: &str) -> Result<Vec<SrvRecord>, LookupError> {
        let mut last_error = None;
        for candidate in self.candidates(name) {
            // A name that is too long has no records.
            let Ok(candidate) = Name::new(&candidate) else { continue };
            match self.query_any_server(&candidate, TYPE::SRV, srv_records) {
                Ok(records) if records.is_empty() => {}
                Ok(records) => return Ok(records),
                Err(error) => last_error = Some(error),
            }
        }
        Err(match last_error {
            Some(error) => LookupError::Failed(name.to_owned(), error),
            None => LookupError::NotFound(name.to_owned()),
        })
    }

    /// Returns the targets of a name's PTR records.
    pub(crate) fn lookup_ptr(&self, name: &str) -> Result<Vec<String>, LookupError> {
        let name = Name::new(name).map_err(LookupError::InvalidName)?;
        self.query_any_server(&name, TYPE::PTR, |response| {
            let targets = response.answers.iter().filter_map(|record| match &record.rdata {
                RData::PTR(target) => Some(target.to_string()),
                _ => None,
            });
            Ok(targets.collect())
        })
        .map_err(LookupError::ReverseFailed)
    }

    /// Returns the names to try: `name` itself and `name` in each search domain, in the order that
    /// resolv.conf(5) specifies.
    fn candidates(&self, name: &str) -> Vec<String> {
        if let Some(absolute) = name.strip_suffix('.') {
            return vec![absolute.to_owned()];
        }
        let domains = self.config.get_last_search_or_domain();
        let mut names: Vec<String> = domains
            .map(|domain| format!("{name}.{domain}").trim_end_matches('.').to_owned())
            .collect();
        let is_short = name.matches('.').count() < self.config.ndots as usize;
        names.insert(if is_short { names.len() } else { 0 }, name.to_owned());
        names
    }

    /// Queries the servers in order until one gives a conclusive response, which may have no
    /// records.
    fn query_any_server<T>(
        &self,
        name: &Name<'_>,
        record_type: TYPE,
        extract: ExtractRecords<T>,
    ) -> Result<Vec<T>, ServerFailure> {
        let mut last_error = None;
        // resolv.conf(5) caps `attempts` at 5.
        for server in (0..self.config.attempts.clamp(1, 5)).flat_map(|_| &self.servers) {
            match self.query_server(*server, name, record_type, extract) {
                Ok(records) => return Ok(records),
                Err(error) => last_error = Some(ServerFailure { server: *server, error }),
            }
        }
        Err(last_error.expect("a resolver has at least one server"))
    }

    fn query_server<T>(
        &self,
        server: SocketAddr,
        name: &Name<'_>,
        record_type: TYPE,
        extract: ExtractRecords<T>,
    ) -> io::Result<Vec<T>> {
        // The query ID must be unpredictable, so that responses are hard to forge. `RandomState`
        // has random keys, so any hash that it computes is unpredictable.
        let mut query = Packet::new_query(RandomState::new().hash_one(server) as u16);
        query.set_flags(PacketFlag::RECURSION_DESIRED);
        query.questions.push(Question::new(
            name.clone(),
            record_type.into(),
            CLASS::IN.into(),
            false,
        ));
        *query.opt_mut() = Some(OPT {
            opt_codes: Vec::new(),
            udp_packet_size: DATAGRAM_BYTES_MAX,
            version: 0,
            flags: 0,
        });
        let mut response = self.exchange(server, &query)?;
        // A server without EDNS0 rejects the query, so retry without the OPT record.
        if matches!(header_buffer::rcode(&response), Ok(RCODE::FormatError | RCODE::NotImplemented))
        {
            *query.opt_mut() = None;
            response = self.exchange(server, &query)?;
        }
        let response = Packet::parse(&response)
            .map_err(|_| io::Error::other("cannot unmarshal DNS message"))?;
        let is_our_question = |question: &Question<'_>| {
            question.qname.to_string().eq_ignore_ascii_case(&name.to_string())
        };
        if !response.has_flags(PacketFlag::RESPONSE)
            || !response.questions.iter().any(is_our_question)
        {
            return Err(server_misbehaving_error());
        }
        // Only an authoritative or recursive server can know that a name has no records.
        let is_conclusive = response.has_flags(PacketFlag::AUTHORITATIVE_ANSWER)
            || response.has_flags(PacketFlag::RECURSION_AVAILABLE);
        match response.rcode() {
            RCODE::NoError if response.answers.is_empty() && !is_conclusive => {
                Err(io::Error::other("lame referral"))
            }
            RCODE::NoError | RCODE::NameError => extract(&response),
            _ => Err(server_misbehaving_error()),
        }
    }

    fn exchange(&self, server: SocketAddr, query: &Packet<'_>) -> io::Result<Vec<u8>> {
        // resolv.conf(5) caps `timeout` at 30 seconds.
        let timeout = Duration::from_secs(self.config.timeout.clamp(1, 30).into());
        let query = query.build_bytes_vec().map_err(io::Error::other)?;
        // The `use-vc` option of `resolv.conf` forces TCP.
        if !self.config.use_vc {
            let response = exchange_udp(server, &query, timeout)?;
            if !header_buffer::has_flags(&response, PacketFlag::TRUNCATION)
                .map_err(io::Error::other)?
            {
                return Ok(response);
            }
        }
        exchange_tcp(server, &query, timeout)
    }
}

fn srv_records(response: &Packet<'_>) -> io::Result<Vec<SrvRecord>> {
    let mut records = Vec::new();
    for record in &response.answers {
        let RData::SRV(srv) = &record.rdata else { continue };
        let host = srv.target.to_string();
        // The host goes into a URL, where other characters have a special meaning.
        if !host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte)) {
            return Err(io::Error::other("the answer contains an invalid host name"));
        }
        // A target of `.` means that the service is not available (RFC 2782).
        if !host.is_empty() {
            let priority = srv.priority;
            let port = srv.port;
            let weight = srv.weight;
            records.push(SrvRecord { priority, host, port, weight });
        }
    }
    records.sort();
    Ok(records)
}

fn exchange_udp(server: SocketAddr, query: &[u8], timeout: Duration) -> io::Result<Vec<u8>> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(server)?;
    socket.set_read_timeout(Some(timeout))?;
    socket.send(query)?;
    let mut response = vec![0; usize::from(u16::MAX)];
    for _ in 0..DATAGRAMS_MAX {
        let length = match socket.recv(&mut response) {
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            other => other?,
        };
        // The first two bytes are the message ID, which must match the query's.
        if length >= HEADER_BYTES && response[..2] == query[..2] {
            response.truncate(length);
            return Ok(response);
        }
    }
    Err(server_misbehaving_error())
}

fn exchange_tcp(server: SocketAddr, query: &[u8], timeout: Duration) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect_timeout(&server, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    let mut length = u16::try_from(query.len()).map_err(io::Error::other)?.to_be_bytes();
    stream.write_all(&[&length[..], query].concat())?;
    stream.read_exact(&mut length)?;
    let mut response = vec![0; usize::from(u16::from_be_bytes(length))];
    stream.read_exact(&mut response)?;
    Ok(response)
}

fn server_misbehaving_error() -> io::Error {
    io::Error::other("server misbehaving")
}

#[cfg(test)]
mod tests;
