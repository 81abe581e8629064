//! Recognizes gRPC requests, and reproduces grpc-go's status code names and its errors for unknown
//! methods.

use axum::http::{HeaderMap, HeaderValue, header};
use proto::Method;
use tonic::Status;

/// grpc-go's names for the gRPC status codes, indexed by code.
pub const CODE_NAMES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

pub(crate) const GRPC_CONTENT_TYPE: &str = "application/grpc";

/// Returns whether a request is a gRPC call.
pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    let content_type = headers.get(header::CONTENT_TYPE).map(HeaderValue::as_bytes);
    content_type.is_some_and(|content_type| content_type.starts_with(GRPC_CONTENT_TYPE.as_bytes()))
}

/// Returns the status for a call to an unknown path. If the port serves the API (`has_api`), the
/// message distinguishes an unknown method from an unknown service.
#[must_use]
pub(crate) fn unknown_method(path: &str, has_api: bool) -> Status {
    let names = path.strip_prefix('/').and_then(|path| path.rsplit_once('/'));
    Status::unimplemented(match names {
        Some((service, method)) if has_api && is_known_service(service) => {
            format!("unknown method {method} for service {service}")
        }
        Some((service, _)) => format!("unknown service {service}"),
        None => format!("malformed method name: {path:?}"),
    })
}

/// Returns whether `service` is one of the services in [`Method`].
fn is_known_service(service: &str) -> bool {
    let mut known = Method::all().filter_map(|method| method.path()[1..].split_once('/'));
    known.any(|(known, _)| known == service)
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::unknown_method;

    #[test]
    fn the_error_names_the_unknown_method_or_service() {
        for (path, text) in [
            ("/etcdserverpb.KV/Fly", "unknown method Fly for service etcdserverpb.KV"),
            ("nonsense", "malformed method name: \"nonsense\""),
        ] {
            let status = unknown_method(path, true);
            assert_eq!((status.code(), status.message()), (Code::Unimplemented, text));
        }
        assert_eq!(unknown_method("/a.B/C", true).message(), "unknown service a.B");
        let without_api = unknown_method("/etcdserverpb.KV/Put", false);
        assert_eq!(without_api.message(), "unknown service etcdserverpb.KV");
    }
}
