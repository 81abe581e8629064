//! A minimal client for the Kubernetes API server. The Helm chart's upgrade hooks use it from
//! inside a pod.

use std::env;
use std::error::Error;
use std::path::Path;
use std::time::Duration;

use http::{Method, Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tls::Connector;
use tls::http1::Connection;
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

use crate::call::CommandCall;
use crate::failure::{CliFailure, ExitKind};

/// Where Kubernetes mounts a pod's service account.
const SERVICE_ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The maximum response size. Kubernetes does not store larger objects.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// The request timeout. Kubernetes retries the hook's job after a failure.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Accesses the objects in this pod's namespace. A request returns `None` if the object is missing
/// or a precondition fails.
pub(super) struct KubernetesApi<'a> {
    call: &'a CommandCall,
    namespace: String,
    /// A separate runtime. Using the runtime of `call` would also load etcdd's TLS files, which do
    /// not exist before the chart is installed.
    runtime: Runtime,
}

impl<'a> KubernetesApi<'a> {
    pub(super) fn in_pod(call: &'a CommandCall) -> Result<Self, CliFailure> {
        if call.flags.string("statefulset").is_empty() || call.flags.strings("members").is_empty() {
            return Err(CliFailure::bad_arguments(
                "this command needs --statefulset and --members",
            ));
        }
        Ok(Self {
            call,
            namespace: pki::read(&Path::new(SERVICE_ACCOUNT_DIR).join("namespace"))?
                .trim()
                .to_owned(),
            runtime: Builder::new_current_thread().enable_all().build()?,
        })
    }

    pub(super) fn statefulset(
        &self,
        method: Method,
        body: Option<Value>,
    ) -> Result<Option<Value>, CliFailure> {
        let namespace = &self.namespace;
        let name = self.call.flags.string("statefulset");
        self.request(
            method,
            &format!("/apis/apps/v1/namespaces/{namespace}/statefulsets/{name}"),
            body,
        )
    }

    pub(super) fn pod(
        &self,
        method: Method,
        name: &str,
        body: Option<Value>,
    ) -> Result<Option<Value>, CliFailure> {
        self.request(method, &format!("/api/v1/namespaces/{}/pods/{name}", self.namespace), body)
    }

    pub(super) fn service(
        &self,
        method: Method,
        name: &str,
        body: Option<Value>,
    ) -> Result<Option<Value>, CliFailure> {
        let path = format!("/api/v1/namespaces/{}/services/{name}", self.namespace);
        self.request(method, &path, body)
    }

    pub(super) fn job(&self, name: &str) -> Result<Option<Value>, CliFailure> {
        let path = format!("/apis/batch/v1/namespaces/{}/jobs/{name}", self.namespace);
        self.request(Method::GET, &path, None)
    }

    fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<Option<Value>, CliFailure> {
        let result =
            self.runtime.block_on(async { timeout(TIMEOUT, send(method, path, body)).await? });
        result.map_err(|error| {
            CliFailure::new(
                ExitKind::Error,
                format!("{path}: {error}; to do without this API, set hook.guardQuorum=false"),
            )
        })
    }
}

async fn send(
    method: Method,
    path: &str,
    body: Option<Value>,
) -> Result<Option<Value>, Box<dyn Error + Send + Sync>> {
    let host = env::var("KUBERNETES_SERVICE_HOST")?;
    let port = env::var("KUBERNETES_SERVICE_PORT")?.parse()?;
    let account = Path::new(SERVICE_ACCOUNT_DIR);
    let content_type =
        if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(header::HOST, "kubernetes.default.svc")
        .header(
            header::AUTHORIZATION,
            format!("Bearer {}", pki::read(&account.join("token"))?.trim()),
        )
        .header(header::CONTENT_TYPE, content_type)
        .body(body.map(|body| body.to_string()).unwrap_or_default())?;
    let settings =
        tls::Settings { trusted: Some(account.join("ca.crt")), ..tls::Settings::default() };
    let stream = Connector::new(&settings, &[b"http/1.1"]).connect(&host, port).await?;
    let response =
        Connection::over(TokioIo::new(stream)).await?.exchange(request, RESPONSE_BYTES_MAX).await?;
    match response.status() {
        StatusCode::NOT_FOUND | StatusCode::CONFLICT => Ok(None),
        status if status.is_success() => Ok(Some(serde_json::from_slice(response.body())?)),
        status => {
            Err(format!("{status}: {}", String::from_utf8_lossy(response.body()).trim()).into())
        }
    }
}
