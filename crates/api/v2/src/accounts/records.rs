//! Reads and writes the JSON records of v2 users and roles, which are nodes in the v2 store.

use axum::http::StatusCode;
use serde::Serialize;
use serde::de::DeserializeOwned;
use services::v2::{
    Code, ENABLED, Failure, Listing, Method, Node, Path, Query, ROLES, Request, Session, Suffix,
    USERS,
};

use crate::call::V2Call;
use crate::response::{HttpError, to_json};

/// Access to the user and role records, on behalf of one request.
pub(super) struct AuthRecords {
    pub(super) session: Box<dyn Session>,
    /// Whether reads are linearizable. This is set for a request that changes records, because it
    /// must read their latest versions.
    is_linearizable: bool,
}

/// A record and its modification index, for compare-and-swap.
pub(super) struct VersionedRecord<T> {
    pub(super) record: T,
    index: u64,
}

impl AuthRecords {
    pub(super) async fn open(call: &V2Call) -> Result<Self, HttpError> {
        Ok(Self { session: call.log_in().await?, is_linearizable: !call.verb.is_safe() })
    }

    /// Like `open`, but fails unless the caller has the root role.
    pub(super) async fn open_as_root(call: &V2Call) -> Result<Self, HttpError> {
        let records = Self::open(call).await?;
        records.session.check_root()?;
        Ok(records)
    }

    pub(super) async fn get<T: DeserializeOwned>(
        &self,
        path: Path,
    ) -> Result<Option<VersionedRecord<T>>, HttpError> {
        self.read_listing(path).await?.map(|found| parse_record(&found.node)).transpose()
    }

    /// Returns the records in a directory, sorted by name.
    pub(super) async fn get_all<T: DeserializeOwned>(
        &self,
        directory: &str,
    ) -> Result<Vec<T>, HttpError> {
        let found = self.read_listing(Path::auth(directory.as_bytes())).await?;
        let children = found.map(|found| found.children).unwrap_or_default();
        children
            .iter()
            .map(|child| parse_record::<T>(&child.node).map(|versioned| versioned.record))
            .collect()
    }

    /// Stores a new record. Returns `false` if it already exists.
    pub(super) async fn create<T: Serialize + Sync>(
        &self,
        path: &Path,
        record: &T,
    ) -> Result<bool, HttpError> {
        self.create_directories().await?;
        let mut request = create_request(path);
        request.value = to_json(record).into();
        self.try_apply(&request, Code::KeyExists).await
    }

    /// Replaces a record, unless another request has changed it since it was read.
    pub(super) async fn replace<T: Serialize + Sync>(
        &self,
        path: &Path,
        existing: &VersionedRecord<T>,
        record: &T,
    ) -> Result<(), HttpError> {
        let mut request = Request::new(Method::Put, path);
        request.value = to_json(record).into();
        request.prev_index = existing.index;
        if self.try_apply(&request, Code::CompareFailed).await? {
            return Ok(());
        }
        Err(HttpError::new(StatusCode::CONFLICT, "auth: changed by another request; try again"))
    }

    /// Deletes a record. Returns `false` if it does not exist.
    pub(super) async fn delete(&self, path: &Path) -> Result<bool, HttpError> {
        self.create_directories().await?;
        self.try_apply(&Request::new(Method::Delete, path), Code::KeyNotFound).await
    }

    /// Creates the auth directories and the `enabled` record on first use. The writes are the same
    /// as etcd's, so that the store's index matches too.
    async fn create_directories(&self) -> Result<(), HttpError> {
        if self.read_listing(enabled_path()).await?.is_some() {
            return Ok(());
        }
        for directory in ["", USERS, ROLES] {
            let mut request = create_request(&Path::auth(directory.as_bytes()));
            request.is_directory = true;
            self.try_apply(&request, Code::KeyExists).await?;
        }
        let mut request = create_request(&enabled_path());
        request.value = to_json(&false).into();
        self.try_apply(&request, Code::KeyExists).await.map(drop)
    }

    async fn read_listing(&self, path: Path) -> Result<Option<Listing>, HttpError> {
        let mut query = Query::new(path);
        query.is_linearizable = self.is_linearizable;
        let found = ignore_code(self.session.get(&query).await, Code::KeyNotFound)?;
        Ok(found.map(|(listing, _)| listing))
    }

    /// Applies `request`, and returns whether it succeeded. A rejection with `expected_code`
    /// returns `false`; any other failure is an error.
    async fn try_apply(&self, request: &Request, expected_code: Code) -> Result<bool, HttpError> {
        Ok(ignore_code(self.session.apply(request, Suffix::Name).await, expected_code)?.is_some())
    }
}

/// Returns the path of the record that says whether authentication is enabled.
pub(super) fn enabled_path() -> Path {
    Path::auth(ENABLED.as_bytes())
}

fn create_request(path: &Path) -> Request {
    let mut request = Request::new(Method::Put, path);
    request.prev_exist = Some(false);
    request
}

/// Converts a rejection with `expected_code` into `None`.
fn ignore_code<T>(result: Result<T, Failure>, expected_code: Code) -> Result<Option<T>, Failure> {
    match result {
        Err(Failure::Rejected(rejection)) if rejection.code() == expected_code => Ok(None),
        other => other.map(Some),
    }
}

fn parse_record<T: DeserializeOwned>(node: &Node) -> Result<VersionedRecord<T>, HttpError> {
    // Discard the parser's error, which could quote a password hash.
    let record =
        serde_json::from_slice(node.value.as_deref().unwrap_or_default()).map_err(|_| {
            let message = format!("auth: the record {} is malformed", go::quote(node.key()));
            HttpError::new(StatusCode::INTERNAL_SERVER_ERROR, message)
        })?;
    Ok(VersionedRecord { record, index: node.modified })
}
