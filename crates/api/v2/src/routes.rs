//! The HTTP front end for etcd's v2 API. It routes each request under `/v2/` by its path and
//! method.

use std::sync::Arc;

use axum::body::Body;
use axum::http::{HeaderName, HeaderValue, Method as Verb, Request, StatusCode, header};
use axum::response::Response;
use port::{FrontEnd, Options, not_found, text_response};
use services::v2::Store;
use services::{Connection, PayloadKind, Services, async_trait};

use crate::call::V2Call;
use crate::form::percent_unescape;
use crate::response::{HttpError, method_not_allowed};
use crate::{accounts, keys, members, stats};

const CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");

/// The length of one percent-encoded byte in a form. A body may be this many times larger than the
/// message size limit.
const ESCAPE_BYTES: usize = 3;

/// The front end for etcd's v2 API, which serves the paths under `/v2/`.
pub struct V2 {
    store: Arc<dyn Store>,
    services: Services,
    body_bytes_max: usize,
}

/// The endpoint that a path refers to. A variant's field holds the rest of the path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum V2Route<'a> {
    Keys(&'a [u8]),
    Members(&'a str),
    Machines,
    SelfStats,
    LeaderStats,
    StoreStats,
    Enable,
    Users,
    User(&'a str),
    Roles,
    Role(&'a str),
    /// A user or role with an invalid name.
    Invalid,
}

#[async_trait]
impl FrontEnd for V2 {
    fn serves_path(&self, path: &str) -> bool {
        path.starts_with("/v2/")
    }

    async fn serve(&self, connection: &Arc<Connection>, request: Request<Body>) -> Response {
        let Ok(path) = percent_unescape(request.uri().path().as_bytes()) else {
            return text_response(StatusCode::BAD_REQUEST, "400 Bad Request".to_owned());
        };
        let Some(route) = V2Route::parse(&path) else { return not_found(request).await };
        if !route.allowed_methods().split(',').any(|verb| verb == request.method().as_str()) {
            let mut response = method_not_allowed();
            response
                .headers_mut()
                .insert(header::ALLOW, HeaderValue::from_static(route.allowed_methods()));
            return response;
        }
        let (call, _grant) =
            V2Call::read(&self.store, connection, request, self.body_bytes_max).await;
        // Apply backpressure: wait while the connection has too many unsent responses.
        connection.budget.to_send(PayloadKind::Answer).await;
        let mut response =
            self.dispatch(route, &call).await.unwrap_or_else(HttpError::into_http_response);
        if route.has_cluster_id_header(response.status()) {
            let id = HeaderValue::from_str(&format!("{:x}", self.store.position().cluster_id));
            response
                .headers_mut()
                .insert(CLUSTER_ID, id.expect("hex digits are valid in a header"));
        }
        if call.verb == Verb::HEAD {
            *response.body_mut() = Body::empty();
        }
        response
    }
}

impl V2 {
    /// Creates a front end for `store`. Membership changes go through `services`.
    #[must_use]
    pub fn new(store: Arc<dyn Store>, services: Services, options: &Options) -> Self {
        let body_bytes_max = options.message_bytes_max.saturating_mul(ESCAPE_BYTES);
        Self { store, services, body_bytes_max }
    }

    async fn dispatch(&self, route: V2Route<'_>, call: &V2Call) -> Result<Response, HttpError> {
        match route {
            V2Route::Keys(key) => Ok(keys::serve(call, key).await),
            V2Route::Members(name) => members::serve(call, &self.services, name).await,
            V2Route::Machines => members::machines(call).await,
            V2Route::SelfStats => stats::member_stats(call).await,
            V2Route::LeaderStats => stats::leader_stats(call).await,
            V2Route::StoreStats => stats::store_stats(call).await,
            V2Route::Enable => accounts::serve_enable(call).await,
            V2Route::Users => accounts::users(call).await,
            V2Route::User(name) => accounts::user(call, name).await,
            V2Route::Roles => accounts::roles(call).await,
            V2Route::Role(name) => accounts::role(call, name).await,
            V2Route::Invalid => Err(HttpError::bad_request("Invalid path")),
        }
    }
}

impl<'a> V2Route<'a> {
    /// Returns the route for a percent-decoded path.
    fn parse(path: &'a [u8]) -> Option<Self> {
        if let Some(key) = path.strip_prefix(b"/v2/keys") {
            return (key.is_empty() || key.starts_with(b"/")).then_some(Self::Keys(key));
        }
        let path = str::from_utf8(path).ok()?;
        let strip_parent = |parent: &str| -> Option<&'a str> {
            let rest = path.strip_prefix(parent)?;
            if rest.is_empty() { Some(rest) } else { rest.strip_prefix('/') }
        };
        if let Some(name) = strip_parent("/v2/auth/users") {
            return Some(Self::parse_account(name, Self::Users, Self::User));
        }
        if let Some(name) = strip_parent("/v2/auth/roles") {
            return Some(Self::parse_account(name, Self::Roles, Self::Role));
        }
        match path {
            "/v2/auth/enable" => Some(Self::Enable),
            "/v2/machines" => Some(Self::Machines),
            "/v2/stats/leader" => Some(Self::LeaderStats),
            "/v2/stats/self" => Some(Self::SelfStats),
            "/v2/stats/store" => Some(Self::StoreStats),
            _ => strip_parent("/v2/members").map(Self::Members),
        }
    }

    /// Returns `list_route` if `name` is empty, and otherwise the route for that user or role.
    /// Rejects names that could traverse to another record.
    fn parse_account(
        name: &'a str,
        list_route: Self,
        item_route: impl FnOnce(&'a str) -> Self,
    ) -> Self {
        match name.trim_end_matches('/') {
            "" => list_route,
            "." | ".." => Self::Invalid,
            name if name.contains('/') => Self::Invalid,
            name => item_route(name),
        }
    }

    /// Returns the value of the `Allow` header.
    fn allowed_methods(self) -> &'static str {
        match self {
            Self::Keys(_) => "HEAD,GET,PUT,POST,DELETE",
            Self::Members(_) => "GET,POST,DELETE,PUT",
            Self::Machines => "GET,HEAD",
            Self::Enable | Self::User(_) | Self::Role(_) | Self::Invalid => "GET,PUT,DELETE",
            Self::SelfStats | Self::LeaderStats | Self::StoreStats | Self::Users | Self::Roles => {
                "GET"
            }
        }
    }

    /// Returns whether etcd's response includes the `X-Etcd-Cluster-Id` header.
    fn has_cluster_id_header(self, status: StatusCode) -> bool {
        match self {
            Self::Keys(_) => true,
            Self::Machines
            | Self::SelfStats
            | Self::LeaderStats
            | Self::StoreStats
            | Self::Invalid => false,
            _ => status != StatusCode::UNAUTHORIZED,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::V2Route;

    #[test]
    fn paths_are_parsed_into_routes() {
        for (path, route) in [
            ("/v2/keys", Some(V2Route::Keys(b""))),
            ("/v2/keys/a/", Some(V2Route::Keys(b"/a/"))),
            ("/v2/keysa", None),
            ("/v2/members/", Some(V2Route::Members(""))),
            ("/v2/members/leader", Some(V2Route::Members("leader"))),
            ("/v2/auth/users/", Some(V2Route::Users)),
            ("/v2/auth/roles/guest/", Some(V2Route::Role("guest"))),
            ("/v2/auth/users/..", Some(V2Route::Invalid)),
            ("/v2/auth/users/../enabled", Some(V2Route::Invalid)),
            ("/v2/stats", None),
        ] {
            assert_eq!(V2Route::parse(path.as_bytes()), route, "{path}");
        }
    }
}
