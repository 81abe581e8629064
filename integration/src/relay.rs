//! Runs `grpc-proxy` or the TCP `gateway` as a child process.

use std::process::Command;

use harness::{Process, WAIT_MAX, free_address};

use crate::client::Client;
use crate::tools::Server;

/// A running gRPC proxy or TCP gateway. Dropping it kills the process.
#[derive(Debug)]
pub struct Relay {
    /// The URL for clients without TLS.
    pub url: String,
    /// The process, with its log.
    pub process: Process,
}

impl Relay {
    /// Starts the gRPC proxy of this server, and waits until it listens. It advertises its own
    /// address, unless the flags name another one.
    pub fn proxy(server: &Server, endpoints: &[String], flags: &[&str]) -> Self {
        let address = free_address();
        let mut command = Command::new(&server.path);
        command.args(["grpc-proxy", "start", "--advertise-client-url", &address]).args(flags);
        Self::start(command, &address, endpoints, "started gRPC proxy")
    }

    /// Starts the gateway of this server, and waits until it listens.
    pub fn gateway(server: &Server, endpoints: &[String], flags: &[&str]) -> Self {
        Self::gateway_at(&free_address(), server, endpoints, flags)
    }

    /// Like [`Relay::gateway`], but listens on `address`.
    pub fn gateway_at(
        address: &str,
        server: &Server,
        endpoints: &[String],
        flags: &[&str],
    ) -> Self {
        let mut command = Command::new(&server.path);
        command.args(["gateway", "start"]).args(flags);
        Self::start(command, address, endpoints, "ready to proxy client requests")
    }

    /// Returns a client that connects to this process only.
    pub fn client(&self) -> Client {
        Client::new(vec![self.url.clone()])
    }

    /// Waits for a line of the log that contains this text.
    #[track_caller]
    pub fn wait_for_log(&self, text: &str) {
        if let Err(why) = self.process.wait_for_line(text, WAIT_MAX) {
            panic!("{}: {why}", self.url);
        }
    }

    fn start(mut command: Command, address: &str, endpoints: &[String], ready: &str) -> Self {
        command.args(["--listen-addr", address, "--endpoints", &endpoints.join(",")]);
        let process = Process::spawn(&mut command, None);
        let relay = Self { url: format!("http://{address}"), process };
        relay.wait_for_log(ready);
        relay
    }
}
