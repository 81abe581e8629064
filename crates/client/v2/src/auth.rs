//! The client for `/v2/auth`: users, roles, and enabling authentication.

use hyper::Method;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::client::Client;
use crate::error::Error;
use crate::message::{RawRequest, RawResponse, list};

const ENABLE: &str = "/v2/auth/enable";
const USERS: &str = "/v2/auth/users";
const ROLES: &str = "/v2/auth/roles";

/// A user of the v2 API.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct User {
    /// The user's name.
    pub name: String,
    /// The names of the user's roles.
    pub roles: Vec<String>,
}

/// A role of the v2 API. A path that ends with `*` matches all keys with that prefix.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Role {
    /// The role's name.
    pub name: String,
    /// The paths that the role can read.
    pub read: Vec<String>,
    /// The paths that the role can write.
    pub write: Vec<String>,
}

/// The kind of access that a role has to a path.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Access {
    /// Read and watch.
    Read,
    /// Write and delete.
    Write,
    /// Both read and write access.
    ReadWrite,
}

/// The v2 auth API of a cluster. Each call fails with [`Error::Rejected`] if a member rejects it.
#[derive(Clone, Copy)]
pub struct Auth<'a>(&'a Client);

impl<'a> Auth<'a> {
    /// Creates a handle that sends its requests through `client`.
    #[must_use]
    pub fn new(client: &'a Client) -> Self {
        Self(client)
    }

    /// Enables authentication. The user `root` must exist.
    pub async fn enable(self) -> Result<(), Error> {
        self.call(RawRequest::new(Method::PUT, ENABLE)).await.map(drop)
    }

    /// Disables authentication.
    pub async fn disable(self) -> Result<(), Error> {
        self.call(RawRequest::new(Method::DELETE, ENABLE)).await.map(drop)
    }

    /// Lists all users.
    pub async fn users(self) -> Result<Vec<User>, Error> {
        #[derive(Deserialize)]
        struct Listing {
            #[serde(deserialize_with = "list")]
            users: Vec<UserJson>,
        }
        let listing: Listing = self.call(RawRequest::new(Method::GET, USERS)).await?.json()?;
        Ok(listing.users.into_iter().map(UserJson::into_user).collect())
    }

    /// Returns the user called `name`.
    pub async fn user(self, name: &str) -> Result<User, Error> {
        let response = self.call(RawRequest::for_item(Method::GET, USERS, name)?).await?;
        response.json().map(UserJson::into_user)
    }

    /// Sets the password of a user, and creates the user if it does not exist.
    pub async fn set_password(self, name: &str, password: &str) -> Result<(), Error> {
        let request = RawRequest::for_item(Method::PUT, USERS, name)?;
        let request = request.with_json(&json!({ "user": name, "password": password }));
        self.call(RawRequest { has_password: true, ..request }).await.map(drop)
    }

    /// Removes a user.
    pub async fn remove_user(self, name: &str) -> Result<(), Error> {
        self.call(RawRequest::for_item(Method::DELETE, USERS, name)?).await.map(drop)
    }

    /// Grants roles to a user.
    pub async fn grant_roles(self, user: &str, roles: &[String]) -> Result<(), Error> {
        self.put(USERS, user, json!({ "user": user, "grant": roles })).await.map(drop)
    }

    /// Revokes roles from a user.
    pub async fn revoke_roles(self, user: &str, roles: &[String]) -> Result<(), Error> {
        self.put(USERS, user, json!({ "user": user, "revoke": roles })).await.map(drop)
    }

    /// Lists all roles.
    pub async fn roles(self) -> Result<Vec<Role>, Error> {
        #[derive(Deserialize)]
        struct Listing {
            #[serde(deserialize_with = "list")]
            roles: Vec<RoleJson>,
        }
        let response = self.0.send(&RawRequest::new(Method::GET, ROLES)).await?;
        let listing: Listing = response.expect_status(&[200])?.json()?;
        Ok(listing.roles.into_iter().map(RoleJson::into_role).collect())
    }

    /// Returns the role called `name`.
    pub async fn role(self, name: &str) -> Result<Role, Error> {
        let response = self.call(RawRequest::for_item(Method::GET, ROLES, name)?).await?;
        response.json().map(RoleJson::into_role)
    }

    /// Creates a role without permissions.
    pub async fn add_role(self, name: &str) -> Result<(), Error> {
        self.put(ROLES, name, json!({ "role": name })).await.map(drop)
    }

    /// Removes a role.
    pub async fn remove_role(self, name: &str) -> Result<(), Error> {
        self.call(RawRequest::for_item(Method::DELETE, ROLES, name)?).await.map(drop)
    }

    /// Grants a role access to a path, and returns the updated role.
    pub async fn grant_path(self, role: &str, path: &str, access: Access) -> Result<Role, Error> {
        let change = json!({ "role": role, "grant": permissions(path, access) });
        self.put(ROLES, role, change).await?.json().map(RoleJson::into_role)
    }

    /// Revokes a role's access to a path, and returns the updated role.
    pub async fn revoke_path(self, role: &str, path: &str, access: Access) -> Result<Role, Error> {
        let change = json!({ "role": role, "revoke": permissions(path, access) });
        self.put(ROLES, role, change).await?.json().map(RoleJson::into_role)
    }

    async fn put(self, collection: &str, name: &str, body: Value) -> Result<RawResponse, Error> {
        self.call(RawRequest::for_item(Method::PUT, collection, name)?.with_json(&body)).await
    }

    async fn call(self, request: RawRequest) -> Result<RawResponse, Error> {
        self.0.send(&request).await?.expect_success()
    }
}

fn permissions(path: &str, access: Access) -> Value {
    let read = (access != Access::Write).then_some([path]);
    let write = (access != Access::Read).then_some([path]);
    json!({ "kv": { "read": read, "write": write } })
}

#[derive(Deserialize)]
struct UserJson {
    user: String,
    #[serde(default, deserialize_with = "list")]
    roles: Vec<RoleJson>,
}

impl UserJson {
    fn into_user(self) -> User {
        User { name: self.user, roles: self.roles.into_iter().map(|role| role.role).collect() }
    }
}

#[derive(Deserialize)]
struct RoleJson {
    role: String,
    #[serde(default)]
    permissions: PermissionsJson,
}

impl RoleJson {
    fn into_role(self) -> Role {
        let PathsJson { read, write } = self.permissions.kv;
        Role { name: self.role, read, write }
    }
}

#[derive(Default, Deserialize)]
struct PermissionsJson {
    kv: PathsJson,
}

#[derive(Default, Deserialize)]
struct PathsJson {
    #[serde(default, deserialize_with = "list")]
    read: Vec<String>,
    #[serde(default, deserialize_with = "list")]
    write: Vec<String>,
}
