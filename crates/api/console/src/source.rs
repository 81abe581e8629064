//! What a console shows, and how it reaches the members with the login of a request.

use std::collections::BTreeMap;
use std::sync::Arc;

use client::{Client, Credentials, Error, Options};
use parking_lot::Mutex;
use services::Services;
use tokio::runtime::Handle;

/// The most client URLs whose connections are kept. Clusters have fewer members, so only the URLs
/// of removed members can exceed it.
const CONNECTIONS_MAX: usize = 32;

/// Why a member's console cannot ask the other members.
const NO_CERTIFICATE: &str = "the members require client certificates, and a member's console has \
                              none; use etcdctl console";

/// The member, the cluster or the file that a console shows. Create it on a Tokio runtime.
pub struct Source {
    pub(crate) kind: SourceKind,
    pub(crate) name: String,
    pub(crate) etcdctl_flags: Vec<String>,
    /// The user of `client`, if its name is known.
    pub(crate) user: Option<String>,
    /// For requests without a token.
    pub(crate) client: Client,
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
    Member(ClientCertificates),
    Cluster(Option<Box<tls::Settings>>),
    File,
}

impl Source {
    /// The member with this name, in this process.
    #[must_use]
    pub fn member(name: &str, services: Services, certificates: ClientCertificates) -> Self {
        Self::new(SourceKind::Member(certificates), name, Client::over(services))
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

    fn new(kind: SourceKind, name: &str, client: Client) -> Self {
        Self {
            kind,
            name: name.to_owned(),
            etcdctl_flags: Vec::new(),
            user: None,
            client,
            members: Mutex::default(),
            runtime: Handle::current(),
        }
    }

    fn client_at(&self, url: &str) -> Result<Client, String> {
        let mut members = self.members.lock();
        if let Some(client) = members.get(url) {
            return Ok(client.clone());
        }
        let _on_runtime = self.runtime.enter();
        let is_secure = url.starts_with("https://") || url.starts_with("unixs://");
        let client = match self.kind {
            SourceKind::Member(ClientCertificates::Required) if is_secure => {
                return Err(NO_CERTIFICATE.to_owned());
            }
            // The member's own certificate would give the caller the rights of its common name.
            SourceKind::Member(_) => Client::new(Options::new([url])),
            SourceKind::Cluster(_) | SourceKind::File => self.client.separate(vec![url.to_owned()]),
        };
        let client = client.map_err(|error| error.to_string())?;
        if members.len() == CONNECTIONS_MAX {
            members.clear();
        }
        members.insert(url.to_owned(), client.clone());
        Ok(client)
    }
}

/// A source as the user of one request sees it.
#[derive(Clone)]
pub(crate) struct Login {
    pub(crate) source: Arc<Source>,
    pub(crate) token: Option<Arc<str>>,
    pub(crate) client: Client,
}

impl Login {
    pub(crate) fn new(source: &Arc<Source>, token: Option<Arc<str>>) -> Result<Self, Error> {
        let client = with_token(source.client.clone(), token.as_deref())?;
        Ok(Self { source: Arc::clone(source), token, client })
    }

    /// A client of the member at this client URL, or why there is none.
    pub(crate) fn client_at(&self, url: &str) -> Result<Client, String> {
        let client = self.source.client_at(url)?;
        with_token(client, self.token.as_deref()).map_err(|error| error.to_string())
    }
}

fn with_token(client: Client, token: Option<&str>) -> Result<Client, Error> {
    match token {
        Some(token) => client.with_credentials(Credentials::Token(token.to_owned())),
        None => Ok(client),
    }
}
