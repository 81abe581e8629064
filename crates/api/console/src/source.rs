//! What a console shows, and how it reaches the members with the login of a request.

use std::collections::BTreeMap;
use std::sync::Arc;

use client::{Client, Credentials, Error, Options};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use services::{Connection, Services};
use tokio::runtime::Handle;

/// The most client URLs whose connections are kept. Clusters have fewer members, so only the URLs
/// of removed members can exceed it.
const CONNECTIONS_MAX: usize = 32;

/// Why the console cannot connect to a member of the cluster.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UnreachableMember {
    #[error(
        "the members require client certificates, and a member's console has none; use etcdctl \
         console"
    )]
    NoCertificate,
    #[error("this URL has no TLS, so the console does not send your token to it")]
    NoTls,
    #[error("the member has not started")]
    NotStarted,
    #[error("another member answers at {url}")]
    OtherMember { url: String },
    #[error(transparent)]
    Client(#[from] Error),
    #[error("{}", .0.message())]
    Status(services::Status),
}

type RenderMetrics = dyn Fn() -> BoxFuture<'static, String> + Send + Sync;

/// The member, the cluster or the file that a console shows. Create it on a Tokio runtime.
pub struct ConsoleSource {
    pub(crate) kind: SourceKind,
    pub(crate) name: String,
    pub(crate) etcdctl_flags: Vec<String>,
    /// The user of `client`, if its name is known.
    pub(crate) user: Option<String>,
    /// For requests without a token.
    pub(crate) client: Client,
    /// The metrics of the member in this process.
    pub(crate) metrics: Option<Arc<RenderMetrics>>,
    /// The clients of single members, by their URLs. They never have the token of a request.
    members: Mutex<BTreeMap<String, Client>>,
    /// Runs the connections of these clients, which outlive the request that has opened them.
    runtime: Handle,
}

/// Whether a member's client URLs with TLS accept a client without a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientCertificates {
    /// They accept it.
    Optional,
    /// They reject it. The console assumes that the other members do, too.
    Required,
}

pub(crate) enum SourceKind {
    Member(Box<Services>, ClientCertificates),
    Cluster(Option<Box<tls::Settings>>),
    File,
}

impl ConsoleSource {
    /// The member with this name, in this process.
    #[must_use]
    pub fn member(name: &str, services: Services, certificates: ClientCertificates) -> Self {
        let client = Client::over(services.clone());
        Self::new(SourceKind::Member(Box::new(services), certificates), name, client)
    }

    /// The cluster of a client, its TLS settings, and the name of its user if that is known.
    #[must_use]
    pub fn cluster(client: Client, tls: Option<tls::Settings>, user: Option<String>) -> Self {
        let name = client.endpoints().join(",");
        Self { user, ..Self::new(SourceKind::Cluster(tls.map(Box::new)), &name, client) }
    }

    /// A snapshot file or a data directory, and a client that reads it.
    #[must_use]
    pub fn file(path: &str, client: Client) -> Self {
        Self::new(SourceKind::File, path, client)
    }

    /// Sets the flags of the `etcdctl` commands that the pages show. A member's console shows them
    /// to every client, also without a login.
    #[must_use]
    pub fn with_etcdctl_flags(self, etcdctl_flags: Vec<String>) -> Self {
        Self { etcdctl_flags, ..self }
    }

    /// Lets `render` supply the text of the member's `/metrics`. The plots then have this member even
    /// if its client URLs do not accept the console.
    #[must_use]
    pub fn with_metrics(
        self,
        render: impl Fn() -> BoxFuture<'static, String> + Send + Sync + 'static,
    ) -> Self {
        Self { metrics: Some(Arc::new(render)), ..self }
    }

    fn new(kind: SourceKind, name: &str, client: Client) -> Self {
        Self {
            kind,
            name: name.to_owned(),
            etcdctl_flags: Vec::new(),
            user: None,
            client,
            metrics: None,
            members: Mutex::default(),
            runtime: Handle::current(),
        }
    }

    fn client_at(&self, url: &str) -> Result<Client, UnreachableMember> {
        let mut members = self.members.lock();
        if let Some(client) = members.get(url) {
            return Ok(client.clone());
        }
        let _on_runtime = self.runtime.enter();
        let is_secure = url.starts_with("https://") || url.starts_with("unixs://");
        let client = match self.kind {
            SourceKind::Member(_, ClientCertificates::Required) if is_secure => {
                return Err(UnreachableMember::NoCertificate);
            }
            // The member's own certificate would give the caller the rights of its common name.
            SourceKind::Member(..) => Client::new(Options::new([url])),
            SourceKind::Cluster(_) | SourceKind::File => self.client.separate(vec![url.to_owned()]),
        };
        let client = client?;
        if members.len() == CONNECTIONS_MAX {
            members.clear();
        }
        members.insert(url.to_owned(), client.clone());
        Ok(client)
    }
}

/// A source as the user of one request sees it.
#[derive(Clone)]
pub(crate) struct RequestLogin {
    pub(crate) source: Arc<ConsoleSource>,
    pub(crate) token: Option<Arc<str>>,
    pub(crate) client: Client,
    /// Whether the request has arrived with TLS.
    is_secure: bool,
}

impl RequestLogin {
    pub(crate) fn new(
        source: &Arc<ConsoleSource>,
        connection: &Arc<Connection>,
        token: Option<Arc<str>>,
    ) -> Result<Self, Error> {
        let client = match &source.kind {
            SourceKind::Member(services, _) => {
                Client::over_connection(Services::clone(services), connection)
            }
            SourceKind::Cluster(_) | SourceKind::File => source.client.clone(),
        };
        let client = with_token(client, token.as_deref())?;
        Ok(Self { source: Arc::clone(source), token, client, is_secure: connection.is_secure })
    }

    /// A client of the member at this client URL, or why there is none.
    pub(crate) fn client_at(&self, url: &str) -> Result<Client, UnreachableMember> {
        if self.is_secure && self.token.is_some() && url.starts_with("http://") {
            return Err(UnreachableMember::NoTls);
        }
        let client = self.source.client_at(url)?;
        Ok(with_token(client, self.token.as_deref())?)
    }
}

fn with_token(client: Client, token: Option<&str>) -> Result<Client, Error> {
    match token {
        Some(token) => client.with_credentials(Credentials::Token(token.to_owned())),
        None => Ok(client),
    }
}
