//! Connects the `autopilot` crate to a running member: its RPCs, metrics and background tasks.
//!
//! The autopilot is etcdd's self-managing mode, in which the cluster adds and replaces members,
//! renews certificates and schedules backups by itself.

use std::sync::Arc;

use api::Api;
#[cfg(feature = "backups")]
use autopilot::backups::{self, CurrentSchedule};
use autopilot::{Pilot, TlsListeners, certificates, presence, settings};
use config::{BadConfig, Config};
use host::{MemberHandle, StopReason};
use tokio::task::JoinSet;
use tracing::warn;
use urls::Scheme;

use crate::context::MemberContext;
use crate::parts::ChosenParts;

/// The autopilot state and background tasks of a running member. Dropping it aborts the tasks.
pub(crate) struct AutopilotTasks {
    /// The handle to the autopilot's shared state.
    pub(crate) pilot: Pilot,
    #[cfg(feature = "backups")]
    schedule: CurrentSchedule,
    tasks: JoinSet<()>,
}

/// Rejects autopilot flags that are inconsistent, or that the chosen components do not support.
pub(crate) fn check_config(config: &Config, components: &ChosenParts) -> Result<(), BadConfig> {
    let settings = &config.autopilot;
    #[cfg(feature = "backups")]
    backups::check_flags(settings).map_err(|reason| BadConfig::Cluster(reason.to_string()))?;
    let mut urls = config.peers.advertise_urls.iter();
    let is_supported = components.stores.log.is_durable()
        && components.stores.engine.is_durable()
        && components.consensus.members_max().is_none()
        && !components.transport.always_encrypts()
        && urls.all(|url| matches!(url.scheme(), Scheme::Http | Scheme::Https));
    let reason = if settings.is_on && !is_supported {
        "--autopilot is not supported with parts in memory, solo, QUIC, or peers on Unix sockets"
    } else if settings.machine_dir.is_some() && config.peers.tls.trusted.is_none() {
        "--machine-dir needs --peer-trusted-ca-file"
    } else {
        return Ok(());
    };
    Err(BadConfig::Part(reason.to_owned()))
}

impl AutopilotTasks {
    /// Creates the autopilot state, and starts applying certificate revocations. Must be called
    /// before the first peer connects.
    pub(crate) fn new(
        handle: &MemberHandle,
        MemberContext { config, security, .. }: &MemberContext,
    ) -> Self {
        let [clients, metrics, peers] = [&security.clients, &security.metrics, &security.peers]
            .map(|it| it.as_ref().map(|it| it.revocations().clone()).unwrap_or_default());
        let pilot = Pilot::new(handle, config).with_listeners(TlsListeners {
            clients,
            metrics,
            peers,
            outbound: security.outbound_revocations.clone(),
        });
        let mut tasks = JoinSet::new();
        tasks.spawn(autopilot::listener_rules::watch_revocations(pilot.clone()));
        #[cfg(feature = "backups")]
        let schedule = CurrentSchedule::new(&pilot);
        #[cfg(feature = "backups")]
        tasks.spawn(schedule.clone().clean_up(pilot.clone()));
        Self {
            #[cfg(feature = "backups")]
            schedule,
            pilot,
            tasks,
        }
    }

    /// Adds the autopilot's RPCs and metrics to the API.
    pub(crate) fn extend_api(&self, api: Api) -> Api {
        #[cfg(feature = "backups")]
        let schedule = self.schedule.clone();
        let pilot = self.pilot.clone();
        let api = api.with_metrics(move |metrics| {
            #[cfg(feature = "backups")]
            schedule.write_metrics(metrics);
            pilot.write_conflict_metrics(metrics);
            pilot.write_expiry_metrics(metrics);
            settings::write_metrics(&pilot, metrics);
            autopilot::standby::write_metrics(&pilot, metrics);
        });
        api.with_autopilot(Arc::new(self.pilot.clone()))
    }

    /// Starts the remaining tasks, once the member has caught up and is about to serve clients.
    #[cfg_attr(not(feature = "backups"), expect(unused_variables, reason = "only backups call it"))]
    pub(crate) fn start_after_join(
        &mut self,
        handle: &MemberHandle,
        ctx: &Arc<MemberContext>,
        api: &Api,
    ) {
        handle.cluster().start_recording_changes();
        autopilot::listener_rules::apply_revocations(&self.pilot);
        self.tasks.spawn(autopilot::undo_own_drain(self.pilot.clone()));
        self.tasks.spawn(autopilot::standby::maintain(self.pilot.clone()));
        #[cfg(feature = "backups")]
        self.tasks.spawn(self.schedule.clone().run(self.pilot.clone(), api.services_as_root()));
        if !ctx.config.autopilot.is_on {
            return;
        }
        // Stop the member if the cluster has revoked the credential with which this host renews its
        // certificates, or if the cluster has removed the member while it was partitioned.
        let handle = handle.clone();
        let ctx = Arc::clone(ctx);
        let pilot = self.pilot.clone();
        self.tasks.spawn(async move {
            let connector = ctx.dialer().connector;
            tokio::select! {
                revoked = certificates::maintain(&ctx.config, Some(&pilot)) => warn!("{revoked}"),
                () = presence::wait_until_removed(&pilot, &connector) => {
                    warn!("this member was removed while it was cut off");
                }
            }
            handle.abort(StopReason::Removed);
        });
    }

    /// Aborts the tasks, and waits for them to finish.
    pub(crate) async fn shutdown(&mut self) {
        self.tasks.shutdown().await;
    }
}
