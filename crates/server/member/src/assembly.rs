//! What a member is assembled from, besides its configuration.

use std::fmt;
use std::sync::Arc;

use axum::Router;
use config::build_info::RELEASE;
use datadir::{JournalPart, Journals};
use host::Handle;

use crate::plan::CheckedConfig;
use crate::serving::RoutesFactory;
use crate::{BadConfig, Config, Error, Member, Parts};

/// What a member is assembled from: the available parts, and the routes that it serves besides
/// etcd's API. The program uses [`Assembly::usual`]. Programs that embed members can choose other
/// parts and routes.
pub struct Assembly {
    parts: Parts,
    journals: Journals,
    routes: Option<RoutesFactory>,
    pub(crate) commands: &'static [(&'static str, &'static str)],
    pub(crate) release: &'static str,
}

impl Assembly {
    /// The parts that are compiled in, and etcd's API alone.
    #[must_use]
    pub fn usual() -> Self {
        Self::of(Parts::compiled_in())
    }

    /// These parts, and etcd's API alone.
    #[must_use]
    pub fn of(parts: Parts) -> Self {
        let journals = Journals::compiled_in();
        Self { parts, journals, routes: None, commands: &[], release: RELEASE }
    }

    /// Also offers this part for `--journal`, if its URL has this scheme. `--consensus=journal`
    /// needs the feature `consensus-journal`.
    ///
    /// # Panics
    ///
    /// When the scheme is not a [valid name](crate::Choices::offer) of a part.
    #[must_use]
    pub fn with_journal(mut self, scheme: &str, part: Arc<dyn JournalPart>) -> Self {
        self.journals.offer(scheme, part);
        self
    }

    /// Also serves these routes on the client URLs. They replace the routes of an earlier call.
    /// They can be gRPC services (a `tonic` server has the route `/package.Service/{method}`) or
    /// pages. `make_routes` is called once, before the member has joined its cluster. The router may keep
    /// the handle.
    ///
    /// etcd's API answers at all of its own paths. If `make_routes` returns a page at exactly such a path,
    /// the member panics when it starts, after it has created its directory.
    #[must_use]
    pub fn serving(self, make_routes: impl FnOnce(&Handle) -> Router + Send + 'static) -> Self {
        Self { routes: Some(Box::new(make_routes)), ..self }
    }

    /// Lists these commands in the help of [`run_of`](crate::run_of), each with its arguments and
    /// its purpose. The program runs them itself, instead of calling that function.
    #[must_use]
    pub fn listing(self, commands: &'static [(&'static str, &'static str)]) -> Self {
        Self { commands, ..self }
    }

    /// Shows this release in the version, the log, the metrics and the page `/version`: a number,
    /// and optionally `+` and a commit. The default is the number of etcdd's release.
    #[must_use]
    pub fn with_release(self, release: &'static str) -> Self {
        Self { release, ..self }
    }

    /// Starts a member, and returns when it has joined its cluster and serves clients. This takes
    /// until a majority of the members runs, or until the journal answers. If the future is
    /// dropped, the member ends.
    ///
    /// # Errors
    ///
    /// Every error that prevents the start. The member has not changed any data of other programs.
    pub async fn start(self, config: Config) -> Result<Member, Error> {
        let (checked, routes) = self.resolve(config)?;
        Member::assemble(checked, routes).await.map_err(|end| end.error)
    }

    /// Checks a configuration against the parts, without any access to files.
    ///
    /// # Errors
    ///
    /// When [`start`](Self::start) would refuse it.
    pub fn check(self, config: &Config) -> Result<(), BadConfig> {
        self.resolve(config.clone()).map(drop)
    }

    /// Chooses the parts, and adapts the configuration to them.
    pub(crate) fn resolve(
        self,
        config: Config,
    ) -> Result<(CheckedConfig, Option<RoutesFactory>), BadConfig> {
        check_front_ends(&config)?;
        let (config, mut chosen) = self.parts.resolve(config)?;
        crate::autopilot_tasks::check_config(&config, &chosen)?;
        if let Some(journal) = &config.cluster.journal {
            chosen.journal = Some(self.journals.connector(&journal.location)?);
        }
        let Self { routes, release, .. } = self;
        Ok((CheckedConfig { config, chosen, release }, routes))
    }
}

/// Refuses a setting that asks for a front end, or other code, that is not compiled in.
fn check_front_ends(Config { cluster, http, diagnostics, .. }: &Config) -> Result<(), BadConfig> {
    let lacks_gateway = http.enable_grpc_gateway && !cfg!(feature = "front-gateway");
    let lacks_profiles = diagnostics.profiles && !cfg!(feature = "profile");
    let lacks_call_log = diagnostics.call_log && !cfg!(feature = "front-debug");
    let lacks_v2 = cluster.enable_v2 && !cfg!(feature = "front-v2");
    let lacks_console = cluster.enable_console && !cfg!(feature = "front-console");
    let lacks_backups = cluster.autopilot.backups.is_some() && !cfg!(feature = "backups");
    for (is_lacking, what, feature) in [
        (lacks_backups, "--backup-target", "backups"),
        (lacks_gateway, "--enable-grpc-gateway: the JSON gateway", "front-gateway"),
        (lacks_profiles, "--enable-pprof: /debug/pprof/", "profile"),
        (lacks_call_log, "/debug/requests", "front-debug"),
        (lacks_v2, "--enable-v2: the v2 API", "front-v2"),
        (lacks_console, "--enable-console: the console", "front-console"),
    ] {
        if is_lacking {
            let text = format!("{what} is not compiled in: build with the feature {feature}");
            return Err(BadConfig::Part(text));
        }
    }
    Ok(())
}

impl Member {
    /// Starts a member as the program does; see [`Assembly::start`].
    ///
    /// # Errors
    ///
    /// Every error that prevents the start. The member has not changed any data of other programs.
    pub async fn start(config: Config) -> Result<Self, Error> {
        Assembly::usual().start(config).await
    }
}

impl fmt::Debug for Assembly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Assembly").field("parts", &self.parts).finish_non_exhaustive()
    }
}
