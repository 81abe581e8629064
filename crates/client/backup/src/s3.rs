//! The operations of S3 that a store needs. Large objects are transferred in pieces.

mod request;

use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use bytes::Bytes;
use http::{Method, Response, StatusCode, header};

use self::request::{Endpoint, Request, texts};
use crate::error::Error;
use crate::pending::PendingFile;

/// The bytes in one request, and therefore in memory. S3 requires at least 5 MiB.
const PIECE_BYTES: u64 = 8 << 20;
/// S3's limit for one upload. Objects above 78 GiB need larger pieces.
const PIECES_MAX: u64 = 10_000;
/// Ends a listing that a faulty server continues for ever. A page has 1,000 names, so this allows
/// a backup every minute for nine years.
const PAGES_MAX: usize = 10_000;

/// How to reach an S3 server. No other server is contacted, and redirects are not followed.
#[derive(Clone)]
pub struct S3Options {
    /// The URL of the server, without a path.
    pub endpoint: String,
    /// The region for which requests are signed.
    pub region: String,
    /// The ID of the access key.
    pub key_id: String,
    /// The secret of the access key.
    pub secret: String,
    /// The token of temporary credentials.
    pub session_token: Option<String>,
    /// A PEM file with the authorities to trust in place of the system's.
    pub trusted: Option<PathBuf>,
}

/// The objects below one prefix of a bucket.
pub(crate) struct Bucket {
    endpoint: Endpoint,
    bucket: String,
    /// Empty, or ends with a slash.
    prefix: String,
}

impl Bucket {
    pub(crate) fn new(location: &str, options: S3Options) -> Result<Self, Error> {
        let segments: Vec<_> = location.trim_end_matches('/').split('/').collect();
        // Servers disagree about the meaning of these segments.
        if segments.iter().any(|segment| matches!(*segment, "" | "." | "..")) {
            return Err(Error(format!("{location:?} does not have the form bucket/prefix")));
        }
        let prefix = segments[1..].iter().flat_map(|segment| [segment, "/"]).collect();
        Ok(Self { endpoint: Endpoint::new(options)?, bucket: segments[0].to_owned(), prefix })
    }

    pub(crate) fn describe(&self, name: &str) -> String {
        format!("{:?}", format!("s3:/{}", self.path(name)))
    }

    pub(crate) async fn list(&self) -> Result<Vec<String>, Error> {
        let failed = |why| self.failure("list", "", why);
        let mut request = Request::new(Method::GET, format!("/{}", self.bucket))
            .query("list-type", "2")
            .query("delimiter", "/")
            .query("prefix", &self.prefix);
        let mut names = Vec::new();
        for _ in 0..PAGES_MAX {
            let page = self.send("list", "", &request).await?.into_body();
            let [keys, truncated, token] =
                texts(&page, "ListBucket", ["Key", "IsTruncated", "NextContinuationToken"])
                    .map_err(failed)?;
            names
                .extend(keys.iter().filter_map(|key| Some(key.strip_prefix(&self.prefix)?.into())));
            if truncated != ["true"] {
                return Ok(names);
            }
            let Some(token) = token.first() else { break };
            request = request.query("continuation-token", token);
        }
        Err(failed("the server does not complete the listing".to_owned()))
    }

    pub(crate) async fn get(&self, name: &str) -> Result<Bytes, Error> {
        Ok(self.send("read", name, &self.request(Method::GET, name)).await?.into_body())
    }

    /// Writes a small object. Fails if it exists.
    pub(crate) async fn create(&self, name: &str, body: Bytes) -> Result<(), Error> {
        let request = self.request(Method::PUT, name).header("if-none-match", "*".to_owned());
        let Err(failure) = self.endpoint.send(&request.body(body.clone())).await else {
            return Ok(());
        };
        // The object also exists if the answer to the first attempt was lost.
        if failure.status == Some(StatusCode::PRECONDITION_FAILED) && self.get(name).await? == body
        {
            return Ok(());
        }
        Err(self.failure("create", name, failure.why))
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<(), Error> {
        self.send("remove", name, &self.request(Method::DELETE, name)).await.map(drop)
    }

    /// Appends an object to a file, up to the `length` that it should have.
    pub(crate) async fn download(
        &self,
        name: &str,
        file: &PendingFile,
        length: u64,
    ) -> Result<(), Error> {
        for start in (0..length).step_by(PIECE_BYTES as usize) {
            let range = format!("bytes={start}-{}", start + PIECE_BYTES - 1);
            let request = self.request(Method::GET, name).header("range", range);
            let piece = self.send("read", name, &request).await?.into_body();
            file.append(&piece)?;
            if piece.len() as u64 != PIECE_BYTES {
                break;
            }
        }
        Ok(())
    }

    pub(crate) async fn upload(
        &self,
        name: &str,
        file: &PendingFile,
        length: u64,
    ) -> Result<(), Error> {
        if length <= PIECE_BYTES {
            let request = self.request(Method::PUT, name).body(read(file, 0, length)?);
            return self.send("write", name, &request).await.map(drop);
        }
        let begin = self.request(Method::POST, name).query("uploads", "");
        let answer = self.send("write", name, &begin).await?.into_body();
        let id = texts(&answer, "InitiateMultipartUpload", ["UploadId"])
            .and_then(|[mut ids]| ids.pop().ok_or_else(|| "the answer has no UploadId".to_owned()))
            .map_err(|why| self.failure("write", name, why))?;
        let Err(error) = self.upload_pieces(name, &id, file, length).await else { return Ok(()) };
        let abort = self.request(Method::DELETE, name).query("uploadId", &id);
        Err(match self.send("abort the upload of", name, &abort).await {
            Ok(_) => error,
            Err(also) => Error(format!("{error}; {also}")),
        })
    }

    async fn upload_pieces(
        &self,
        name: &str,
        id: &str,
        file: &PendingFile,
        length: u64,
    ) -> Result<(), Error> {
        let failed = |why| self.failure("write", name, why);
        let request = |method| self.request(method, name).query("uploadId", id);
        let size = PIECE_BYTES.max(length.div_ceil(PIECES_MAX));
        let mut list = String::new();
        for (number, start) in (1..).zip((0..length).step_by(size as usize)) {
            let piece = read(file, start, size.min(length - start))?;
            let put = request(Method::PUT).query("partNumber", &format!("{number}")).body(piece);
            let answer = self.send("write", name, &put).await?;
            let tag = answer.headers().get(header::ETAG).and_then(|tag| tag.to_str().ok());
            let tag = tag.ok_or_else(|| failed("the answer has no ETag".to_owned()))?;
            let tag = tag.replace('&', "&amp;").replace('<', "&lt;");
            list += &format!("<Part><PartNumber>{number}</PartNumber><ETag>{tag}</ETag></Part>");
        }
        let list = format!("<CompleteMultipartUpload>{list}</CompleteMultipartUpload>");
        let answer = self.send("write", name, &request(Method::POST).body(list.into())).await?;
        // S3 sends the status 200 before it joins the pieces. Only the body reports a failure.
        texts(answer.body(), "CompleteMultipartUpload", []).map(drop).map_err(failed)
    }

    fn path(&self, name: &str) -> String {
        format!("/{}/{}{name}", self.bucket, self.prefix)
    }

    fn request(&self, method: Method, name: &str) -> Request {
        Request::new(method, self.path(name))
    }

    async fn send(
        &self,
        verb: &str,
        name: &str,
        request: &Request,
    ) -> Result<Response<Bytes>, Error> {
        self.endpoint.send(request).await.map_err(|failure| self.failure(verb, name, failure.why))
    }

    fn failure(&self, verb: &str, name: &str, why: String) -> Error {
        Error(format!("could not {verb} {} ({why})", self.describe(name)))
    }
}

fn read(file: &PendingFile, start: u64, length: u64) -> Result<Bytes, Error> {
    let mut piece = vec![0; length as usize];
    file.file().read_exact_at(&mut piece, start).map_err(Error::file("read", file.path()))?;
    Ok(piece.into())
}
