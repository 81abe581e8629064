//! The pages below `/debug/pprof/`, which `go tool pprof` reads.

use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::{Path, RawQuery};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::any;
use profile::{Allocations, CpuRecording, Profile, heap_profile};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::command_line;
use crate::http::{Query, failure};

/// The length of a CPU profile if the request has no valid one, as in Go.
const SECONDS_DEFAULT: u64 = 30;

const TOP: &str = "/debug/pprof/";

const INDEX: &str = "<!DOCTYPE html>\n<title>/debug/pprof/</title>\n<ul>\n\
    <li><a href=\"allocs?debug=1\">allocs</a>: all allocations since the start\n\
    <li><a href=\"cmdline\">cmdline</a>: the arguments of the program\n\
    <li><a href=\"heap?debug=1\">heap</a>: the memory in use\n\
    <li><a href=\"profile\">profile</a>: CPU time during the next <code>?seconds=30</code>\n\
    </ul>\n";

/// Profiles are written one after the other, because each needs the program's debug information
/// in memory.
static WRITING: Mutex<()> = Mutex::const_new(());

/// The pages with CPU and heap profiles of this process.
pub fn profile_pages() -> Router {
    Router::new()
        .route("/debug/pprof", any(async || Redirect::temporary(TOP)))
        .route(TOP, any(async || Html(INDEX)))
        .route("/debug/pprof/{name}", any(named))
}

async fn named(Path(name): Path<String>, RawQuery(query): RawQuery) -> Response {
    let query = Query(query.unwrap_or_default());
    match name.as_str() {
        "allocs" | "heap" if query.has("seconds") => refusal(
            StatusCode::BAD_REQUEST,
            "\"seconds\" is not supported for this profile: compare two profiles with -base",
        ),
        "allocs" => write(&query, || heap_profile(Allocations::All)).await,
        "heap" => write(&query, || heap_profile(Allocations::Live)).await,
        "cmdline" => failure(StatusCode::OK, command_line().join("\0")),
        "profile" => cpu(&query).await,
        "block" | "goroutine" | "mutex" | "symbol" | "threadcreate" | "trace" => refusal(
            StatusCode::NOT_IMPLEMENTED,
            &format!("{name} needs Go's runtime: etcdd has profile, heap and allocs"),
        ),
        _ => refusal(StatusCode::NOT_FOUND, "Unknown profile"),
    }
}

/// If the client disconnects, this future is dropped, and the recording with it.
async fn cpu(query: &Query) -> Response {
    let length = Duration::from_secs(positive(query, "seconds").unwrap_or(SECONDS_DEFAULT));
    let mut recording = match CpuRecording::start() {
        Ok(recording) => recording,
        Err(error) => {
            let text = format!("Could not enable CPU profiling: {error}");
            return refusal(StatusCode::INTERNAL_SERVER_ERROR, &text);
        }
    };
    let began = Instant::now();
    while began.elapsed() < length {
        sleep(CpuRecording::INTERVAL).await;
        recording.collect();
    }
    let profile = recording.finish();
    write(query, || Some(profile)).await
}

async fn write(query: &Query, take: impl FnOnce() -> Option<Profile> + Send + 'static) -> Response {
    let is_text = positive(query, "debug").is_some();
    let turn = WRITING.lock().await;
    let written = spawn_blocking(move || {
        let _turn = turn;
        match take() {
            Some(profile) if is_text => profile.text().into_response(),
            Some(profile) => {
                ([(header::CONTENT_DISPOSITION, "attachment")], profile.encode()).into_response()
            }
            None => refusal(
                StatusCode::NOT_IMPLEMENTED,
                "this program has no heap profiles: its allocator is not a ProfiledAllocator",
            ),
        }
    });
    let written = written.await;
    written.unwrap_or_else(|error| refusal(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()))
}

fn positive(query: &Query, name: &str) -> Option<u64> {
    query.values(name).next()?.parse().ok().filter(|number| *number > 0)
}

/// `go tool pprof` prints the text of an error only if the answer has Go's header.
fn refusal(code: StatusCode, text: &str) -> Response {
    let mut response = failure(code, format!("{text}\n"));
    response.headers_mut().insert("x-go-pprof", HeaderValue::from_static("1"));
    response
}
