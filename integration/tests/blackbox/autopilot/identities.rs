//! Test support for clusters from `etcdd init`: a TLS client that never retries, and certificates
//! that are generated with OpenSSL.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use integration::{Machine, succeed};
use serde_json::Value;
use tls::rustls::{ClientConnection, StreamOwned};
use tls::{Connector, Pair, Settings};
use tonic::transport::{Channel, Endpoint};

/// A client with its TLS settings: its certificate, its key and the CA that it trusts.
#[derive(Clone)]
pub(crate) struct TlsClient(pub(crate) Settings);

impl TlsClient {
    /// Creates a client by running `etcdctl cert issue` with these flags. The files go into the
    /// issuer's temporary directory.
    pub(crate) fn issue(issuer: &Machine, user: &str, flags: &[&str]) -> Self {
        let files = cert_issue(issuer, user, flags);
        let [ca, certificate, key] =
            ["cacert", "cert", "key"].map(|it| files[it].as_str().expect("a path").into());
        Self(Settings {
            own: Some(Pair { certificate, key }),
            trusted: Some(ca),
            ..Settings::default()
        })
    }

    /// Creates a client that trusts any server. `file` holds its certificate and key; with `None`,
    /// it has no certificate.
    pub(crate) fn from_pem(file: Option<PathBuf>) -> Self {
        let own = file.map(|key| Pair { certificate: key.clone(), key });
        Self(Settings { own, trusts_any_server: true, ..Settings::default() })
    }

    /// Returns the paths of the CA certificate, the client certificate and the key.
    pub(crate) fn files(&self) -> [String; 3] {
        let (ca, own) = self.0.trusted.as_ref().zip(self.0.own.as_ref()).expect("it was issued");
        [ca, &own.certificate, &own.key].map(|path| path.display().to_string())
    }

    pub(crate) fn serial(&self) -> String {
        let file = &self.0.own.as_ref().expect("it has a certificate").certificate;
        tls::ParsedCertificate::from_file(file).expect("it is valid")[0].serial()
    }

    pub(crate) fn connect(
        &self,
        host: &str,
        port: u16,
        protocol: &str,
    ) -> Result<impl Read + Write + use<>, String> {
        let config =
            Connector::new(&self.0, &[protocol.as_bytes()]).config().expect("the files exist");
        let name = self.0.server_name.clone().unwrap_or(host.into()).try_into().expect("a host");
        let socket = TcpStream::connect((host, port)).map_err(|error| error.to_string())?;
        socket.set_read_timeout(Some(integration::WAIT_MAX)).expect("it is open");
        Ok(StreamOwned::new(ClientConnection::new(config, name).expect("it is configured"), socket))
    }

    /// Sends a request such as `GET /health` to the client port, and returns the whole response.
    pub(crate) fn request(
        &self,
        machine: &Machine,
        head: &str,
        body: &str,
    ) -> Result<String, String> {
        http_exchange(self.connect(&machine.host, machine.port, "http/1.1")?, head, body)
    }

    /// Whether a put of `app/` through the JSON gateway succeeds.
    pub(crate) fn can_put(&self, machine: &Machine) -> bool {
        self.request(machine, "POST /v3/kv/put", PUT).is_ok_and(|it| it.starts_with("200"))
    }

    /// Returns a gRPC channel that connects on first use. Must be called within a Tokio runtime.
    pub(crate) fn channel(&self, url: &str) -> Channel {
        Endpoint::from_shared(url.to_owned())
            .expect("a URL")
            .connect_with_connector_lazy(Connector::new(&self.0, &[b"h2"]))
    }
}

/// The JSON body of a put of the key `app/`.
pub(crate) const PUT: &str = r#"{"key":"YXBwLw=="}"#;

pub(crate) fn cert_issue(issuer: &Machine, user: &str, flags: &[&str]) -> Value {
    let directory = format!("--dir={}", issuer.dir.path().display());
    issuer.etcdctl().json(&[&["cert", "issue", user, &directory], flags].concat())
}

/// Sends one HTTP/1.1 request. `head` is a line such as `GET /health`, optionally followed by
/// header lines. Returns the response, starting at its status code.
pub(crate) fn http_exchange(
    mut stream: impl Read + Write,
    head: &str,
    body: &str,
) -> Result<String, String> {
    let mut lines = Vec::from_iter(head.lines().map(str::to_owned));
    let mut response = String::new();
    lines[0] += &format!(" HTTP/1.1\r\nHost: own\r\nContent-Length: {}", body.len());
    let request = format!("{}\r\nConnection: close\r\n\r\n{body}", lines.join("\r\n"));
    let outcome =
        stream.write_all(request.as_bytes()).and_then(|()| stream.read_to_string(&mut response));
    response.strip_prefix("HTTP/1.1 ").map(str::to_owned).ok_or(format!("{outcome:?}"))
}

/// Generates a certificate with the CN `name`, and writes it and its key to `file`. `issuer` is the
/// certificate and key of the signing CA; with `None`, the certificate is self-signed.
pub(crate) fn make_certificate(
    file: PathBuf,
    name: &str,
    issuer: Option<[&Path; 2]>,
    extensions: &[&str],
) -> PathBuf {
    let mut command = Command::new(harness::installed("bin/openssl"));
    command.args("req -config /dev/null -x509 -nodes -newkey rsa:2048 -days 400".split(' '));
    command.args(["-subj", &format!("/CN={name}"), "-keyout"]).arg(&file).arg("-out").arg(&file);
    if let Some([certificate, key]) = issuer {
        command.arg("-CA").arg(certificate).arg("-CAkey").arg(key);
    }
    succeed(command.args(extensions.iter().flat_map(|it| ["-addext", it])));
    file
}
