//! Reads and writes the objects under one prefix of an object storage bucket. Large objects are
//! transferred in chunks.
//!
//! The `object_store` crate implements the protocols, finds credentials and retries requests.
//! `providers.rs` configures it, and `transport.rs` sends its HTTP requests.

mod providers;
mod transport;

use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use http::StatusCode;
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::{CredentialProvider, MultipartUpload, ObjectStore, ObjectStoreExt, PutMode};

pub use self::providers::BucketOptions;
use self::transport::HttpFailure;
use crate::error::Error;
use crate::pending::PendingFile;

/// The size of one chunk, which is held in memory. S3 requires at least 5 MiB.
const CHUNK_BYTES: u64 = 8 << 20;
/// S3's limit on the chunks in a multipart upload. Objects above 78 GiB use larger chunks.
const CHUNKS_MAX: u64 = 10_000;
/// The page limit for a listing, in case a faulty server never ends it. At 1,000 names per page,
/// this allows a backup every minute for nine years.
const LIST_PAGES_MAX: usize = 10_000;

/// A client for the objects under one prefix of a bucket. Object names are relative to the prefix.
pub(crate) struct Bucket {
    client: ObjectStoreClient,
    /// The URL of the prefix, with a trailing slash.
    url: String,
    prefix: Path,
}

/// An object or a directory in a listing.
pub(crate) struct ListedObject {
    pub(crate) name: String,
    /// The object's size, if known.
    pub(crate) bytes: Option<u64>,
}

/// The `object_store` client for one bucket, independent of the cloud provider.
struct ObjectStoreClient {
    objects: Arc<dyn ObjectStore>,
    lister: Arc<dyn PaginatedListStore>,
    /// Fetches credentials, unless valid ones are cached.
    authenticate: Box<dyn Fn() -> BoxFuture<'static, object_store::Result<()>> + Send + Sync>,
    /// The environment variables to suggest if no credentials are found.
    credential_hint: &'static str,
}

impl ObjectStoreClient {
    fn new<C: 'static>(
        credentials: Arc<dyn CredentialProvider<Credential = C>>,
        client: impl ObjectStore + PaginatedListStore,
        credential_hint: &'static str,
    ) -> Self {
        let client = Arc::new(client);
        let authenticate = Box::new(move || {
            let credentials = credentials.clone();
            async move { credentials.get_credential().map_ok(drop).await }.boxed()
        });
        Self { objects: client.clone(), lister: client, authenticate, credential_hint }
    }
}

impl Bucket {
    pub(crate) fn new(
        scheme: &str,
        location: &str,
        options: &BucketOptions,
    ) -> Result<Self, Error> {
        let location = location.trim_end_matches('/');
        let invalid = || Error::new(format!("{location:?} does not have the form bucket/prefix"));
        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
        // Reject empty and dot segments, because servers interpret them differently.
        if location.split('/').any(|segment| matches!(segment, "" | "." | ".."))
            || !bucket.chars().all(|it| it.is_ascii_alphanumeric() || "-._:".contains(it))
        {
            return Err(invalid());
        }
        Ok(Self {
            prefix: Path::parse(prefix).map_err(|_| invalid())?,
            client: providers::create_client(scheme, bucket, options)?,
            url: format!("{scheme}://{location}/"),
        })
    }

    /// Returns the quoted URL of an object, for use in messages.
    pub(crate) fn describe(&self, name: &str) -> String {
        format!("{:?}", format!("{}{name}", self.url))
    }

    /// Lists the objects and directories whose names start with `name_prefix`. Every command begins
    /// with a listing, so this is also where missing credentials are reported. Credentials come
    /// from environment variables, or from a cloud IAM role.
    pub(crate) async fn list(&self, name_prefix: &str) -> Result<Vec<ListedObject>, Error> {
        (self.client.authenticate)().await.map_err(|error| {
            let url = self.describe("");
            let hint = self.client.credential_hint;
            Error::new(format!(
                "{url} needs {hint}, or a role; found none ({})",
                error_message(&error)
            ))
        })?;
        let prefix = (!self.prefix.as_ref().is_empty()).then(|| format!("{}/", self.prefix));
        // Filter on the server, because `object_store` rejects a whole page if an unrelated object
        // in it has an unusual name.
        let list_prefix = format!("{}{name_prefix}", prefix.as_deref().unwrap_or(""));
        let mut listed = Vec::new();
        let mut page_token = None;
        for _ in 0..LIST_PAGES_MAX {
            let delimiter = Some("/".into());
            let options = PaginatedListOptions { delimiter, page_token, ..Default::default() };
            let page = self.client.lister.list_paginated(Some(&list_prefix), options).await;
            let page = page.map_err(self.wrap_error("list", ""))?;
            let objects = page.result.objects.iter().map(|it| (&it.location, Some(it.size)));
            let directories = page.result.common_prefixes.iter().map(|path| (path, None));
            listed.extend(objects.chain(directories).filter_map(|(path, bytes)| {
                let name = path.as_ref().strip_prefix(prefix.as_deref().unwrap_or(""))?;
                Some(ListedObject { name: name.to_owned(), bytes })
            }));
            page_token = page.page_token.filter(|token| !token.is_empty());
            if page_token.is_none() {
                return Ok(listed);
            }
        }
        // The listing still has more pages after `LIST_PAGES_MAX`.
        Err(Error::new(format!(
            "the server does not complete the listing of {}",
            self.describe("")
        )))
    }

    pub(crate) async fn get(&self, name: &str) -> Result<Bytes, Error> {
        let path = self.path(name);
        let read = self.client.objects.get(&path).and_then(|object| object.bytes());
        read.await.map_err(self.wrap_error("read", name))
    }

    pub(crate) async fn exists(&self, name: &str) -> Result<bool, Error> {
        match self.client.objects.head(&self.path(name)).await {
            Err(error) if is_not_found(&error) => Ok(false),
            result => result.map(|_| true).map_err(self.wrap_error("find", name)),
        }
    }

    /// Writes a small object. Fails if it exists, provided that the server supports conditional
    /// writes.
    pub(crate) async fn create(&self, name: &str, body: Bytes) -> Result<(), Error> {
        let result = match self.put(name, body.clone(), PutMode::Create).await {
            Err(error) if is_conditional_put_unsupported(&error) => {
                self.put(name, body, PutMode::Overwrite).await
            }
            // If the response to an earlier attempt was lost, the retry finds the object that this
            // call has written. Identical content therefore counts as success.
            Err(error) if is_already_exists(&error) && self.get(name).await? == body => Ok(()),
            result => result,
        };
        result.map_err(self.wrap_error("create", name))
    }

    /// Deletes an object. Succeeds if it does not exist.
    pub(crate) async fn delete(&self, name: &str) -> Result<(), Error> {
        let path = self.path(name);
        let result = match self.client.objects.delete(&path).await {
            // A server also responds with 404 if it lacks the endpoint, such as Azure's for batch
            // requests. Check that the object is really absent.
            Err(error) if is_not_found(&error) && !self.exists(name).await? => Ok(()),
            result => result,
        };
        result.map_err(self.wrap_error("remove", name))
    }

    /// Appends an object to `file`. `length` is the expected size, which bounds the download.
    pub(crate) async fn download(
        &self,
        name: &str,
        file: &PendingFile,
        length: u64,
    ) -> Result<(), Error> {
        // A server may respond with 200 to a range that covers the whole object (RFC 9110), and
        // `object_store` rejects that response.
        if length <= CHUNK_BYTES {
            return file.append(&self.get(name).await?);
        }
        let path = self.path(name);
        for start in (0..length).step_by(CHUNK_BYTES as usize) {
            let chunk = match self.client.objects.get_range(&path, start..start + CHUNK_BYTES).await
            {
                // The object is too short, which the caller reports as damage.
                Err(error) if http_status(&error) == Some(StatusCode::RANGE_NOT_SATISFIABLE) => {
                    break;
                }
                chunk => chunk.map_err(self.wrap_error("read", name))?,
            };
            file.append(&chunk)?;
            if chunk.len() as u64 != CHUNK_BYTES {
                break;
            }
        }
        Ok(())
    }

    /// Uploads the first `length` bytes of `file`, overwriting any existing object. More than one
    /// chunk is sent as a multipart upload, which is aborted if it fails.
    pub(crate) async fn upload(
        &self,
        name: &str,
        file: &PendingFile,
        length: u64,
    ) -> Result<(), Error> {
        if length <= CHUNK_BYTES {
            let result = self.put(name, read_chunk(file, 0, length)?, PutMode::Overwrite).await;
            return result.map_err(self.wrap_error("write", name));
        }
        let upload = self.client.objects.put_multipart(&self.path(name)).await;
        let mut upload = upload.map_err(self.wrap_error("write", name))?;
        let Err(error) = self.upload_chunks(name, &mut *upload, file, length).await else {
            return Ok(());
        };
        Err(match upload.abort().await.map_err(self.wrap_error("abort the upload of", name)) {
            Ok(()) => error,
            Err(abort_error) => error.with_cleanup_error(&abort_error),
        })
    }

    async fn upload_chunks(
        &self,
        name: &str,
        upload: &mut dyn MultipartUpload,
        file: &PendingFile,
        length: u64,
    ) -> Result<(), Error> {
        let chunk_bytes = CHUNK_BYTES.max(length.div_ceil(CHUNKS_MAX));
        for start in (0..length).step_by(chunk_bytes as usize) {
            let chunk = read_chunk(file, start, chunk_bytes.min(length - start))?;
            upload.put_part(chunk.into()).await.map_err(self.wrap_error("write", name))?;
        }
        let Err(error) = upload.complete().await else { return Ok(()) };
        // If the response to a successful attempt was lost, the retry finds no upload. Check
        // whether the object exists.
        if http_status(&error) == Some(StatusCode::NOT_FOUND)
            && self
                .client
                .objects
                .head(&self.path(name))
                .await
                .is_ok_and(|object| object.size == length)
        {
            return Ok(());
        }
        Err(self.wrap_error("write", name)(error))
    }

    async fn put(&self, name: &str, body: Bytes, mode: PutMode) -> object_store::Result<()> {
        self.client.objects.put_opts(&self.path(name), body.into(), mode.into()).await.map(drop)
    }

    fn path(&self, name: &str) -> Path {
        name.split('/').fold(self.prefix.clone(), Path::join)
    }

    fn wrap_error(&self, verb: &str, name: &str) -> impl Fn(object_store::Error) -> Error {
        let context = format!("could not {verb} {}", self.describe(name));
        move |error| {
            let mut message = error_message(&error);
            if is_checksum_unsupported(&message) {
                message += "; set AWS_REQUEST_CHECKSUM_CALCULATION=when_required";
            }
            Error::bucket(&context, &message)
        }
    }
}

fn read_chunk(file: &PendingFile, start: u64, length: u64) -> Result<Bytes, Error> {
    let mut chunk = vec![0; length as usize];
    file.file().read_exact_at(&mut chunk, start).map_err(Error::file("read", file.path()))?;
    Ok(chunk.into())
}

fn http_status(error: &object_store::Error) -> Option<StatusCode> {
    HttpFailure::find_in(error)?.status
}

fn error_message(error: &object_store::Error) -> String {
    HttpFailure::find_in(error).map_or_else(|| tls::innermost(error), HttpFailure::to_string)
}

/// Returns whether the server does not implement S3's checksum headers. Servers have no common code
/// for that, so it is recognized by the message.
fn is_checksum_unsupported(message: &str) -> bool {
    let message = message.to_lowercase();
    message.contains("checksum")
        && ["unsupported", "not supported", "not implemented"].iter().any(|it| message.contains(it))
}

fn is_not_found(error: &object_store::Error) -> bool {
    matches!(error, object_store::Error::NotFound { .. })
        || http_status(error) == Some(StatusCode::NOT_FOUND)
}

/// Returns whether a conditional write failed because the object exists. Besides 412, Azure
/// responds with 409, and some servers with 304.
fn is_already_exists(error: &object_store::Error) -> bool {
    matches!(
        http_status(error),
        Some(StatusCode::PRECONDITION_FAILED | StatusCode::CONFLICT | StatusCode::NOT_MODIFIED)
    )
}

/// Returns whether the server does not implement conditional writes. Some servers send the
/// `NotImplemented` code with status 400.
fn is_conditional_put_unsupported(error: &object_store::Error) -> bool {
    http_status(error) == Some(StatusCode::NOT_IMPLEMENTED)
        || HttpFailure::find_in(error).is_some_and(|failure| failure.code == "NotImplemented")
}
