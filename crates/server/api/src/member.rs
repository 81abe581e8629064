//! What a member offers to its program: its services, its pages, and the hooks for front ends.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::HeaderMap;
use host::Handle;
use lifecycle::Fitness;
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
use crate::calls::{Origin, Table, obstacle};
use crate::http::metrics_page::{Pages, ProgramInfo, metrics_text};
use crate::http::raft_status::raft_status;
use crate::http::routes;
use crate::service::cluster::Cluster;
use crate::service::compat::Actions;
use crate::service::downgrade::Downgrades;
use crate::service::health::Health;
use crate::service::history::History;
use crate::service::inspect::Inspect;
use crate::service::kv::Kv;
use crate::service::lease::{Lease, Renewable};
use crate::service::limits::Limits;
use crate::service::maintenance::Maintenance;
use crate::service::migrate::Migrate;
use crate::service::repair::Repair;
use crate::service::secrets::SecretFilter;
use crate::service::snapshot::{DOWNLOADS_MAX, Snapshots};
use crate::service::upgrade::Upgrade;
use crate::service::users::Users;
use crate::service::v2::MemberStore;
use crate::service::watch::Watch;
use crate::shared::logins::Logins;
use crate::shared::{Options, Shared};
use crate::telemetry::activity;

/// As in etcd, a stopping member lets lock and election calls finish. The rest of the request
/// timeout is left for deleting the keys of those that still wait.
const LOCK_STOP_DELAY: Duration = Duration::from_secs(5);

/// The API of a member. Cheap to clone.
#[derive(Clone)]
pub struct Api {
    pages: Pages,
    renewable: Renewable,
    downloads: Arc<Semaphore>,
    added: Services,
    times: Arc<Mutex<TimeMap>>,
}

impl Api {
    /// The API of this member. All streams end when `stopping` becomes true, because they would not
    /// end by themselves. This must be called on a runtime.
    #[must_use]
    pub fn new(
        handle: Handle,
        options: Options,
        logins: Logins,
        stopping: watch::Receiver<bool>,
    ) -> Self {
        let shared = Shared::new(handle, options, logins, stopping);
        let (facts, more_metrics, renewable, added, times) = Default::default();
        let pages = Pages { shared, hides_tenants: false, wait: None, facts, more_metrics };
        Self { pages, renewable, downloads: Arc::new(Semaphore::new(DOWNLOADS_MAX)), added, times }
    }

    /// The same API, whose metrics show these facts.
    #[must_use]
    pub fn with_facts(mut self, facts: ProgramInfo) -> Self {
        self.pages.facts = Arc::new(facts);
        self
    }

    /// The same API, whose failed health checks say what the member waits for before it serves.
    #[must_use]
    pub fn with_wait(mut self, wait: watch::Receiver<Option<String>>) -> Self {
        self.pages.wait = Some(wait);
        self
    }

    /// The same API, whose metrics also show what this function adds.
    #[must_use]
    pub fn with_metrics(mut self, show: impl Fn(&mut Page) + Send + Sync + 'static) -> Self {
        Arc::make_mut(&mut self.pages.more_metrics).push(Arc::new(show));
        self
    }

    /// The same API, which answers all calls while this member is a learner, and then counts as
    /// ready. Services, hooks and pages that were made before keep refusing.
    #[must_use]
    pub fn with_serving_learner(mut self) -> Self {
        self.pages.shared.learner_serves = true;
        self
    }

    /// The same API, which sends clients to other members while this one cannot serve. This must be
    /// called on a runtime.
    #[must_use]
    pub fn with_diversion(mut self) -> Self {
        let (Shared { handle, diversion, .. }, mut task) =
            (self.pages.shared.clone(), JoinSet::new());
        let shown = Arc::clone(&diversion);
        task.spawn(async move {
            let own = handle.identity().node.0;
            let is_drained = || handle.peek(|state| state.registry().drained.contains(&own));
            let report = |fitness| match fitness {
                Fitness::Fit | Fitness::LowOnSpace if is_drained() => {
                    diversion.set(Fitness::Drained)
                }
                fitness => diversion.set(fitness),
            };
            handle.probe(report).await;
        });
        self.pages.shared.probing = Some(Arc::new(task));
        self.with_metrics(move |page| shown.show(page))
    }

    /// The same API, which reports the times of revisions from this map.
    #[must_use]
    pub fn with_times(mut self, times: Arc<Mutex<TimeMap>>) -> Self {
        self.times = times;
        self
    }

    /// The same API, which records the calls of clients in this log.
    #[must_use]
    pub fn with_audit_log(mut self, log: Arc<AuditLog>) -> Self {
        self.pages.shared.audit_log = Some(Arc::clone(&log));
        self.with_metrics(move |page| log.show(page))
    }

    /// The same API, whose metrics name no users and no prefixes.
    #[must_use]
    pub fn without_tenant_metrics(mut self) -> Self {
        self.pages.hides_tenants = true;
        self
    }

    /// The same API with locks and elections. `over` makes them from the member's other services.
    /// Without this, their calls are not supported.
    #[must_use]
    pub fn with_locks(mut self, over: impl FnOnce(Services) -> Services) -> Self {
        let Services { election, lock, .. } = over(self.table(Origin::Locks));
        (self.added.election, self.added.lock) = (election, lock);
        self
    }

    /// The same API with the calls of the autopilot. They need the role `root`.
    #[must_use]
    pub fn with_autopilot(mut self, autopilot: Arc<dyn Autopilot>) -> Self {
        self.added.autopilot = autopilot;
        self
    }

    /// The same API for a cluster with its own CA. Its secrets and its users stay protected while
    /// authentication is disabled.
    #[must_use]
    pub fn with_own_ca(mut self) -> Self {
        self.pages.shared.has_own_ca = true;
        self
    }

    /// The services for the member's own work. Each call is made as the user `root`.
    #[must_use]
    pub fn services_as_root(&self) -> Services {
        let mut own = self.clone();
        own.pages.shared.acts_as_root = true;
        own.pages.shared.audit_log = None;
        own.services()
    }

    /// The member as an implementation of the contract. It checks each call and its permission.
    #[must_use]
    pub fn services(&self) -> Services {
        self.table(Origin::Client)
    }

    /// The member as the store of the v2 API. It checks each call and its permission. This must be
    /// called on a runtime.
    #[must_use]
    pub fn v2_store(&self) -> Arc<dyn services::v2::Store> {
        Arc::new(MemberStore::new(self.pages.shared.clone()))
    }

    /// The hooks for the member's front ends. They count the traffic of clients for `etcdctl top`.
    #[must_use]
    pub fn hooks(&self) -> Arc<dyn Hooks> {
        Arc::new(self.pages.shared.clone())
    }

    /// The pages for clients: the version, the health checks and the metrics.
    pub fn pages(&self) -> Router {
        routes::client_pages(self.pages.clone())
    }

    /// The pages for monitoring: the health checks and the metrics.
    pub fn checks(&self) -> Router {
        routes::check_pages(self.pages.clone())
    }

    /// The pages for other members. The transport's own services are separate.
    pub fn peers(&self) -> Router {
        routes::peer_pages(self.pages.shared.clone())
    }

    /// The text of the page `/metrics`.
    pub async fn metrics_text(&self) -> String {
        metrics_text(&self.pages).await
    }

    /// The value of `raft.status` in `/debug/vars`. It is `null` if the node does not answer.
    pub async fn raft_status(&self) -> Value {
        raft_status(&self.pages.shared).await.unwrap_or_default()
    }

    fn table(&self, origin: Origin) -> Services {
        let mut shared = self.pages.shared.clone();
        if origin == Origin::Locks {
            // Such a call may have written already, so its client must not repeat it.
            shared.diversion = Arc::default();
            shared.terminator.stop_delay = Some(LOCK_STOP_DELAY);
        }
        let shared = || shared.clone();
        Services::with_history_of(Arc::new(Table {
            origin,
            shared: shared(),
            actions: Actions {
                downgrades: Downgrades { shared: shared() },
                limits: Limits { shared: shared() },
                migrate: Migrate { shared: shared() },
            },
            cluster: Cluster { shared: shared() },
            health: Health { shared: shared() },
            history: History { shared: shared(), times: Arc::clone(&self.times) },
            inspect: Inspect { shared: shared() },
            kv: Kv { shared: shared() },
            lease: Lease { shared: shared(), renewable: self.renewable.clone() },
            added: self.added.clone(),
            maintenance: Maintenance { shared: shared() },
            repair: Repair { shared: shared() },
            secrets: SecretFilter {
                shared: shared(),
                autopilot: Arc::clone(&self.added.autopilot),
            },
            snapshots: Snapshots { shared: shared(), downloads: Arc::clone(&self.downloads) },
            upgrade: Upgrade { shared: shared() },
            users: Users { shared: shared() },
            watch: Watch { shared: shared() },
        }))
    }
}

impl Hooks for Shared {
    fn precheck(&self, method: Method, caller: &Caller, headers: &HeaderMap) -> Result<(), Status> {
        let obstacle = obstacle(self, method, caller);
        if self.diversion.concerns(caller) {
            self.diversion.redirect(caller, obstacle);
        }
        gate::admit(method, headers, obstacle)
    }

    fn received(&self, connection: &Connection, bytes: usize) {
        self.activity.count_client(connection, || activity::received(bytes));
    }

    fn sent(&self, connection: &Connection, bytes: usize) {
        self.activity.count_client(connection, || activity::sent(bytes));
    }

    fn identifies_by_certificate(&self) -> bool {
        self.logins.by_certificate && self.handle.published().auth.is_enabled()
    }
}
