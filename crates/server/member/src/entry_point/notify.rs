//! Notifies systemd that the member is ready to serve clients, for units with `Type=notify`.

use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use tracing::{error, info};

/// The environment variable with the address of systemd's socket.
pub(crate) const SOCKET_ENV_VAR: &str = "NOTIFY_SOCKET";

/// The message that systemd waits for.
const READY: &[u8] = b"READY=1";

/// Sends the readiness message to `socket`, if there is one. A failure is only logged, because the
/// member is already serving clients.
pub(crate) fn ready(socket: Option<&str>) {
    info!("notifying init daemon");
    // Like etcd, this reports success if no daemon waits for the message.
    match socket.filter(|socket| !socket.is_empty()).map_or(Ok(()), send_ready) {
        Ok(()) => info!("successfully notified init daemon"),
        Err(error) => {
            error!(
                "error" = go::os_error_message(&error),
                "failed to notify systemd for readiness"
            );
        }
    }
}

fn send_ready(socket: &str) -> io::Result<()> {
    let sent = UnixDatagram::unbound()?.send_to_addr(READY, &address(socket)?)?;
    assert_eq!(sent, READY.len(), "a datagram is sent whole or not at all");
    Ok(())
}

/// Parses a socket address: a path, or an abstract name prefixed with `@`.
fn address(socket: &str) -> io::Result<SocketAddr> {
    if let Some(name) = socket.strip_prefix('@') {
        return <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name);
    }
    SocketAddr::from_pathname(socket)
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixDatagram;

    use super::{address, send_ready};

    fn receive(listener: &UnixDatagram) -> Vec<u8> {
        let mut buffer = [0; 64];
        let length = listener.recv(&mut buffer).expect("a message was sent");
        buffer[..length].to_vec()
    }

    #[test]
    fn readiness_is_sent_to_a_socket_with_a_path() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("notify");
        let socket = path.to_str().expect("the path is UTF-8");
        send_ready(socket).expect_err("there is no listener");
        let listener = UnixDatagram::bind(&path).expect("the address is free");
        send_ready(socket).expect("there is a listener");
        assert_eq!(receive(&listener), b"READY=1");
    }

    #[test]
    fn readiness_is_sent_to_an_abstract_socket() {
        let socket = format!("@etcdd-notify-{}", std::process::id());
        let address = address(&socket).expect("the name is short enough");
        assert!(address.as_pathname().is_none());
        let listener = UnixDatagram::bind_addr(&address).expect("the address is free");
        send_ready(&socket).expect("there is a listener");
        assert_eq!(receive(&listener), b"READY=1");
    }
}
