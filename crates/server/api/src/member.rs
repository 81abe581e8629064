//! What a member offers to its program: its services, its pages, and the hooks for front ends.

use std::sync::Arc;

use axum::Router;
use axum::http::HeaderMap;
use host::Handle;
use metrics::Page;
use port::Hooks;
use proto::Method;
use serde_json::Value;
use services::{Caller, Connection, Services};
use tokio::sync::watch;
use tonic::Status;

use crate::calls::{Origin, Table};
use crate::identify::Logins;
use crate::metrics_page::{ProgramInfo, metrics_text};
use crate::raft_status::raft_status;
use crate::service::{Options, Service};
use crate::v2::MemberStore;
use crate::{activity, http};

/// The API of a member. Cheap to clone.
#[derive(Clone)]
pub struct Api(Service);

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
        Self(Service::new(handle, options, logins, stopping))
    }

    /// The same API, whose metrics show these facts.
    #[must_use]
    pub fn with_facts(self, facts: ProgramInfo) -> Self {
        let Self(service) = self;
        Self(Service { facts: Arc::new(facts), ..service })
    }

    /// The same API, whose metrics also show what this function adds.
    #[must_use]
    pub fn with_metrics(mut self, show: impl Fn(&mut Page) + Send + Sync + 'static) -> Self {
        Arc::make_mut(&mut self.0.more_metrics).push(Arc::new(show));
        self
    }

    /// The same API, which answers all calls while this member is a learner, and then counts as
    /// ready. Services, hooks and pages that were made before keep refusing.
    #[must_use]
    pub fn with_serving_learner(mut self) -> Self {
        self.0.learner_serves = true;
        self
    }

    /// The same API, whose metrics name no users and no prefixes.
    #[must_use]
    pub fn without_tenant_metrics(mut self) -> Self {
        self.0.hides_tenants = true;
        self
    }

    /// The same API with locks and elections. `over` makes them from the member's other services.
    /// Without this, their calls are not supported.
    #[must_use]
    pub fn with_locks(mut self, over: impl FnOnce(Services) -> Services) -> Self {
        self.0.locks = Arc::new(over(self.table(Origin::Locks)));
        self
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
        Arc::new(MemberStore::new(self.0.clone()))
    }

    /// The hooks for the member's front ends. They count the traffic of clients for `etcdctl top`.
    #[must_use]
    pub fn hooks(&self) -> Arc<dyn Hooks> {
        Arc::new(self.0.clone())
    }

    /// The pages for clients: the version, the health checks and the metrics.
    pub fn pages(&self) -> Router {
        http::pages(self.0.clone())
    }

    /// The pages for monitoring: the health checks and the metrics.
    pub fn checks(&self) -> Router {
        http::check_pages(self.0.clone())
    }

    /// The pages for other members. The transport's own services are separate.
    pub fn peers(&self) -> Router {
        http::peer_pages(self.0.clone())
    }

    /// The text of the page `/metrics`.
    pub async fn metrics_text(&self) -> String {
        metrics_text(&self.0).await
    }

    /// The value of `raft.status` in `/debug/vars`. It is `null` if the node does not answer.
    pub async fn raft_status(&self) -> Value {
        raft_status(&self.0).await.unwrap_or_default()
    }

    fn table(&self, origin: Origin) -> Services {
        Services::with_upgrade_of(Arc::new(Table { service: self.0.clone(), origin }))
    }
}

impl Hooks for Service {
    fn precheck(&self, method: Method, caller: &Caller, headers: &HeaderMap) -> Result<(), Status> {
        self.gate(method, caller, headers)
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
