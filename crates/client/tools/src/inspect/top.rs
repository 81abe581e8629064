//! The prefixes and clients with the most traffic, summed over several members.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use client::{Client, Consistency, Error, Reason, Top};
use proto::inspectpb::{Source, TopRequest, Traffic};

use super::error::{TopError, is_unimplemented};

/// The figure by which prefixes and clients are ranked.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum RankBy {
    /// The bytes in both directions.
    Bytes,
    /// The number of requests.
    Requests,
    /// The number of watchers.
    Watchers,
}

/// What a [`TrafficMonitor`] reports.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TopOptions {
    /// What each member counts, and how often it reports.
    pub request: TopRequest,
    /// The order of each list.
    pub rank_by: RankBy,
    /// The number of names in each list.
    pub limit: usize,
}

impl TopOptions {
    /// Ranks all names by their requests.
    pub fn new(request: TopRequest) -> Self {
        Self { request, rank_by: RankBy::Requests, limit: usize::MAX }
    }
}

/// The traffic between two reports. Each list has the busiest names first, and then the sum of all
/// others under an empty name.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TrafficReport {
    /// The number of members that have reported.
    pub members: usize,
    /// The length of the period; at least 1.
    pub elapsed_ms: u64,
    /// The traffic of each prefix.
    pub prefixes: Vec<(Bytes, Traffic)>,
    /// The traffic of each client.
    pub clients: Vec<(Bytes, Traffic)>,
}

/// Sums the reports of members. The members count their traffic until this value is dropped.
#[derive(Debug)]
pub struct TrafficMonitor {
    options: TopOptions,
    streams: Vec<MemberReportStream>,
    /// The names of the members by their IDs, once they are requested.
    names: Option<BTreeMap<u64, String>>,
}

#[derive(Debug)]
struct MemberReportStream {
    endpoint: String,
    client: Client,
    reports: Top,
}

impl TrafficMonitor {
    /// A monitor without members.
    pub fn new(options: TopOptions) -> Self {
        Self { options, streams: Vec::new(), names: None }
    }

    /// Starts the reports of a member. The client must connect to this endpoint only.
    ///
    /// # Errors
    ///
    /// If the member cannot be reached, or if it refuses to report.
    pub async fn add(&mut self, endpoint: &str, client: Client) -> Result<(), TopError> {
        // Only a call with a timeout of its own reports why connecting has failed.
        client.status().await.map_err(|source| request_error(endpoint, source))?;
        let reports = client.top(self.options.request.clone()).await;
        let reports = reports.map_err(|source| stream_error(endpoint, source))?;
        self.streams.push(MemberReportStream { endpoint: endpoint.to_owned(), client, reports });
        Ok(())
    }

    /// Waits for the next report of every member.
    ///
    /// # Errors
    ///
    /// If a member stops or refuses to report.
    pub async fn next(&mut self) -> Result<TrafficReport, TopError> {
        if self.names.is_none() {
            self.names = Some(member_names(&mut self.streams).await?);
        }
        // By member, because a member can have several endpoints.
        let mut reports = BTreeMap::new();
        for stream in &mut self.streams {
            let report = stream.reports.next().await;
            let report = report.map_err(|source| stream_error(&stream.endpoint, source))?;
            reports.insert(report.header.unwrap_or_default().member_id, report);
        }
        if reports.len() > 1 {
            for (id, report) in &mut reports {
                let name = self.names.as_ref().and_then(|names| names.get(id));
                let member = name.cloned().unwrap_or_else(|| format!("{id:x}"));
                for client in report.clients.iter_mut().filter(|client| is_local(&client.name)) {
                    let name = format!("{} on {member}", String::from_utf8_lossy(&client.name));
                    client.name = name.into();
                }
            }
        }
        Ok(TrafficReport {
            members: reports.len(),
            elapsed_ms: reports.values().map(|report| report.elapsed_ms).fold(1, u64::max),
            prefixes: self.rank(reports.values().flat_map(|report| &report.prefixes)),
            clients: self.rank(reports.values().flat_map(|report| &report.clients)),
        })
    }

    /// The busiest sources, and then the sum of all others under an empty name.
    fn rank<'a>(&self, sources: impl Iterator<Item = &'a Source>) -> Vec<(Bytes, Traffic)> {
        let mut sums = BTreeMap::<Bytes, Traffic>::new();
        for source in sources {
            *sums.entry(source.name.clone()).or_default() += source.traffic.unwrap_or_default();
        }
        let mut others = sums.remove(&Bytes::new());
        let mut ranked: Vec<_> = sums.into_iter().collect();
        let score = |sum: &Traffic| match self.options.rank_by {
            RankBy::Bytes => sum.bytes(),
            RankBy::Requests => sum.requests,
            RankBy::Watchers => sum.watchers,
        };
        ranked.sort_by_key(|(_, sum)| Reverse((score(sum), sum.bytes(), sum.watchers)));
        for (_, traffic) in ranked.split_off(self.options.limit.min(ranked.len())) {
            *others.get_or_insert_default() += traffic;
        }
        ranked.extend(others.map(|others| (Bytes::new(), others)));
        ranked
    }
}

/// The names of the members by their IDs, if there are several endpoints and one is a voter's. The
/// borrow is exclusive, so that the future is `Send` even if a stream of reports is not `Sync`.
async fn member_names(
    streams: &mut [MemberReportStream],
) -> Result<BTreeMap<u64, String>, TopError> {
    if streams.len() > 1 {
        for MemberReportStream { endpoint, client, .. } in streams {
            match client.members(Consistency::Serializable).await {
                Ok(list) => {
                    return Ok(list
                        .members
                        .into_iter()
                        .map(|member| (member.id, member.name))
                        .collect());
                }
                Err(error) if error.reason() == Reason::NotSupportedForLearner => {}
                Err(source) => return Err(request_error(endpoint, source)),
            }
        }
    }
    Ok(BTreeMap::new())
}

fn request_error(endpoint: &str, source: Error) -> TopError {
    TopError::Request { endpoint: endpoint.to_owned(), source }
}

/// etcd refuses the call when it begins. With TLS, it does so in place of the first report.
fn stream_error(endpoint: &str, source: Error) -> TopError {
    match is_unimplemented(&source) {
        true => TopError::Unsupported { endpoint: endpoint.to_owned() },
        false => request_error(endpoint, source),
    }
}

/// Whether a client is on the machine of its member. At another member, the same address belongs to
/// another client.
fn is_local(client: &[u8]) -> bool {
    let client = String::from_utf8_lossy(client);
    let address = client.rsplit('@').next().unwrap_or_default();
    let host = address.parse().or_else(|_| address.parse().map(|address: SocketAddr| address.ip()));
    address == "unix" || host.is_ok_and(|host: IpAddr| host.to_canonical().is_loopback())
}
