//! `top`: the prefixes and clients with the most traffic, summed over the endpoints.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{IsTerminal, stdout};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use client::{Consistency, Error, Reason, Top};
use go::{format_duration, format_size};
use proto::inspectpb::{Source, TopRequest, TopResponse, Traffic};

use super::report::{Cell, Report, escape};
use super::{DEPTH_MAX, SEPARATOR, explained, is_unimplemented, limit, number, separator};
use crate::call::Call;
use crate::commands::{endpoint, text};
use crate::failure::{Failure, write_out};
use crate::flags::{Flag, FlagType};
use crate::print::Format;

pub(crate) static FLAGS: [Flag; 7] = [
    Flag::new("by-host", FlagType::Bool, "count all connections from an IP address as one client"),
    Flag::new("count", FlagType::Int, "exit after this many reports; 0 means never"),
    Flag::new("depth", FlagType::Int, "number of levels in a prefix").default("2"),
    Flag::new("interval", FlagType::Duration, "time between reports, from 100ms to 1h")
        .default("2s"),
    Flag::new("limit", FlagType::Int, "prefixes and clients to show; 0 means all").default("8"),
    SEPARATOR,
    Flag::new("sort-by", FlagType::String, "sort by requests, bytes or watchers")
        .default("requests"),
];

const COLUMNS: [&str; 8] = [
    "report",
    "elapsed_ms",
    "type",
    "name",
    "requests",
    "received_bytes",
    "sent_bytes",
    "watchers",
];

/// Moves the cursor to the top of the terminal, and erases the screen.
const CLEAR: &[u8] = b"\x1b[H\x1b[J";

pub(crate) fn top(call: &Call) -> Result<(), Failure> {
    let (request, count) = (request(call)?, limit(call, "count")?);
    let measure: fn(&Traffic) -> u64 = match &*call.flags.string("sort-by").to_lowercase() {
        "bytes" => Traffic::bytes,
        "requests" => |traffic| traffic.requests,
        "watchers" => |traffic| traffic.watchers,
        _ => return Err(Failure::arguments("--sort-by must be requests, bytes or watchers")),
    };
    let (limit, report) = (limit(call, "limit")?, Report::new(call, COLUMNS)?);
    let mut screen = Screen { report, measure, limit, number: 0, elapsed_ms: 0 };
    let is_readable = matches!(call.settings()?.format, Format::Simple | Format::Table);
    let mut streams = Vec::new();
    for endpoint in endpoint::endpoints(call)? {
        let stream = start(call, &endpoint, request.clone());
        streams.push((stream.map_err(|failure| explained(&endpoint, failure))?, endpoint));
    }
    let endpoints: Vec<_> = streams.iter().map(|(_, endpoint)| endpoint.as_str()).collect();
    let names = member_names(call, &endpoints)?;
    for _ in 0..count {
        // By member, because a member can have several endpoints.
        let mut reports = BTreeMap::new();
        for (stream, endpoint) in &mut streams {
            let report = call.wait(stream.next())?;
            let report = report.map_err(|error| explained(endpoint, failure_of(error)))?;
            reports.insert(report.header.unwrap_or_default().member_id, report);
        }
        if reports.len() > 1 {
            for (id, report) in &mut reports {
                let member = names.get(id).cloned().unwrap_or_else(|| format!("{id:x}"));
                for client in report.clients.iter_mut().filter(|client| is_local(&client.name)) {
                    client.name = format!("{} on {member}", text(&client.name)).into();
                }
            }
        }
        if is_readable && count > 1 && stdout().is_terminal() {
            write_out(CLEAR)?;
        }
        screen.show(&reports.into_values().collect::<Vec<_>>())?;
    }
    Ok(())
}

fn request(call: &Call) -> Result<TopRequest, Failure> {
    let [] = call.exactly("top accepts no arguments")?;
    let Ok(interval_ms @ 100..=3_600_000) = call.flags.duration("interval").as_millis().try_into()
    else {
        return Err(Failure::arguments("--interval must be 100ms to 1h"));
    };
    Ok(TopRequest {
        interval_ms,
        separator: vec![separator(call)?].into(),
        depth: number(call, "depth", 1..=DEPTH_MAX)?,
        by_host: call.flags.bool("by-host"),
    })
}

fn start(call: &Call, endpoint: &str, request: TopRequest) -> Result<Top, Failure> {
    let client = call.client_at(endpoint)?;
    // Only a call with a timeout of its own reports why connecting has failed.
    call.answer(client.status())?;
    call.wait(client.top(request))?.map_err(failure_of)
}

/// etcd refuses the call when it begins. With TLS, it does so in place of the first report.
fn failure_of(error: Error) -> Failure {
    match is_unimplemented(&error) {
        true => Failure::feature("this server does not report its traffic; top needs etcdd"),
        false => error.into(),
    }
}

/// The names of the members by their IDs, if there are several endpoints and one is a voter's.
fn member_names(call: &Call, endpoints: &[&str]) -> Result<BTreeMap<u64, String>, Failure> {
    for endpoint in endpoints.iter().filter(|_| endpoints.len() > 1) {
        match call.outcome(call.client_at(endpoint)?.members(Consistency::Serializable))? {
            Ok(list) => {
                return Ok(list.members.into_iter().map(|one| (one.id, one.name)).collect());
            }
            Err(error) if error.reason() == Reason::NotSupportedForLearner => {}
            Err(error) => return Err(explained(endpoint, error.into())),
        }
    }
    Ok(BTreeMap::new())
}

/// Whether a client is on the machine of its member. At another member, the same address belongs to
/// another client.
fn is_local(client: &[u8]) -> bool {
    let client = text(client);
    let address = client.rsplit('@').next().unwrap_or_default();
    let host = address.parse().or_else(|_| address.parse().map(|address: SocketAddr| address.ip()));
    address == "unix" || host.is_ok_and(|host: IpAddr| host.to_canonical().is_loopback())
}

struct Screen {
    report: Report<8>,
    measure: fn(&Traffic) -> u64,
    limit: usize,
    /// The number of the current report, and the time that it covers.
    number: u64,
    elapsed_ms: u64,
}

impl Screen {
    fn show(&mut self, reports: &[TopResponse]) -> Result<(), Failure> {
        self.number += 1;
        self.elapsed_ms = reports.iter().map(|report| report.elapsed_ms).fold(1, u64::max);
        let elapsed = format_duration(Duration::from_millis(self.elapsed_ms));
        self.report.heading(&format!("Members: {}, period: {elapsed}", reports.len()))?;
        self.section("prefix", reports.iter().flat_map(|report| &report.prefixes))?;
        self.section("client", reports.iter().flat_map(|report| &report.clients))?;
        self.report.finish()
    }

    fn section<'a>(
        &mut self,
        kind: &str,
        sources: impl Iterator<Item = &'a Source>,
    ) -> Result<(), Failure> {
        let titles = ["REQUESTS/S", "RECEIVED/S", "SENT/S", "WATCHERS"].map(str::to_owned);
        self.report.heading(&line(titles, &kind.to_uppercase()))?;
        for (name, traffic) in self.ranked(sources) {
            let Traffic { requests, received_bytes, sent_bytes, watchers } = traffic;
            let client = text(&name);
            let (label, name) = match kind {
                _ if name.is_empty() => ("(others)".to_owned(), Cell::Absent),
                "client" => (escape(&name), Cell::Text(&client)),
                _ => (self.report.key(&name), Cell::Bytes(&name)),
            };
            let rate = |count: u64| count as f64 * 1000.0 / self.elapsed_ms as f64;
            let [received, sent] =
                [received_bytes, sent_bytes].map(|bytes| format_size(rate(bytes).ceil() as u64));
            let figures = [format!("{:.1}", rate(requests)), received, sent, watchers.to_string()];
            let cells = [
                Cell::Number(self.number),
                Cell::Number(self.elapsed_ms),
                Cell::Text(kind),
                name,
                Cell::Number(requests),
                Cell::Number(received_bytes),
                Cell::Number(sent_bytes),
                Cell::Number(watchers),
            ];
            self.report.row(&line(figures, &label), cells)?;
        }
        self.report.heading("")
    }

    /// The busiest sources, and then the sum of all others under an empty name.
    fn ranked<'a>(&self, sources: impl Iterator<Item = &'a Source>) -> Vec<(Bytes, Traffic)> {
        let mut sums = BTreeMap::<Bytes, Traffic>::new();
        for source in sources {
            *sums.entry(source.name.clone()).or_default() += source.traffic.unwrap_or_default();
        }
        let mut others = sums.remove(&Bytes::new());
        let mut ranked: Vec<_> = sums.into_iter().collect();
        ranked.sort_by_key(|(_, sum)| Reverse(((self.measure)(sum), sum.bytes(), sum.watchers)));
        for (_, traffic) in ranked.split_off(self.limit.min(ranked.len())) {
            *others.get_or_insert_default() += traffic;
        }
        ranked.extend(others.map(|others| (Bytes::new(), others)));
        ranked
    }
}

fn line(figures: [String; 4], label: &str) -> String {
    figures.map(|figure| format!("{figure:>10}  ")).concat() + label
}
