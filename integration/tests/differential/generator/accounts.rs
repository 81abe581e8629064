//! Generates requests that manage users, roles and permissions, and chooses the user that sends the
//! other requests.

use std::collections::BTreeMap;

use prost::Message;
use proto::authpb::{Permission, UserAddOptions};
use proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest,
    AuthRoleGetRequest, AuthRoleGrantPermissionRequest, AuthRoleListRequest,
    AuthRoleRevokePermissionRequest, AuthStatusRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGetRequest,
    AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserRevokeRoleRequest, AuthenticateRequest,
    DefragmentRequest,
};

use super::{Generator, StepKind};
use crate::callers::Caller;
use crate::script::Step;
use crate::step_result::StepResult;

/// The kinds of auth steps. Their weights are on the same scale as those of the other kinds.
pub(super) const KINDS: [StepKind; 8] = [
    (70, Generator::change_caller),
    (25, Generator::grant_permission),
    (12, Generator::revoke_permission),
    (20, Generator::grant_role),
    (12, Generator::revoke_role),
    (10, Generator::change_roles),
    (12, Generator::change_users),
    (15, Generator::query_accounts),
];

/// The user that has all permissions, and its role.
const ROOT: &str = "root";

const USERS: [&str; 5] = [ROOT, "alice", "bob", "carol", "dave"];
const ROLES: [&str; 4] = ["one", "two", "three", ROOT];

/// The possible passwords. All users start with the first one.
const PASSWORDS: [&str; 3] = ["secret", "other", ""];

/// The key ranges of permissions, as key and range end. Some have equal keys, and the last ones are
/// invalid. There are only a few, because etcd does not define the order of more than twelve
/// permissions with equal keys.
const PERMISSION_RANGES: [(&[u8], &[u8]); 11] = [
    (b"a", b"b"),
    (b"b/", b"x/2"),
    (b"x/", b"x0"),
    (b"a", b""),
    (b"a", b"aa"),
    (b"a/2", b"b/2"),
    (b"x/3", b"\0"),
    (b"k\xc3\xa9y", b""),
    (b"\0", b"\0"),
    (b"b", b"a"),
    (b"", b""),
];

/// A range whose end is before its start. It spans none of the ranges above, to avoid a known
/// difference.
pub(super) const REVERSED_RANGE: (&[u8], &[u8]) = (b"x/3", b"x/2");

/// The permission type `READWRITE`.
const READWRITE: i32 = 2;

/// The generator's model of the users.
pub(super) struct Accounts {
    /// The passwords of the users.
    passwords: BTreeMap<String, String>,
    /// The user that sends most requests at the moment.
    caller: &'static str,
}

impl Generator {
    /// Plans the steps that create users and roles and enable authentication.
    pub(super) fn create_accounts(&mut self) {
        let password = PASSWORDS[0];
        for name in USERS {
            let name = name.to_owned();
            let password = password.to_owned();
            let request = AuthUserAddRequest { name, password, ..AuthUserAddRequest::default() };
            self.plan("Auth.UserAdd", &request);
        }
        for name in ROLES {
            self.plan("Auth.RoleAdd", &AuthRoleAddRequest { name: name.to_owned() });
        }
        // Without these grants, most of the first requests would be denied.
        for (role, (key, range_end)) in ROLES.into_iter().zip(PERMISSION_RANGES).take(3) {
            let key = Self::bytes(key);
            let range_end = Self::bytes(range_end);
            let perm = Some(Permission { perm_type: READWRITE, key, range_end });
            let request = AuthRoleGrantPermissionRequest { name: role.to_owned(), perm };
            self.plan("Auth.RoleGrantPermission", &request);
        }
        for (user, role) in USERS.into_iter().skip(1).zip(ROLES) {
            let user = user.to_owned();
            let role = role.to_owned();
            self.plan("Auth.UserGrantRole", &AuthUserGrantRoleRequest { user, role });
        }
        let user = ROOT.to_owned();
        let role = ROOT.to_owned();
        self.plan("Auth.UserGrantRole", &AuthUserGrantRoleRequest { user, role });
        self.plan("Auth.AuthEnable", &AuthEnableRequest::default());
        let passwords = USERS.map(|user| (user.to_owned(), password.to_owned())).into();
        self.accounts = Some(Accounts { passwords, caller: ROOT });
        self.sign_in(ROOT);
    }

    /// Remembers new passwords.
    pub(super) fn observe_accounts(&mut self, step: &Step, result: &StepResult) {
        let Some(accounts) = self.accounts.as_mut().filter(|_| result.error.is_none()) else {
            return;
        };
        if step.calls("Auth.UserAdd") {
            let request: AuthUserAddRequest = step.request();
            accounts.passwords.insert(request.name, request.password);
        } else if step.calls("Auth.UserChangePassword") {
            let request: AuthUserChangePasswordRequest = step.request();
            accounts.passwords.insert(request.name, request.password);
        }
    }

    /// Plans steps that are sent as root, if the script has users.
    pub(super) fn as_root(&mut self, plan: impl FnOnce(&mut Self)) {
        let caller = self.accounts.as_ref().map(|accounts| accounts.caller);
        if caller.is_some() {
            self.sign_in(ROOT);
        }
        plan(self);
        match caller {
            // This user continues with its old token, which may be outdated.
            Some(caller) if self.one_in(4) => self.send_as(Caller::User(caller.to_owned())),
            Some(caller) => self.sign_in(caller),
            None => {}
        }
    }

    /// Plans a defragmentation, so that the next restart invalidates all tokens. A killed server
    /// replays the log entries whose effects were not yet on disk, and that could issue tokens
    /// again.
    pub(super) fn persist_before_restart(&mut self) {
        if self.accounts.is_some() {
            self.sign_in(ROOT);
            self.plan("Maintenance.Defragment", &DefragmentRequest::default());
        }
    }

    /// Plans reads of all users and roles. Root sends all further requests.
    pub(super) fn read_all_accounts(&mut self) {
        if self.accounts.is_none() {
            return;
        }
        self.sign_in(ROOT);
        self.plan("Auth.AuthStatus", &AuthStatusRequest::default());
        self.plan("Auth.UserList", &AuthUserListRequest::default());
        for name in USERS {
            self.plan("Auth.UserGet", &AuthUserGetRequest { name: name.to_owned() });
        }
        self.plan("Auth.RoleList", &AuthRoleListRequest::default());
        for role in ROLES {
            self.plan("Auth.RoleGet", &AuthRoleGetRequest { role: role.to_owned() });
        }
    }

    fn change_caller(&mut self) {
        let user = self.pick(&USERS);
        if let Some(accounts) = &mut self.accounts {
            accounts.caller = user;
        }
        match self.rng.u8(0..12) {
            0 => self.send_as(Caller::Anonymous),
            1 => self.send_as(Caller::Token("abcdefghijklmnop.1".to_owned())),
            2 => self.send_as(Caller::User(user.to_owned())),
            3 => {
                self.sign_in(user);
                self.send_as(Caller::Bearer(user.to_owned()));
            }
            _ => self.sign_in(user),
        }
    }

    fn grant_permission(&mut self) {
        // A grant replaces the type of an existing permission.
        self.cancel_all_watchers();
        let (key, range_end) = self.pick(&PERMISSION_RANGES);
        let key = Self::bytes(key);
        let range_end = Self::bytes(range_end);
        let perm = Permission { perm_type: self.rng.i32(0..3), key, range_end };
        let perm = (!self.one_in(30)).then_some(perm);
        let request = AuthRoleGrantPermissionRequest { name: self.some_role(), perm };
        self.administer("Auth.RoleGrantPermission", &request);
    }

    fn revoke_permission(&mut self) {
        self.cancel_all_watchers();
        let (key, range_end) = self.pick(&PERMISSION_RANGES);
        let key = Self::bytes(key);
        let range_end = Self::bytes(range_end);
        let role = self.some_role();
        let request = AuthRoleRevokePermissionRequest { role, key, range_end };
        self.administer("Auth.RoleRevokePermission", &request);
    }

    fn grant_role(&mut self) {
        let request = AuthUserGrantRoleRequest { user: self.some_user(), role: self.some_role() };
        self.administer("Auth.UserGrantRole", &request);
    }

    fn revoke_role(&mut self) {
        self.cancel_all_watchers();
        let request = AuthUserRevokeRoleRequest { name: self.some_user(), role: self.some_role() };
        self.administer("Auth.UserRevokeRole", &request);
    }

    fn change_roles(&mut self) {
        self.cancel_all_watchers();
        let name = self.some_role();
        if self.one_in(3) {
            self.administer("Auth.RoleDelete", &AuthRoleDeleteRequest { role: name });
        } else {
            self.administer("Auth.RoleAdd", &AuthRoleAddRequest { name });
        }
    }

    fn change_users(&mut self) {
        self.cancel_all_watchers();
        let name = self.some_user();
        let password = self.pick(&PASSWORDS).to_owned();
        match self.rng.u8(0..8) {
            0 | 1 => self.administer("Auth.UserDelete", &AuthUserDeleteRequest { name }),
            2..5 => {
                let no_password = self.one_in(6);
                let options = self.rng.bool().then_some(UserAddOptions { no_password });
                let hashed_password = String::new();
                let request = AuthUserAddRequest { name, password, options, hashed_password };
                self.administer("Auth.UserAdd", &request);
            }
            _ => {
                let hashed_password = String::new();
                let request = AuthUserChangePasswordRequest { name, password, hashed_password };
                self.administer("Auth.UserChangePassword", &request);
            }
        }
    }

    fn query_accounts(&mut self) {
        match self.rng.u8(0..8) {
            0 => self.administer("Auth.UserList", &AuthUserListRequest::default()),
            1 => self.administer("Auth.RoleList", &AuthRoleListRequest::default()),
            2 | 3 => {
                let request = AuthUserGetRequest { name: self.some_user() };
                self.plan("Auth.UserGet", &request);
            }
            4 | 5 => {
                let request = AuthRoleGetRequest { role: self.some_role() };
                self.plan("Auth.RoleGet", &request);
            }
            6 => self.plan("Auth.AuthStatus", &AuthStatusRequest::default()),
            _ => self.as_root(|this| {
                this.cancel_all_watchers();
                this.plan("Auth.AuthDisable", &AuthDisableRequest::default());
                this.put();
                this.send_as(Caller::Anonymous);
                this.range();
                this.plan("Auth.AuthEnable", &AuthEnableRequest::default());
            }),
        }
    }

    /// Plans a request that only root may send. Sometimes the current user sends it instead.
    fn administer(&mut self, method: &str, request: &impl Message) {
        if self.one_in(8) {
            self.plan(method, request);
        } else {
            self.as_root(|this| this.plan(method, request));
        }
    }

    /// Plans to authenticate as a user, and to send further requests with the new token.
    fn sign_in(&mut self, user: &str) {
        let known = self.accounts.as_ref().and_then(|accounts| accounts.passwords.get(user));
        let password = known.cloned().unwrap_or_default();
        let password = if user != ROOT && self.one_in(16) { "wrong".into() } else { password };
        self.plan("Auth.Authenticate", &AuthenticateRequest { name: user.to_owned(), password });
        self.send_as(Caller::User(user.to_owned()));
    }

    fn send_as(&mut self, caller: Caller) {
        self.planned.push_back(Step::As(caller));
    }

    /// Picks the name of a user that may or may not exist.
    fn some_user(&mut self) -> String {
        if self.one_in(20) { String::new() } else { self.pick(&USERS).to_owned() }
    }

    /// Picks the name of a role that may or may not exist.
    fn some_role(&mut self) -> String {
        if self.one_in(20) { String::new() } else { self.pick(&ROLES).to_owned() }
    }
}
