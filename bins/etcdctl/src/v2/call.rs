//! The context that every v2 command receives: its flags, and a client built from the global flags.

use std::env;
use std::io::{self, IsTerminal, stdin};
use std::time::Duration;

use srv::Domain;
use tokio::runtime::{Builder, Runtime};
use tools::probe::{V2Support, v2_support};
use v2client::{Client, Error, Members, Options};

use super::failure::{V2Exit, V2Failure, print};
use super::flags::V2Args;
use crate::global::lookup_srv;
use crate::signals::ShutdownSignals;

const DEFAULT_ENDPOINTS: &str = "http://127.0.0.1:2379,http://127.0.0.1:4001";

/// The function that implements a v2 command.
pub(super) type V2CommandFn = fn(&V2CommandCall) -> Result<(), V2Failure>;

/// One invocation of a v2 command.
pub(super) struct V2CommandCall {
    global: V2Args,
    /// The command's own flags and arguments.
    pub(super) flags: V2Args,
    runtime: Runtime,
}

impl V2CommandCall {
    pub(super) fn new(global: V2Args, flags: V2Args) -> Result<Self, V2Failure> {
        let runtime =
            Builder::new_current_thread().enable_all().build().map_err(V2Failure::plain)?;
        Ok(Self { global, flags, runtime })
    }

    pub(super) fn run(self, command: V2CommandFn) -> Result<(), V2Failure> {
        let result = command(&self);
        // Do not wait for pending DNS lookups, or for the child processes of `exec-watch`.
        self.runtime.shutdown_background();
        result
    }

    /// Probes whether the endpoints serve the v2 API.
    pub(super) fn probe_support(self, timeout: Duration) -> Result<V2Support, V2Failure> {
        let support = self.block_on(v2_support(&self.endpoints()?, self.tls()?.as_ref(), timeout));
        self.runtime.shutdown_background();
        Ok(support)
    }

    /// Runs a future to completion.
    pub(super) fn block_on<F: Future>(&self, future: F) -> F::Output {
        self.runtime.block_on(future)
    }

    /// Runs `work` until it completes or a signal arrives. A signal counts as success.
    pub(super) fn until_signal(
        &self,
        work: impl Future<Output = Result<(), V2Failure>>,
    ) -> Result<(), V2Failure> {
        self.block_on(async {
            let mut signals = ShutdownSignals::new().map_err(V2Failure::plain)?;
            signals.run_until_signal(work).await.unwrap_or(Ok(()))
        })
    }

    /// Returns the output format from `--output`.
    pub(super) fn format(&self) -> String {
        self.global.text("output").unwrap_or_else(|| "simple".to_owned())
    }

    /// Returns exactly `N` arguments as text, or fails with `message`.
    pub(super) fn exact_arguments<const N: usize>(
        &self,
        message: &str,
    ) -> Result<[String; N], V2Failure> {
        let texts = self.flags.arguments.iter().map(|word| String::from_utf8(word.clone()));
        let texts = texts.collect::<Result<Vec<_>, _>>();
        let texts = texts.map_err(|_| V2Failure::plain("an argument is not valid UTF-8"))?;
        <[String; N]>::try_from(texts).map_err(|_| V2Failure::plain(message))
    }

    pub(super) fn no_arguments(&self) -> Result<(), V2Failure> {
        self.exact_arguments::<0>("No arguments accepted").map(drop)
    }

    /// Returns a client for the URLs that the members advertise, or for the configured endpoints
    /// with `--no-sync`.
    pub(super) fn client(&self) -> Result<Client, V2Failure> {
        let mut client = self.new_client()?;
        if !self.global.is_on("no-sync") {
            self.sync(&mut client)?;
        }
        self.debug(&format!("Cluster-Endpoints: {}", client.endpoints().join(", ")));
        Ok(client)
    }

    /// Returns a client for the configured endpoints.
    pub(super) fn client_without_sync(&self) -> Result<Client, V2Failure> {
        let client = self.new_client()?;
        self.debug(&format!("Cluster-Endpoints: {}", client.endpoints().join(", ")));
        Ok(client)
    }

    /// Replaces the client's endpoints with the client URLs that the members advertise.
    fn sync(&self, client: &mut Client) -> Result<(), V2Failure> {
        let configured = client.endpoints().join(",");
        self.debug(&format!("start to sync cluster using endpoints({configured})"));
        let urls = self.block_on(Members::new(client).client_urls());
        match urls.and_then(|urls| client.set_endpoints(&urls)) {
            Ok(()) => {}
            Err(error @ Error::NoEndpoints) => {
                eprintln!("etcd cluster has no published client endpoints.");
                eprintln!(
                    "Try '--no-sync' if you want to access non-published client \
                     endpoints({configured})."
                );
                return Err(V2Failure::detailed(V2Exit::Server, &error));
            }
            Err(error) if is_connection_error(&error) => {
                return Err(V2Failure::detailed(V2Exit::BadConnection, &error));
            }
            // The configured endpoints may still serve the command, for example through a proxy
            // that only forwards key requests.
            Err(error) => self.debug(&format!("failed to sync cluster: {error}")),
        }
        self.debug(&format!("got endpoints({}) after sync", client.endpoints().join(",")));
        Ok(())
    }

    fn new_client(&self) -> Result<Client, V2Failure> {
        let mut options = Options::default();
        if let Some(timeout) = self.global.duration("timeout") {
            options.header_timeout = (!timeout.is_zero()).then_some(timeout);
        }
        if let Some(timeout) = self.global.duration("total-timeout") {
            options.total_timeout = (!timeout.is_zero()).then_some(timeout);
        }
        if self.global.is_on("debug") {
            options.trace = Some(print_curl_command);
        }
        options.tls = self.tls()?;
        if let Some(user) = self.setting("username") {
            options.user = Some(parse_user(&user, "Password: ")?);
        }
        Client::new(&self.endpoints()?, options).map_err(V2Failure::plain)
    }

    fn endpoints(&self) -> Result<Vec<String>, V2Failure> {
        let discovered = self.discover_endpoints()?;
        if !discovered.is_empty() {
            return Ok(discovered);
        }
        let configured =
            ["endpoints", "endpoint", "peers"].iter().find_map(|name| self.setting(name));
        let list = configured.as_deref().unwrap_or(DEFAULT_ENDPOINTS).split(',').map(str::trim);
        Ok(list.filter(|endpoint| !endpoint.is_empty()).map(str::to_owned).collect())
    }

    /// Looks up the endpoints in the SRV records of `--discovery-srv`.
    fn discover_endpoints(&self) -> Result<Vec<String>, V2Failure> {
        let Some(name) = self.setting("discovery-srv") else { return Ok(Vec::new()) };
        let suffix = self.setting("discovery-srv-name").unwrap_or_default();
        let mut diagnostics = Vec::new();
        let result =
            lookup_srv(&Domain { name, suffix }, self.accepts_insecure_records(), &mut diagnostics);
        diagnostics.iter().for_each(|line| eprintln!("{line}"));
        result.map_err(V2Failure::plain)
    }

    fn accepts_insecure_records(&self) -> bool {
        self.global.is_on("insecure-discovery") || self.setting("insecure-discovery").is_some()
    }

    fn tls(&self) -> Result<Option<tls::Settings>, V2Failure> {
        let [certificate, key] =
            ["cert-file", "key-file"].map(|name| self.setting(name).unwrap_or_default());
        let key_pair = tls::Pair::of(&certificate, &key).map_err(V2Failure::plain)?;
        let ca_file = self.setting("ca-file").map(Into::into);
        // Require a certificate for the discovery domain, which is the only proof that the SRV
        // records are not forged.
        let server_name =
            self.setting("discovery-srv").filter(|_| !self.accepts_insecure_records());
        let settings = tls::Settings {
            own: key_pair,
            trusted: ca_file,
            server_name,
            ..tls::Settings::default()
        };
        let needs_tls =
            settings.own.is_some() || settings.trusted.is_some() || settings.server_name.is_some();
        Ok(needs_tls.then_some(settings))
    }

    /// Returns the value of a global flag, or else of its environment variable. An empty value
    /// counts as unset.
    fn setting(&self, name: &str) -> Option<String> {
        self.global.text(name).or_else(|| {
            let variable = format!("ETCDCTL_{}", name.to_ascii_uppercase().replace('-', "_"));
            let value = env::var_os(variable).filter(|value| !value.is_empty())?;
            Some(value.to_string_lossy().into_owned())
        })
    }

    fn debug(&self, line: &str) {
        if self.global.is_on("debug") {
            eprintln!("{line}");
        }
    }
}

/// Splits `name:password`. Prompts for the password if there is only a name.
pub(super) fn parse_user(user: &str, prompt: &str) -> Result<(String, String), V2Failure> {
    match user.split_once(':') {
        Some((name, password)) => Ok((name.to_owned(), password.to_owned())),
        None => Ok((user.to_owned(), prompt_password(prompt)?)),
    }
}

/// Reads a password from the terminal or a pipe. Unlike the v3 commands, it keeps surrounding
/// spaces.
pub(super) fn prompt_password(prompt: &str) -> Result<String, V2Failure> {
    let failure = |error: io::Error| V2Failure::plain(format!("Error reading password: {error}"));
    if stdin().is_terminal() {
        return rpassword::prompt_password(prompt).map_err(failure);
    }
    print(prompt)?;
    let line = stdin().lines().next().transpose().map_err(failure)?;
    print("\n")?;
    Ok(line.unwrap_or_default())
}

/// Returns whether no endpoint accepted a connection in time. A failed TLS handshake does not
/// count.
fn is_connection_error(error: &Error) -> bool {
    match error {
        Error::Unavailable(attempts) => attempts.iter().all(|attempt| attempt.is_unreachable),
        other => *other == Error::DeadlineExceeded,
    }
}

fn print_curl_command(command: &str) {
    eprintln!("cURL Command: {command}");
}
