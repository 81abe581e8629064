//! Test fixtures: a CA with its files, and an in-memory handshake between a server and a client.

use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use tempfile::TempDir;
use tls::authority::{Authority, Subject};
use tls::{Acceptor, Connector, Pair, Rejected, Settings};
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

/// The buffer size of the in-memory pipe.
const PIPE_BYTES: usize = 64 << 10;

/// A test CA, and a temporary directory for its certificates.
pub(crate) struct TestPki {
    pub(crate) ca: Authority,
    directory: TempDir,
}

impl TestPki {
    pub(crate) fn new() -> Self {
        let pki = Self {
            ca: Authority::new("an authority"),
            directory: TempDir::new().expect("a folder can be created"),
        };
        pki.write("ca.pem", pki.ca.certificate());
        pki
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory().join(name)
    }

    /// Creates or replaces a file in the directory, and returns its path.
    pub(crate) fn write(&self, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
        fs::write(self.path(name), content).expect("the file is writable");
        self.path(name)
    }

    pub(crate) fn directory(&self) -> &Path {
        self.directory.path()
    }

    pub(crate) fn issue(&self, name: &str, subject: Subject<'_>) -> Pair {
        self.ca.certify(subject).write(self.directory(), name)
    }

    /// Returns settings that present `own` and trust the CA.
    pub(crate) fn settings(&self, own: Option<Pair>) -> Settings {
        Settings { own, trusted: Some(self.path("ca.pem")), ..Settings::default() }
    }

    /// Returns settings that present a new, valid certificate for localhost and trust the CA.
    pub(crate) fn valid_settings(&self, name: &str) -> Settings {
        self.settings(Some(self.issue(name, Subject::here(name))))
    }
}

/// The server's result and the client's result.
pub(crate) type HandshakeResults = (Result<(), Rejected>, Result<(), String>);

/// Performs a handshake, then sends a byte to the server and back.
pub(crate) async fn run_handshake(server: &Acceptor, client: &Connector) -> HandshakeResults {
    run_handshake_from(server, client, Ipv4Addr::LOCALHOST.into()).await
}

/// Like [`run_handshake`], for a client that connects from this address.
pub(crate) async fn run_handshake_from(
    server: &Acceptor,
    client: &Connector,
    from: IpAddr,
) -> HandshakeResults {
    let (client_io, server_io) = duplex(PIPE_BYTES);
    let serving = async {
        let mut stream = server.accept(server_io, Some(from)).await?;
        let byte = stream.read_u8().await.expect("the client sends a byte");
        stream.write_u8(byte).await.expect("the client reads");
        stream.flush().await.expect("the client reads");
        Ok(())
    };
    let connecting = async {
        let stream = client.over(client_io, "localhost").await;
        let mut stream = stream.map_err(|error| error.to_string())?;
        stream.write_u8(7).await.map_err(|error| error.to_string())?;
        stream.flush().await.map_err(|error| error.to_string())?;
        let byte = stream.read_u8().await.map_err(|error| error.to_string())?;
        assert_eq!(byte, 7, "the byte comes back");
        Ok(())
    };
    tokio::join!(serving, connecting)
}
