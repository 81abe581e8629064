//! The connection pool: one connection per member, and round-robin selection that avoids failed and
//! unresponsive members.
//!
//! Each member is reached through `Services`, the set of traits for the client API. `Caller` is the
//! context of one call, such as its auth token and timeout.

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

/// How long a member is avoided after its last failure. During this time it is chosen only if all
/// others have failed, too. A restart or an election takes about as long.
const FAILURE_COOLDOWN: Duration = Duration::from_secs(1);

/// The minimum interval between HTTP/2 pings on a connection. Servers close connections that ping
/// too often. etcd allows one ping every 5 s, and Go's gRPC clients send at most one every 10 s.
const KEEP_ALIVE_INTERVAL_MIN: Duration = Duration::from_secs(10);

/// How long Go's gRPC clients wait for the reply to a ping if that timeout is set to zero.
const KEEP_ALIVE_TIMEOUT_DEFAULT: Duration = Duration::from_secs(20);

/// The flow-control window of a stream, in bytes. It covers a round trip of 16 ms at 1 Gbit/s.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;

/// The flow-control window of a connection, in bytes: the maximum that HTTP/2 allows.
///
/// Each stream is limited by its own window. The connection window matters only because `h2` uses
/// half of it as a budget for small frames that have not been read yet. Each frame under 256 bytes
/// costs 256 minus its size, and `h2` closes a connection that exceeds the budget. With this
/// window, about 25 streams can be full of unread 12-byte responses, which are the shortest that
/// etcd sends.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;

/// The maximum HTTP/2 frame size of a response, in bytes. A snapshot chunk fits into one frame, so
/// a member can write it to the socket without a copy.
const FRAME_BYTES_MAX: u32 = 64 << 10;

/// The maximum size of the response headers, in bytes, as in Go's gRPC clients. gRPC sends error
/// messages in a header.
const HEADER_BYTES_MAX: u32 = 16 << 20;

/// The members, in endpoint order. Each one has a single connection, or runs in this process.
#[derive(Debug)]
pub(crate) struct Pool {
    round_robin: Mutex<RoundRobin>,
    /// The call context, without a token, that every call starts from. All calls share its
    /// `Connection`.
    base_caller: Caller,
    /// The restriction on the client certificate. Pools derived from this one inherit it.
    pub(crate) common_name_policy: CommonNamePolicy,
}

/// Whether the client certificate may have a common name, which members treat as the user name.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CommonNamePolicy {
    Allowed,
    Refused,
}

#[derive(Debug)]
struct RoundRobin {
    members: Vec<Arc<PoolMember>>,
    next: usize,
    /// For each member that has failed, the time until which it is avoided.
    avoided_until: Vec<Option<Instant>>,
}

/// One member of a pool, with its connection.
#[derive(Debug)]
pub(crate) struct PoolMember {
    /// The member's position in the pool.
    pub(crate) index: usize,
    pub(crate) services: Services,
    /// The socket counters, or `None` for an in-process member.
    sockets: Option<Arc<SocketCounters>>,
    /// Detects whether the member is frozen. `None` if the pool has no other member to fail over
    /// to.
    pub(crate) liveness: Option<LivenessMonitor>,
}

/// A future that completes when a stream should fail over to another member.
pub(crate) type FailoverSignal = Pin<Box<dyn Future<Output = ()> + Send>>;

impl Pool {
    /// Creates a pool that connects to each endpoint on first use.
    ///
    /// # Errors
    ///
    /// Fails if there is no endpoint, an endpoint is invalid, or the TLS files are unusable.
    pub(crate) fn new(options: &Options, common_name: CommonNamePolicy) -> Result<Self, Error> {
        if options.endpoints.is_empty() {
            return Err(Error::Endpoint {
                endpoint: String::new(),
                why: "at least one endpoint is needed",
            });
        }
        let settings = options.tls.clone().unwrap_or_default();
        let mut connector = match common_name {
            CommonNamePolicy::Allowed => Connector::new(&settings, &[b"h2"]),
            CommonNamePolicy::Refused => Connector::anonymous(&settings, &[b"h2"]),
        };
        if options.uses_https_proxy {
            connector = connector.with_proxy_of_environment();
        }
        if let Some(timeout) = unless_zero(options.connect_timeout) {
            connector = connector.with_connect_timeout(timeout);
        }
        if options.tls.is_some() {
            // Load the TLS files now, so that a bad file is reported here instead of by the first
            // call.
            connector.config().map_err(Error::Tls)?;
        }
        let members = options
            .endpoints
            .iter()
            .enumerate()
            .map(|(index, endpoint)| new_member(index, endpoint, options, &connector).map(Arc::new))
            .collect::<Result<_, _>>()?;
        Ok(Self::from_members(members, common_name))
    }

    /// Creates a pool whose only member is an in-process `Services` implementation.
    pub(crate) fn in_process(services: Services) -> Self {
        let member = PoolMember { index: 0, services, sockets: None, liveness: None };
        Self::from_members(vec![Arc::new(member)], CommonNamePolicy::Allowed)
    }

    /// Sets the call context that every call starts from.
    pub(crate) fn with_base_caller(self, base_caller: Caller) -> Self {
        Self { base_caller, ..self }
    }

    /// Creates a pool of several in-process members, with liveness probing.
    #[cfg(test)]
    pub(crate) fn in_process_members(member_services: impl Iterator<Item = Services>) -> Self {
        let members = member_services.enumerate().map(|(index, services)| {
            let liveness = Some(LivenessMonitor::new(services.clone(), Arc::default()));
            Arc::new(PoolMember { index, services, sockets: None, liveness })
        });
        Self::from_members(members.collect(), CommonNamePolicy::Allowed)
    }

    fn from_members(members: Vec<Arc<PoolMember>>, common_name: CommonNamePolicy) -> Self {
        let round_robin = RoundRobin { next: 0, avoided_until: vec![None; members.len()], members };
        Self {
            round_robin: Mutex::new(round_robin),
            base_caller: Caller::default(),
            common_name_policy: common_name,
        }
    }

    /// Replaces this pool's members with those of `other`.
    pub(crate) fn replace(&self, other: Self) {
        *self.round_robin.lock() = other.round_robin.into_inner();
    }

    pub(crate) fn member_count(&self) -> usize {
        self.round_robin.lock().members.len()
    }

    /// Returns a new call context without a token, a timeout or a leader requirement.
    pub(crate) fn caller(&self) -> Caller {
        self.base_caller.clone()
    }

    /// Picks the next member in round-robin order, skipping members that failed recently. If all of
    /// them did, picks the one whose last failure is oldest. Picks an unresponsive member only if
    /// all are unresponsive.
    pub(crate) fn pick(&self) -> Arc<PoolMember> {
        let now = Instant::now();
        let mut round_robin = self.round_robin.lock();
        let member_count = round_robin.members.len();
        let first = round_robin.next;
        let candidates = (first..first + member_count).map(|position| position % member_count);
        // `None` sorts before any time, so members that are not avoided come first.
        let sort_key = |index: &usize| {
            let until = round_robin.avoided_until[*index].filter(|until| *until > now);
            (round_robin.members[*index].is_unresponsive(), until)
        };
        // `min_by_key` returns the first of several equal members, which preserves the round-robin
        // order.
        let index = candidates.min_by_key(sort_key).expect("a pool has at least one member");
        round_robin.next = (index + 1) % member_count;
        Arc::clone(&round_robin.members[index])
    }

    /// Returns the output of `future`. Returns `None` if `member` becomes unresponsive first, and
    /// another member is available. Probing starts only after [`PROBE_DELAY`], so a faster future
    /// costs only a timer.
    pub(crate) async fn unless_unresponsive<F: Future>(
        &self,
        member: &PoolMember,
        future: F,
    ) -> Option<F::Output> {
        let failover = async {
            time::sleep(PROBE_DELAY).await;
            self.wait_for_failover(member).await;
        };
        tokio::select! {
            biased;
            output = future => Some(output),
            () = failover => None,
        }
    }

    /// Returns the failover signal for a stream. Probing starts at the first poll, without a delay.
    /// An idle stream expects no response, so nothing else would reveal a frozen member.
    pub(crate) fn failover_signal(self: &Arc<Self>, member: &Arc<PoolMember>) -> FailoverSignal {
        let pool = Arc::clone(self);
        let member = Arc::clone(member);
        Box::pin(async move { pool.wait_for_failover(&member).await })
    }

    /// Probes a member, and returns once it is unresponsive while another member is responsive.
    async fn wait_for_failover(&self, member: &PoolMember) {
        match &member.liveness {
            Some(liveness) => liveness.wait_unresponsive(|| self.has_responsive_member()).await,
            None => future::pending().await,
        }
    }

    fn has_responsive_member(&self) -> bool {
        self.round_robin.lock().members.iter().any(|member| !member.is_unresponsive())
    }

    /// Records that a member has responded, so that it is no longer avoided.
    pub(crate) fn record_success(&self, index: usize) {
        self.set_avoided_until(index, None);
    }

    /// Records a failure that may be specific to this member, so that it is avoided for a while.
    pub(crate) fn record_failure(&self, index: usize) {
        self.set_avoided_until(index, Some(Instant::now() + FAILURE_COOLDOWN));
    }

    fn set_avoided_until(&self, index: usize, until: Option<Instant>) {
        // The index may be out of range if `replace` shrank the pool while the call was in flight.
        if let Some(avoided) = self.round_robin.lock().avoided_until.get_mut(index) {
            *avoided = until;
        }
    }
}

impl PoolMember {
    /// Returns whether a connection is open, so that a request may have reached the member and a
    /// response can still arrive.
    pub(crate) fn is_connected(&self) -> bool {
        self.sockets.as_ref().is_none_or(|sockets| sockets.is_any_open())
    }

    fn is_unresponsive(&self) -> bool {
        self.liveness.as_ref().is_some_and(LivenessMonitor::is_unresponsive)
    }
}

fn new_member(
    index: usize,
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
        .keep_alive_timeout(keep_alive_timeout(options))
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES_MAX)
        .http2_max_header_list_size(HEADER_BYTES_MAX)
        // A server may respond to requests that the client has canceled. By default, `h2` counts
        // such responses as errors over the connection's whole lifetime, and closes it after 1,024
        // of them.
        .http2_max_local_error_reset_streams(None);
    let sockets = Arc::new(SocketCounters::default());
    let timeout = unless_zero(options.connect_timeout).unwrap_or(Duration::MAX);
    let preface_connector = PrefaceConnector { connector, timeout, sockets: Arc::clone(&sockets) };
    let grpc = Grpc::new(endpoint.connect_with_connector_lazy(preface_connector))
        .max_decoding_message_size(options.receive_bytes_max);
    let can_fail_over = options.endpoints.len() > 1;
    let services = Services::of(Arc::new(MemberConnection {
        can_fail_over,
        grpc,
        send_bytes_max: options.send_bytes_max,
    }));
    let liveness =
        can_fail_over.then(|| LivenessMonitor::new(services.clone(), Arc::clone(&sockets)));
    Ok(PoolMember { index, services, sockets: Some(sockets), liveness })
}

/// Returns the configured HTTP/2 ping interval, raised to the minimum that servers allow.
fn keep_alive_interval(options: &Options) -> Duration {
    options.keep_alive_every.max(KEEP_ALIVE_INTERVAL_MIN)
}

fn keep_alive_timeout(options: &Options) -> Duration {
    unless_zero(options.keep_alive_timeout).unwrap_or(KEEP_ALIVE_TIMEOUT_DEFAULT)
}

fn unless_zero(duration: Duration) -> Option<Duration> {
    (!duration.is_zero()).then_some(duration)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{keep_alive_interval, keep_alive_timeout};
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

    #[test]
    fn a_ping_timeout_of_zero_does_not_close_the_connection_at_the_first_ping() {
        let options = Options { keep_alive_timeout: Duration::ZERO, ..Options::new(["a:1"]) };
        assert_eq!(keep_alive_timeout(&options), Duration::from_secs(20));
    }
}
