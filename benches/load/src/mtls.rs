//! A benchmark cluster that requires mTLS, and an HTTPS client that has a certificate for it.

use std::error::Error;
use std::fs;

use bytes::Bytes;
use harness::{client_tls_flags, loopback_ip, member_tls_flags};
use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper::client::conn::http1::{SendRequest, handshake};
use integration::{Cluster, Dialer};
use tempfile::TempDir;
use tls::authority::{Authority, Subject};
use tls::{Connector, Settings};
use tokio::runtime::{Builder, Runtime};
use tower_service::Service;

use crate::contender::Contender;
use crate::wire::BenchError;

pub(crate) struct MtlsCluster {
    pub(crate) cluster: Cluster,
    /// Contains `ca.pem`, and the certificate and key (`root.pem` and `root-key.pem`) that servers
    /// and clients share.
    pub(crate) certificates: TempDir,
    /// Opens TLS connections for HTTP/1.1.
    pub(crate) http_connector: Connector,
    pub(crate) grpc_connector: Connector,
}

/// An HTTPS client with a single HTTP/1.1 connection.
pub(crate) struct HttpsClient {
    runtime: Runtime,
    sender: SendRequest<Full<Bytes>>,
}

impl MtlsCluster {
    /// Starts a single-member cluster.
    pub(crate) fn start(contender: &Contender) -> Result<Self, BenchError> {
        let mut this = Self::prepare(contender, 1, &[])?;
        this.cluster.start_all();
        Ok(this)
    }

    pub(crate) fn prepare(
        contender: &Contender,
        members: usize,
        extra_flags: &[&str],
    ) -> Result<Self, BenchError> {
        let certificates = TempDir::new()?;
        let ca = Authority::new("benchmark");
        let directory = certificates.path();
        let host = loopback_ip();
        let trusted = directory.join("ca.pem");
        fs::write(&trusted, ca.certificate())?;
        let subject = Subject { hosts: &["127.0.0.1", &host], ..Subject::here("root") };
        let own = Some(ca.certify(subject).write(directory, "root"));
        let settings = Settings { own, trusted: Some(trusted), ..Settings::default() };

        let flags = member_tls_flags(directory, "root");
        let flags =
            Vec::from_iter(flags.iter().map(String::as_str).chain(extra_flags.iter().copied()));
        let mut cluster = Cluster::prepare_secured(&contender.server, members, &flags);
        let grpc_connector = Connector::new(&settings, &[b"h2"]);
        let for_dialer = grpc_connector.clone();
        let dialer = Dialer::new(move |endpoint| {
            let grpc_connector = for_dialer.clone();
            async move { endpoint.connect_with_connector(grpc_connector).await }
        });
        cluster.secure_clients(&dialer, client_tls_flags(directory, "root"));
        Ok(Self {
            cluster,
            certificates,
            grpc_connector,
            http_connector: Connector::new(&settings, &[b"http/1.1"]),
        })
    }
}

impl HttpsClient {
    pub(crate) fn connect(connector: &Connector, url: &str) -> Result<Self, BenchError> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let stream = runtime.block_on(connector.clone().call(url.parse().map_err(bench_error)?))?;
        let (sender, connection) = runtime.block_on(handshake(stream)).map_err(bench_error)?;
        runtime.spawn(connection);
        Ok(Self { runtime, sender })
    }

    pub(crate) fn get(&mut self, path: &str) -> Result<Bytes, BenchError> {
        self.send("GET", path, String::new())
    }

    /// Sends a request with a JSON body, and returns the response body. Fails if the HTTP status is
    /// not a success.
    pub(crate) fn send(
        &mut self,
        method: &str,
        path: &str,
        body: String,
    ) -> Result<Bytes, BenchError> {
        let request = Request::builder().method(method).uri(path).header("host", "localhost");
        let request = request.header("content-type", "application/json").body(body.into());
        self.runtime.block_on(async {
            self.sender.ready().await.map_err(bench_error)?;
            let response = self.sender.send_request(request.map_err(bench_error)?).await;
            let (head, body) = response.map_err(bench_error)?.into_parts();
            let body = body.collect().await.map_err(bench_error)?.to_bytes();
            if !head.status.is_success() {
                return Err(BenchError(format!(
                    "{path}: {}: {}",
                    head.status,
                    body.escape_ascii()
                )));
            }
            Ok(body)
        })
    }
}

pub(crate) fn bench_error(error: impl Error) -> BenchError {
    BenchError(error.to_string())
}
