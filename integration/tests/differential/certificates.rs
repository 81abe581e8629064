//! Sets up TLS for scripts whose callers authenticate with client certificates.

use std::fs;
use std::path::PathBuf;

use integration::{Cluster, free_address};
use tls::authority::{Authority, Subject};
use tls::{Connector, Settings};
use tonic::transport::Channel;

use crate::session::endpoint;

/// The flag that makes a server authenticate clients by their certificates.
pub(crate) const CLIENT_CERTIFICATES: &str = "--client-cert-auth";

/// A test CA, and a TLS listener that accepts the certificates that it has signed.
pub(crate) struct Certificates {
    ca: Authority,
    /// The directory with the certificate and key files.
    dir: PathBuf,
    /// The URL of the listener.
    url: String,
}

impl Certificates {
    /// Adds a TLS listener to the first member of a cluster that has not been started yet.
    pub(crate) fn prepare(cluster: &mut Cluster) -> Self {
        let address = free_address();
        let (host, _) = address.rsplit_once(':').expect("the address has a port");
        let dir = cluster.path().to_owned();
        let ca = Authority::new("an authority");
        fs::write(dir.join("ca.pem"), ca.certificate()).expect("the file can be written");
        let subject = Subject { hosts: &[host], ..Subject::here("member") };
        let pair = ca.certify(subject).write(&dir, "member");
        let member = &mut cluster.members[0];
        let url = format!("https://{address}");
        for flag in [
            format!("--listen-client-urls={},{url}", member.client_url),
            format!("--cert-file={}", pair.certificate.display()),
            format!("--key-file={}", pair.key.display()),
            format!("--trusted-ca-file={}", dir.join("ca.pem").display()),
        ] {
            member.add_flag(flag);
        }
        Self { ca, dir, url }
    }

    /// Connects with a certificate that has this common name.
    pub(crate) async fn connect(&self, common_name: &str) -> Channel {
        let pair = self.ca.certify(Subject::here(common_name)).write(&self.dir, "client");
        let trusted = Some(self.dir.join("ca.pem"));
        let settings = Settings { own: Some(pair), trusted, ..Settings::default() };
        let connector = Connector::new(&settings, &[b"h2"]);
        let connected = endpoint(&self.url).connect_with_connector(connector).await;
        connected.expect("the server accepts certificates of its authority")
    }
}
