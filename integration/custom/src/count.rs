//! A custom gRPC service, `Count`, which counts the keys with a prefix without reading them.

use axum::Router;
use mvcc::Interval;
use server::Handle;
use tonic::{Request, Response, Status};

use crate::wire::count_server::{Count, CountServer};
use crate::wire::{Keys, Prefix};

struct Counting(Handle);

/// Returns the routes that the server adds to etcd's API.
pub(crate) fn routes(member: &Handle) -> Router {
    let service = CountServer::new(Counting(member.clone()));
    Router::new().route_service("/custom.v1.Count/{method}", service)
}

#[tonic::async_trait]
impl Count for Counting {
    async fn below(&self, request: Request<Prefix>) -> Result<Response<Keys>, Status> {
        let prefix = request.into_inner().prefix;
        let Self(member) = self;
        let unavailable = |error: &dyn std::error::Error| Status::unavailable(error.to_string());
        member.linearize().await.map_err(|error| unavailable(&error))?;
        let keys = member.read(move |state| {
            let interval = Interval::new(prefix.clone().into(), end_of(prefix).into());
            let revision = state.snapshot.revision();
            let count = state.snapshot.reader().count(&interval, revision)?;
            Ok(Keys { count, revision: revision.0 })
        });
        keys.await.map(Response::new).map_err(|error| unavailable(&error))
    }
}

/// Returns the `range_end` that selects all keys with a prefix, as in etcd's requests. A single
/// zero byte means that the range is unbounded.
fn end_of(mut prefix: Vec<u8>) -> Vec<u8> {
    while let Some(last) = prefix.pop() {
        if let Some(next) = last.checked_add(1) {
            prefix.push(next);
            return prefix;
        }
    }
    vec![0]
}
