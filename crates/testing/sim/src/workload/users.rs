//! The auth workload: the users as which clients send requests, and random changes of users, roles
//! and permissions.
//!
//! The first client is the administrator. The others use different users, some of which may not
//! exist.

use bytes::Bytes;
use proto::authpb::Permission;
use proto::authpb::permission::Type;
use proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest,
    AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGrantRoleRequest,
    AuthUserRevokeRoleRequest, InternalAuthenticateRequest, RequestHeader,
};
use state::auth::{self, Caller, ROOT};
use state::{Command, Refusal};
use units::NodeId;

use super::Session;
use super::commands::RequestGenerator;
use crate::model::AuthModel;
use crate::world::World;

/// The client that acts as the `root` user.
pub(super) const ADMINISTRATOR: usize = 0;

/// The probability that a client logs in again before a request, in thousandths. Between logins,
/// its token grows stale.
const LOGIN_PERMILLE: u64 = 300;

/// The probability that a request's token carries the auth revision at which it was issued, like a
/// JWT. For simple tokens and certificates, members use the current revision.
const SIGNED_PERMILLE: u64 = 300;

const USERS: [&str; 4] = ["ann", "bob", "eve", ROOT];
const ROLES: [&str; 4] = ["high", "low", "reader", ROOT];

/// A password hash, encoded as members send it. No member compares it with a password.
const PASSWORD_HASH: &str = "aGFzaA==";

/// A caller without credentials.
const ANONYMOUS: Caller<'static> = Caller { user: "", revision: 0 };

/// Returns the commands that enable authentication and create users and roles. `ann` needs both of
/// its roles to read all keys. `eve` can read all keys and write none.
pub(crate) fn auth_setup() -> Vec<Command> {
    let all = [("high", "k05", "\0"), ("low", "k00", "k05"), ("reader", "\0", "\0")];
    let grants = [("ann", "high"), ("ann", "low"), ("bob", "low"), ("eve", "reader")];
    let permission = |(role, key, end): (&'static str, &'static str, &'static str)| {
        let access = if role == "reader" { Type::Read } else { Type::Readwrite };
        grant_permission(role, access, (key.into(), end.into()))
    };
    let auth_enable = Some(AuthEnableRequest {});
    let enable = Command { auth_enable, ..Command::default() };
    let first = [add_user(ROOT), grant_role(ROOT, ROOT), enable].into_iter();
    let users = ["ann", "bob", "eve"].map(add_user);
    let roles = all.into_iter().flat_map(|one| [add_role(one.0), permission(one)]);
    let grants = grants.into_iter().map(|(user, role)| grant_role(user, role));
    let header = Some(RequestHeader { username: ROOT.into(), ..RequestHeader::default() });
    let by_root = |command| Command { header: header.clone(), ..command };
    first.chain(users).chain(roles).chain(grants).map(by_root).collect()
}

impl RequestGenerator<'_> {
    /// Randomly generates a login or a change of users or roles, or returns `None`.
    pub(super) fn auth_command(&mut self) -> Option<Command> {
        let users = self.users?;
        // The share of auth requests, and the share of those that restore what `auth_setup`
        // creates, both in thousandths. Without restoring, few runs would have users with
        // permissions for long. Auth requests from clients other than the administrator are usually
        // refused.
        let (auth_permille, restoring) = match (self.is_administrator, users.is_enabled) {
            (true, true) => (400, 700),
            (true, false) => (900, 700),
            (false, _) => (40, 0),
        };
        if !self.random.permille(auth_permille) {
            return None;
        }
        let restores = self.random.permille(restoring);
        let missing = || auth_setup().into_iter().find(|command| users.would_change(command));
        restores.then(missing).flatten().or_else(|| Some(self.random_auth_change(users)))
    }

    fn random_auth_change(&mut self, users: &AuthModel) -> Command {
        let user = *self.random.pick(&USERS);
        let role = *self.random.pick(&ROLES);
        let mut command = Command::default();
        match self.random.below(20) {
            0 => command.auth_disable = Some(AuthDisableRequest {}),
            1 => command.auth_user_delete = Some(AuthUserDeleteRequest { name: user.into() }),
            2 => command.auth_role_delete = Some(AuthRoleDeleteRequest { role: role.into() }),
            3 => return add_user(user),
            4 => return add_role(role),
            5 | 6 => {
                let name = user.into();
                let hashed_password = PASSWORD_HASH.into();
                let password = String::new();
                let request = AuthUserChangePasswordRequest { name, password, hashed_password };
                command.auth_user_change_password = Some(request);
            }
            7..=9 => {
                let name = user.into();
                let simple_token = "token".into();
                let password = String::new();
                let request = InternalAuthenticateRequest { name, password, simple_token };
                command.authenticate = Some(request);
            }
            10 | 11 => return grant_role(user, role),
            12 | 13 => {
                let name = user.into();
                let role = role.into();
                command.auth_user_revoke_role = Some(AuthUserRevokeRoleRequest { name, role });
            }
            14..=16 => {
                let access = *self.random.pick(&[Type::Read, Type::Write, Type::Readwrite]);
                return grant_permission(role, access, self.interval());
            }
            _ => {
                let (key, range_end) = match users.permissions(role) {
                    [] => self.interval(),
                    granted => {
                        let Permission { key, range_end, .. } = self.random.pick(granted).clone();
                        (key, range_end)
                    }
                };
                let request = AuthRoleRevokePermissionRequest { role: role.into(), key, range_end };
                command.auth_role_revoke_permission = Some(request);
            }
        }
        command
    }
}

impl World {
    /// Returns the identity of a client's request, as `api` determines it on the member that
    /// receives the request. That member may be lagging.
    pub(super) fn identify(&mut self, client: usize, node: NodeId) -> Caller<'static> {
        let running = self.members.get(&node).and_then(|member| member.running.as_ref());
        let Some(published) = running.map(|running| running.store.published()) else {
            return ANONYMOUS;
        };
        if !published.auth.is_enabled() {
            return ANONYMOUS;
        }
        let revision = published.auth.revision();
        let Session { random, login, .. } = &mut self.clients.sessions[client];
        let cached = login.filter(|_| !random.permille(LOGIN_PERMILLE));
        let used = cached.unwrap_or_else(|| {
            let other = *random.pick(&["", "ann", "ann", "bob", "eve", "eve", ROOT]);
            Caller { user: if client == ADMINISTRATOR { ROOT } else { other }, revision }
        });
        *login = Some(used);
        let is_signed = random.permille(SIGNED_PERMILLE);
        match used.user {
            "" => ANONYMOUS,
            _ if is_signed => used,
            user => Caller { user, revision },
        }
    }

    /// Counts a request that was refused by authentication or authorization.
    pub(super) fn count_refusal(&mut self, refusal: Refusal) {
        let Refusal::Auth(refusal) = refusal else { return };
        self.count(match refusal {
            auth::AuthRefusal::Denied => "refused without permission",
            auth::AuthRefusal::OldRevision => "refused with an old login",
            auth::AuthRefusal::UserEmpty => "refused without a user",
            _ => "refused login or change of users",
        });
    }
}

fn add_user(name: &str) -> Command {
    let name = name.into();
    let hashed_password = PASSWORD_HASH.into();
    let request = AuthUserAddRequest { name, hashed_password, ..AuthUserAddRequest::default() };
    Command { auth_user_add: Some(request), ..Command::default() }
}

fn add_role(name: &str) -> Command {
    let request = AuthRoleAddRequest { name: name.into() };
    Command { auth_role_add: Some(request), ..Command::default() }
}

fn grant_role(user: &str, role: &str) -> Command {
    let request = AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
    Command { auth_user_grant_role: Some(request), ..Command::default() }
}

fn grant_permission(role: &str, access: Type, (key, range_end): (Bytes, Bytes)) -> Command {
    let perm = Some(Permission { perm_type: access.into(), key, range_end });
    let request = AuthRoleGrantPermissionRequest { name: role.into(), perm };
    Command { auth_role_grant_permission: Some(request), ..Command::default() }
}
