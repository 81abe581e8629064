//! Authentication and permission checks for the v2 API. The v2 and v3 APIs each have their own
//! users and roles, so access depends on which of them has authentication enabled:
//!
//! | authentication | access to keys, users and roles | membership changes |
//! |---|---|---|
//! | none | all callers | all callers |
//! | v2 | according to the v2 roles | the v2 `root` role |
//! | v3 | the v3 `root` role | the v3 `root` role |
//! | both | the v3 `root` role, or according to the v2 roles | the v3 `root` role |

use identity::Password;
use proto::etcdserverpb::RequestHeader;
use services::Caller;
use services::v2::{Basic, ENABLED, Failure, GUEST, Path, Query, ROOT, Role, Scope, Suffix, User};
use state::v2::Store;
use state::{Fault, Published, Refusal};
use tonic::{Code, Status};
use tracing::warn;

use crate::shared::ApiContext;
use crate::shared::identify;

/// The permissions of a v2 caller.
pub(super) enum V2Permissions {
    /// Full access. The caller is a v3 user with the `root` role.
    V3Root {
        name: String,
        /// Whether the caller authenticated with a password rather than a token or a certificate.
        has_password: bool,
    },
    /// Full access under the v2 rules: v2 authentication is disabled, or the caller has the v2
    /// `root` role. For v3 authentication, the caller is anonymous.
    V2Root,
    /// Access only to the keys that these v2 roles cover.
    Roles(Vec<Role>),
}

/// The outcome of a v2 login, for the audit log.
#[derive(Default)]
pub(super) struct V2Login {
    /// The user name, if such a user exists. If the login failed, the name is unverified.
    pub(super) user: String,
    pub(super) has_failed: bool,
}

/// The kind of access that a call needs to a v2 node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum V2Access {
    Read,
    Write,
}

impl V2Permissions {
    /// Checks a caller's credentials, and returns its permissions.
    pub(super) async fn authenticate(
        shared: &ApiContext,
        caller: &Caller,
        basic_auth: Option<&Basic>,
        login: &mut V2Login,
    ) -> Result<Self, Failure> {
        if let Some(name) = v3_root_name(shared, caller, basic_auth, login).await? {
            if shared.has_user_limits() {
                shared.check_rate(&name)?;
            }
            return Ok(Self::V3Root { name, has_password: basic_auth.is_some() });
        }
        if !has_v2_auth(shared)? {
            return Ok(Self::V2Root);
        }
        Self::of_roles(shared, &role_names(shared, caller, basic_auth, login).await?)
    }

    /// Returns the permissions that a caller has now, after an earlier login as this v3 root user
    /// or this v2 user. A name is empty if there is no such user.
    pub(super) fn current(
        shared: &ApiContext,
        caller: &Caller,
        v3_user: &str,
        v2_user: &str,
    ) -> Result<Self, Failure> {
        if is_v3_root(shared, v3_user) {
            return Ok(Self::V3Root { name: v3_user.to_owned(), has_password: false });
        }
        if !has_v2_auth(shared)? {
            return Ok(Self::V2Root);
        }
        let names = match v2_user {
            "" => role_names_without_password(shared, caller, &mut V2Login::default())?,
            name => user(shared, name)?.map(role_names_of).unwrap_or_default(),
        };
        Self::of_roles(shared, &names)
    }

    fn of_roles(shared: &ApiContext, names: &[String]) -> Result<Self, Failure> {
        if names.iter().any(|name| name == ROOT) {
            return Ok(Self::V2Root);
        }
        let mut roles = Vec::new();
        for name in names {
            let parse = |text: &[u8]| serde_json::from_slice::<Role>(text);
            roles.extend(read_auth_record(shared, &Role::path(name), parse)?);
        }
        Ok(Self::Roles(roles))
    }

    /// Returns the caller's v3 user name, or an empty string if it is not a v3 root user.
    pub(super) fn v3_user(&self) -> &str {
        match self {
            Self::V3Root { name, .. } => name,
            Self::V2Root | Self::Roles(_) => "",
        }
    }

    /// Returns the header for the caller's commands. Every member checks it when it applies a
    /// command.
    pub(super) fn header(&self) -> Option<RequestHeader> {
        let Self::V3Root { name, .. } = self else { return None };
        Some(RequestHeader { username: name.clone(), ..RequestHeader::default() })
    }

    pub(super) fn check_root(&self) -> Result<(), Failure> {
        if matches!(self, Self::Roles(_)) { Err(Failure::Denied) } else { Ok(()) }
    }

    /// Denies access to a node that the caller's roles do not cover.
    pub(super) fn check(&self, access: V2Access, query: &Query) -> Result<(), Failure> {
        let Self::Roles(roles) = self else { return Ok(()) };
        let mut key = query.path.relative().to_vec();
        // Roles apply only to ordinary keys. Of the auth records, a caller may read only whether
        // authentication is enabled.
        let is_permitted = if query.path == Path::key(&key) {
            key.extend((query.suffix == Suffix::Slash).then_some(b'/'));
            roles.iter().any(|role| covers(role, access, &key, query.scope))
        } else {
            access == V2Access::Read && key == ENABLED.as_bytes()
        };
        if is_permitted { Ok(()) } else { Err(Failure::Denied) }
    }

    /// Returns the v3 caller to use for membership changes. The v3 `Cluster` service checks that
    /// caller's permission again.
    pub(super) async fn admin_caller(
        &self,
        shared: &ApiContext,
        caller: &Caller,
    ) -> Result<Caller, Failure> {
        let (is_enabled, revision) =
            shared.keyspace.peek(|state| (state.auth.is_enabled(), state.auth.revision()));
        let mut caller = caller.clone();
        match self {
            Self::V3Root { name, has_password: true } => {
                caller.token = Some(shared.create_token(&caller, name, revision).await?.into());
            }
            Self::V3Root { .. } => {}
            Self::V2Root if !is_enabled => {}
            Self::V2Root | Self::Roles(_) => return Err(Failure::Denied),
        }
        Ok(caller)
    }
}

/// Runs `read` on the v2 store, unless v3 authentication denies access to `v3_user`. The outer
/// error ([`Fault`]) is a disk or data error, and the inner one ([`Refusal`]) is the denial.
pub(super) fn read_if_permitted<T>(
    state: &Published,
    v3_user: &str,
    read: impl FnOnce(&Store<'_>) -> Result<T, Fault>,
) -> Result<Result<T, Refusal>, Fault> {
    match state::v2::permit(state, v3_user)? {
        Ok(()) => read(&state.v2()?).map(Ok),
        Err(refusal) => Ok(Err(refusal)),
    }
}

/// Returns the caller's name if v3 authentication is enabled and the caller is a v3 root user.
async fn v3_root_name(
    shared: &ApiContext,
    caller: &Caller,
    basic_auth: Option<&Basic>,
    login: &mut V2Login,
) -> Result<Option<String>, Status> {
    if !shared.keyspace.peek(|state| state.auth.is_enabled()) {
        return Ok(None);
    }
    let name = if let Some(Basic { name, password }) = basic_auth {
        match shared.check_password(caller, name, &Password::new(password.as_slice())).await {
            Ok(()) => name.clone(),
            Err(status) if status.code() == Code::Unavailable => return Err(status),
            // The credentials may belong to a v2 user instead.
            Err(_) => return Ok(None),
        }
    } else {
        shared.identify(caller).await?.user().to_owned()
    };
    login.user.clone_from(&name);
    Ok(is_v3_root(shared, &name).then_some(name))
}

fn is_v3_root(shared: &ApiContext, name: &str) -> bool {
    shared.keyspace.peek(|state| state.auth.is_enabled() && state.auth.check_root(name).is_ok())
}

/// Returns whether v2 authentication is enabled. Fails if only v3 authentication is.
fn has_v2_auth(shared: &ApiContext) -> Result<bool, Status> {
    shared.read_inline(|state| read_if_permitted(state, "", |store| store.is_auth_enabled()))
}

/// Returns the names of the caller's v2 roles. A caller with wrong credentials has no roles.
async fn role_names(
    shared: &ApiContext,
    caller: &Caller,
    basic_auth: Option<&Basic>,
    login: &mut V2Login,
) -> Result<Vec<String>, Status> {
    let Some(Basic { name, password }) = basic_auth else {
        return role_names_without_password(shared, caller, login);
    };
    let passwords = &shared.logins.passwords;
    let password = Password::new(password.as_slice());
    let user = user(shared, name)?;
    let _permit = shared.login_permit(caller).await?;
    let matches = match &user {
        Some(user) => passwords.matches(&password, user.password.as_bytes()).await,
        None => passwords.simulate_password_check(&password).await.map(|()| false),
    };
    if user.is_some() {
        login.user.clone_from(name);
    }
    if !matches.map_err(identify::credential_error)? {
        warn!("user" = name.as_str(), "invalid authentication was requested for the v2 API");
        login.has_failed = true;
        return Ok(Vec::new());
    }
    Ok(user.map(role_names_of).unwrap_or_default())
}

/// Returns the roles of the user in the caller's certificate, or else the guest role.
fn role_names_without_password(
    shared: &ApiContext,
    caller: &Caller,
    login: &mut V2Login,
) -> Result<Vec<String>, Status> {
    if caller.token.is_some() {
        return Ok(Vec::new());
    }
    let certified_name = caller.certified_user().filter(|_| shared.logins.uses_client_certs);
    let user = certified_name.map(|name| user(shared, name)).transpose()?.flatten();
    login.user = user.as_ref().map(|user| user.user.clone()).unwrap_or_default();
    Ok(user.map_or_else(|| vec![GUEST.to_owned()], role_names_of))
}

fn role_names_of(user: User) -> Vec<String> {
    user.completed().roles.unwrap_or_default()
}

/// Reads the v2 user with this name, if it exists.
fn user(shared: &ApiContext, name: &str) -> Result<Option<User>, Status> {
    let record =
        read_auth_record(shared, &User::path(name), |text| serde_json::from_slice::<User>(text))?;
    // Compare the stored name, because a name such as `../roles/guest` resolves to a different
    // record.
    Ok(record.filter(|user| user.user == name))
}

/// Reads the record of a user or a role. A malformed record counts as missing, and so grants
/// nothing.
fn read_auth_record<T>(
    shared: &ApiContext,
    path: &Path,
    parse: impl FnOnce(&[u8]) -> serde_json::Result<T>,
) -> Result<Option<T>, Status> {
    let node = shared.read_inline(|state| Ok(Ok(state.v2()?.node(path)?)))?;
    Ok(node.and_then(|node| parse(&node.value?).ok()))
}

/// Returns whether a role permits this access. Only a prefix pattern covers the nodes below a key.
fn covers(role: &Role, access: V2Access, key: &[u8], scope: Scope) -> bool {
    let patterns = match access {
        V2Access::Read => &role.permissions.kv.read,
        V2Access::Write => &role.permissions.kv.write,
    };
    patterns.iter().flatten().any(|pattern| match pattern.strip_suffix('*') {
        Some(prefix) => key.starts_with(prefix.as_bytes()),
        None => scope == Scope::Node && key == pattern.as_bytes(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roles_grant_access_to_keys_but_never_to_user_records() {
        let role = r#"{"permissions":{"kv":{"read":["/one","/dir/*"],"write":["*"]}}}"#;
        let permissions = V2Permissions::Roles(vec![serde_json::from_str(role).unwrap()]);
        for (key, suffix, scope, expected) in [
            ("/one", Suffix::Name, Scope::Node, true),
            ("/one", Suffix::Name, Scope::Tree, false),
            ("/one/below", Suffix::Name, Scope::Node, false),
            ("/dir", Suffix::Name, Scope::Node, false),
            ("/dir", Suffix::Slash, Scope::Tree, true),
            ("/dir/../other", Suffix::Name, Scope::Node, false),
        ] {
            let mut query = Query::new(Path::key(key.as_bytes()));
            query.suffix = suffix;
            query.scope = scope;
            assert_eq!(permissions.check(V2Access::Read, &query).is_ok(), expected, "{query:?}");
        }
        let enabled = Query::new(Path::auth(ENABLED.as_bytes()));
        assert!(permissions.check(V2Access::Read, &enabled).is_ok());
        assert!(permissions.check(V2Access::Write, &enabled).is_err());
        assert!(permissions.check(V2Access::Write, &Query::new(User::path(ROOT))).is_err());
    }
}
