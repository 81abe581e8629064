//! A simple gRPC client for tests. It sends one request at a time and never retries.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use proto::etcdserverpb::auth_client::AuthClient;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::{
    AuthenticateRequest, HashKvRequest, MoveLeaderRequest, PutRequest, RangeRequest, StatusRequest,
};
use proto::mvccpb::KeyValue;
use tokio::runtime::{Builder, Runtime};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{self, Channel, Endpoint};
use ureq::Agent;

/// A server times out a request after 7 s (5 s plus two election timeouts). The client waits
/// longer, so that it receives the server's error.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(12);

/// The page size of a paginated range read, in keys.
const PAGE_LEN: i64 = 1_000;

/// The error that `Authenticate` returns while authentication is disabled.
const AUTH_NOT_ENABLED: &str = "etcdserver: authentication is not enabled";

/// A client that sends requests to one of several members, and switches to the next member after a
/// failure. It never retries, so every request is executed at most once.
#[derive(Debug)]
pub struct Client {
    runtime: Runtime,
    agent: Agent,
    timeout: Duration,
    endpoints: Vec<String>,
    current: usize,
    user: Option<User>,
    dialer: Dialer,
    /// The connection to the current member; `None` before the first request to it.
    connection: Option<Connection>,
}

/// The name of an etcd user. In tests, each user's password equals the name.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct User(pub &'static str);

/// Opens the gRPC connections of a client. The default dialer does not use TLS.
#[derive(Clone)]
pub struct Dialer(Arc<dyn Fn(Endpoint) -> DialFuture + Send + Sync>);

type DialFuture = Pin<Box<dyn Future<Output = Result<Channel, transport::Error>>>>;

pub(crate) type Connection = InterceptedService<Channel, TokenInterceptor>;

/// Adds the auth token to each request. The token is `None` if there is no user, or if
/// authentication is disabled.
#[derive(Clone)]
pub(crate) struct TokenInterceptor(Option<MetadataValue<Ascii>>);

impl Interceptor for TokenInterceptor {
    fn call(
        &mut self,
        mut request: tonic::Request<()>,
    ) -> Result<tonic::Request<()>, tonic::Status> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("token", token.clone());
        }
        Ok(request)
    }
}

/// The reason why a request failed.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum RequestError {
    /// The server responded with an error. After some errors, such as a timeout, the request may
    /// still have been executed.
    #[error("refused with code {code}: {message}")]
    Rejected {
        /// The gRPC status code.
        code: i64,
        /// etcd's error text.
        message: String,
    },
    /// No valid response arrived. The string describes the connection error or the timeout.
    #[error("no answer: {0}")]
    NoResponse(String),
}

/// Whether a read must see every write that was acknowledged before it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Consistency {
    /// The read sees every acknowledged write. It needs a majority of the members.
    Linearizable,
    /// The read sees what this member has applied.
    Serializable,
}

/// A key with its value and its revisions.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Record {
    /// The key.
    pub key: String,
    /// The value.
    pub value: String,
    /// The revision at which the key was created.
    pub create_revision: i64,
    /// The revision at which the key was last modified.
    pub mod_revision: i64,
    /// The number of writes to the key since its creation.
    pub version: i64,
}

/// The status that a member reports.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Status {
    /// The member ID.
    pub member_id: u64,
    /// The ID of the leader that this member knows, or 0 if it knows none.
    pub leader: u64,
    /// The newest revision that this member has applied.
    pub revision: i64,
    /// The Raft term.
    pub raft_term: u64,
    /// Whether the member is a learner.
    pub is_learner: bool,
    /// The problems that the member reports: alarms, or no leader.
    pub errors: Vec<String>,
}

impl Dialer {
    /// Creates a dialer that calls `dial` for each connection.
    pub fn new<F>(dial: impl Fn(Endpoint) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Channel, transport::Error>> + 'static,
    {
        Self(Arc::new(move |endpoint: Endpoint| -> DialFuture { Box::pin(dial(endpoint)) }))
    }
}

impl Default for Dialer {
    fn default() -> Self {
        Self::new(|endpoint: Endpoint| async move { endpoint.connect().await })
    }
}

impl fmt::Debug for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dialer").finish_non_exhaustive()
    }
}

impl Client {
    /// Creates a client for the members with these client URLs.
    pub fn new(endpoints: Vec<String>) -> Self {
        Self::with_timeout(endpoints, REQUEST_TIMEOUT)
    }

    /// Creates a client whose requests time out after `timeout`.
    pub fn with_timeout(endpoints: Vec<String>, timeout: Duration) -> Self {
        assert!(!endpoints.is_empty(), "a client needs at least one endpoint");
        let agent = Agent::config_builder()
            .timeout_global(Some(timeout))
            .http_status_as_error(false)
            .proxy(None)
            .build()
            .new_agent();
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("a Tokio runtime for one thread can be created");
        let dialer = Dialer::default();
        Self {
            runtime,
            agent,
            timeout,
            endpoints,
            current: 0,
            user: None,
            dialer,
            connection: None,
        }
    }

    /// Sets the dialer that opens the gRPC connections.
    pub fn with_dialer(self, dialer: Dialer) -> Self {
        Self { dialer, connection: None, ..self }
    }

    /// Sets the user as whom requests are sent while authentication is enabled.
    pub fn with_user(self, user: Option<User>) -> Self {
        Self { user, connection: None, ..self }
    }

    /// Switches to the next member.
    pub fn switch_member(&mut self) {
        self.current = (self.current + 1) % self.endpoints.len();
        self.connection = None;
    }

    /// Sends one request. After a failure, the next request goes to the next member.
    pub(crate) fn call<T, F>(
        &mut self,
        rpc: impl FnOnce(Connection) -> F,
    ) -> Result<T, RequestError>
    where
        F: Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    {
        let address = self.endpoints[self.current].clone();
        let connected = self.connection.clone();
        let user = self.user;
        let timeout = self.timeout;
        let dialer = &self.dialer;
        let result = self.runtime.block_on(async {
            let exchange = async {
                let connection = match connected {
                    Some(connection) => connection,
                    None => connect(dialer, address, user).await?,
                };
                let response =
                    rpc(connection.clone()).await.map_err(|status| status_error(&status))?;
                Ok((connection, response.into_inner()))
            };
            let ran = tokio::time::timeout(timeout, exchange).await;
            ran.unwrap_or_else(|_| {
                Err(RequestError::NoResponse(format!("timed out after {timeout:?}")))
            })
        });
        match result {
            Ok((connection, response)) => {
                self.connection = Some(connection);
                Ok(response)
            }
            Err(failure) => {
                self.switch_member();
                Err(failure)
            }
        }
    }

    /// Writes a key. Returns the revision of the write.
    ///
    /// # Errors
    ///
    /// Fails if the server rejects the request, or sends no valid response. The next request then
    /// goes to the next member.
    pub fn put(&mut self, key: &str, value: &str) -> Result<i64, RequestError> {
        let key = key.to_owned().into();
        let value = value.to_owned().into();
        let request = PutRequest { key, value, ..PutRequest::default() };
        let response = self.call(|channel| async { KvClient::new(channel).put(request).await })?;
        Ok(response.header.map_or(0, |header| header.revision))
    }

    /// Reads a key.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Client::put`].
    pub fn get(
        &mut self,
        key: &str,
        consistency: Consistency,
    ) -> Result<Option<Record>, RequestError> {
        let request = RangeRequest {
            key: key.to_owned().into(),
            serializable: consistency == Consistency::Serializable,
            ..RangeRequest::default()
        };
        let response =
            self.call(|channel| async { KvClient::new(channel).range(request).await })?;
        Ok(response.kvs.into_iter().next().map(Record::from))
    }

    /// Reads all keys with this prefix, in pages at a single revision. Returns that revision and
    /// the records.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Client::put`].
    pub fn prefix(
        &mut self,
        prefix: &str,
        consistency: Consistency,
    ) -> Result<(i64, Vec<Record>), RequestError> {
        let mut end = prefix.as_bytes().to_vec();
        *end.last_mut().expect("a prefix is not empty") += 1;
        let mut from = prefix.to_owned();
        let mut revision = 0;
        let mut records: Vec<Record> = Vec::new();
        loop {
            let request = RangeRequest {
                key: from.into(),
                range_end: end.clone().into(),
                limit: PAGE_LEN,
                revision,
                serializable: consistency == Consistency::Serializable,
                ..RangeRequest::default()
            };
            let response =
                self.call(|channel| async { KvClient::new(channel).range(request).await })?;
            if revision == 0 {
                revision = response.header.map_or(0, |header| header.revision);
            }
            records.extend(response.kvs.into_iter().map(Record::from));
            if !response.more {
                return Ok((revision, records));
            }
            let last = records.last().expect("a page before the last one is not empty");
            from = format!("{}\0", last.key);
        }
    }

    /// Returns the status of the current member.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Client::put`].
    pub fn status(&mut self) -> Result<Status, RequestError> {
        let response = self.call(|channel| async {
            MaintenanceClient::new(channel).status(StatusRequest::default()).await
        })?;
        let header = response.header.unwrap_or_default();
        Ok(Status {
            member_id: header.member_id,
            leader: response.leader,
            revision: header.revision,
            raft_term: response.raft_term,
            is_learner: response.is_learner,
            errors: response.errors,
        })
    }

    /// Calls the gRPC method at `path` with arbitrary bytes as the request message. Returns the
    /// bytes of the first response message.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Client::put`].
    pub fn send(&mut self, path: &str, message: &[u8]) -> Result<Vec<u8>, RequestError> {
        self.send_encoded(path, "identity", message)
    }

    /// Like [`send`](Self::send), for a message that is compressed with this encoding.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Client::put`].
    pub fn send_encoded(
        &mut self,
        path: &str,
        encoding: &str,
        message: &[u8],
    ) -> Result<Vec<u8>, RequestError> {
        self.call(|channel| crate::raw::send(channel, path, encoding, message))
    }

    /// Returns the current member's `HashKV` at a revision, and the compacted revision at which the
    /// hashed history starts.
    pub(crate) fn hash(&mut self, revision: i64) -> Result<(u32, i64), RequestError> {
        let response = self.call(|channel| async move {
            MaintenanceClient::new(channel).hash_kv(HashKvRequest { revision }).await
        })?;
        Ok((response.hash, response.compact_revision))
    }

    /// Transfers leadership to `target_id`. The current member must be the leader.
    pub(crate) fn move_leader(&mut self, target_id: u64) -> Result<(), RequestError> {
        let moved = self.call(|channel| async move {
            MaintenanceClient::new(channel).move_leader(MoveLeaderRequest { target_id }).await
        });
        moved.map(drop)
    }

    /// Sends an HTTP GET request to the current member, for a path such as `health`. Returns the
    /// status code and the body.
    ///
    /// # Errors
    ///
    /// Fails if no response arrives.
    pub fn http_get(&self, path: &str) -> Result<(u16, String), RequestError> {
        let no_response = |error: ureq::Error| RequestError::NoResponse(error.to_string());
        let url = format!("{}/{path}", self.endpoints[self.current]);
        let mut response = self.agent.get(&url).call().map_err(no_response)?;
        let text = response.body_mut().read_to_string().map_err(no_response)?;
        Ok((response.status().as_u16(), text))
    }
}

impl RequestError {
    /// Whether the server responded with an error message that contains `text`.
    pub fn has_message(&self, text: &str) -> bool {
        matches!(self, Self::Rejected { message, .. } if message.contains(text))
    }
}

impl From<KeyValue> for Record {
    fn from(kv: KeyValue) -> Self {
        let text =
            |bytes: bytes::Bytes| String::from_utf8(bytes.into()).expect("tests only write UTF-8");
        Self {
            key: text(kv.key),
            value: text(kv.value),
            create_revision: kv.create_revision,
            mod_revision: kv.mod_revision,
            version: kv.version,
        }
    }
}

/// Connects to a member, and gets a token for the user.
async fn connect(
    dialer: &Dialer,
    address: String,
    user: Option<User>,
) -> Result<Connection, RequestError> {
    let endpoint = Endpoint::from_shared(address).map_err(|error| connection_error(&error))?;
    let channel = (dialer.0)(endpoint).await.map_err(|error| connection_error(&error))?;
    let Some(User(name)) = user else {
        return Ok(Connection::new(channel, TokenInterceptor(None)));
    };
    let request = AuthenticateRequest { name: name.to_owned(), password: name.to_owned() };
    let token = match AuthClient::new(channel.clone()).authenticate(request).await {
        Ok(response) => {
            let token = response.into_inner().token.parse();
            Some(token.expect("tokens consist of ASCII characters"))
        }
        Err(status) if status.message() == AUTH_NOT_ENABLED => None,
        Err(status) => return Err(status_error(&status)),
    };
    Ok(Connection::new(channel, TokenInterceptor(token)))
}

/// Converts a gRPC error status. A status with a source error comes from the connection, not from
/// the server.
fn status_error(status: &tonic::Status) -> RequestError {
    if std::error::Error::source(status).is_some() {
        return connection_error(status);
    }
    RequestError::Rejected { code: status.code() as i64, message: status.message().to_owned() }
}

/// Converts a connection error, and includes its chain of causes in the message.
fn connection_error(error: &dyn std::error::Error) -> RequestError {
    let mut message = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        message = format!("{message}: {error}");
        cause = error.source();
    }
    RequestError::NoResponse(message)
}
