//! The client for `/v2/keys`: reading, writing and watching keys and directories.

use std::num::NonZeroU64;
use std::time::Duration;

use hyper::Method;
use serde::{Deserialize, Serialize};

use crate::client::Client;
use crate::error::Error;
use crate::message::{EncodedForm, RawRequest, RawResponse};

/// The pause after a long poll that returns no event. It prevents a busy loop if a server ends
/// every poll immediately. It is short, because a watch without a start index misses any event that
/// occurs during the pause.
const POLL_PAUSE: Duration = Duration::from_millis(10);

/// The response to a key request, or a watch event. It serializes in the same way as in etcd's v2
/// client.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Response {
    /// The action, such as `get`, `set`, `compareAndSwap` or `expire`.
    pub action: String,
    /// The key or the directory after the action.
    pub node: Node,
    /// The key or the directory before the action.
    pub prev_node: Option<Node>,
    /// The store's index. For a watch event, it is the index at which the long poll started.
    #[serde(skip)]
    pub index: u64,
}

/// A key or a directory.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct Node {
    /// The full path. It is empty for the root.
    pub key: String,
    /// Whether this is a directory.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dir: bool,
    /// The value. It is empty for a directory and for a deleted key.
    pub value: String,
    /// The children of a directory, if it has any and the request included them.
    pub nodes: Option<Vec<Node>>,
    /// The index of the write that created or replaced the node.
    pub created_index: u64,
    /// The index at which the node was last modified.
    pub modified_index: u64,
    /// The expiry time, in RFC 3339 format.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expiration: Option<String>,
    /// The remaining TTL in seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl: Option<i64>,
}

/// The precondition of a compare-and-swap or compare-and-delete. The default is unconditional.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Condition {
    /// The value that the key must have. A member rejects an empty value.
    pub value: Option<Vec<u8>>,
    /// The modification index that the key must have.
    pub index: Option<NonZeroU64>,
}

impl Condition {
    fn add_to(&self, query: &mut EncodedForm) {
        if let Some(index) = self.index {
            query.add("prevIndex", index.to_string());
        }
        if let Some(value) = &self.value {
            query.add("prevValue", value);
        }
    }
}

/// Options for [`Keys::get`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct GetOptions {
    /// Lists a directory recursively.
    pub recursive: bool,
    /// Sorts a listing by key.
    pub sorted: bool,
    /// Makes the read linearizable.
    pub quorum: bool,
}

/// Options for [`Keys::set`] and [`Keys::set_directory`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct SetOptions {
    /// The key's TTL in seconds.
    pub ttl: Option<NonZeroU64>,
    /// Whether the key must exist, or must not exist.
    pub exists: Option<bool>,
    /// The precondition for the write.
    pub condition: Condition,
}

/// Options for [`Keys::delete`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct DeleteOptions {
    /// Allows deleting an empty directory.
    pub dir: bool,
    /// Allows deleting a directory with its contents.
    pub recursive: bool,
    /// The precondition for the deletion.
    pub condition: Condition,
}

/// Options for [`Keys::watch`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct WatchOptions {
    /// Also reports changes to a directory's descendants.
    pub recursive: bool,
    /// Reports the events after this index, instead of those after the first poll.
    pub after_index: Option<NonZeroU64>,
}

/// The v2 keys API of a cluster. Each call fails with [`Error::Key`] if a member rejects it.
#[derive(Clone, Copy)]
pub struct Keys<'a>(&'a Client);

impl<'a> Keys<'a> {
    /// Creates a handle that sends its requests through `client`.
    #[must_use]
    pub fn new(client: &'a Client) -> Self {
        Self(client)
    }

    /// Reads a key, or lists a directory.
    pub async fn get(self, key: &[u8], options: &GetOptions) -> Result<Response, Error> {
        let mut query = EncodedForm::default();
        query.add("quorum", options.quorum.to_string());
        query.add("recursive", options.recursive.to_string());
        query.add("sorted", options.sorted.to_string());
        self.call(RawRequest::for_key(Method::GET, key, &query)).await
    }

    /// Writes a key, and creates any missing parent directories.
    pub async fn set(
        self,
        key: &[u8],
        value: &[u8],
        options: &SetOptions,
    ) -> Result<Response, Error> {
        self.put(key, Some(value), options).await
    }

    /// Creates a directory. With `exists` set to `true`, updates the TTL of an existing one
    /// instead.
    pub async fn set_directory(self, key: &[u8], options: &SetOptions) -> Result<Response, Error> {
        self.put(key, None, options).await
    }

    /// Creates a key in a directory, with a name that sorts after those of earlier calls.
    pub async fn append(
        self,
        directory: &[u8],
        value: &[u8],
        ttl: Option<NonZeroU64>,
    ) -> Result<Response, Error> {
        let request = RawRequest::for_key(Method::POST, directory, &EncodedForm::default());
        self.call(request.with_form(body_form(Some(value), ttl))).await
    }

    /// Deletes a key or a directory.
    pub async fn delete(self, key: &[u8], options: &DeleteOptions) -> Result<Response, Error> {
        let mut query = EncodedForm::default();
        if options.dir {
            query.add("dir", "true");
        }
        options.condition.add_to(&mut query);
        if options.recursive {
            query.add("recursive", "true");
        }
        self.call(RawRequest::for_key(Method::DELETE, key, &query)).await
    }

    /// Creates a watcher for `key`. It sends no request until [`Watcher::event`] is called.
    #[must_use]
    pub fn watch(self, key: &[u8], options: &WatchOptions) -> Watcher<'a> {
        Watcher { client: self.0, key: key.to_vec(), options: options.clone() }
    }

    /// Writes a key, or a directory if there is no value.
    async fn put(
        self,
        key: &[u8],
        value: Option<&[u8]>,
        options: &SetOptions,
    ) -> Result<Response, Error> {
        let mut query = EncodedForm::default();
        if value.is_none() {
            query.add("dir", "true");
        }
        if let Some(exists) = options.exists {
            query.add("prevExist", exists.to_string());
        }
        options.condition.add_to(&mut query);
        let request = RawRequest::for_key(Method::PUT, key, &query);
        self.call(request.with_form(body_form(value, options.ttl))).await
    }

    async fn call(self, request: RawRequest) -> Result<Response, Error> {
        parse_response(&self.0.send(&request).await?)
    }
}

/// Receives the events for a key, with one long poll per event.
pub struct Watcher<'a> {
    client: &'a Client,
    key: Vec<u8>,
    options: WatchOptions,
}

impl Watcher<'_> {
    /// Waits for the next event. Once the first event has been received, no later event is lost,
    /// even between calls or if a call is canceled.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Key`] with code 401 if the next event has already been dropped from the
    /// history.
    pub async fn event(&mut self) -> Result<Response, Error> {
        let wait_index = self.options.after_index.map_or(0, |index| index.get().saturating_add(1));
        let mut query = EncodedForm::default();
        query.add("recursive", self.options.recursive.to_string());
        query.add("wait", "true");
        query.add("waitIndex", wait_index.to_string());
        let request = RawRequest {
            is_long_poll: true,
            ..RawRequest::for_key(Method::GET, &self.key, &query)
        };
        loop {
            let response = self.client.send(&request).await?;
            // A member ends a poll with an empty body after five minutes, or when it shuts down.
            // Poll again in that case.
            if response.status != 200 || !response.body.is_empty() {
                let event = parse_response(&response)?;
                self.options.after_index = NonZeroU64::new(event.node.modified_index);
                return Ok(event);
            }
            tokio::time::sleep(POLL_PAUSE).await;
        }
    }
}

fn body_form(value: Option<&[u8]>, ttl: Option<NonZeroU64>) -> EncodedForm {
    let mut form = EncodedForm::default();
    if let Some(ttl) = ttl {
        form.add("ttl", ttl.to_string());
    }
    if let Some(value) = value {
        form.add("value", value);
    }
    form
}

fn parse_response(response: &RawResponse) -> Result<Response, Error> {
    if !matches!(response.status, 200 | 201) {
        return Err(Error::Key(response.json()?));
    }
    Ok(Response { index: response.index, ..response.json::<Response>()? })
}
