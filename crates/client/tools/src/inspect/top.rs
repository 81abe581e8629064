//! Finds the prefixes and clients with the most traffic across several members, for `etcdctl top`.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use client::{Client, Consistency, Error, Reason, Top};
use proto::inspectpb::{Source, TopRequest, Traffic};

use super::error::{TopError, is_unimplemented};

/// The metric by which prefixes and clients are ranked.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum RankBy {
    /// The bytes sent and received.
    Bytes,
    /// The number of requests.
    Requests,
    /// The number of watchers.
    Watchers,
}

/// Options for a [`TrafficMonitor`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TopOptions {
    /// What each member counts, and how often it reports.
    pub request: TopRequest,
    /// The metric by which each list is sorted.
    pub rank_by: RankBy,
    /// The maximum number of names in each list.
    pub limit: usize,
}

impl TopOptions {
    /// Creates options that list all names, ranked by their number of requests.
    pub fn new(request: TopRequest) -> Self {
        Self { request, rank_by: RankBy::Requests, limit: usize::MAX }
    }
}

/// The combined traffic of one reporting period. Each list is sorted with the busiest prefix or
/// client first. A final entry with an empty name is the sum of all that are not listed.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TrafficReport {
    /// The number of members that reported.
    pub members: usize,
    /// The length of the period; at least 1.
    pub elapsed_ms: u64,
    /// The traffic of each prefix.
    pub prefixes: Vec<(Bytes, Traffic)>,
    /// The traffic of each client.
    pub clients: Vec<(Bytes, Traffic)>,
}

/// Merges the traffic reports of several members. The members count their traffic until this is
/// dropped.
#[derive(Debug)]
pub struct TrafficMonitor {
    options: TopOptions,
    streams: Vec<MemberReportStream>,
    /// The member names by ID. They are fetched on the first call to `next`.
    names: Option<BTreeMap<u64, String>>,
}

#[derive(Debug)]
struct MemberReportStream {
    endpoint: String,
    client: Client,
    reports: Top,
}

impl TrafficMonitor {
    /// Creates a monitor without members.
    pub fn new(options: TopOptions) -> Self {
        Self { options, streams: Vec::new(), names: None }
    }

    /// Subscribes to a member's reports. `client` must connect to `endpoint` only.
    ///
    /// # Errors
    ///
    /// Fails if the member is unreachable, or if it refuses to report.
    pub async fn add(&mut self, endpoint: &str, client: Client) -> Result<(), TopError> {
        // Request the status first, because only a call with a timeout reports connection errors.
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
    /// Fails if a member stops reporting, or refuses to report.
    pub async fn next(&mut self) -> Result<TrafficReport, TopError> {
        if self.names.is_none() {
            self.names = Some(member_names(&mut self.streams).await?);
        }
        // Deduplicate by member ID, because several endpoints can lead to the same member.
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

    /// Returns the busiest sources, followed by the sum of all others under an empty name.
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

/// Fetches the member names by ID. Returns an empty map if there is only one endpoint, or if all
/// endpoints are learners, which do not list members.
///
/// The borrow is exclusive so that the future is `Send` even if a report stream is not `Sync`.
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

/// Converts an error from the report stream. etcd does not implement this RPC. Its rejection
/// arrives when the call starts or, with TLS, in place of the first report.
fn stream_error(endpoint: &str, source: Error) -> TopError {
    match is_unimplemented(&source) {
        true => TopError::Unsupported { endpoint: endpoint.to_owned() },
        false => request_error(endpoint, source),
    }
}

/// Returns whether a client runs on the same machine as its member. The same local address means a
/// different client on each member, so the caller appends the member's name to it.
fn is_local(client: &[u8]) -> bool {
    let client = String::from_utf8_lossy(client);
    let address = client.rsplit('@').next().unwrap_or_default();
    let host = address.parse().or_else(|_| address.parse().map(|address: SocketAddr| address.ip()));
    address == "unix" || host.is_ok_and(|host: IpAddr| host.to_canonical().is_loopback())
}
