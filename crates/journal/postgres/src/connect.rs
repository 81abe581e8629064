//! Connects to the PostgreSQL database that holds a cluster's journal: finds the host in the URL
//! that accepts writes, and logs in. Every failure is reported as a [`Fault`].

use std::pin::pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use journal::{Fault, FaultKind};
use tokio::time;
use tokio_postgres::error::SqlState;

use crate::secure::PostgresTlsConnector;
use crate::session::PostgresSession;
use crate::settings::PostgresSettings;
use crate::socket::PostgresSocket;
use crate::url::{PostgresHost, PostgresUrl};
use crate::{fault, schema};

/// An upper bound on the round trips that a login and the following schema check need. Each round
/// trip may take the full connect timeout.
const ROUND_TRIPS_MAX: usize = 12;

/// The hosts of a connection URL, and which one to try first. All connections of a member share
/// this state.
pub(crate) struct PostgresHosts {
    pub(crate) settings: PostgresSettings,
    /// The settings as releases up to 0.1.2 interpret them, ignoring some environment variables.
    /// `None` if they lead to the same tables as `settings`.
    legacy_settings: Option<PostgresSettings>,
    /// Whether the cluster was found under the legacy settings.
    uses_legacy: OnceLock<bool>,
    /// The index of the host that is tried first.
    preferred_host: AtomicUsize,
}

impl PostgresHosts {
    pub(crate) fn new(settings: PostgresSettings, legacy: Option<PostgresSettings>) -> Self {
        let legacy = legacy.filter(|legacy| !legacy.url.has_same_location(&settings.url));
        Self {
            settings,
            legacy_settings: legacy,
            uses_legacy: OnceLock::new(),
            preferred_host: AtomicUsize::new(0),
        }
    }

    /// Connects, and creates or migrates the tables. Returns the session and the index of its host.
    pub(crate) async fn connect(&self) -> Result<(PostgresSession, usize), Fault> {
        let (mut session, version, host_index) =
            self.open_any(self.effective_settings().await?).await?;
        schema::migrate(&mut session, version).await?;
        Ok((session, host_index))
    }

    /// Like [`connect`](Self::connect), but returns `None` instead of creating the tables. This is
    /// for reads: if an operator is about to restore the database, newly created tables would make
    /// the restore fail.
    pub(crate) async fn connect_if_initialized(
        &self,
    ) -> Result<Option<(PostgresSession, usize)>, Fault> {
        let (mut session, version, host_index) =
            self.open_any(self.effective_settings().await?).await?;
        if version == 0 {
            session.close();
            // Another host may have the tables.
            self.avoid(host_index);
            return Ok(None);
        }
        schema::migrate(&mut session, version).await?;
        Ok(Some((session, host_index)))
    }

    /// Returns the URL that connections use. Until the first connection, this is the non-legacy
    /// one.
    pub(crate) fn url(&self) -> &PostgresUrl {
        let legacy =
            self.legacy_settings.as_ref().filter(|_| self.uses_legacy.get() == Some(&true));
        &legacy.unwrap_or(&self.settings).url
    }

    /// Returns the legacy settings if the cluster exists in their tables, and otherwise the current
    /// settings.
    async fn effective_settings(&self) -> Result<&PostgresSettings, Fault> {
        let Some(legacy) = &self.legacy_settings else { return Ok(&self.settings) };
        if self.uses_legacy.get().is_none() {
            let is_same_server = legacy.url.hosts == self.settings.url.hosts;
            let has_cluster = match self.open_any(legacy).await {
                Ok((_, 0, _)) => false,
                Ok((mut session, ..)) => schema::has_cluster(&mut session, &legacy.cluster).await?,
                Err(fault) if fault.kind == FaultKind::Refused || !is_same_server => false,
                Err(fault) => return Err(fault),
            };
            if *self.uses_legacy.get_or_init(|| has_cluster) {
                tracing::warn!(
                    journal = %legacy.url,
                    "found the cluster in the journal without PGDATABASE, PGHOSTADDR, PGOPTIONS \
                     and PGPORT; ignoring them"
                );
            }
        }
        Ok(if self.uses_legacy.get() == Some(&true) { legacy } else { &self.settings })
    }

    /// Connects to the first host that accepts writes. Returns the session, the schema version and
    /// the host's index.
    async fn open_any(
        &self,
        settings: &PostgresSettings,
    ) -> Result<(PostgresSession, usize, usize), Fault> {
        let hosts = &settings.url.hosts;
        let first = self.preferred_host.load(Ordering::Relaxed) % hosts.len();
        let mut faults = Vec::new();
        for host_index in (first..hosts.len()).chain(0..first) {
            match open(settings, &hosts[host_index]).await {
                Ok((session, version)) => {
                    self.prefer(host_index);
                    return Ok((session, version, host_index));
                }
                Err(fault) => faults.push((&hosts[host_index], fault)),
            }
        }
        Err(combine_faults(&faults))
    }

    /// Makes the next connection try this host first.
    pub(crate) fn prefer(&self, host_index: usize) {
        self.preferred_host.store(host_index, Ordering::Relaxed);
    }

    /// Makes the next connection try this host last. This is needed because a former primary can
    /// accept logins, and then block in each commit while it waits for its standby.
    pub(crate) fn avoid(&self, host_index: usize) {
        self.prefer((host_index + 1) % self.settings.url.hosts.len());
    }
}

/// Logs in, and returns the session and the schema version. The timeout restarts if any data has
/// arrived. So a slow server is usable, and an unresponsive one is abandoned quickly.
async fn open(
    settings: &PostgresSettings,
    host: &PostgresHost,
) -> Result<(PostgresSession, usize), Fault> {
    let read_count = Arc::new(AtomicU64::new(0));
    let mut login_and_probe = pin!(async {
        let mut session = log_in(settings, host, &read_count).await?;
        schema::probe(&mut session).await.map(|version| (session, version))
    });
    for _ in 0..ROUND_TRIPS_MAX {
        match time::timeout(settings.connect_timeout, &mut login_and_probe).await {
            Ok(login_and_probe) => return login_and_probe,
            Err(_) if read_count.swap(0, Ordering::Relaxed) == 0 => break,
            Err(_) => {}
        }
    }
    Err(fault::timed_out(settings.connect_timeout))
}

/// Logs in with each allowed TLS mode in order. Like libpq, it falls back to the next mode if the
/// handshake fails, or if the server has no `pg_hba.conf` rule for such a connection.
async fn log_in(
    settings: &PostgresSettings,
    host: &PostgresHost,
    read_count: &Arc<AtomicU64>,
) -> Result<PostgresSession, Fault> {
    let PostgresSettings { connector, verifies_hostname: should_verify, .. } = settings;
    let mut login = settings.login.clone();
    let password = settings.password.read(host);
    if let Some(password) =
        password.map_err(|read_error| Fault::new(FaultKind::Refused, read_error.to_string()))?
    {
        login.password(password);
    }
    let mut details = Vec::new();
    let mut kind = FaultKind::Refused;
    for mode in settings.ssl_modes(host) {
        let stream = PostgresSocket::connect(connector, host, read_count).await;
        let stream =
            stream.map_err(|error| Fault::new(FaultKind::Unreachable, error.to_string()))?;
        let tls_connector =
            PostgresTlsConnector { connector, host: &host.name, verifies_hostname: *should_verify };
        let error = match login.ssl_mode(*mode).connect_raw(stream, tls_connector).await {
            Ok((client, connection)) => return Ok(PostgresSession::new(client, connection)),
            Err(error) => error,
        };
        let fault = fault::classify(&error);
        kind = fault.kind;
        details.push(fault.detail);
        let allows_fallback =
            |code: &SqlState| *code == SqlState::INVALID_AUTHORIZATION_SPECIFICATION;
        if kind != FaultKind::Refused || !error.code().is_none_or(allows_fallback) {
            break;
        }
    }
    details.dedup();
    let mut detail = details.join(", and then: ");
    if kind == FaultKind::Refused && settings.implies_tls(host) {
        detail += " (a remote host must offer TLS, unless the URL has sslmode=prefer)";
    }
    Err(Fault::new(kind, detail))
}

/// Combines the faults of all hosts into one. It takes its kind from the host that is most likely
/// the primary.
fn combine_faults(faults: &[(&PostgresHost, Fault)]) -> Fault {
    let priority = |fault: &&Fault| match fault.kind {
        FaultKind::ReadOnly if fault.detail == schema::STANDBY_DETAIL => 0_u8,
        FaultKind::Unreachable => 1,
        _ => 2,
    };
    let likely_primary = faults.iter().map(|(_, fault)| fault).max_by_key(priority);
    let details: Vec<_> =
        faults.iter().map(|(host, fault)| format!("{host}: {}", fault.detail)).collect();
    Fault::new(likely_primary.expect("a URL must have at least one host").kind, details.join("; "))
}
