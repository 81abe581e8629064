//! The context that every command function receives: its arguments, its client and its printer.

use std::cell::OnceCell;
use std::env;

use client::{Client, Error, Options};
use go::quote;
use tokio::runtime::{self, Runtime};

use crate::commands::lease::bad_connection;
use crate::failure::{CliFailure, ExitKind};
use crate::flags::ParsedArgs;
use crate::global::GlobalSettings;
use crate::print::{Printable, Printer};
use crate::{password, profile};

/// One invocation of a command. It reads from a live cluster, or from an offline source.
///
/// The global flags and environment variables are parsed, and the client is created, on first use.
/// As in etcd's `etcdctl`, errors in the command's own arguments are therefore reported first.
pub(crate) struct CommandCall {
    pub(crate) flags: ParsedArgs,
    context: OnceCell<ClientContext>,
}

/// The state that a `CommandCall` initializes on first use.
struct ClientContext {
    settings: GlobalSettings,
    runtime: Runtime,
    /// The client for all endpoints. `None` if the command reads an offline source.
    cluster_client: Option<Client>,
}

impl From<ParsedArgs> for CommandCall {
    fn from(flags: ParsedArgs) -> Self {
        Self { flags, context: OnceCell::new() }
    }
}

impl CommandCall {
    /// Returns the positional arguments.
    pub(crate) fn arguments(&self) -> &[Vec<u8>] {
        &self.flags.arguments
    }

    /// Returns exactly `N` positional arguments, or fails with `message`.
    pub(crate) fn exact_arguments<const N: usize>(
        &self,
        message: &str,
    ) -> Result<&[Vec<u8>; N], CliFailure> {
        self.arguments().try_into().map_err(|_| CliFailure::bad_arguments(message))
    }

    /// Returns a logged-in client that the global flags configure. An offline source is reopened on
    /// each call.
    pub(crate) fn client(&self) -> Result<Client, CliFailure> {
        let context = self.context()?;
        match &context.cluster_client {
            Some(client) => self.log_in(client.clone()),
            None => self.client_with(&context.settings),
        }
    }

    /// Returns a logged-in client for the cluster or offline source in `settings`.
    pub(crate) fn client_with(&self, settings: &GlobalSettings) -> Result<Client, CliFailure> {
        let runtime = &self.context()?.runtime;
        match &settings.offline {
            // Revision 0 means the latest one.
            Some(offline) => offline.open(runtime, 0),
            None => self.log_in(new_client(settings, runtime)?),
        }
    }

    /// Returns the global settings.
    pub(crate) fn settings(&self) -> Result<&GlobalSettings, CliFailure> {
        Ok(&self.context()?.settings)
    }

    /// Returns a logged-in client that connects only to `endpoint`.
    pub(crate) fn client_at(&self, endpoint: &str) -> Result<Client, CliFailure> {
        self.log_in(self.lazy_client_at(endpoint)?)
    }

    /// Returns a client for all endpoints, which connects and logs in on first use.
    pub(crate) fn lazy_client(&self) -> Result<Client, CliFailure> {
        Ok(self
            .context()?
            .cluster_client
            .clone()
            .expect("only a command without an offline source calls this"))
    }

    /// Returns a client for `endpoint` alone, which connects on first use.
    pub(crate) fn lazy_client_at(&self, endpoint: &str) -> Result<Client, CliFailure> {
        let context = self.context()?;
        // A client's connections run on the runtime that is current when the client is created.
        let _on_runtime = context.runtime.enter();
        let cluster = context
            .cluster_client
            .as_ref()
            .expect("only a command without an offline source calls this");
        cluster.at(endpoint).map_err(client_failure)
    }

    /// Returns the Tokio runtime that all clients share.
    pub(crate) fn runtime(&self) -> Result<&Runtime, CliFailure> {
        Ok(&self.context()?.runtime)
    }

    /// Runs a future to completion.
    pub(crate) fn block_on<F: Future>(&self, future: F) -> Result<F::Output, CliFailure> {
        Ok(self.context()?.runtime.block_on(future))
    }

    /// Runs a request to completion, and converts its error into a [`CliFailure`].
    pub(crate) fn request<T>(
        &self,
        future: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, CliFailure> {
        self.block_on(future)?.map_err(request_failure)
    }

    /// Like [`Self::request`], but returns the client's error so that the command can format it.
    pub(crate) fn try_request<T>(
        &self,
        future: impl Future<Output = Result<T, Error>>,
    ) -> Result<Result<T, Error>, CliFailure> {
        Ok(self.block_on(future)?.inspect_err(log_timeout_cause))
    }

    /// Returns the printer for the selected output format.
    pub(crate) fn printer(&self) -> Result<Printer, CliFailure> {
        let settings = self.settings()?;
        Ok(Printer { format: settings.format, hex: settings.hex })
    }

    /// Prints `response` in the selected format.
    pub(crate) fn show(&self, response: Printable<'_>) -> Result<(), CliFailure> {
        self.printer()?.show(response)
    }

    /// Logs `client` in. As in etcd's `etcdctl`, a failed login has the exit code of a failed
    /// connection.
    fn log_in(&self, client: Client) -> Result<Client, CliFailure> {
        let timeout = self.settings()?.dial_timeout;
        let result = self.block_on(client.with_timeout(Some(timeout)).log_in())?;
        match result {
            Ok(()) => Ok(client),
            Err(error) => {
                Err(CliFailure { exit: ExitKind::BadConnection, ..request_failure(error) })
            }
        }
    }

    fn context(&self) -> Result<&ClientContext, CliFailure> {
        if self.context.get().is_none() {
            // `OnceCell::get_or_init` cannot return an error, so create the context first.
            let context = ClientContext::open(&self.flags)?;
            return Ok(self.context.get_or_init(|| context));
        }
        Ok(self.context.get().expect("the context is initialized"))
    }
}

impl ClientContext {
    fn open(flags: &ParsedArgs) -> Result<Self, CliFailure> {
        let settings = GlobalSettings::read(
            flags,
            profile::add_machine_defaults(flags, env_vars().collect())?,
            password::prompt_existing,
        )?;
        settings.diagnostics.iter().for_each(|diagnostic| eprintln!("{diagnostic}"));
        let has_cluster = settings.offline.is_none();
        if has_cluster && settings.endpoints.is_empty() {
            let message = "etcdclient: no available endpoints";
            return Err(CliFailure::new(ExitKind::BadConnection, message));
        }
        let runtime = runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| CliFailure::new(ExitKind::BadConnection, error.to_string()))?;
        let cluster = has_cluster.then(|| new_client(&settings, &runtime)).transpose()?;
        Ok(Self { settings, runtime, cluster_client: cluster })
    }
}

/// Returns the environment variables, converted lossily to UTF-8.
pub(crate) fn env_vars() -> impl Iterator<Item = (String, String)> {
    env::vars_os().map(|(name, value)| {
        (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned())
    })
}

pub(crate) fn new_client(
    settings: &GlobalSettings,
    runtime: &Runtime,
) -> Result<Client, CliFailure> {
    let options = Options {
        endpoints: settings.endpoints.clone(),
        tls: settings.tls.clone(),
        credentials: settings.credentials.clone(),
        connect_timeout: settings.dial_timeout,
        timeout: Some(settings.command_timeout),
        keep_alive_every: settings.keep_alive_interval,
        keep_alive_timeout: settings.keep_alive_timeout,
        receive_bytes_max: settings.receive_bytes_max,
        send_bytes_max: settings.send_bytes_max,
        uses_https_proxy: true,
    };
    let _on_runtime = runtime.enter();
    Client::new(options).map_err(client_failure)
}

/// Converts an error from creating a client.
fn client_failure(error: Error) -> CliFailure {
    match error {
        Error::Tls(error) => CliFailure::bad_arguments(error.to_string()),
        error => bad_connection(error),
    }
}

/// Converts the error of a failed request.
pub(crate) fn request_failure(error: Error) -> CliFailure {
    CliFailure { log_lines: timeout_cause(&error), ..CliFailure::from(error) }
}

/// If `error` is a timeout, logs the error of the last attempt.
pub(crate) fn log_timeout_cause(error: &Error) {
    if let Some(line) = timeout_cause(error) {
        eprintln!("{line}");
    }
}

/// If `error` is a timeout, formats the error of the last attempt as a log line. The timeout
/// message alone would hide causes such as a rejected certificate. The line matches that of etcd's
/// client, without the timestamp and source location.
pub(crate) fn timeout_cause(error: &Error) -> Option<String> {
    let Error::Deadline { last: Some(last) } = error else { return None };
    Some(format!(
        "{{\"level\":\"warn\",\"logger\":\"etcd-client\",\"msg\":\"retrying of unary invoker \
         failed\",\"error\":{}}}",
        quote(last.to_string().as_bytes())
    ))
}
