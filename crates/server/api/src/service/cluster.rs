//! The `etcdserverpb.Cluster` service, which lists, adds, updates, promotes and removes members.

use std::slice;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use proto::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse,
};
use services::Caller;
use state::admission::ProposedWrite;
use state::{MemberChange, Members};
use tonic::Status;
use units::NodeId;
use urls::{Urls, ids};

use crate::error;
use crate::shared::ApiContext;

/// Handles the RPCs of the `Cluster` service.
pub(crate) struct ClusterService {
    pub(crate) shared: ApiContext,
}

impl ClusterService {
    pub(crate) async fn member_add(
        &self,
        _: &Caller,
        request: MemberAddRequest,
    ) -> Result<MemberAddResponse, Status> {
        let MemberAddRequest { peer_urls, is_learner } = request;
        let urls = Urls::parse(&peer_urls).map_err(|_| error::member_bad_urls())?;
        let peer_urls = urls.to_strings();
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let new_member = state::Member {
            id: ids::added_member(&peer_urls, now.as_secs()).0,
            peer_urls,
            is_learner,
            name: String::new(),
            client_urls: Vec::new(),
        };
        let members = self.change_membership(MemberChange::Add(new_member.clone())).await?;
        Ok(MemberAddResponse {
            header: Some(self.shared.header_without_revision()),
            member: Some(member_to_proto(&new_member)),
            members: members_to_proto(&members),
        })
    }

    pub(crate) async fn member_remove(
        &self,
        _: &Caller,
        request: MemberRemoveRequest,
    ) -> Result<MemberRemoveResponse, Status> {
        let id = NodeId(request.id);
        let members = match self.prevent_rejoin(id).await? {
            Some(members) if !members.current.contains_key(&id) => members,
            _ => self.change_membership(MemberChange::Remove { id }).await?,
        };
        let header = Some(self.shared.header_without_revision());
        Ok(MemberRemoveResponse { header, members: members_to_proto(&members) })
    }

    pub(crate) async fn member_update(
        &self,
        _: &Caller,
        request: MemberUpdateRequest,
    ) -> Result<MemberUpdateResponse, Status> {
        let MemberUpdateRequest { id, peer_urls } = request;
        let id = NodeId(id);
        let members = self.change_membership(MemberChange::Update { id, peer_urls }).await?;
        let header = Some(self.shared.header_without_revision());
        Ok(MemberUpdateResponse { header, members: members_to_proto(&members) })
    }

    pub(crate) async fn member_list(
        &self,
        _: &Caller,
        request: MemberListRequest,
    ) -> Result<MemberListResponse, Status> {
        if request.linearizable {
            self.shared.linearize().await?;
        }
        let members = members_to_proto(&self.shared.handle.cluster().published().members);
        let header = Some(self.shared.header_without_revision());
        Ok(MemberListResponse { header, members })
    }

    pub(crate) async fn member_promote(
        &self,
        caller: &Caller,
        request: MemberPromoteRequest,
    ) -> Result<MemberPromoteResponse, Status> {
        let id = NodeId(request.id);
        let promoted =
            self.shared.handle.cluster().promote_with_token(id, caller.token.as_deref()).await;
        let members = promoted.map_err(error::from_host_error)?;
        let header = Some(self.shared.header_without_revision());
        Ok(MemberPromoteResponse { header, members: members_to_proto(&members) })
    }

    /// Ensures that a removed member cannot rejoin the cluster automatically.
    ///
    /// `id` can match the autopilot's registry in two ways:
    ///
    /// - It is the ID of a member that the autopilot has replaced, and that would be allowed to
    ///   rejoin. That permission is withdrawn.
    /// - It is the prefix of a machine's credential hash. If the machine currently runs no member,
    ///   its credential is revoked.
    ///
    /// Returns the current members in both cases, and `None` if `id` must be handled as an ordinary
    /// removal.
    async fn prevent_rejoin(&self, id: NodeId) -> Result<Option<Arc<Members>>, Status> {
        let handle = &self.shared.handle;
        let hex_id = format!("{:016x}", id.0);
        let registry = handle.cluster().peek(|state| Arc::clone(state.registry()));
        if !registry.replaced.contains(&id.0)
            && !registry.machines.iter().any(|machine| machine.hash.starts_with(&hex_id))
        {
            return Ok(None);
        }
        let changed = handle.cluster().change_registry(|registry, members| {
            if registry.replaced.contains(&id.0) && !members.current.contains_key(&id) {
                let url = registry.replaced_urls.get(&id.0);
                let is_url_reused = members
                    .current
                    .values()
                    .any(|entry| url.is_some_and(|url| entry.peer_urls.contains(url)));
                let machines = &registry.machines;
                if is_url_reused
                    || !machines.is_empty() && machines.iter().all(|entry| entry.member != id.0)
                {
                    // The replaced member has already rejoined under a new ID. Let the caller
                    // report the old ID as not found.
                    return Ok(None);
                }
            }
            registry.replaced.retain(|replaced| *replaced != id.0);
            let mut named = registry.machines.iter().filter(|it| it.hash.starts_with(&hex_id));
            if named.any(|machine| members.current.contains_key(&NodeId(machine.member))) {
                return Ok(None);
            }
            registry.revoke_machines(|machine| machine.hash.starts_with(&hex_id));
            Ok(Some(Arc::clone(members)))
        });
        changed.await.map_err(error::from_host_error)?
    }

    /// Rejects URLs that the peer transport cannot connect to. Such a member would count toward the
    /// quorum, but could never participate. (etcd needs no such check, because its transport
    /// supports every URL that it accepts.)
    fn check_url_schemes(&self, urls: &Urls) -> Result<(), Status> {
        let schemes = self.shared.options.peer_schemes;
        match urls.iter().find(|url| !schemes.contains(&url.scheme())) {
            None => Ok(()),
            Some(url) => Err(error::unsupported_peer_url(url, schemes)),
        }
    }

    async fn change_membership(&self, change: MemberChange) -> Result<Arc<Members>, Status> {
        self.shared.check_admission(ProposedWrite::MemberChange(&change))?;
        if let MemberChange::Add(state::Member { peer_urls, .. })
        | MemberChange::Update { peer_urls, .. } = &change
        {
            for url in peer_urls {
                // As in etcd, an update accepts a string that is not a valid URL.
                if let Ok(url) = Urls::parse(slice::from_ref(url)) {
                    self.check_url_schemes(&url)?;
                }
            }
        }
        let to_status = |cause| {
            error::from_journal_fault(&self.shared.handle, cause)
                .unwrap_or_else(|| error::from_host_error(cause))
        };
        self.shared.handle.cluster().change_members(change).await.map_err(to_status)
    }
}

/// Converts all current members to protobuf messages, ordered by ID.
pub(crate) fn members_to_proto(members: &Members) -> Vec<Member> {
    members.current.values().map(member_to_proto).collect()
}

fn member_to_proto(member: &state::Member) -> Member {
    Member {
        id: member.id,
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
        client_urls: member.client_urls.clone(),
        is_learner: member.is_learner,
    }
}
