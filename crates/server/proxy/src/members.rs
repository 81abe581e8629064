//! Registers this proxy in the cluster, and makes `MemberList` return the registered proxies.
//! Clients that sync their endpoints from that list then keep using proxies.

use std::sync::Arc;
use std::time::Duration;

use client::{Client, Get, Keys, Put, Session};
use proto::etcdserverpb as pb;
use serde_json::{Value, json};
use services::{Caller, Cluster, Services, Status, async_trait};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::config::ProxyRegistration;

/// The delay between registration attempts, as in etcd.
const REGISTER_RETRY: Duration = Duration::from_secs(1);

/// How long a stopping proxy tries to delete its key. If that fails, the key expires with its
/// lease.
const DEREGISTER_TIMEOUT: Duration = Duration::from_secs(1);

/// Registers this proxy, and lists all registered proxies.
pub(crate) struct ProxyDiscovery {
    /// An anonymous client inside the proxy's namespace.
    client: Client,
    address: String,
    host_name: String,
    registration: Option<ProxyRegistration>,
}

impl ProxyDiscovery {
    pub(crate) fn new(
        client: Client,
        address: String,
        registration: Option<ProxyRegistration>,
    ) -> Self {
        let host_name = rustix::system::uname().nodename().to_string_lossy().into_owned();
        Self { client, address, host_name, registration }
    }

    /// Wraps `services` so that `MemberList` returns the proxies.
    pub(crate) fn override_member_list(self: Arc<Self>, mut services: Services) -> Services {
        services.cluster = Arc::new(MemberListLayer { upstream: services.cluster, proxies: self });
        services
    }

    /// Keeps this proxy registered until `stop` is true. Does nothing if registration is not
    /// configured.
    pub(crate) async fn stay_registered(&self, mut stop: watch::Receiver<bool>) {
        let Some(registration) = &self.registration else { return };
        let mut session = None;
        tokio::select! {
            () = self.register_loop(registration, &mut session) => {}
            _ = stop.wait_for(|stop| *stop) => {}
        }
        if let Some(session) = session
            && !matches!(timeout(DEREGISTER_TIMEOUT, session.close()).await, Ok(Ok(())))
        {
            warn!("addr" = self.address, "failed to deregister; the key expires with its lease");
        }
    }

    /// Registers this proxy, and registers it again whenever its lease is lost. Keeps the active
    /// session in `current`, so that the caller can close it after cancelling this future.
    async fn register_loop(&self, registration: &ProxyRegistration, current: &mut Option<Session>) {
        loop {
            match self.register(registration).await {
                Ok(session) => {
                    let session = current.insert(session);
                    let ttl_s = registration.ttl_s;
                    info!(
                        "addr" = self.address,
                        "lease-ttl" = ttl_s,
                        "registered session with lease"
                    );
                    session.lost().await;
                    *current = None;
                    warn!("session expired; possible network partition or server restart");
                    warn!("creating a new session to rejoin");
                }
                Err(error) => warn!("error" = %error, "failed to create a session"),
            }
            sleep(REGISTER_RETRY).await;
        }
    }

    async fn register(&self, registration: &ProxyRegistration) -> Result<Session, client::Error> {
        let session = self.client.session(registration.ttl_s).await?;
        let key = format!("{}/{}", registration.prefix, self.address);
        let put = Put::new(key, encode_record(&self.address, &self.host_name));
        self.client.put(put.lease(session.lease())).await?;
        Ok(session)
    }

    /// Returns the registered proxies. As in etcd, falls back to this proxy alone if none is found.
    async fn list(&self) -> Vec<pb::Member> {
        let mut members = Vec::new();
        if let Some(ProxyRegistration { prefix, .. }) = &self.registration {
            // Use a serializable read, because clients also request the list while the cluster has
            // no leader.
            let get = Get::new(Keys::prefix(format!("{prefix}/"))).serializable();
            match self.client.get(get).await {
                Ok(response) => {
                    members.extend(response.kvs.iter().filter_map(|kv| parse_record(&kv.value)))
                }
                Err(error) => {
                    warn!("prefix" = prefix, "error" = %error, "failed to resolve prefix")
                }
            }
        }
        if members.is_empty() {
            members.push(member(&self.address, &self.host_name));
        }
        members
    }
}

/// Encodes the value of a proxy's key, in the format that etcd's gRPC resolver reads.
fn encode_record(address: &str, host_name: &str) -> String {
    let metadata = Value::from(json!({ "name": host_name }).to_string());
    format!(r#"{{"Op":0,"Addr":{},"Metadata":{metadata}}}"#, Value::from(address))
}

/// Parses the value of a proxy's key. Returns `None` if another application wrote the key in a
/// different format.
fn parse_record(record: &[u8]) -> Option<pb::Member> {
    let record: Value = serde_json::from_slice(record).ok()?;
    let metadata: Value = serde_json::from_str(record["Metadata"].as_str()?).ok()?;
    Some(member(record["Addr"].as_str()?, metadata["name"].as_str()?))
}

fn member(address: &str, name: &str) -> pb::Member {
    let client_urls = vec![address.to_owned()];
    pb::Member { name: name.to_owned(), client_urls, ..pb::Member::default() }
}

/// A `Cluster` service that returns the proxies from `MemberList`, and forwards all other calls.
struct MemberListLayer {
    upstream: Arc<dyn Cluster>,
    proxies: Arc<ProxyDiscovery>,
}

#[async_trait]
impl Cluster for MemberListLayer {
    services::forward! {
        upstream;
        member_add(pb::MemberAddRequest) -> pb::MemberAddResponse;
        member_remove(pb::MemberRemoveRequest) -> pb::MemberRemoveResponse;
        member_update(pb::MemberUpdateRequest) -> pb::MemberUpdateResponse;
        member_promote(pb::MemberPromoteRequest) -> pb::MemberPromoteResponse;
    }

    async fn member_list(
        &self,
        _: &Caller,
        _: pb::MemberListRequest,
    ) -> Result<pb::MemberListResponse, Status> {
        Ok(pb::MemberListResponse { header: None, members: self.proxies.list().await })
    }
}

#[cfg(test)]
mod tests {
    use super::{encode_record, member, parse_record};

    #[test]
    fn a_proxy_is_registered_in_the_format_of_etcd() {
        let text = encode_record("a:1", "b");
        assert_eq!(text, r#"{"Op":0,"Addr":"a:1","Metadata":"{\"name\":\"b\"}"}"#);
        assert_eq!(parse_record(text.as_bytes()), Some(member("a:1", "b")));
        assert_eq!(
            (parse_record(b"text"), parse_record(b"[1]"), parse_record(b"{}")),
            (None, None, None)
        );
    }
}
