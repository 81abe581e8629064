//! The connections to the members, and the choice of a member for each request.

use std::future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use services::{Caller, Services};
use tls::Connector;
use tokio::time;
use tonic::client::Grpc;
use tonic::transport::Endpoint;
use urls::EndpointTarget;

use crate::client::Options;
use crate::connection::MemberConnection;
use crate::error::Error;
use crate::liveness::{LivenessMonitor, PROBE_DELAY};
use crate::preface::{PrefaceConnector, SocketCounters};

/// How long a member is avoided after its last failure. It is then chosen only if all others have
/// failed, too. A restart or an election takes about as long.
const FAILURE_COOLDOWN: Duration = Duration::from_secs(1);

/// The shortest interval between two pings on a connection. Servers close connections that send
/// pings more often than they allow. etcd allows one every 5 s, and Go's gRPC clients send at most
/// one every 10 s.
const KEEP_ALIVE_INTERVAL_MIN: Duration = Duration::from_secs(10);

/// Flow-control window of a stream, in bytes: a round trip of 16 ms at 1 Gbit/s.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;

/// Flow-control window of a connection, in bytes. Each stream is limited by its own window. This
/// one only sets the budget of `h2` for unread small frames, which is half of it. A frame of fewer
/// than 256 bytes takes the difference to 256 from the budget, and `h2` closes a connection that
/// exceeds the budget. With this window, the largest of HTTP/2, some 25 streams may be full of
/// unread answers of 12 bytes. These are the shortest that etcd sends.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;

/// The largest HTTP/2 frame of a response, in bytes. A message of a snapshot fits into one, so a
/// member can write it to the socket without a copy.
const FRAME_BYTES_MAX: u32 = 64 << 10;

/// The longest headers of a response, in bytes. Go's gRPC clients accept the same. The text of an
/// error is a header.
const HEADER_BYTES_MAX: u32 = 16 << 20;

/// The members in the order of their endpoints. Each has one connection, or runs in this process.
#[derive(Debug)]
pub(crate) struct Pool {
    round_robin: Mutex<RoundRobin>,
    /// The caller that the client's own calls begin with. They share its connection.
    base_caller: Caller,
    /// The rule for its certificate. Pools that are made from this one keep it.
    pub(crate) common_name: CommonNamePolicy,
}

/// Whether the client's certificate may have a common name, which members take for its user.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CommonNamePolicy {
    Allowed,
    Refused,
}

#[derive(Debug)]
struct RoundRobin {
    links: Vec<Arc<PoolMember>>,
    next: usize,
    /// Until when to avoid each member, if it has failed.
    avoided_until: Vec<Option<Instant>>,
}

/// A member of a pool.
#[derive(Debug)]
pub(crate) struct PoolMember {
    /// Its position in the pool.
    pub(crate) index: usize,
    pub(crate) services: Services,
    /// Its sockets; `None` if it needs none.
    sockets: Option<Arc<SocketCounters>>,
    /// `None` if the pool has no other member.
    pub(crate) liveness: Option<LivenessMonitor>,
}

/// Completes when a stream should leave its member.
pub(crate) type FailoverSignal = Pin<Box<dyn Future<Output = ()> + Send>>;

impl Pool {
    /// # Errors
    ///
    /// When there is no endpoint, when an endpoint is invalid, or when the TLS files cannot be
    /// used.
    pub(crate) fn new(options: &Options, common_name: CommonNamePolicy) -> Result<Self, Error> {
        if options.endpoints.is_empty() {
            return Err(Error::Endpoint {
                endpoint: String::new(),
                why: "at least one endpoint is needed",
            });
        }
        let settings = options.tls.clone().unwrap_or_default();
        let connector = match common_name {
            CommonNamePolicy::Allowed => Connector::new(&settings, &[b"h2"]),
            CommonNamePolicy::Refused => Connector::anonymous(&settings, &[b"h2"]),
        };
        let connector =
            connector.with_connect_timeout(options.connect_timeout).with_proxy_of_environment();
        if options.tls.is_some() {
            // This reports unusable files at once. Otherwise only the first call would fail.
            connector.config().map_err(Error::Tls)?;
        }
        let links = options
            .endpoints
            .iter()
            .enumerate()
            .map(|(member, endpoint)| {
                new_member(member, endpoint, options, &connector).map(Arc::new)
            })
            .collect::<Result<_, _>>()?;
        Ok(Self::from_links(links, common_name))
    }

    /// A pool whose only member is an implementation of the contract.
    pub(crate) fn in_process(services: Services) -> Self {
        let link = PoolMember { index: 0, services, sockets: None, liveness: None };
        Self::from_links(vec![Arc::new(link)], CommonNamePolicy::Allowed)
    }

    /// The same pool, whose calls begin with this caller.
    pub(crate) fn with_base_caller(self, base_caller: Caller) -> Self {
        Self { base_caller, ..self }
    }

    /// A pool of several implementations of the contract.
    #[cfg(test)]
    pub(crate) fn in_process_members(members: impl Iterator<Item = Services>) -> Self {
        let links = members.enumerate().map(|(member, services)| {
            let liveness = Some(LivenessMonitor::new(services.clone(), Arc::default()));
            Arc::new(PoolMember { index: member, services, sockets: None, liveness })
        });
        Self::from_links(links.collect(), CommonNamePolicy::Allowed)
    }

    fn from_links(links: Vec<Arc<PoolMember>>, common_name: CommonNamePolicy) -> Self {
        let round_robin = RoundRobin { next: 0, avoided_until: vec![None; links.len()], links };
        Self { round_robin: Mutex::new(round_robin), base_caller: Caller::default(), common_name }
    }

    /// Takes the members of another pool instead of its own.
    pub(crate) fn replace(&self, other: Self) {
        *self.round_robin.lock() = other.round_robin.into_inner();
    }

    pub(crate) fn member_count(&self) -> usize {
        self.round_robin.lock().links.len()
    }

    /// A caller without a token, a timeout and requirements.
    pub(crate) fn caller(&self) -> Caller {
        self.base_caller.clone()
    }

    /// Chooses the next member in turn that is not avoided. If all are avoided, chooses the one
    /// whose last failure is the oldest. Chooses a silent member only if all are silent.
    pub(crate) fn pick(&self) -> Arc<PoolMember> {
        let now = Instant::now();
        let mut round_robin = self.round_robin.lock();
        let members = round_robin.links.len();
        let first = round_robin.next;
        let candidates = (first..first + members).map(|position| position % members);
        // `None` is less than every time, so members that are not avoided come first.
        let penalty = |member: &usize| {
            let until = round_robin.avoided_until[*member].filter(|until| *until > now);
            (round_robin.links[*member].is_unresponsive(), until)
        };
        // `min_by_key` returns the first of several equal members, so they take turns.
        let member = candidates.min_by_key(penalty).expect("a pool has at least one member");
        round_robin.next = (member + 1) % members;
        Arc::clone(&round_robin.links[member])
    }

    /// The output of `future`, or `None` if the member becomes silent first and another one is not.
    /// A future that is ready within [`PROBE_DELAY`] costs only a timer.
    pub(crate) async fn unless_unresponsive<F: Future>(
        &self,
        link: &PoolMember,
        future: F,
    ) -> Option<F::Output> {
        let failover = async {
            time::sleep(PROBE_DELAY).await;
            self.wait_for_failover(link).await;
        };
        tokio::select! {
            biased;
            output = future => Some(output),
            () = failover => None,
        }
    }

    /// Probes the member of a stream from the first poll on, because an idle stream expects no
    /// answer whose absence it could notice.
    pub(crate) fn failover_signal(self: &Arc<Self>, link: &Arc<PoolMember>) -> FailoverSignal {
        let (pool, link) = (Arc::clone(self), Arc::clone(link));
        Box::pin(async move { pool.wait_for_failover(&link).await })
    }

    /// Probes a member until it is silent and another one is not.
    async fn wait_for_failover(&self, link: &PoolMember) {
        match &link.liveness {
            Some(liveness) => liveness.wait_unresponsive(|| self.has_responsive_member()).await,
            None => future::pending().await,
        }
    }

    fn has_responsive_member(&self) -> bool {
        self.round_robin.lock().links.iter().any(|link| !link.is_unresponsive())
    }

    /// Records that a member has answered.
    pub(crate) fn record_success(&self, member: usize) {
        self.set_avoided_until(member, None);
    }

    /// Records a failure that may not happen at other members.
    pub(crate) fn record_failure(&self, member: usize) {
        self.set_avoided_until(member, Some(Instant::now() + FAILURE_COOLDOWN));
    }

    fn set_avoided_until(&self, member: usize, until: Option<Instant>) {
        // A call can end after the members were replaced by fewer ones.
        if let Some(avoided) = self.round_robin.lock().avoided_until.get_mut(member) {
            *avoided = until;
        }
    }
}

impl PoolMember {
    /// Whether a request can have reached the member, and can still be answered.
    pub(crate) fn is_connected(&self) -> bool {
        self.sockets.as_ref().is_none_or(|sockets| sockets.is_any_open())
    }

    fn is_unresponsive(&self) -> bool {
        self.liveness.as_ref().is_some_and(LivenessMonitor::is_unresponsive)
    }
}

fn new_member(
    member: usize,
    endpoint: &str,
    options: &Options,
    connector: &Connector,
) -> Result<PoolMember, Error> {
    let invalid = |why| Error::Endpoint { endpoint: endpoint.to_owned(), why };
    let target = EndpointTarget::parse(endpoint, options.tls.is_some()).map_err(invalid)?;
    let connector = match target.socket {
        Some(path) => connector.clone().with_unix_socket(path),
        None => connector.clone(),
    };
    let endpoint = Endpoint::from_shared(target.uri)
        .map_err(|_| invalid("the host or port is invalid"))?
        .http2_keep_alive_interval(keep_alive_interval(options))
        .keep_alive_timeout(options.keep_alive_timeout)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES_MAX)
        .http2_max_header_list_size(HEADER_BYTES_MAX)
        // A server may answer requests that the client has cancelled. `h2` counts such answers as
        // errors over the whole life of a connection, and closes it after 1,024 of them.
        .http2_max_local_error_reset_streams(None);
    let sockets = Arc::new(SocketCounters::default());
    let timeout = options.connect_timeout;
    let preface_connector = PrefaceConnector { connector, timeout, sockets: Arc::clone(&sockets) };
    let grpc = Grpc::new(endpoint.connect_with_connector_lazy(preface_connector))
        .max_decoding_message_size(options.receive_bytes_max);
    let can_fail_over = options.endpoints.len() > 1;
    let services = Services::with_history_of(Arc::new(MemberConnection {
        can_fail_over,
        grpc,
        send_bytes_max: options.send_bytes_max,
    }));
    let liveness =
        can_fail_over.then(|| LivenessMonitor::new(services.clone(), Arc::clone(&sockets)));
    Ok(PoolMember { index: member, services, sockets: Some(sockets), liveness })
}

/// How long nothing may arrive on a connection with open requests before the client sends a ping.
fn keep_alive_interval(options: &Options) -> Duration {
    options.keep_alive_every.max(KEEP_ALIVE_INTERVAL_MIN)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::keep_alive_interval;
    use crate::Options;

    /// `etcdctl` has a default of 2 s, but etcd closes connections that send pings so often.
    #[test]
    fn keep_alive_pings_are_not_sent_more_often_than_servers_allow() {
        let interval = |seconds| {
            let keep_alive_every = Duration::from_secs(seconds);
            keep_alive_interval(&Options { keep_alive_every, ..Options::new(["a:1"]) }).as_secs()
        };
        assert_eq!((interval(2), interval(30)), (10, 30));
    }
}
