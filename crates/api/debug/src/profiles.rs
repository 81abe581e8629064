//! The pages below `/debug/pprof/`, which `go tool pprof` reads.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::{Path, RawQuery, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::any;
use metrics::Page;
use port::{Query, failure};
use profile::{
    Allocations, CpuRecording, Profile, WaitRecording, Waits, functions, heap_profile,
    thread_names, thread_stacks,
};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

/// The length of a CPU profile if the request has no valid one, as in Go.
const SECONDS_DEFAULT: u64 = 30;

/// The same for a profile of waits. Go answers at once, so tools do not wait long for it.
const WAIT_SECONDS_DEFAULT: u64 = 1;

/// The most addresses in a request for names. The answer then has a few megabytes.
const ADDRESSES_MAX: usize = 1 << 14;

const TOP: &str = "/debug/pprof/";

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

/// Profiles are written one after the other, because each needs the program's debug information
/// in memory.
static WRITING: Mutex<()> = Mutex::const_new(());

/// The pages with the profiles of this process. One shows `command_line`, which must not contain
/// passwords.
pub fn profile_pages(command_line: &[String]) -> Router {
    Router::new()
        .route("/debug/pprof", any(async || Redirect::temporary(TOP)))
        .route(TOP, any(async || Html(INDEX)))
        .route("/debug/pprof/symbol", any(symbol))
        .route("/debug/pprof/{name}", any(named))
        .with_state(Arc::<str>::from(command_line.join("\0")))
}

/// Adds the metrics of the allocator, if the program has one that counts.
pub fn show_allocations(page: &mut Page) {
    let Some(totals) = profile::heap_totals() else { return };
    page.add("go_memstats_alloc_bytes", &[], totals.live_bytes);
    page.add("go_memstats_alloc_bytes_total", &[], totals.allocated_bytes);
    page.add("go_memstats_buck_hash_sys_bytes", &[], profile::heap_profile_bytes());
    page.add("go_memstats_frees_total", &[], totals.frees);
    page.add("go_memstats_heap_alloc_bytes", &[], totals.live_bytes);
    page.add("go_memstats_heap_objects", &[], totals.live_objects);
    page.add("go_memstats_mallocs_total", &[], totals.allocations);
}

async fn named(
    State(command_line): State<Arc<str>>,
    Path(name): Path<String>,
    RawQuery(query): RawQuery,
) -> Response {
    let query = Query(query.unwrap_or_default());
    match name.as_str() {
        "allocs" | "goroutine" | "heap" | "threadcreate" if query.has("seconds") => refusal(
            StatusCode::BAD_REQUEST,
            "\"seconds\" is not supported for this profile: compare two profiles with -base",
        ),
        "allocs" => write(&query, || heap(Allocations::All)).await,
        "heap" => write(&query, || heap(Allocations::Live)).await,
        "cmdline" => failure(StatusCode::OK, command_line.to_string()),
        "profile" => cpu(&query).await,
        "goroutine" => write(&query, thread_stacks).await,
        "threadcreate" => write(&query, thread_names).await,
        "block" => waits(&query, Waits::All).await.unwrap_or_else(failed),
        "mutex" => waits(&query, Waits::Locks).await.unwrap_or_else(failed),
        "trace" => refusal(
            StatusCode::NOT_IMPLEMENTED,
            "etcdd has no Go scheduler to trace: use profile, block or distributed tracing",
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
    write(query, || Ok(profile)).await
}

async fn waits(query: &Query, shown: Waits) -> io::Result<Response> {
    let length = Duration::from_secs(positive(query, "seconds").unwrap_or(WAIT_SECONDS_DEFAULT));
    let (mut recording, began) = (WaitRecording::start()?, Instant::now());
    while began.elapsed() < length {
        sleep(WaitRecording::INTERVAL).await;
        recording = in_turn(move || recording.collect().map(|()| recording)).await?;
    }
    Ok(write(query, move || Ok(recording.finish(shown))).await)
}

fn heap(shown: Allocations) -> io::Result<Profile> {
    let text = "this program has no heap profiles: its allocator is not a ProfiledAllocator";
    heap_profile(shown).ok_or_else(|| io::Error::new(io::ErrorKind::Unsupported, text))
}

/// Names the functions at the addresses in the query or the body. Skips other words, as Go does.
async fn symbol(RawQuery(query): RawQuery, body: String) -> Response {
    let list = if body.is_empty() { query.unwrap_or_default() } else { body };
    let addresses = list.trim().split('+').filter_map(|word| match word.strip_prefix("0x") {
        Some(digits) => usize::from_str_radix(digits, 16).ok(),
        None => word.parse().ok(),
    });
    let addresses: Vec<usize> = addresses.take(ADDRESSES_MAX + 1).collect();
    if addresses.len() > ADDRESSES_MAX {
        let text = format!("a request can have at most {ADDRESSES_MAX} addresses");
        return refusal(StatusCode::BAD_REQUEST, &text);
    }
    let named = in_turn(move || {
        // pprof only checks that the number is not 0.
        let mut text = "num_symbols: 1\n".to_owned();
        for (address, name) in functions(&addresses) {
            text += &format!("{address:#x} {name}\n");
        }
        Ok(failure(StatusCode::OK, text))
    });
    named.await.unwrap_or_else(failed)
}

async fn write(
    query: &Query,
    take: impl FnOnce() -> io::Result<Profile> + Send + 'static,
) -> Response {
    let is_text = positive(query, "debug").is_some();
    let written = in_turn(move || {
        let profile = take()?;
        Ok(if is_text {
            profile.text().into_response()
        } else {
            ([(header::CONTENT_DISPOSITION, "attachment")], profile.encode()).into_response()
        })
    });
    written.await.unwrap_or_else(failed)
}

/// Does blocking work while holding [`WRITING`].
async fn in_turn<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let turn = WRITING.lock().await;
    let done = spawn_blocking(move || {
        let _turn = turn;
        work()
    });
    done.await?
}

fn failed(error: io::Error) -> Response {
    let code = match error.kind() {
        io::ErrorKind::Unsupported => StatusCode::NOT_IMPLEMENTED,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    refusal(code, &format!("failed to take the profile: {error}"))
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
