//! Builds a member's API and client port from its configuration.

use api::{Api, BuildInfo, FeatureGate, Logins, TenantMetrics};
use config::build_info::GO_VERSION;
use config::{Config, Error};
use host::MemberHandle;
use identity::{AuthToken, Passwords};
use port::{Access, MetricsLevel};
use tokio::runtime::Handle as Runtime;
use tokio::sync::watch;

use super::diagnostics::MemberDiagnostics;
use super::front_ends::{ClientPort, ConsoleSettings, FrontEnds};
use crate::autopilot_tasks::AutopilotTasks;
use crate::context::MemberContext;

/// Builds the authentication settings, and reads the key files for signing tokens.
pub(super) fn load_auth_settings(config: &Config) -> Result<Logins, Error> {
    let tokens = AuthToken::parse(&config.auth.token);
    Ok(Logins {
        tokens: tokens.map_err(|error| Error::Bootstrap(error.to_string()))?,
        passwords: Passwords::new(config.auth.bcrypt_cost),
        uses_client_certs: config.clients.tls.asks_clients,
    })
}

/// Builds the API, and the service for the client URLs. The API's metrics include build information
/// and settings.
pub(super) fn build_api(
    (handle, autopilot_tasks, peer_runtime): (&MemberHandle, &AutopilotTasks, &Runtime),
    ctx: &MemberContext,
    logins: Logins,
    diagnostics: &MemberDiagnostics,
    (stopping, wait_reason): (watch::Receiver<bool>, watch::Receiver<Option<String>>),
) -> (Api, ClientPort) {
    let config = &ctx.config;
    let limits = api_options(ctx);
    let gates = config.feature_gate_states().into_iter();
    let release = ctx.release;
    let features = gates.map(|(name, stage, is_on)| FeatureGate { name, stage, is_on }).collect();
    let build_info = BuildInfo { features, runtime: GO_VERSION, release };
    let mut member_info = host::Introduction::default();
    member_info.release = release.to_owned();
    member_info.is_replica = config.cluster.learner_serves;
    // Advertise this member's autopilot settings to its peers.
    let autopilot = member_info.steering.insert(Default::default());
    let settings = &config.autopilot;
    autopilot.replace_after = settings.is_on.then_some(settings.replace_after);
    autopilot.priority = settings.leader_priority;
    autopilot.saves_backups = settings.backups.is_some();
    handle.set_introduction(member_info);
    let api = Api::new(handle.clone(), limits, logins, stopping.clone())
        .with_build_info(build_info)
        .with_revision_times(ctx.time_map.clone())
        .with_tenant_metrics(tenant_metrics(config))
        .with_startup_status(wait_reason);
    let api = if config.serves_as_learner() { api.with_serving_learner() } else { api };
    let api = if config.clients.diverts { api.with_diversion(peer_runtime) } else { api };
    let api = if let Some(audit) = &ctx.audit { api.with_audit_log(audit.log()) } else { api };
    let has_own_ca = settings.machine_dir.is_some();
    let api = if has_own_ca { api.with_own_ca() } else { api };
    let mut settings = Vec::from_iter(config.cross_checked_settings());
    if config.recovery.force_new {
        let value = if config.is_force_one_shot() { "once" } else { "true" };
        settings.push(("force-new-cluster", value.into()));
    }
    let api = api.with_metrics(move |metrics| {
        for (name, value) in &settings {
            metrics.add("etcdd_setting", &[("name", *name), ("value", value.as_str())], true);
        }
    });
    let mut options = port::Options::new(limits.message_bytes_max(), stopping);
    // The `grpc-timeout` header need not be parsed, because a member drops a call when its client
    // cancels it.
    options.reads_timeouts = false;
    options.slow_request = config.monitoring.warning_request_duration;
    options.metrics = if config.monitoring.extensive_metrics {
        MetricsLevel::Extensive
    } else {
        MetricsLevel::Basic
    };
    options.tracers.clone_from(&diagnostics.tracers);
    options.hooks = api.hooks();
    let http = &config.clients.http;
    let access = access_policy(config);
    let has_gateway = http.enable_grpc_gateway;
    let has_v2 = config.clients.enable_v2;
    let console = config.clients.enable_console.then(|| ConsoleSettings {
        name: config.name.clone(),
        requires_client_certs: (config.clients.tls.asks_clients
            || config.clients.tls.trusted.is_some())
            && !config.clients.cert_optional,
        client_urls: config.clients.advertise_urls.to_strings(),
        host_whitelist: http.host_whitelist.iter().cloned().collect(),
    });
    let front_ends = FrontEnds {
        access,
        options,
        has_gateway,
        has_certificate_logins: has_own_ca,
        has_v2,
        console,
    };
    let (api, port) = front_ends.mount(autopilot_tasks.extend_api(api));
    (api, port.with_router(diagnostics.routes.clone()))
}

fn access_policy(Config { autopilot, clients, .. }: &Config) -> Access {
    let http = &clients.http;
    let mut origins = http.cors.clone();
    // In a cluster with its own CA, a certificate logs in at the gateway, and a browser presents it
    // on behalf of any page. So each origin must be named.
    if autopilot.machine_dir.is_some() {
        origins.remove("*");
    }
    Access::new(origins, http.host_whitelist.iter().collect())
}

/// Decides who sees the metrics that name users and prefixes.
fn tenant_metrics(config: &Config) -> TenantMetrics {
    if config.monitoring.hide_tenant_metrics {
        TenantMetrics::Hidden
    } else if config.clients.http.has_public_tenant_metrics {
        TenantMetrics::Public
    } else {
        TenantMetrics::ForRoot
    }
}

fn api_options(MemberContext { config, chosen, .. }: &MemberContext) -> api::Options {
    api::Options {
        txn_ops_max: config.keyspace.txn_ops_max,
        request_bytes_max: config.clients.request_bytes_max,
        election_timeout: config.raft.election_timeout,
        slow_read: config.monitoring.warning_apply_duration,
        peer_schemes: chosen.transport.schemes(),
    }
}
