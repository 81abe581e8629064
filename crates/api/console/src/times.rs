//! The console's `times` API call, which looks up when revisions were written.

use client::Client;
use port::offload_if_large;
use recovery::times::{RevisionTimes, TimeMap};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::json::ConsoleError;

#[derive(Deserialize)]
pub(crate) struct TimesRequest {
    revisions: Vec<String>,
}

/// Maps each revision whose time is known to its Unix time.
pub(crate) async fn times(client: &Client, request: TimesRequest) -> Result<Value, ConsoleError> {
    let encoded = client.revision_times().await?.unwrap_or_default().time_map;
    let bytes = encoded.len();
    let decode = move || Ok(RevisionTimes::new(&TimeMap::decode(&encoded)));
    let times = offload_if_large(bytes, decode).await?;
    let known_times = request.revisions.into_iter().filter_map(|revision| {
        let unix_time = times.second_of(revision.parse().ok()?)?;
        Some((revision, unix_time.into()))
    });
    Ok(json!({"seconds": Map::from_iter(known_times)}))
}
