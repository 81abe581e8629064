//! Joins the pages, calls and tasks of the crate `autopilot` to a member.

use std::sync::Arc;

use api::Api;
#[cfg(feature = "backups")]
use autopilot::backups::{self, CurrentSchedule};
use autopilot::{Listeners, Pilot, certificates, presence, settings};
use config::{BadConfig, Config};
use host::{Handle, StopReason};
use tokio::task::JoinSet;
use tracing::warn;
use urls::Scheme;

use crate::parts::ChosenParts;
use crate::plan::Plan;

/// The autopilot of a running member. Dropping it ends its tasks.
pub(crate) struct AutopilotTasks {
    pub(crate) pilot: Pilot,
    #[cfg(feature = "backups")]
    schedule: CurrentSchedule,
    tasks: JoinSet<()>,
}

/// Refuses the flags that do not work with these parts.
pub(crate) fn check(config: &Config, chosen: &ChosenParts) -> Result<(), BadConfig> {
    let settings = &config.cluster.autopilot;
    #[cfg(feature = "backups")]
    backups::check_flags(settings).map_err(|why| BadConfig::Cluster(why.to_string()))?;
    let mut urls = config.advertise_peer_urls.iter();
    let is_supported = chosen.stores.log.is_durable()
        && chosen.stores.engine.is_durable()
        && chosen.consensus.members_max().is_none()
        && !chosen.transport.always_encrypts()
        && urls.all(|url| matches!(url.scheme(), Scheme::Http | Scheme::Https));
    let why = if settings.is_on && !is_supported {
        "--autopilot is not supported with parts in memory, solo, QUIC, or peers on Unix sockets"
    } else if settings.machine_dir.is_some() && config.peer_tls.trusted.is_none() {
        "--machine-dir needs --peer-trusted-ca-file"
    } else {
        return Ok(());
    };
    Err(BadConfig::Part(why.to_owned()))
}

impl AutopilotTasks {
    /// Begins to apply revocations. This must precede the first connection of a peer.
    pub(crate) fn new(handle: &Handle, Plan { config, security, .. }: &Plan) -> Self {
        let [clients, metrics, peers] = [&security.clients, &security.metrics, &security.peers]
            .map(|it| it.as_ref().map(|it| it.revocations().clone()).unwrap_or_default());
        let pilot = Pilot::new(handle, config).with_listeners(Listeners {
            clients,
            metrics,
            peers,
            dialed: security.dialed.clone(),
        });
        let mut tasks = JoinSet::new();
        tasks.spawn(autopilot::listener_rules::follow(pilot.clone()));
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

    /// Adds the calls and the metrics.
    pub(crate) fn extend(&self, api: Api) -> Api {
        #[cfg(feature = "backups")]
        let schedule = self.schedule.clone();
        let pilot = self.pilot.clone();
        let api = api.with_metrics(move |page| {
            #[cfg(feature = "backups")]
            schedule.show(page);
            pilot.show_conflicts(page);
            pilot.show_expiries(page);
            settings::show(&pilot, page);
        });
        api.with_autopilot(Arc::new(self.pilot.clone()))
    }

    /// Starts the tasks of a member that has caught up, and is about to serve clients.
    #[cfg_attr(not(feature = "backups"), expect(unused_variables, reason = "only backups call it"))]
    pub(crate) fn joined(&mut self, handle: &Handle, plan: &Arc<Plan>, api: &Api) {
        handle.start_recording_changes();
        autopilot::listener_rules::apply(&self.pilot);
        self.tasks.spawn(autopilot::end_own_drain(self.pilot.clone()));
        #[cfg(feature = "backups")]
        self.tasks.spawn(self.schedule.clone().run(self.pilot.clone(), api.services_as_root()));
        if !plan.config.cluster.autopilot.is_on {
            return;
        }
        let (handle, plan, pilot) = (handle.clone(), Arc::clone(plan), self.pilot.clone());
        self.tasks.spawn(async move {
            let connector = plan.reach().connector;
            tokio::select! {
                revoked = certificates::keep(&plan.config, Some(&pilot)) => warn!("{revoked}"),
                () = presence::until_excluded(&pilot, &connector) => {
                    warn!("this member was removed while it was cut off");
                }
            }
            handle.abort(StopReason::Removed);
        });
    }

    /// Ends the tasks.
    pub(crate) async fn end(&mut self) {
        self.tasks.shutdown().await;
    }
}
