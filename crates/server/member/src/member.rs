//! The [`Member`] type, which starts, supervises and stops one cluster member.

use std::sync::{Arc, OnceLock};

use autopilot::{certificates, lineage, settings};
use config::Error;
use futures_util::future::BoxFuture;
use host::MemberHandle;
use lifecycle::{ExitAction, Lifecycle, StopReason};
use parking_lot::Mutex;
use pki::MachineDir;
use services::Services;
use tracing::{info, warn};

use crate::context::{CheckedConfig, MemberContext};
use crate::failure::{MemberExit, MemberFailure};
use crate::handle::Handle;
use crate::root_password;
use crate::serving::{BoundListeners, MemberServers, RoutesFactory, log_lines};
use crate::start::{self, RunningMember};
use crate::time_sampler::TimeSampler;

/// A running member. It serves its peers from startup, and its clients once it has joined its
/// cluster. Dropping it without calling [`stop`](Self::stop) has the same effect as killing its
/// process.
pub struct Member {
    ctx: Arc<MemberContext>,
    handle: Handle,
    running: RunningMember,
    servers: MemberServers,
    time_sampler: TimeSampler,
    lifecycle: Mutex<Lifecycle>,
    /// Set once the member has stopped by itself, and the state for its next start has been
    /// written.
    exit: OnceLock<MemberExit>,
}

impl Member {
    /// Starts a member. If the previous start also had `--force-new-cluster`, the flag may be a
    /// leftover, so the member first starts normally. If no other voter responds, this function
    /// starts it a second time, and forces the new cluster.
    pub(crate) fn start_checked(
        checked: CheckedConfig,
        routes: Option<RoutesFactory>,
    ) -> BoxFuture<'static, Result<Self, MemberExit>> {
        // `RoutesFactory` is an `FnOnce`, so a member with custom routes cannot restart in the same
        // process.
        let can_restart = routes.is_none();
        // Without the box, each crate that awaits a start would compile all of it again.
        Box::pin(async move {
            match Box::pin(Self::start_once(checked.clone(), routes)).await {
                Err(exit) if exit.next == ExitAction::Force && can_restart => {
                    Box::pin(Self::start_once(checked, None)).await
                }
                started => started,
            }
        })
    }

    async fn start_once(
        checked: CheckedConfig,
        routes: Option<RoutesFactory>,
    ) -> Result<Self, MemberExit> {
        let (addresses, peer_listeners) = BoundListeners::bind(&checked.config).await?;
        let root_password = root_password::read(&checked.config)?;
        if let Some(directory) = checked.config.autopilot.machine_dir.clone().map(MachineDir) {
            settings::check_files(&directory).map_err(|error| Error::Bootstrap(error.into()))?;
            lineage::check_not_abandoned(&directory, &checked.config.storage.data_dir)
                .map_err(|error| Error::Bootstrap(error.to_string()))?;
            if let Err(error) = certificates::renew_if_due(&directory, &checked.config).await {
                warn!("error" = %error, "starting with certificates that are due for renewal");
            }
        }
        let ctx = Arc::new(MemberContext::new(checked)?);
        let mut servers = addresses.serve(&ctx, routes);
        // Boxed, because the future is large and its caller lives as long as the member.
        let started = tokio::select! {
            started = Box::pin(start::run(&ctx, peer_listeners, &mut servers)) => started,
            revoked = Box::pin(certificates::maintain(&ctx.config, None)) => {
                warn!("{revoked}");
                let error = Error::Ended(StopReason::Removed);
                Err(MemberExit { error, next: ExitAction::Succeed })
            }
        };
        let (mut running, lifecycle) = match started {
            Ok(started) => started,
            Err(exit) => {
                servers.stop().await;
                if let Some(audit) = &ctx.audit {
                    audit.stop().await;
                }
                if exit.next == ExitAction::Succeed {
                    Box::pin(certificates::release_ca_keys(&ctx.config)).await;
                }
                return Err(exit);
            }
        };
        let time_sampler = TimeSampler::start(&running.handle, &ctx, &running.peer_runtime);
        let api = running.api.as_ref().expect("the member has started");
        if let Some(password) = root_password {
            Box::pin(root_password::enable_auth(&running.handle, api, &password)).await;
        }
        running.autopilot_tasks.start_after_join(&running.handle, &ctx, api);
        log_lines::joined(&ctx, &running.handle);
        // There is no reason to wait any more, so this admits the clients.
        servers.set_wait_reason(lifecycle.wait_reason());
        log_lines::serving_clients(&ctx.config, &servers.client_addresses);
        Ok(Self {
            ctx,
            handle: Handle(running.handle.clone()),
            running,
            servers,
            time_sampler,
            lifecycle: Mutex::new(lifecycle),
            exit: OnceLock::new(),
        })
    }

    /// Returns the handle through which an application reads keys and the leadership.
    #[must_use]
    pub fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Returns the interface of the `host` crate, which can change in any release.
    #[must_use]
    pub fn host(&self) -> &MemberHandle {
        &self.running.handle
    }

    /// Returns the member's etcd API for in-process calls. `client::Client::over` wraps it in a
    /// client. Calls are checked like those of any other client, so they need a token if
    /// authentication is enabled. Like a clone of the [handle](Self::handle), the result keeps the
    /// member's threads running if the member is dropped without [`stop`](Self::stop).
    #[must_use]
    pub fn services(&self) -> Services {
        self.running.api.as_ref().expect("the member has started").services()
    }

    /// Waits until the member stops by itself, because it has failed or was removed from its
    /// cluster.
    ///
    /// # Errors
    ///
    /// Returns an error if the member has failed. With `--consensus=journal` or `--autopilot`,
    /// [`Removed`](host::StopReason::Removed) is an error too, because the member may rejoin: call
    /// [`stop`](Self::stop), and start it again. Also call `stop` after the journal has [lost
    /// entries](host::StopReason::JournalLoss), so that the member's data is synced to disk.
    pub async fn ended(&self) -> Result<(), Error> {
        self.wait_for_exit().await.map_err(|exit| exit.error)
    }

    /// Like [`ended`](Self::ended), but the error also includes the action that the process must
    /// take next.
    pub(crate) async fn wait_for_exit(&self) -> Result<(), MemberExit> {
        let reason = match self.running.handle.stopped().await {
            StopReason::Requested => return Ok(()),
            reason => MemberFailure::Stopped(reason),
        };
        let handle = Some(&self.running.handle);
        let handle_failure =
            || start::handle_failure(&mut self.lifecycle.lock(), &self.ctx, handle, reason);
        let exit = self.exit.get_or_init(handle_failure);
        if exit.next != ExitAction::Succeed {
            return Err(exit.clone());
        }
        let error = "the member has been permanently removed from the cluster";
        info!("{error}");
        warn!("error" = error, "server error");
        warn!("data-dir used by this member must be removed");
        Ok(())
    }

    /// Stops the member gracefully. It completes in-flight requests, transfers leadership to
    /// another member if there is one, and shuts down.
    ///
    /// # Errors
    ///
    /// Returns an error if the member fails during the shutdown.
    pub async fn stop(self) -> Result<(), Error> {
        let Self { ctx, mut running, mut servers, time_sampler, .. } = self;
        let config = &ctx.config;
        let log_closing = |message: &str| {
            info!(
                "name" = config.name,
                "data-dir" = %config.storage.data_dir.display(),
                "advertise-peer-urls" = ?config.peers.advertise_urls.to_strings(),
                "advertise-client-urls" = ?config.clients.advertise_urls.to_strings(),
                "{message}"
            );
        };
        log_closing("closing etcd server");
        running.autopilot_tasks.shutdown().await;
        // Stop the client servers first, because in-flight requests need the node. Stop the peer
        // server after the node, which needs its peers to complete those requests.
        servers.stop_clients().await;
        running.handle.stop().await;
        time_sampler.stop().await;
        log_lines::peer_traffic(config, &servers.peer_addresses, "stopping serving");
        servers.stop_peers().await;
        log_lines::peer_traffic(config, &servers.peer_addresses, "stopped serving");
        servers.stop().await;
        if let Some(audit) = &ctx.audit {
            audit.stop().await;
        }
        log_closing("closed etcd server");
        match running.handle.stopped().await {
            StopReason::Requested => {
                if ctx.chosen.stores.log.is_durable()
                    && let Err(error) = ctx
                        .data
                        .record_clean_stop(running.handle.cluster().published().applied.index)
                {
                    warn!("error" = %error, "failed to note the clean stop");
                }
                Ok(())
            }
            StopReason::Removed | StopReason::ForceDue => Ok(()),
            reason => Err(MemberFailure::Stopped(reason).into_error()),
        }
    }
}
