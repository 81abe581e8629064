//! Defines [`Api`], the crate's entry point. It builds a member's services, its HTTP routers, and
//! the hooks for its front ends.
//!
//! A front end calls the [`Hooks`] to check a call before reading its request, and to report
//! traffic.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::HeaderMap;
use host::MemberHandle;
use lifecycle::ServingHealth;
use metrics::Page;
use parking_lot::Mutex;
use port::Hooks;
use proto::Method;
use recovery::times::TimeMap;
use serde_json::Value;
use services::{Autopilot, Caller, Connection, Services};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tonic::Status;

use crate::admission::gate;
use crate::audit::AuditLog;
use crate::calls::{CallOrigin, RpcTable, unavailable_reason};
use crate::http::metrics_endpoint::{BuildInfo, HttpState, TenantMetrics, metrics_text};
use crate::http::raft_status::raft_status;
use crate::http::routes;
use crate::service::cluster::ClusterService;
use crate::service::downgrade::DowngradeService;
use crate::service::health::HealthService;
use crate::service::history::HistoryService;
use crate::service::inspect::InspectService;
use crate::service::kv::KvService;
use crate::service::lease::{LeaseService, RenewalPermitCache};
use crate::service::limits::LimitsService;
use crate::service::maintenance::MaintenanceService;
use crate::service::migrate::MigrateService;
use crate::service::repair::RepairService;
use crate::service::secrets::SecretFilter;
use crate::service::snapshot::{DOWNLOADS_MAX, SnapshotService};
use crate::service::upgrade::UpgradeService;
use crate::service::users::AuthService;
use crate::service::v2::MemberV2Store;
use crate::service::watch::WatchService;
use crate::shared::logins::Logins;
use crate::shared::{ApiContext, Options};
use crate::telemetry::activity;

/// How long a stopping member lets lock and election calls continue, as etcd does. The member uses
/// the rest of the request timeout to delete the lock and election keys of the callers that are
/// still waiting.
const LOCK_STOP_DELAY: Duration = Duration::from_secs(5);

/// The API of a member. Cheap to clone.
#[derive(Clone)]
pub struct Api {
    http: HttpState,
    renewal_permits: RenewalPermitCache,
    download_permits: Arc<Semaphore>,
    extensions: Services,
    times: Arc<Mutex<TimeMap>>,
}

impl Api {
    /// Creates the API of a member. Streams do not end on their own, so they are all closed when
    /// `stopping` becomes true. Must be called within a Tokio runtime.
    #[must_use]
    pub fn new(
        handle: MemberHandle,
        options: Options,
        logins: Logins,
        stopping: watch::Receiver<bool>,
    ) -> Self {
        let shared = ApiContext::new(handle, options, logins, stopping);
        let (build_info, extra_metrics, renewal_permits, extensions, times) = Default::default();
        let http = HttpState {
            shared,
            tenant_metrics: TenantMetrics::default(),
            startup_status: None,
            build_info,
            extra_metrics,
        };
        Self {
            http,
            renewal_permits,
            download_permits: Arc::new(Semaphore::new(DOWNLOADS_MAX)),
            extensions,
            times,
        }
    }

    /// Sets the build information and feature gates that the metrics report.
    #[must_use]
    pub fn with_build_info(mut self, build_info: BuildInfo) -> Self {
        self.http.build_info = Arc::new(build_info);
        self
    }

    /// Adds `startup_status` to the output of failed health checks. While the member is starting,
    /// that message describes the step that it is waiting for.
    #[must_use]
    pub fn with_startup_status(mut self, startup_status: watch::Receiver<Option<String>>) -> Self {
        self.http.startup_status = Some(startup_status);
        self
    }

    /// Registers a callback that adds further metrics to `/metrics`.
    #[must_use]
    pub fn with_metrics(mut self, add_metrics: impl Fn(&mut Page) + Send + Sync + 'static) -> Self {
        Arc::make_mut(&mut self.http.extra_metrics).push(Arc::new(add_metrics));
        self
    }

    /// Lets this member serve all calls, and report itself as ready, while it is a learner.
    /// Services, hooks and routers that were created earlier are not affected.
    #[must_use]
    pub fn with_serving_learner(mut self) -> Self {
        self.http.shared.serves_as_learner = true;
        self
    }

    /// Enables client failover: while this member is unhealthy, it diverts clients to other
    /// members. The health probes run on `runtime`.
    #[must_use]
    pub fn with_diversion(mut self, runtime: &tokio::runtime::Handle) -> Self {
        let ApiContext { handle, diversion, .. } = self.http.shared.clone();
        let mut task = JoinSet::new();
        let metrics_source = Arc::clone(&diversion);
        let probes = async move {
            let own_id = handle.identity().node.0;
            // An operator drains a member to move its clients away before stopping it. The drained
            // members are listed in the registry.
            let is_drained =
                || handle.cluster().peek(|state| state.registry().drained.contains(&own_id));
            let report = |health| match health {
                ServingHealth::Healthy | ServingHealth::LowOnSpace if is_drained() => {
                    diversion.set_health(ServingHealth::Drained)
                }
                health => diversion.set_health(health),
            };
            handle.run_health_probes(report).await;
        };
        task.spawn_on(probes, runtime);
        self.http.shared.health_probe = Some(Arc::new(task));
        self.with_metrics(move |page| metrics_source.add_metrics(page))
    }

    /// Sets the map from revisions to wall-clock times, which the `History` service reports.
    #[must_use]
    pub fn with_revision_times(mut self, times: Arc<Mutex<TimeMap>>) -> Self {
        self.times = times;
        self
    }

    /// Records client calls in this audit log.
    #[must_use]
    pub fn with_audit_log(mut self, log: Arc<AuditLog>) -> Self {
        self.http.shared.audit_log = Some(Arc::clone(&log));
        self.with_metrics(move |page| log.add_metrics(page))
    }

    /// Sets who sees the metrics that name users and key prefixes.
    #[must_use]
    pub fn with_tenant_metrics(mut self, audience: TenantMetrics) -> Self {
        self.http.tenant_metrics = audience;
        self
    }

    /// Enables the lock and election services, which are otherwise unsupported. `build` creates
    /// them on top of the member's other services.
    #[must_use]
    pub fn with_locks(mut self, build: impl FnOnce(Services) -> Services) -> Self {
        let Services { election, lock, .. } = build(self.build_services(CallOrigin::Locks));
        self.extensions.election = election;
        self.extensions.lock = lock;
        self
    }

    /// Enables the RPCs of the autopilot. They require the `root` role.
    #[must_use]
    pub fn with_autopilot(mut self, autopilot: Arc<dyn Autopilot>) -> Self {
        self.extensions.autopilot = autopilot;
        self
    }

    /// Marks the cluster as having its own CA. Access to the cluster's secrets, and changes to its
    /// users, then require a root user's certificate even while authentication is disabled.
    #[must_use]
    pub fn with_own_ca(mut self) -> Self {
        self.http.shared.has_own_ca = true;
        self
    }

    /// Returns services for the member's internal tasks. Every call runs as `root`, and is not
    /// audited.
    #[must_use]
    pub fn services_as_root(&self) -> Services {
        let mut api = self.clone();
        api.http.shared.acts_as_root = true;
        api.http.shared.audit_log = None;
        api.services()
    }

    /// Returns the services for clients. They validate each call and check its permissions.
    #[must_use]
    pub fn services(&self) -> Services {
        self.build_services(CallOrigin::Client)
    }

    /// Returns the store behind the v2 API. It validates each call and checks its permissions. Must
    /// be called within a Tokio runtime.
    #[must_use]
    pub fn v2_store(&self) -> Arc<dyn services::v2::Store> {
        Arc::new(MemberV2Store::new(self.http.shared.clone()))
    }

    /// Returns the hooks for the member's front ends. The hooks reject calls that the member cannot
    /// serve, and count client traffic for `etcdctl top`.
    #[must_use]
    pub fn hooks(&self) -> Arc<dyn Hooks> {
        Arc::new(self.http.shared.clone())
    }

    /// Returns the HTTP router for the client port: the version, the health checks and the metrics.
    pub fn http(&self) -> Router {
        routes::client_router(self.http.clone())
    }

    /// Returns the HTTP router for monitoring: the health checks and the metrics.
    pub fn monitoring_router(&self) -> Router {
        routes::monitoring_router(self.http.clone())
    }

    /// Returns the HTTP router for the peer port. It does not include the transport's own services.
    pub fn peer_router(&self) -> Router {
        routes::peer_router(self.http.shared.clone(), self.http.build_info.release)
    }

    /// Renders the body of `/metrics` for a client without a login.
    pub async fn metrics_text(&self) -> String {
        metrics_text(&self.http, "").await
    }

    /// Returns the value of `raft.status` in `/debug/vars`, or `null` if the node does not respond.
    pub async fn raft_status(&self) -> Value {
        raft_status(&self.http.shared).await.unwrap_or_default()
    }

    fn build_services(&self, origin: CallOrigin) -> Services {
        let mut shared = self.http.shared.clone();
        if origin == CallOrigin::Locks {
            // Disable client failover for these services. A lock or election call may have written
            // a key already, so its client must not retry the call on another member.
            shared.diversion = Arc::default();
            shared.terminator.stop_delay = Some(LOCK_STOP_DELAY);
        }
        let shared = || shared.clone();
        Services::of(Arc::new(RpcTable {
            origin,
            shared: shared(),
            downgrades: DowngradeService { shared: shared() },
            limits: LimitsService { shared: shared() },
            migrate: MigrateService { shared: shared() },
            cluster: ClusterService { shared: shared() },
            health: HealthService { shared: shared() },
            history: HistoryService { shared: shared(), times: Arc::clone(&self.times) },
            inspect: InspectService { shared: shared() },
            kv: KvService { shared: shared() },
            lease: LeaseService { shared: shared(), renewal_permits: self.renewal_permits.clone() },
            extensions: self.extensions.clone(),
            maintenance: MaintenanceService { shared: shared() },
            repair: RepairService { shared: shared() },
            secrets: SecretFilter {
                shared: shared(),
                autopilot: Arc::clone(&self.extensions.autopilot),
            },
            snapshots: SnapshotService {
                shared: shared(),
                downloads: Arc::clone(&self.download_permits),
            },
            upgrade: UpgradeService { shared: shared() },
            users: AuthService { shared: shared() },
            watch: WatchService { shared: shared() },
        }))
    }
}

impl Hooks for ApiContext {
    fn precheck(&self, method: Method, caller: &Caller, headers: &HeaderMap) -> Result<(), Status> {
        let unavailable_reason = unavailable_reason(self, method, caller);
        if self.diversion.applies_to(caller) {
            self.diversion.request_reconnect_if_needed(caller, unavailable_reason);
        }
        gate::check_availability(method, headers, unavailable_reason)
    }

    fn received(&self, connection: &Connection, bytes: usize) {
        self.activity.count_client(connection, || activity::received(bytes));
    }

    fn sent(&self, connection: &Connection, bytes: usize) {
        self.activity.count_client(connection, || activity::sent(bytes));
    }

    fn identifies_by_certificate(&self) -> bool {
        self.logins.uses_client_certs && self.handle.keyspace().published().auth.is_enabled()
    }
}
