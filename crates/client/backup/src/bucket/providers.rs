//! Configures the client for S3, Google Cloud Storage or Azure Blob Storage from environment
//! variables.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderValue, Uri};
use hyper_util::client::proxy::matcher::Matcher;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};
use object_store::{BackoffConfig, ClientOptions, RetryConfig};
use tls::Connector;

use super::ObjectStoreClient;
use super::transport::{BucketTransport, CONNECT_TIMEOUT};
use crate::error::Error;

/// The retry policy. The randomized backoff delays add up to at least 4 seconds, and usually to
/// about 40. A retried request is not signed again, so the retries must end before its credentials
/// expire.
const RETRIES: RetryConfig = RetryConfig {
    backoff: BackoffConfig {
        init_backoff: Duration::from_millis(250),
        max_backoff: Duration::from_secs(5),
        base: 3.0,
    },
    max_retries: 16,
    retry_timeout: Duration::from_secs(3 * 60),
};

/// The settings for accessing a bucket, keyed by the names of the environment variables in
/// `docs/reference/backup-storage.md`.
#[derive(Clone, Default)]
pub struct BucketOptions {
    variables: BTreeMap<String, String>,
}

impl BucketOptions {
    /// Reads the settings from this process's environment.
    pub fn from_env() -> Self {
        let mut options = Self::default();
        for (name, value) in std::env::vars_os() {
            if let (Some(name), Some(value)) = (name.to_str(), value.to_str()) {
                options.set(name, value);
            }
        }
        options
    }

    /// Sets a variable. An empty value is ignored.
    pub fn set(&mut self, name: &str, value: &str) {
        if !value.is_empty() {
            self.variables.insert(name.to_owned(), value.to_owned());
        }
    }

    /// Returns the value of the first of these variables that is set. Fails if the value is not
    /// printable ASCII, because `object_store` panics on a value that is invalid in an HTTP
    /// request.
    fn first_header_safe(&self, names: &[&str]) -> Result<Option<&str>, Error> {
        match names.iter().find_map(|name| self.variables.get_key_value(*name)) {
            Some((name, value)) if !is_printable_ascii(value) => {
                Err(Error::new(format!("{name} contains a character that is not printable ASCII")))
            }
            found => Ok(found.map(|(_, value)| value.as_str())),
        }
    }

    /// Like [`first_header_safe`](Self::first_header_safe), but also requires an HTTP or HTTPS URL,
    /// and removes its trailing slashes.
    fn url(&self, names: &[&str]) -> Result<Option<&str>, Error> {
        let text = self.first_header_safe(names)?.map(|text| text.trim_end_matches('/'));
        if text.is_some_and(|text| parse_url(text).is_none()) {
            return Err(Error::new(format!(
                "{} must be a URL with http or https",
                names.join(" or ")
            )));
        }
        Ok(text)
    }

    /// Returns a variable without validating it. This is for values that are not sent in a request,
    /// such as file names.
    fn unchecked(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str)
    }

    fn is_true(&self, name: &str) -> Result<bool, Error> {
        let value = self.unchecked(name).map_or(Ok(false), go::parse_bool);
        value.map_err(|_| Error::new(format!("{name} must be true or false")))
    }

    /// Builds the HTTP transport. Only HTTPS requests use the proxy, so requests to metadata
    /// services, which use plain HTTP, never do.
    ///
    /// A proxy URL that is not HTTP or HTTPS is an error, unless `NO_PROXY` exempts `bucket_url`.
    fn transport(
        &self,
        ca_file: Option<&str>,
        bucket_url: Option<&str>,
    ) -> Result<BucketTransport, Error> {
        let mut proxy =
            self.first_header_safe(&["HTTPS_PROXY", "https_proxy"])?.unwrap_or_default();
        let no_proxy = self.unchecked("NO_PROXY").or(self.unchecked("no_proxy")).unwrap_or("");
        let matcher = |proxy, no_proxy| Matcher::builder().https(proxy).no(no_proxy).build_lossy();
        // `Matcher` silently ignores a proxy that it cannot parse, so check for that.
        let parsed = matcher(proxy, "").intercept(&Uri::from_static("https://any"));
        let is_http = parsed.is_some_and(|it| parse_url(&it.uri().to_string()).is_some());
        if !proxy.is_empty() && !is_http {
            let is_direct = |url: Uri| matcher("http://any", no_proxy).intercept(&url).is_none();
            if !bucket_url.and_then(parse_url).is_some_and(is_direct) {
                let form = "http[s]://[user:password@]host[:port]";
                return Err(Error::new(format!("HTTPS_PROXY must have the form {form}")));
            }
            proxy = "";
        }
        let settings = tls::Settings { trusted: ca_file.map(Into::into), ..Default::default() };
        Ok(BucketTransport {
            connector: Connector::new(&settings, &[]),
            proxies: Arc::new(matcher(proxy, no_proxy)),
        })
    }
}

/// Creates the client for a bucket. The scheme of the backup target's URL selects the cloud
/// provider.
pub(super) fn create_client(
    scheme: &str,
    bucket: &str,
    options: &BucketOptions,
) -> Result<ObjectStoreClient, Error> {
    let missing_feature =
        |feature| format!("{scheme}:// needs a program with the Cargo feature {feature}");
    match scheme {
        "s3" => s3_client(bucket, options),
        #[cfg(feature = "gcs")]
        "gs" => gcs_client(bucket, options),
        #[cfg(feature = "azure")]
        "az" => azure_client(bucket, options),
        other => Err(Error::new(match other {
            "gs" => missing_feature("gcs"),
            "az" => missing_feature("azure"),
            _ => "the target must be a directory or s3://bucket/prefix, gs://… or az://…".into(),
        })),
    }
}

fn s3_client(bucket: &str, options: &BucketOptions) -> Result<ObjectStoreClient, Error> {
    let region =
        options.first_header_safe(&["AWS_REGION", "AWS_DEFAULT_REGION"])?.unwrap_or("us-east-1");
    let url = bucket_url(bucket, options)?;
    let transport = options.transport(options.unchecked("AWS_CA_BUNDLE"), Some(&url))?;
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(bucket)
        .with_region(region)
        // With this option, `object_store` uses the endpoint as the bucket's URL, unchanged.
        .with_virtual_hosted_style_request(true)
        .with_endpoint(url)
        // Not every S3-compatible server supports bulk deletes.
        .with_config(Key::DisableBulkDelete, "true")
        .with_client_options(client_options())
        .with_retry(RETRIES)
        .with_http_connector(transport);
    // A bucket with Object Lock requires a checksum. The variable is the one with which Amazon's
    // SDKs support servers that reject it.
    let checksums = options.unchecked("AWS_REQUEST_CHECKSUM_CALCULATION");
    if !checksums.is_some_and(|mode| mode.eq_ignore_ascii_case("when_required")) {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    for (key, value) in s3_credentials(options, region)? {
        builder = builder.with_config(key, value);
    }
    let client = builder.build().map_err(build_error)?;
    let credential_hint = "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
    Ok(ObjectStoreClient::new(client.credentials().clone(), client, credential_hint))
}

/// Returns the base URL of an S3 bucket, in path style or virtual-hosted style.
fn bucket_url(bucket: &str, options: &BucketOptions) -> Result<String, Error> {
    let endpoint = options.first_header_safe(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"])?;
    let endpoint =
        endpoint.ok_or_else(|| missing_setting("--s3-endpoint or AWS_ENDPOINT_URL_S3"))?;
    // The message omits the URL, because an invalid one may contain a password.
    let invalid = || Error::new("the S3 endpoint must have the form http[s]://host[:port]".into());
    let url = parse_url(endpoint).filter(|url| url.path() == "/" && url.query().is_none());
    let uri = url.ok_or_else(invalid)?.into_parts();
    let (scheme, host) = uri.scheme.zip(uri.authority).ok_or_else(invalid)?;
    let url = if !options.is_true("AWS_VIRTUAL_HOSTED_STYLE_REQUEST")? {
        format!("{scheme}://{host}/{}", bucket.replace(':', "%3A"))
    } else if host.as_str().starts_with(&format!("{bucket}.")) {
        format!("{scheme}://{host}")
    } else {
        format!("{scheme}://{bucket}.{host}")
    };
    parse_url(&url).map(|_| url).ok_or_else(|| Error::new(format!("{bucket:?} is not a host name")))
}

/// Returns the settings of the first credential source for which a variable is set. The order is
/// access keys, web identity, container credentials, and the EC2 metadata service. An incomplete
/// source is an error, because falling back to the next one would use a different identity.
fn s3_credentials(options: &BucketOptions, region: &str) -> Result<Vec<(Key, String)>, Error> {
    const ACCESS_KEY_VARIABLES: [&str; 2] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
    let required = |name| options.first_header_safe(&[name])?.ok_or_else(|| missing_setting(name));
    let regional_sts_url = format!("https://sts.{region}.amazonaws.com");
    let empty_file = "/dev/null";
    let settings = if ACCESS_KEY_VARIABLES.iter().any(|name| options.unchecked(name).is_some()) {
        vec![
            (Key::AccessKeyId, Some(required(ACCESS_KEY_VARIABLES[0])?)),
            (
                Key::SecretAccessKey,
                Some(
                    options
                        .unchecked(ACCESS_KEY_VARIABLES[1])
                        .ok_or_else(|| missing_setting(ACCESS_KEY_VARIABLES[1]))?,
                ),
            ),
            (Key::Token, options.first_header_safe(&["AWS_SESSION_TOKEN"])?),
        ]
    } else if let Some(file) = options.unchecked("AWS_WEB_IDENTITY_TOKEN_FILE") {
        let sts_url = options
            .url(&["AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL"])?
            .unwrap_or(&regional_sts_url);
        parse_url(sts_url).ok_or_else(|| Error::new(format!("{region:?} is not a region")))?;
        vec![
            (Key::WebIdentityTokenFile, Some(file)),
            (Key::RoleArn, Some(required("AWS_ROLE_ARN")?)),
            (Key::RoleSessionName, options.unchecked("AWS_ROLE_SESSION_NAME")),
            (Key::StsEndpoint, Some(sts_url)),
        ]
    } else if let Some(path) =
        options.first_header_safe(&["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"])?
    {
        if !path.starts_with('/') || path.parse::<Uri>().is_err() {
            return Err(Error::new("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI must be a path".into()));
        }
        vec![(Key::ContainerCredentialsRelativeUri, Some(path))]
    } else if let Some(url) = options.url(&["AWS_CONTAINER_CREDENTIALS_FULL_URI"])? {
        let file = options.unchecked("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE");
        if file.is_none() && options.unchecked("AWS_CONTAINER_AUTHORIZATION_TOKEN").is_some() {
            return Err(missing_setting(
                "the container's token in AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
            ));
        }
        let file = file.unwrap_or(empty_file);
        let token = go::read_input_to_string(Path::new(file))
            .map_err(Error::file("read", Path::new(file)))?;
        if !is_printable_ascii(&token) {
            return Err(Error::new(format!(
                "{file:?} must contain only a token, without a line break"
            )));
        }
        vec![
            (Key::ContainerCredentialsFullUri, Some(url)),
            (Key::ContainerAuthorizationTokenFile, Some(file)),
        ]
    } else if options.is_true("AWS_EC2_METADATA_DISABLED")? {
        return Err(missing_setting(ACCESS_KEY_VARIABLES[0]));
    } else {
        let names = ["AWS_EC2_METADATA_SERVICE_ENDPOINT", "AWS_METADATA_ENDPOINT"];
        vec![(Key::MetadataEndpoint, options.url(&names)?)]
    };
    Ok(settings.into_iter().filter_map(|(key, value)| Some((key, value?.to_owned()))).collect())
}

#[cfg(feature = "gcs")]
fn gcs_client(bucket: &str, options: &BucketOptions) -> Result<ObjectStoreClient, Error> {
    use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey as Key};

    let mut builder = GoogleCloudStorageBuilder::new()
        .with_bucket_name(bucket)
        // Not every server that imitates this API supports batch requests.
        .with_disable_bulk_delete(true)
        .with_client_options(client_options())
        .with_retry(RETRIES)
        .with_http_connector(options.transport(None, None)?);
    for (key, value) in [
        (Key::ApplicationCredentials, options.unchecked("GOOGLE_APPLICATION_CREDENTIALS")),
        (Key::ServiceAccount, options.unchecked("GOOGLE_SERVICE_ACCOUNT")),
        (Key::BaseUrl, options.url(&["GOOGLE_BASE_URL"])?),
    ] {
        builder = value.into_iter().fold(builder, |builder, it| builder.with_config(key, it));
    }
    let explain = |error| unsupported_google_credentials(options).unwrap_or(build_error(error));
    let client = builder.build().map_err(explain)?;
    Ok(ObjectStoreClient::new(
        client.credentials().clone(),
        client,
        "GOOGLE_APPLICATION_CREDENTIALS",
    ))
}

/// Returns an error if the credentials file has a type that `object_store` does not implement, such
/// as `external_account`. The library reports that as a syntax error.
#[cfg(feature = "gcs")]
fn unsupported_google_credentials(options: &BucketOptions) -> Option<Error> {
    const GCLOUD_FILE: &str = ".config/gcloud/application_default_credentials.json";
    let names = ["GOOGLE_SERVICE_ACCOUNT", "GOOGLE_APPLICATION_CREDENTIALS"];
    let file = match names.iter().find_map(|name| options.unchecked(name)) {
        Some(file) => file.into(),
        None => Path::new(options.unchecked("HOME")?).join(GCLOUD_FILE),
    };
    let text = go::read_input_to_string(&file).ok()?;
    let credentials: serde_json::Value = serde_json::from_str(&text).ok()?;
    let kind = credentials["type"].as_str()?;
    (!matches!(kind, "service_account" | "authorized_user")).then(|| {
        Error::new(format!(
            "{file:?} has credentials of the type {kind:?}, which is not supported; set \
             GOOGLE_APPLICATION_CREDENTIALS to a service account key, or use the metadata service"
        ))
    })
}

#[cfg(feature = "azure")]
fn azure_client(container: &str, options: &BucketOptions) -> Result<ObjectStoreClient, Error> {
    use object_store::azure::{AzureConfigKey as Key, MicrosoftAzureBuilder};

    let account = options.first_header_safe(&["AZURE_STORAGE_ACCOUNT_NAME"])?;
    let missing = || Error::new("a target in Azure needs AZURE_STORAGE_ACCOUNT_NAME".into());
    let account = account.ok_or_else(missing)?;
    check_azure_credentials(options)?;
    let mut builder = MicrosoftAzureBuilder::new()
        .with_account(account)
        .with_container_name(container)
        .with_client_options(client_options())
        .with_retry(RETRIES)
        .with_http_connector(options.transport(None, None)?);
    for (key, value) in [
        (Key::AccessKey, options.first_header_safe(&["AZURE_STORAGE_ACCOUNT_KEY"])?),
        (Key::SasKey, options.first_header_safe(&["AZURE_STORAGE_SAS_TOKEN"])?),
        (Key::AuthorityId, options.first_header_safe(&["AZURE_TENANT_ID"])?),
        (Key::ClientId, options.first_header_safe(&["AZURE_CLIENT_ID"])?),
        (Key::ClientSecret, options.unchecked("AZURE_CLIENT_SECRET")),
        (Key::FederatedTokenFile, options.unchecked("AZURE_FEDERATED_TOKEN_FILE")),
        (Key::AuthorityHost, options.url(&["AZURE_AUTHORITY_HOST"])?),
        (Key::MsiEndpoint, options.url(&["IDENTITY_ENDPOINT"])?),
        (Key::Endpoint, options.url(&["AZURE_STORAGE_ENDPOINT"])?),
    ] {
        builder = value.into_iter().fold(builder, |builder, it| builder.with_config(key, it));
    }
    let client = builder.build().map_err(build_error)?;
    Ok(ObjectStoreClient::new(client.credentials().clone(), client, "AZURE_STORAGE_ACCOUNT_KEY"))
}

/// Fails if an application's credentials are incomplete. `object_store` would ignore them, and use
/// the machine's managed identity.
#[cfg(feature = "azure")]
fn check_azure_credentials(options: &BucketOptions) -> Result<(), Error> {
    let is_set = |name: &&str| options.unchecked(name).is_some();
    if ["AZURE_STORAGE_ACCOUNT_KEY", "AZURE_STORAGE_SAS_TOKEN"].iter().any(is_set) {
        return Ok(());
    }
    let secret = ["AZURE_FEDERATED_TOKEN_FILE", "AZURE_CLIENT_SECRET"].into_iter().find(is_set);
    let missing = ["AZURE_CLIENT_ID", "AZURE_TENANT_ID"].into_iter().find(|name| !is_set(name));
    match secret.zip(missing) {
        Some((secret, missing)) => Err(Error::new(format!("{secret} needs {missing}"))),
        None => Ok(()),
    }
}

/// Returns the client options. Plain HTTP is allowed, but is used only if an endpoint URL specifies
/// it.
fn client_options() -> ClientOptions {
    ClientOptions::new().with_allow_http(true).with_connect_timeout(CONNECT_TIMEOUT)
}

/// Parses an HTTP or HTTPS URL without user information.
fn parse_url(text: &str) -> Option<Uri> {
    let uri: Uri = text.parse().ok()?;
    // `object_store` parses the URL with both the `http` and the `url` crate, so both must accept
    // it.
    let url = url::Url::parse(text).ok()?;
    (matches!(url.scheme(), "http" | "https") && !uri.authority()?.as_str().contains('@'))
        .then_some(uri)
}

fn is_printable_ascii(text: &str) -> bool {
    HeaderValue::from_str(text).is_ok_and(|value| value.to_str().is_ok())
}

fn missing_setting(setting: &str) -> Error {
    Error::new(format!("a target in S3 needs {setting}"))
}

fn build_error(error: object_store::Error) -> Error {
    Error::new(error.to_string())
}

#[cfg(test)]
mod tests {
    //! Tests of the settings alone. They create no client.

    use super::*;

    fn options(variables: &[(&str, &str)]) -> BucketOptions {
        let mut options = BucketOptions::default();
        variables.iter().for_each(|(name, value)| options.set(name, value));
        options
    }

    #[test]
    fn bucket_urls_are_path_style_or_virtual_hosted() {
        for (endpoint, is_virtual, expected) in [
            ("http://localhost:9/", "", Some("http://localhost:9/b")),
            ("https://localhost", "true", Some("https://b.localhost")),
            ("https://b.localhost", "true", Some("https://b.localhost")),
            ("https://127.0.0.1", "true", None),
            ("https://localhost/path", "", None),
            ("https://localhost:port", "", None),
            ("https://user:secret@localhost", "", None),
            ("localhost:9", "", None),
        ] {
            let variables =
                [("AWS_ENDPOINT_URL", endpoint), ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", is_virtual)];
            assert_eq!(bucket_url("b", &options(&variables)).ok().as_deref(), expected);
        }
    }

    #[test]
    fn incomplete_credentials_fail_instead_of_falling_back_to_another_source() {
        let container = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://127.0.0.1:9");
        for (variables, expected) in [
            (&[("AWS_SECRET_ACCESS_KEY", "secret")][..], "needs AWS_ACCESS_KEY_ID"),
            (&[("AWS_ACCESS_KEY_ID", "id\n")], "not printable"),
            (&[("AWS_WEB_IDENTITY_TOKEN_FILE", "token")], "needs AWS_ROLE_ARN"),
            (&[("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "role")], "must be a path"),
            (&[container, ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "token")], "TOKEN_FILE"),
            (&[("AWS_EC2_METADATA_DISABLED", "true")], "needs AWS_ACCESS_KEY_ID"),
        ] {
            let error = s3_credentials(&options(variables), "region").expect_err(expected);
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
