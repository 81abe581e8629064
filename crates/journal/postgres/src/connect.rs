//! Finds the host that accepts writes, and logs in.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use journal::{Fault, FaultKind};
use tokio::time;
use tokio_postgres::config::SslMode;
use tokio_postgres::error::SqlState;

use crate::secure::Encryption;
use crate::session::Session;
use crate::settings::Settings;
use crate::socket::Socket;
use crate::url::{Host, Url};
use crate::{fault, schema};

/// A login and its probe have fewer round trips. Each of them may take the timeout.
const ROUND_TRIPS_MAX: usize = 12;

/// The hosts of a URL. All connections of a member share it.
pub(crate) struct Servers {
    pub(crate) settings: Settings,
    /// The settings of releases up to 0.1.2, if variables make them lead to other tables.
    former: Option<Settings>,
    /// Whether the cluster is in those tables.
    uses_former: OnceLock<bool>,
    /// The number of the host that is tried first.
    preferred: AtomicUsize,
}

impl Servers {
    pub(crate) fn new(settings: Settings, former: Option<Settings>) -> Self {
        let former = former.filter(|former| !former.url.has_location_of(&settings.url));
        Self { settings, former, uses_former: OnceLock::new(), preferred: AtomicUsize::new(0) }
    }

    /// Returns a session with current tables, and the number of its host.
    pub(crate) async fn connect(&self) -> Result<(Session, usize), Fault> {
        let (mut session, version, host) = self.open_any(self.chosen().await?).await?;
        schema::migrate(&mut session, version).await?;
        Ok((session, host))
    }

    /// Like [`connect`](Self::connect), but returns `None` instead of creating the tables. They
    /// would make a restore of the database fail.
    pub(crate) async fn connect_if_used(&self) -> Result<Option<(Session, usize)>, Fault> {
        let (mut session, version, host) = self.open_any(self.chosen().await?).await?;
        if version == 0 {
            session.close();
            // Another host may have the tables.
            self.avoid(host);
            return Ok(None);
        }
        schema::migrate(&mut session, version).await?;
        Ok(Some((session, host)))
    }

    /// The URL that connections use, as far as that is known.
    pub(crate) fn url(&self) -> &Url {
        let former = self.former.as_ref().filter(|_| self.uses_former.get() == Some(&true));
        &former.unwrap_or(&self.settings).url
    }

    /// The former settings if they lead to the cluster, and otherwise the present ones.
    async fn chosen(&self) -> Result<&Settings, Fault> {
        let Some(former) = &self.former else { return Ok(&self.settings) };
        if self.uses_former.get().is_none() {
            let is_same_server = former.url.hosts == self.settings.url.hosts;
            let has_cluster = match self.open_any(former).await {
                Ok((_, 0, _)) => false,
                Ok((mut session, ..)) => schema::has_cluster(&mut session, &former.cluster).await?,
                Err(fault) if fault.kind == FaultKind::Refused || !is_same_server => false,
                Err(fault) => return Err(fault),
            };
            if *self.uses_former.get_or_init(|| has_cluster) {
                tracing::warn!(
                    journal = %former.url,
                    "found the cluster in the journal without PGDATABASE, PGHOSTADDR, PGOPTIONS \
                     and PGPORT; ignoring them"
                );
            }
        }
        Ok(if self.uses_former.get() == Some(&true) { former } else { &self.settings })
    }

    /// A session with the first host that accepts writes, its tables' version, and its number.
    async fn open_any(&self, settings: &Settings) -> Result<(Session, usize, usize), Fault> {
        let hosts = &settings.url.hosts;
        let first = self.preferred.load(Ordering::Relaxed) % hosts.len();
        let mut faults = Vec::new();
        for number in (first..hosts.len()).chain(0..first) {
            match open(settings, &hosts[number]).await {
                Ok((session, version)) => {
                    self.prefer(number);
                    return Ok((session, version, number));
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
}

/// Logs in, and returns the version of the tables. The timeout begins again with each answer, so
/// that a slow server can be used, and a silent one is left soon.
async fn open(settings: &Settings, host: &Host) -> Result<(Session, usize), Fault> {
    let reads = Arc::new(AtomicU64::new(0));
    let mut probed = pin!(async {
        let mut session = log_in(settings, host, &reads).await?;
        schema::probe(&mut session).await.map(|version| (session, version))
    });
    for _ in 0..ROUND_TRIPS_MAX {
        match time::timeout(settings.connect_timeout, &mut probed).await {
            Ok(probed) => return probed,
            Err(_) if reads.swap(0, Ordering::Relaxed) == 0 => break,
            Err(_) => {}
        }
    }
    Err(fault::timed_out(settings.connect_timeout))
}

/// As libpq does, this tries the next mode of TLS if the handshake fails, or if the server has no
/// rule for such a connection. A Unix socket has no TLS.
async fn log_in(
    settings: &Settings,
    host: &Host,
    reads: &Arc<AtomicU64>,
) -> Result<Session, Fault> {
    let Settings { connector, checks_host, .. } = settings;
    let mut login = settings.login.clone();
    let password = settings.password.read(host);
    if let Some(password) =
        password.map_err(|why| Fault::new(FaultKind::Refused, why.to_string()))?
    {
        login.password(password);
    }
    let mut details = Vec::new();
    let mut kind = FaultKind::Refused;
    for mode in if host.socket().is_some() { &[SslMode::Disable] } else { settings.modes } {
        let stream = Socket::connect(connector, host, reads).await;
        let stream =
            stream.map_err(|error| Fault::new(FaultKind::Unreachable, error.to_string()))?;
        let encryption = Encryption { connector, host: &host.name, checks_host: *checks_host };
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
