//! A cluster that requires mTLS, and an HTTPS client with a certificate for it.

use std::error::Error;
use std::fs;

use bytes::Bytes;
use harness::{client_tls_flags, member_tls_flags, own_host};
use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper::client::conn::http1::{SendRequest, handshake};
use integration::{Cluster, Dialer};
use tempfile::TempDir;
use tls::authority::{Authority, Subject};
use tls::{Connector, Settings};
use tokio::runtime::{Builder, Runtime};
use tower_service::Service;

use crate::side::Side;
use crate::wire::Broken;

pub(crate) struct SecuredCluster {
    pub(crate) cluster: Cluster,
    /// Contains `ca.pem`, and `root.pem` with `root-key.pem`, which servers and clients share.
    pub(crate) certificates: TempDir,
    /// For HTTP/1.1.
    pub(crate) connector: Connector,
    pub(crate) grpc: Connector,
}

/// One HTTP/1.1 connection.
pub(crate) struct HttpsClient {
    runtime: Runtime,
    sender: SendRequest<Full<Bytes>>,
}

impl SecuredCluster {
    /// Starts a single member.
    pub(crate) fn start(side: &Side) -> Result<Self, Broken> {
        let mut this = Self::prepare(side, 1, &[])?;
        this.cluster.start_all();
        Ok(this)
    }

    pub(crate) fn prepare(side: &Side, members: usize, more: &[&str]) -> Result<Self, Broken> {
        let (certificates, ca) = (TempDir::new()?, Authority::new("benchmark"));
        let (directory, host) = (certificates.path(), own_host());
        let trusted = directory.join("ca.pem");
        fs::write(&trusted, ca.certificate())?;
        let subject = Subject { hosts: &["127.0.0.1", &host], ..Subject::here("root") };
        let own = Some(ca.certify(subject).write(directory, "root"));
        let settings = Settings { own, trusted: Some(trusted), ..Settings::default() };

        let flags = member_tls_flags(directory, "root");
        let flags = Vec::from_iter(flags.iter().map(String::as_str).chain(more.iter().copied()));
        let mut cluster = Cluster::prepare_secured(&side.server, members, &flags);
        let grpc = Connector::new(&settings, &[b"h2"]);
        let for_dialer = grpc.clone();
        let dialer = Dialer::new(move |endpoint| {
            let grpc = for_dialer.clone();
            async move { endpoint.connect_with_connector(grpc).await }
        });
        cluster.secure_clients(&dialer, client_tls_flags(directory, "root"));
        Ok(Self {
            cluster,
            certificates,
            grpc,
            connector: Connector::new(&settings, &[b"http/1.1"]),
        })
    }
}

impl HttpsClient {
    pub(crate) fn connect(connector: &Connector, url: &str) -> Result<Self, Broken> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let stream = runtime.block_on(connector.clone().call(url.parse().map_err(broken)?))?;
        let (sender, connection) = runtime.block_on(handshake(stream)).map_err(broken)?;
        runtime.spawn(connection);
        Ok(Self { runtime, sender })
    }

    pub(crate) fn get(&mut self, path: &str) -> Result<Bytes, Broken> {
        self.send("GET", path, String::new())
    }

    /// Sends JSON, and returns the body of a successful response.
    pub(crate) fn send(&mut self, method: &str, path: &str, body: String) -> Result<Bytes, Broken> {
        let request = Request::builder().method(method).uri(path).header("host", "localhost");
        let request = request.header("content-type", "application/json").body(body.into());
        self.runtime.block_on(async {
            self.sender.ready().await.map_err(broken)?;
            let response = self.sender.send_request(request.map_err(broken)?).await;
            let (head, body) = response.map_err(broken)?.into_parts();
            let body = body.collect().await.map_err(broken)?.to_bytes();
            if !head.status.is_success() {
                return Err(Broken(format!("{path}: {}: {}", head.status, body.escape_ascii())));
            }
            Ok(body)
        })
    }
}

pub(crate) fn broken(error: impl Error) -> Broken {
    Broken(error.to_string())
}
