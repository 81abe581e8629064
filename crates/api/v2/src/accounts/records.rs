//! Reads and writes the JSON records of users and roles.

use axum::http::StatusCode;
use serde::Serialize;
use serde::de::DeserializeOwned;
use services::v2::{
    Code, ENABLED, Failure, Listing, Method, Node, Path, Query, ROLES, Request, Session, Suffix,
    USERS,
};

use crate::answer::{Problem, text};
use crate::call::Call;

/// The records as one request sees them.
pub(super) struct Records {
    pub(super) session: Box<dyn Session>,
    /// A request that changes records must read the newest ones.
    is_linearizable: bool,
}

/// A record, and the index of its last change.
pub(super) struct Stored<T> {
    pub(super) record: T,
    index: u64,
}

impl Records {
    pub(super) async fn open(call: &Call) -> Result<Self, Problem> {
        Ok(Self { session: call.log_in().await?, is_linearizable: !call.verb.is_safe() })
    }

    /// The same for a request that only an administrator may make.
    pub(super) async fn of_root(call: &Call) -> Result<Self, Problem> {
        let records = Self::open(call).await?;
        records.session.check_root()?;
        Ok(records)
    }

    pub(super) async fn get<T: DeserializeOwned>(
        &self,
        path: Path,
    ) -> Result<Option<Stored<T>>, Problem> {
        self.list(path).await?.map(|found| parsed(&found.node)).transpose()
    }

    /// The records in a directory, sorted by name.
    pub(super) async fn all<T: DeserializeOwned>(
        &self,
        directory: &str,
    ) -> Result<Vec<T>, Problem> {
        let found = self.list(Path::auth(directory.as_bytes())).await?;
        let children = found.map(|found| found.children).unwrap_or_default();
        children.iter().map(|child| parsed::<T>(&child.node).map(|one| one.record)).collect()
    }

    /// Stores a new record. Returns `false` if it exists.
    pub(super) async fn create<T: Serialize + Sync>(
        &self,
        path: &Path,
        record: &T,
    ) -> Result<bool, Problem> {
        self.prepare().await?;
        let mut request = creation(path);
        request.value = text(record).into();
        self.apply_unless(&request, Code::KeyExists).await
    }

    /// Replaces a record, unless another request has changed it since it was read.
    pub(super) async fn replace<T: Serialize + Sync>(
        &self,
        path: &Path,
        former: &Stored<T>,
        record: &T,
    ) -> Result<(), Problem> {
        let mut request = Request::new(Method::Put, path);
        (request.value, request.prev_index) = (text(record).into(), former.index);
        if self.apply_unless(&request, Code::CompareFailed).await? {
            return Ok(());
        }
        Err(Problem::new(StatusCode::CONFLICT, "auth: changed by another request; try again"))
    }

    /// Deletes a record. Returns `false` if it does not exist.
    pub(super) async fn delete(&self, path: &Path) -> Result<bool, Problem> {
        self.prepare().await?;
        self.apply_unless(&Request::new(Method::Delete, path), Code::KeyNotFound).await
    }

    /// Makes the writes with which etcd begins, so that the index of the store is the same.
    async fn prepare(&self) -> Result<(), Problem> {
        if self.list(enabled_path()).await?.is_some() {
            return Ok(());
        }
        for directory in ["", USERS, ROLES] {
            let mut request = creation(&Path::auth(directory.as_bytes()));
            request.is_directory = true;
            self.apply_unless(&request, Code::KeyExists).await?;
        }
        let mut request = creation(&enabled_path());
        request.value = text(&false).into();
        self.apply_unless(&request, Code::KeyExists).await.map(drop)
    }

    async fn list(&self, path: Path) -> Result<Option<Listing>, Problem> {
        let mut query = Query::new(path);
        query.is_linearizable = self.is_linearizable;
        let found = unless(self.session.get(&query).await, Code::KeyNotFound)?;
        Ok(found.map(|(listing, _)| listing))
    }

    /// Returns `false` if the store rejects the request with this code.
    async fn apply_unless(&self, request: &Request, code: Code) -> Result<bool, Problem> {
        Ok(unless(self.session.apply(request, Suffix::Name).await, code)?.is_some())
    }
}

/// The path of the record that tells whether authentication is enabled.
pub(super) fn enabled_path() -> Path {
    Path::auth(ENABLED.as_bytes())
}

fn creation(path: &Path) -> Request {
    let mut request = Request::new(Method::Put, path);
    request.prev_exist = Some(false);
    request
}

/// Turns a rejection with this code into `None`.
fn unless<T>(result: Result<T, Failure>, code: Code) -> Result<Option<T>, Failure> {
    match result {
        Err(Failure::Rejected(rejection)) if rejection.code() == code => Ok(None),
        other => other.map(Some),
    }
}

fn parsed<T: DeserializeOwned>(node: &Node) -> Result<Stored<T>, Problem> {
    // The parser's error could quote a hash.
    let record =
        serde_json::from_slice(node.value.as_deref().unwrap_or_default()).map_err(|_| {
            let message = format!("auth: the record {} is malformed", go::quote(node.key()));
            Problem::new(StatusCode::INTERNAL_SERVER_ERROR, message)
        })?;
    Ok(Stored { record, index: node.modified })
}
