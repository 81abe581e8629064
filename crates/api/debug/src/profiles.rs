//! The `/debug/pprof/` endpoints, which `go tool pprof` reads.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::{Path, RawQuery, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::any;
use metrics::Page;
use port::{QueryString, text_response};
use profile::{
    CpuRecording, HeapProfileView, Profile, WaitFilter, WaitRecording, heap_profile,
    resolve_function_names, thread_names, thread_stacks,
};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

/// The duration of a CPU profile if the request does not give a valid one, as in Go.
const CPU_SECONDS_DEFAULT: u64 = 30;

/// The default duration of a block or mutex profile. It is short, because Go returns these profiles
/// immediately, so tools do not expect to wait.
const WAIT_SECONDS_DEFAULT: u64 = 1;

/// The maximum number of addresses in a symbol lookup. This keeps the response to a few megabytes.
const ADDRESSES_MAX: usize = 1 << 14;

const PPROF_ROOT: &str = "/debug/pprof/";

const INDEX: &str = "<!DOCTYPE html>\n<title>/debug/pprof/</title>\n<ul>\n\
    <li><a href=\"allocs?debug=1\">allocs</a>: all allocations since the start\n\
    <li><a href=\"block?debug=1\">block</a>: where threads wait during the next second\n\
    <li><a href=\"cmdline\">cmdline</a>: the arguments of the program\n\
    <li><a href=\"goroutine?debug=1\">goroutine</a>: the stack of each thread\n\
    <li><a href=\"heap?debug=1\">heap</a>: the memory in use\n\
    <li><a href=\"mutex?debug=1\">mutex</a>: waits for locks during the next second\n\
    <li><a href=\"profile\">profile</a>: CPU time during the next <code>?seconds=30</code>\n\
    <li><a href=\"symbol\">symbol</a>: the functions at <code>?address+address</code>\n\
    <li><a href=\"threadcreate?debug=1\">threadcreate</a>: the name of each thread\n\
    </ul>\n";

/// Ensures that profiles are generated one at a time, because each one loads the binary's debug
/// information into memory.
static PROFILE_LOCK: Mutex<()> = Mutex::const_new(());

/// Returns a router for the pprof endpoints of this process. `/debug/pprof/cmdline` shows
/// `command_line`, which must not contain passwords.
pub fn pprof_router(command_line: &[String]) -> Router {
    Router::new()
        .route("/debug/pprof", any(async || Redirect::temporary(PPROF_ROOT)))
        .route(PPROF_ROOT, any(async || Html(INDEX)))
        .route("/debug/pprof/symbol", any(symbol))
        .route("/debug/pprof/{name}", any(serve_profile))
        .with_state(Arc::<str>::from(command_line.join("\0")))
}

/// Adds allocator metrics to the `/metrics` output in `page`, if the binary uses an allocator that
/// collects them.
pub fn write_allocator_metrics(page: &mut Page) {
    let Some(totals) = profile::heap_totals() else { return };
    page.add("go_memstats_alloc_bytes", &[], totals.live_bytes);
    page.add("go_memstats_alloc_bytes_total", &[], totals.allocated_bytes);
    page.add("go_memstats_buck_hash_sys_bytes", &[], profile::heap_profile_bytes());
    page.add("go_memstats_frees_total", &[], totals.frees);
    page.add("go_memstats_heap_alloc_bytes", &[], totals.live_bytes);
    page.add("go_memstats_heap_objects", &[], totals.live_objects);
    page.add("go_memstats_mallocs_total", &[], totals.allocations);
}

async fn serve_profile(
    State(command_line): State<Arc<str>>,
    Path(name): Path<String>,
    RawQuery(query): RawQuery,
) -> Response {
    let query = QueryString(query.unwrap_or_default());
    match name.as_str() {
        "allocs" | "goroutine" | "heap" | "threadcreate" if query.has("seconds") => pprof_error(
            StatusCode::BAD_REQUEST,
            "\"seconds\" is not supported for this profile: compare two profiles with -base",
        ),
        "allocs" => profile_response(&query, || take_heap_profile(HeapProfileView::All)).await,
        "heap" => profile_response(&query, || take_heap_profile(HeapProfileView::Live)).await,
        "cmdline" => text_response(StatusCode::OK, command_line.to_string()),
        "profile" => record_cpu(&query).await,
        "goroutine" => profile_response(&query, thread_stacks).await,
        "threadcreate" => profile_response(&query, thread_names).await,
        "block" => record_waits(&query, WaitFilter::All).await.unwrap_or_else(profile_failed),
        "mutex" => record_waits(&query, WaitFilter::Locks).await.unwrap_or_else(profile_failed),
        "trace" => pprof_error(
            StatusCode::NOT_IMPLEMENTED,
            "etcdd has no Go scheduler to trace: use profile, block or distributed tracing",
        ),
        _ => pprof_error(StatusCode::NOT_FOUND, "Unknown profile"),
    }
}

/// Records a CPU profile. If the client disconnects, this future is dropped, which stops the
/// recording.
async fn record_cpu(query: &QueryString) -> Response {
    let duration =
        Duration::from_secs(positive_param(query, "seconds").unwrap_or(CPU_SECONDS_DEFAULT));
    let mut recording = match CpuRecording::start() {
        Ok(recording) => recording,
        Err(error) => {
            let text = format!("Could not enable CPU profiling: {error}");
            return pprof_error(StatusCode::INTERNAL_SERVER_ERROR, &text);
        }
    };
    let started = Instant::now();
    while started.elapsed() < duration {
        sleep(CpuRecording::INTERVAL).await;
        recording.collect();
    }
    let profile = recording.finish();
    profile_response(query, || Ok(profile)).await
}

async fn record_waits(query: &QueryString, kind: WaitFilter) -> io::Result<Response> {
    let duration =
        Duration::from_secs(positive_param(query, "seconds").unwrap_or(WAIT_SECONDS_DEFAULT));
    let mut recording = WaitRecording::start()?;
    let started = Instant::now();
    while started.elapsed() < duration {
        sleep(WaitRecording::INTERVAL).await;
        recording = run_exclusively(move || recording.collect().map(|()| recording)).await?;
    }
    Ok(profile_response(query, move || Ok(recording.finish(kind))).await)
}

fn take_heap_profile(kind: HeapProfileView) -> io::Result<Profile> {
    let text = "this program has no heap profiles: its allocator is not a ProfiledAllocator";
    heap_profile(kind).ok_or_else(|| io::Error::new(io::ErrorKind::Unsupported, text))
}

/// Resolves the addresses in the body or query to function names. As in Go, anything that is not an
/// address is skipped.
async fn symbol(RawQuery(query): RawQuery, body: String) -> Response {
    let list = if body.is_empty() { query.unwrap_or_default() } else { body };
    let addresses = list.trim().split('+').filter_map(|word| match word.strip_prefix("0x") {
        Some(digits) => usize::from_str_radix(digits, 16).ok(),
        None => word.parse().ok(),
    });
    let addresses: Vec<usize> = addresses.take(ADDRESSES_MAX + 1).collect();
    if addresses.len() > ADDRESSES_MAX {
        let text = format!("a request can have at most {ADDRESSES_MAX} addresses");
        return pprof_error(StatusCode::BAD_REQUEST, &text);
    }
    let resolved = run_exclusively(move || {
        // pprof only checks that `num_symbols` is not 0.
        let mut text = "num_symbols: 1\n".to_owned();
        for (address, name) in resolve_function_names(&addresses) {
            text += &format!("{address:#x} {name}\n");
        }
        Ok(text_response(StatusCode::OK, text))
    });
    resolved.await.unwrap_or_else(profile_failed)
}

async fn profile_response(
    query: &QueryString,
    take_profile: impl FnOnce() -> io::Result<Profile> + Send + 'static,
) -> Response {
    let is_text = positive_param(query, "debug").is_some();
    let response = run_exclusively(move || {
        let profile = take_profile()?;
        Ok(if is_text {
            profile.text().into_response()
        } else {
            ([(header::CONTENT_DISPOSITION, "attachment")], profile.encode()).into_response()
        })
    });
    response.await.unwrap_or_else(profile_failed)
}

/// Runs `work` on the blocking pool while holding [`PROFILE_LOCK`].
async fn run_exclusively<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let guard = PROFILE_LOCK.lock().await;
    let task = spawn_blocking(move || {
        let _guard = guard;
        work()
    });
    task.await?
}

fn profile_failed(error: io::Error) -> Response {
    let code = match error.kind() {
        io::ErrorKind::Unsupported => StatusCode::NOT_IMPLEMENTED,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    pprof_error(code, &format!("failed to take the profile: {error}"))
}

fn positive_param(query: &QueryString, name: &str) -> Option<u64> {
    query.values(name).next()?.parse().ok().filter(|number| *number > 0)
}

/// Builds an error response. `go tool pprof` prints the message only if the `x-go-pprof` header is
/// set.
fn pprof_error(code: StatusCode, text: &str) -> Response {
    let mut response = text_response(code, format!("{text}\n"));
    response.headers_mut().insert("x-go-pprof", HeaderValue::from_static("1"));
    response
}
