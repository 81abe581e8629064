//! The call of a command: its arguments, the client and the printer.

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

/// The call of a command.
///
/// The global flags and variables are read, and the client is created, when the command first needs
/// them. So mistakes in the command's own arguments are reported first, as by etcd's `etcdctl`.
pub(crate) struct CommandCall {
    pub(crate) flags: ParsedArgs,
    context: OnceCell<ClientContext>,
}

struct ClientContext {
    settings: GlobalSettings,
    runtime: Runtime,
    /// `None` if a file replaces the cluster.
    cluster: Option<Client>,
}

impl From<ParsedArgs> for CommandCall {
    fn from(flags: ParsedArgs) -> Self {
        Self { flags, context: OnceCell::new() }
    }
}

impl CommandCall {
    /// The arguments that are not flags.
    pub(crate) fn arguments(&self) -> &[Vec<u8>] {
        &self.flags.arguments
    }

    /// The arguments of a command that takes `N` of them. Any other number fails with `message`.
    pub(crate) fn exact_arguments<const N: usize>(
        &self,
        message: &str,
    ) -> Result<&[Vec<u8>; N], CliFailure> {
        self.arguments().try_into().map_err(|_| CliFailure::bad_arguments(message))
    }

    /// The client that the global flags configure. It has logged in. Each call opens a file anew.
    pub(crate) fn client(&self) -> Result<Client, CliFailure> {
        let context = self.context()?;
        match &context.cluster {
            Some(client) => self.log_in(client.clone()),
            None => self.client_with(&context.settings),
        }
    }

    /// A client of another cluster or of a file. It has logged in.
    pub(crate) fn client_with(&self, settings: &GlobalSettings) -> Result<Client, CliFailure> {
        let runtime = &self.context()?.runtime;
        match &settings.offline {
            Some(offline) => offline.open(runtime, 0),
            None => self.log_in(new_client(settings, runtime)?),
        }
    }

    /// The settings that all commands share.
    pub(crate) fn settings(&self) -> Result<&GlobalSettings, CliFailure> {
        Ok(&self.context()?.settings)
    }

    /// A client that connects to this endpoint only. It has logged in.
    pub(crate) fn client_at(&self, endpoint: &str) -> Result<Client, CliFailure> {
        self.log_in(self.lazy_client_at(endpoint)?)
    }

    /// The client of all endpoints. It connects and logs in when it is first used.
    pub(crate) fn lazy_client(&self) -> Result<Client, CliFailure> {
        Ok(self.context()?.cluster.clone().expect("commands for clusters accept no file"))
    }

    /// A client that connects to this endpoint only, when it is first used.
    pub(crate) fn lazy_client_at(&self, endpoint: &str) -> Result<Client, CliFailure> {
        let context = self.context()?;
        // A client's connections run on the runtime that is current when the client is created.
        let _on_runtime = context.runtime.enter();
        let cluster = context.cluster.as_ref().expect("commands for endpoints accept no file");
        cluster.at(endpoint).map_err(client_failure)
    }

    /// The runtime of all clients.
    pub(crate) fn runtime(&self) -> Result<&Runtime, CliFailure> {
        Ok(&self.context()?.runtime)
    }

    /// Runs a future to completion.
    pub(crate) fn wait<F: Future>(&self, future: F) -> Result<F::Output, CliFailure> {
        Ok(self.context()?.runtime.block_on(future))
    }

    /// Waits for the answer to a request.
    pub(crate) fn request<T>(
        &self,
        future: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, CliFailure> {
        self.wait(future)?.map_err(request_failure)
    }

    /// Waits for the outcome of a request, for a command that has its own words for errors.
    pub(crate) fn try_request<T>(
        &self,
        future: impl Future<Output = Result<T, Error>>,
    ) -> Result<Result<T, Error>, CliFailure> {
        Ok(self.wait(future)?.inspect_err(log_timeout_cause))
    }

    /// The printer for answers.
    pub(crate) fn printer(&self) -> Result<Printer, CliFailure> {
        let settings = self.settings()?;
        Ok(Printer { format: settings.format, hex: settings.hex })
    }

    /// Prints an answer.
    pub(crate) fn show(&self, response: Printable<'_>) -> Result<(), CliFailure> {
        self.printer()?.show(response)
    }

    /// Logs a client in. If this fails, the program exits as if the client could not connect, like
    /// etcd's `etcdctl`.
    fn log_in(&self, client: Client) -> Result<Client, CliFailure> {
        let timeout = self.settings()?.dial_timeout;
        let result = self.wait(client.with_timeout(Some(timeout)).log_in())?;
        match result {
            Ok(()) => Ok(client),
            Err(error) => {
                Err(CliFailure { exit: ExitKind::BadConnection, ..request_failure(error) })
            }
        }
    }

    fn context(&self) -> Result<&ClientContext, CliFailure> {
        if self.context.get().is_none() {
            // `OnceCell::get_or_init` cannot return an error, so the session is opened before it.
            let context = ClientContext::open(&self.flags)?;
            return Ok(self.context.get_or_init(|| context));
        }
        Ok(self.context.get().expect("the session was found to be open"))
    }
}

impl ClientContext {
    fn open(flags: &ParsedArgs) -> Result<Self, CliFailure> {
        let settings = GlobalSettings::read(
            flags,
            profile::add_machine_defaults(flags, env_vars().collect())?,
            password::prompt_existing,
        )?;
        settings.diagnostics.iter().for_each(|remark| eprintln!("{remark}"));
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
        Ok(Self { settings, runtime, cluster })
    }
}

/// The environment variables, as text.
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
    };
    let _on_runtime = runtime.enter();
    Client::new(options).map_err(client_failure)
}

/// The failure if the client cannot be created.
fn client_failure(error: Error) -> CliFailure {
    match error {
        Error::Tls(error) => CliFailure::bad_arguments(error.to_string()),
        error => bad_connection(error),
    }
}

/// The failure of a request.
pub(crate) fn request_failure(error: Error) -> CliFailure {
    CliFailure { log_lines: timeout_cause(&error), ..CliFailure::from(error) }
}

/// Logs the last error of a request that has timed out.
pub(crate) fn log_timeout_cause(error: &Error) {
    if let Some(line) = timeout_cause(error) {
        eprintln!("{line}");
    }
}

/// The last error of a request that has timed out, because the message of a timeout hides causes
/// such as a rejected certificate. The log line is that of etcd's client, without the time and the
/// source line.
pub(crate) fn timeout_cause(error: &Error) -> Option<String> {
    let Error::Deadline { last: Some(last) } = error else { return None };
    Some(format!(
        "{{\"level\":\"warn\",\"logger\":\"etcd-client\",\"msg\":\"retrying of unary invoker \
         failed\",\"error\":{}}}",
        quote(last.to_string().as_bytes())
    ))
}
