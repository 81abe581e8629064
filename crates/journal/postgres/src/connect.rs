//! Finds the host that accepts writes, and logs in.

use std::sync::atomic::{AtomicUsize, Ordering};

use journal::{Fault, FaultKind};
use tokio::time;
use tokio_postgres::Config;
use tokio_postgres::error::SqlState;

use crate::secure::Encryption;
use crate::session::Session;
use crate::settings::Settings;
use crate::url::Host;
use crate::{fault, schema};

/// The hosts of a URL. All connections of a member share it.
pub(crate) struct Servers {
    pub(crate) settings: Settings,
    /// The number of the host that is tried first.
    preferred: AtomicUsize,
}

impl Servers {
    pub(crate) fn new(settings: Settings) -> Self {
        Self { settings, preferred: AtomicUsize::new(0) }
    }

    /// Returns a session with current tables, and the number of its host.
    pub(crate) async fn connect(&self) -> Result<(Session, usize), Fault> {
        let mut login = self.settings.login.clone();
        let password = self.settings.password.read();
        if let Some(password) = password.map_err(|why| Fault::new(FaultKind::Refused, why))? {
            login.password(password);
        }
        let hosts = &self.settings.url.hosts;
        let first = self.preferred.load(Ordering::Relaxed);
        let mut faults = Vec::new();
        for number in (first..hosts.len()).chain(0..first) {
            match self.open(&hosts[number], &mut login).await {
                Ok(session) => {
                    self.prefer(number);
                    return Ok((session, number));
                }
                Err(fault) => faults.push((&hosts[number], fault)),
            }
        }
        Err(combine(&faults))
    }

    /// Lets the next connection try this host first.
    pub(crate) fn prefer(&self, number: usize) {
        self.preferred.store(number, Ordering::Relaxed);
    }

    /// Lets the next connection try this host last. A deposed primary can accept logins, and then
    /// wait for its standby in each commit.
    pub(crate) fn avoid(&self, number: usize) {
        self.prefer((number + 1) % self.settings.url.hosts.len());
    }

    async fn open(&self, host: &Host, login: &mut Config) -> Result<Session, Fault> {
        let timeout = self.settings.connect_timeout;
        let probed = time::timeout(timeout, async {
            let mut session = self.log_in(host, login).await?;
            schema::probe(&mut session).await.map(|version| (session, version))
        });
        let (mut session, version) = probed.await.map_err(|_| fault::timed_out(timeout))??;
        schema::migrate(&mut session, version).await?;
        Ok(session)
    }

    /// As libpq does, this tries the next mode of TLS if the handshake fails, or if the server has
    /// no rule for such a connection.
    async fn log_in(&self, host: &Host, login: &mut Config) -> Result<Session, Fault> {
        let connector = &self.settings.connector;
        let mut details = Vec::new();
        let mut kind = FaultKind::Refused;
        for mode in self.settings.modes {
            let stream = connector.connect_plain(&host.name, host.port).await;
            let stream =
                stream.map_err(|error| Fault::new(FaultKind::Unreachable, error.to_string()))?;
            let encryption = Encryption { connector, host: &host.name };
            let error = match login.ssl_mode(*mode).connect_raw(stream, encryption).await {
                Ok((client, connection)) => return Ok(Session::new(client, connection)),
                Err(error) => error,
            };
            let fault = fault::of_error(&error);
            kind = fault.kind;
            details.push(fault.detail);
            let may_pass = |code: &SqlState| *code == SqlState::INVALID_AUTHORIZATION_SPECIFICATION;
            if kind != FaultKind::Refused || !error.code().is_none_or(may_pass) {
                break;
            }
        }
        details.dedup();
        Err(Fault::new(kind, details.join(", and then: ")))
    }
}

/// One fault for all hosts. Its kind is that of the host that is most likely the primary.
fn combine(faults: &[(&Host, Fault)]) -> Fault {
    let weight = |fault: &&Fault| match fault.kind {
        FaultKind::ReadOnly if fault.detail == schema::STANDBY => 0_u8,
        FaultKind::Unreachable => 1,
        _ => 2,
    };
    let weightiest = faults.iter().map(|(_, fault)| fault).max_by_key(weight);
    let details: Vec<_> =
        faults.iter().map(|(host, fault)| format!("{host}: {}", fault.detail)).collect();
    Fault::new(weightiest.expect("a URL has a host").kind, details.join("; "))
}
