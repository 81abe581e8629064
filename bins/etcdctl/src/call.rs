//! The call of a command: its arguments, the client and the printer.

use std::cell::OnceCell;
use std::env;

use client::{Client, Error, Options};
use go::quote;
use tokio::runtime::{self, Runtime};

use crate::commands::lease::bad_connection;
use crate::failure::{Exit, Failure};
use crate::flags::Parsed;
use crate::global::Settings;
use crate::print::{Answer, Printer};
use crate::{password, profile};

/// The call of a command.
///
/// The global flags and variables are read, and the client is created, when the command first needs
/// them. So mistakes in the command's own arguments are reported first, as by etcd's `etcdctl`.
pub(crate) struct Call {
    pub(crate) flags: Parsed,
    session: OnceCell<Session>,
}

struct Session {
    settings: Settings,
    runtime: Runtime,
    /// `None` if a file replaces the cluster.
    cluster: Option<Client>,
}

impl From<Parsed> for Call {
    fn from(flags: Parsed) -> Self {
        Self { flags, session: OnceCell::new() }
    }
}

impl Call {
    /// The arguments that are not flags.
    pub(crate) fn arguments(&self) -> &[Vec<u8>] {
        &self.flags.arguments
    }

    /// The arguments of a command that takes `N` of them. Any other number fails with `message`.
    pub(crate) fn exactly<const N: usize>(&self, message: &str) -> Result<&[Vec<u8>; N], Failure> {
        self.arguments().try_into().map_err(|_| Failure::arguments(message))
    }

    /// The client that the global flags configure. It has logged in. Each call opens a file anew.
    pub(crate) fn client(&self) -> Result<Client, Failure> {
        let session = self.session()?;
        match &session.cluster {
            Some(client) => self.logged_in(client.clone()),
            None => self.client_with(&session.settings),
        }
    }

    /// A client of another cluster or of a file. It has logged in.
    pub(crate) fn client_with(&self, settings: &Settings) -> Result<Client, Failure> {
        let runtime = &self.session()?.runtime;
        match &settings.offline {
            Some(offline) => offline.open(runtime, 0),
            None => self.logged_in(new_client(settings, runtime)?),
        }
    }

    /// The settings that all commands share.
    pub(crate) fn settings(&self) -> Result<&Settings, Failure> {
        Ok(&self.session()?.settings)
    }

    /// A client that connects to this endpoint only. It has logged in.
    pub(crate) fn client_at(&self, endpoint: &str) -> Result<Client, Failure> {
        self.logged_in(self.idle_client_at(endpoint)?)
    }

    /// The client of all endpoints. It connects and logs in when it is first used.
    pub(crate) fn idle_client(&self) -> Result<Client, Failure> {
        Ok(self.session()?.cluster.clone().expect("commands for clusters accept no file"))
    }

    /// A client that connects to this endpoint only, when it is first used.
    pub(crate) fn idle_client_at(&self, endpoint: &str) -> Result<Client, Failure> {
        let session = self.session()?;
        // A client's connections run on the runtime that is current when the client is created.
        let _on_runtime = session.runtime.enter();
        let cluster = session.cluster.as_ref().expect("commands for endpoints accept no file");
        cluster.at(endpoint).map_err(no_client)
    }

    /// The runtime of all clients.
    pub(crate) fn runtime(&self) -> Result<&Runtime, Failure> {
        Ok(&self.session()?.runtime)
    }

    /// Runs a future to completion.
    pub(crate) fn wait<F: Future>(&self, future: F) -> Result<F::Output, Failure> {
        Ok(self.session()?.runtime.block_on(future))
    }

    /// Waits for the answer to a request.
    pub(crate) fn answer<T>(
        &self,
        future: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Failure> {
        self.wait(future)?.map_err(no_answer)
    }

    /// Waits for the outcome of a request, for a command that has its own words for errors.
    pub(crate) fn outcome<T>(
        &self,
        future: impl Future<Output = Result<T, Error>>,
    ) -> Result<Result<T, Error>, Failure> {
        Ok(self.wait(future)?.inspect_err(log_cause))
    }

    /// The printer for answers.
    pub(crate) fn printer(&self) -> Result<Printer, Failure> {
        let settings = self.settings()?;
        Ok(Printer { format: settings.format, hex: settings.hex })
    }

    /// Prints an answer.
    pub(crate) fn show(&self, answer: Answer<'_>) -> Result<(), Failure> {
        self.printer()?.show(answer)
    }

    /// Logs a client in. If this fails, the program exits as if the client could not connect, like
    /// etcd's `etcdctl`.
    fn logged_in(&self, client: Client) -> Result<Client, Failure> {
        let timeout = self.settings()?.dial_timeout;
        let outcome = self.wait(client.with_timeout(Some(timeout)).log_in())?;
        match outcome {
            Ok(()) => Ok(client),
            Err(error) => Err(Failure { exit: Exit::BadConnection, ..no_answer(error) }),
        }
    }

    fn session(&self) -> Result<&Session, Failure> {
        if self.session.get().is_none() {
            // `OnceCell::get_or_init` cannot return an error, so the session is opened before it.
            let session = Session::open(&self.flags)?;
            return Ok(self.session.get_or_init(|| session));
        }
        Ok(self.session.get().expect("the session was found to be open"))
    }
}

impl Session {
    fn open(flags: &Parsed) -> Result<Self, Failure> {
        let settings =
            Settings::read(flags, profile::complete(flags, variables().collect())?, password::ask)?;
        settings.remarks.iter().for_each(|remark| eprintln!("{remark}"));
        let has_cluster = settings.offline.is_none();
        if has_cluster && settings.endpoints.is_empty() {
            let message = "etcdclient: no available endpoints";
            return Err(Failure::new(Exit::BadConnection, message));
        }
        let runtime = runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| Failure::new(Exit::BadConnection, error.to_string()))?;
        let cluster = has_cluster.then(|| new_client(&settings, &runtime)).transpose()?;
        Ok(Self { settings, runtime, cluster })
    }
}

/// The environment variables, as text.
pub(crate) fn variables() -> impl Iterator<Item = (String, String)> {
    env::vars_os().map(|(name, value)| {
        (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned())
    })
}

pub(crate) fn new_client(settings: &Settings, runtime: &Runtime) -> Result<Client, Failure> {
    let options = Options {
        endpoints: settings.endpoints.clone(),
        tls: settings.tls.clone(),
        credentials: settings.credentials.clone(),
        connect_timeout: settings.dial_timeout,
        timeout: Some(settings.command_timeout),
        keep_alive_every: settings.keep_alive_every,
        keep_alive_timeout: settings.keep_alive_timeout,
        receive_bytes_max: settings.receive_bytes_max,
        send_bytes_max: settings.send_bytes_max,
    };
    let _on_runtime = runtime.enter();
    Client::new(options).map_err(no_client)
}

/// The failure if the client cannot be created.
fn no_client(error: Error) -> Failure {
    match error {
        Error::Tls(error) => Failure::arguments(error.to_string()),
        error => bad_connection(error),
    }
}

/// The failure of a request.
pub(crate) fn no_answer(error: Error) -> Failure {
    Failure { logged: cause(&error), ..Failure::from(error) }
}

/// Logs the last error of a request that has timed out.
pub(crate) fn log_cause(error: &Error) {
    if let Some(line) = cause(error) {
        eprintln!("{line}");
    }
}

/// The last error of a request that has timed out, because the message of a timeout hides causes
/// such as a rejected certificate. The log line is that of etcd's client, without the time and the
/// source line.
pub(crate) fn cause(error: &Error) -> Option<String> {
    let Error::Deadline { last: Some(last) } = error else { return None };
    Some(format!(
        "{{\"level\":\"warn\",\"logger\":\"etcd-client\",\"msg\":\"retrying of unary invoker \
         failed\",\"error\":{}}}",
        quote(last.to_string().as_bytes())
    ))
}
