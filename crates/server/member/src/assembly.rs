//! [`Assembly`], a builder for members with custom components or additional HTTP routes.

use std::fmt;
use std::sync::Arc;

use axum::Router;
use config::build_info::RELEASE;
use datadir::{JournalPart, Journals};

use crate::context::CheckedConfig;
use crate::serving::RoutesFactory;
use crate::{BadConfig, Config, Error, Handle, Member, Parts};

/// A builder for a [`Member`]. It specifies the available components, and the routes that the
/// member serves in addition to etcd's API. The `etcdd` binary uses [`Assembly::usual`]. An
/// application that embeds a member can choose other components and routes.
pub struct Assembly {
    parts: Parts,
    journals: Journals,
    routes: Option<RoutesFactory>,
    pub(crate) commands: &'static [(&'static str, &'static str)],
    pub(crate) release: &'static str,
}

impl Assembly {
    /// Creates the default assembly, with the compiled-in components and no additional routes.
    #[must_use]
    pub fn usual() -> Self {
        Self::of(Parts::compiled_in())
    }

    /// Creates an assembly with the given components and no additional routes.
    #[must_use]
    pub fn of(parts: Parts) -> Self {
        let journals = Journals::compiled_in();
        Self { parts, journals, routes: None, commands: &[], release: RELEASE }
    }

    /// Registers a journal implementation for `--journal` URLs with the given scheme.
    /// `--consensus=journal` needs the `consensus-journal` feature.
    ///
    /// # Panics
    ///
    /// Panics if the scheme is not a [valid component name](crate::Choices::offer).
    #[must_use]
    pub fn with_journal(mut self, scheme: &str, part: Arc<dyn JournalPart>) -> Self {
        self.journals.offer(scheme, part);
        self
    }

    /// Adds routes to the client URLs, replacing those of an earlier call. They can be gRPC
    /// services (a `tonic` server has the route `/package.Service/{method}`) or HTTP endpoints.
    /// `make_routes` is called once, before the member has joined its cluster. The router may keep
    /// the handle.
    ///
    /// etcd's API serves all of its own paths. If `make_routes` returns an endpoint at exactly such
    /// a path, the member panics at startup, after it has created its data directory.
    #[must_use]
    pub fn serving(self, make_routes: impl FnOnce(&Handle) -> Router + Send + 'static) -> Self {
        Self { routes: Some(Box::new(make_routes)), ..self }
    }

    /// Lists subcommands in the help text of [`run_of`](crate::run_of), each with its arguments and
    /// a description. The application must run these subcommands itself, instead of calling that
    /// function.
    #[must_use]
    pub fn listing(self, commands: &'static [(&'static str, &'static str)]) -> Self {
        Self { commands, ..self }
    }

    /// Sets the release that appears in `--version`, the log, the metrics and the `/version`
    /// endpoint: a version number, optionally followed by `+` and a commit. The default is etcdd's
    /// release number.
    #[must_use]
    pub fn with_release(self, release: &'static str) -> Self {
        Self { release, ..self }
    }

    /// Starts a member, and returns once it has joined its cluster and serves clients. This waits
    /// until a majority of the members is running, or until the journal responds. Dropping the
    /// future stops the member.
    ///
    /// # Errors
    ///
    /// Returns any error that prevents startup. In that case, the member has not modified data that
    /// belongs to other software.
    pub async fn start(self, config: Config) -> Result<Member, Error> {
        let (checked, routes) = self.resolve(config)?;
        Member::start_checked(checked, routes).await.map_err(|exit| exit.error)
    }

    /// Checks a configuration against the available components, without accessing any file.
    ///
    /// # Errors
    ///
    /// Returns an error if [`start`](Self::start) would reject the configuration.
    pub fn check(self, config: &Config) -> Result<(), BadConfig> {
        self.resolve(config.clone()).map(drop)
    }

    /// Chooses the components, and adapts the configuration to them.
    pub(crate) fn resolve(
        self,
        config: Config,
    ) -> Result<(CheckedConfig, Option<RoutesFactory>), BadConfig> {
        check_features_compiled_in(&config)?;
        let (config, mut chosen) = self.parts.resolve(config)?;
        crate::autopilot_tasks::check_config(&config, &chosen)?;
        if let Some(journal) = &config.storage.journal {
            chosen.journal = Some(self.journals.connector(&journal.location)?);
        }
        let Self { routes, release, .. } = self;
        Ok((CheckedConfig { config, chosen, release }, routes))
    }
}

/// Rejects a setting that needs a Cargo feature that is not compiled in.
fn check_features_compiled_in(
    Config { autopilot, clients, diagnostics, .. }: &Config,
) -> Result<(), BadConfig> {
    let lacks_gateway = clients.http.enable_grpc_gateway && !cfg!(feature = "front-gateway");
    let lacks_profiles = diagnostics.profiles && !cfg!(feature = "profile");
    let lacks_call_log = diagnostics.call_log && !cfg!(feature = "front-debug");
    let lacks_v2 = clients.enable_v2 && !cfg!(feature = "front-v2");
    let lacks_console = clients.enable_console && !cfg!(feature = "front-console");
    let lacks_backups = autopilot.backups.is_some() && !cfg!(feature = "backups");
    for (is_missing, setting, feature) in [
        (lacks_backups, "--backup-target", "backups"),
        (lacks_gateway, "--enable-grpc-gateway: the JSON gateway", "front-gateway"),
        (lacks_profiles, "--enable-pprof: /debug/pprof/", "profile"),
        (lacks_call_log, "/debug/requests", "front-debug"),
        (lacks_v2, "--enable-v2: the v2 API", "front-v2"),
        (lacks_console, "--enable-console: the console", "front-console"),
    ] {
        if is_missing {
            let text = format!("{setting} is not compiled in: build with the feature {feature}");
            return Err(BadConfig::Part(text));
        }
    }
    Ok(())
}

impl Member {
    /// Starts a member with the default components, as the `etcdd` binary does. See
    /// [`Assembly::start`].
    ///
    /// # Errors
    ///
    /// Returns any error that prevents startup. In that case, the member has not modified data that
    /// belongs to other software.
    pub async fn start(config: Config) -> Result<Self, Error> {
        Assembly::usual().start(config).await
    }
}

impl fmt::Debug for Assembly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Assembly").field("parts", &self.parts).finish_non_exhaustive()
    }
}
