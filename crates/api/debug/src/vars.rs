//! The `/debug/vars` endpoint, with the expvar variables that etcd publishes. Unknown values are
//! `null`.

use axum::Router;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

/// Returns a router for `/debug/vars`. The endpoint shows `command_line`, process statistics, and
/// the variables that `extra_vars` returns on each request. `command_line` must not contain
/// passwords.
pub fn vars_router<F>(
    command_line: Vec<String>,
    extra_vars: impl Fn() -> F + Clone + Send + Sync + 'static,
) -> Router
where
    F: Future<Output = Vec<(&'static str, Value)>> + Send + 'static,
{
    let vars = move || async move { vars_response(&command_line, extra_vars().await) };
    Router::new().route("/debug/vars", port::get_only(vars))
}

fn vars_response(command_line: &[String], extra_vars: Vec<(&'static str, Value)>) -> Response {
    let mut vars = json!({
        "cmdline": command_line,
        "file_descriptor_limit": metrics::descriptors_max(),
        "memstats": memstats(),
    });
    for (name, value) in extra_vars {
        vars[name] = value;
    }
    let content_type = [(header::CONTENT_TYPE, "application/json; charset=utf-8")];
    (content_type, format!("{vars:#}\n")).into_response()
}

#[cfg(feature = "profile")]
fn memstats() -> Value {
    let totals = profile::heap_totals();
    json!({
        "Alloc": totals.map(|totals| totals.live_bytes),
        "Frees": totals.map(|totals| totals.frees),
        "HeapAlloc": totals.map(|totals| totals.live_bytes),
        "HeapInuse": metrics::heap_bytes(),
        "HeapObjects": totals.map(|totals| totals.live_objects),
        "Mallocs": totals.map(|totals| totals.allocations),
        "TotalAlloc": totals.map(|totals| totals.allocated_bytes),
    })
}

#[cfg(not(feature = "profile"))]
fn memstats() -> Value {
    json!({ "HeapInuse": metrics::heap_bytes() })
}
