//! Opens the store that a URL names.

use std::{fmt::Display, path::PathBuf, sync::Arc, time::Duration};

use object_store::{
    ClientConfigKey, ObjectStore, RetryConfig,
    aws::{AmazonS3Builder, AmazonS3ConfigKey},
    azure::{AzureConfigKey, MicrosoftAzureBuilder},
    gcp::{GoogleCloudStorageBuilder, GoogleConfigKey},
    list::PaginatedListStore,
    local::LocalFileSystem,
    multipart::MultipartStore,
    path::Path,
    prefix::PrefixStore,
};
use thiserror::Error;

#[cfg(debug_assertions)]
use crate::faults::Faults;
use crate::{
    added_headers,
    backend::{Backend, Writes},
    environment::Environment,
    kms_check::KmsCheck,
    local::LocalDirectory,
    read_only::ReadOnly,
};

/// Why a URL could not be opened as a store.
#[derive(Debug, Error)]
pub enum OpenError {
    /// The URL has none of the known forms.
    #[error(
        "{url}: not file:///DIRECTORY, nor s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX \
         without '@', '?' and '#'"
    )]
    Url { url: String },
    /// The settings in the environment do not suffice for a client.
    #[error("{url}: {cause}")]
    Settings { url: String, cause: String },
    /// The directory cannot be created or read.
    #[error("{path}: {source}", path = path.display())]
    Directory { path: PathBuf, source: std::io::Error },
    /// The operating system refused the store's thread, or its event loop.
    #[error("thread of the object store: {0}")]
    Thread(std::io::Error),
}

/// Time for a service to accept a connection.
const CONNECT_TIMEOUT: &str = "5 seconds";

/// HTTP settings that are the same for every service. Attempts have their own timeouts; the one here is longer than the longest
/// of them (`ATTEMPT_TIMEOUT_MAX` in `retry.rs`).
fn client_settings(http_only: bool) -> Vec<(ClientConfigKey, String)> {
    let mut settings = vec![
        (ClientConfigKey::ConnectTimeout, CONNECT_TIMEOUT.to_owned()),
        (ClientConfigKey::Timeout, "600 seconds".to_owned()),
    ];
    if http_only {
        settings.push((ClientConfigKey::NoSystemCertificates, "true".to_owned()));
    }
    settings
}

/// Switches the retries of `object_store` off: this crate retries itself, within its own budget, and counts the attempts.
fn one_attempt() -> RetryConfig {
    RetryConfig { max_retries: 0, retry_timeout: Duration::ZERO, ..RetryConfig::default() }
}

/// Makes a client. The second try goes without the system's root certificates: a container image may have none, and `http://`
/// needs none.
fn build<T>(make: impl Fn(bool) -> object_store::Result<T>) -> object_store::Result<T> {
    make(false).or_else(|error| make(true).map_err(|_| error))
}

/// Opens the store that a URL names. Credentials, region and endpoint come from `environment`.
///
/// # Errors
/// See [`OpenError`].
pub(crate) fn open(full_url: &str, environment: &Environment) -> Result<Backend, OpenError> {
    let malformed = || OpenError::Url { url: full_url.to_owned() };
    #[cfg(debug_assertions)]
    let (url, faults) = Faults::of_url(full_url)
        .map_err(|cause| OpenError::Settings { url: full_url.to_owned(), cause: cause.to_string() })?;
    #[cfg(not(debug_assertions))]
    let url = full_url;
    // User and password, or parameters, do not belong into the URL: they would end up in logs. A directory is taken as it is.
    if !url.starts_with("file:///") && url.contains(['?', '#', '@']) {
        return Err(malformed());
    }
    let (scheme, rest) = url.split_once("://").ok_or_else(malformed)?;
    identity::install_tls_provider();
    let (store, writes, prefix): (Arc<dyn ObjectStore>, Writes, &str) = if scheme == "file" {
        let path = PathBuf::from(rest);
        if !path.is_absolute() {
            return Err(malformed());
        }
        let (store, writes) = local(&path)?;
        (store, writes, "")
    } else {
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        if bucket.is_empty() {
            return Err(malformed());
        }
        let (store, writes) = service(scheme, bucket, full_url, environment)?;
        (store, writes, prefix)
    };
    let prefix = Path::parse(prefix).map_err(|_| malformed())?;
    Ok(Backend {
        store,
        writes,
        prefix,
        #[cfg(debug_assertions)]
        faults,
    })
}

/// Opens the store that a URL names for reading only: writes go to a local directory.
///
/// # Errors
/// See [`OpenError`].
pub(crate) fn open_read_only(url: &str, writes: &std::path::Path) -> Result<Backend, OpenError> {
    let read = open(url, &Environment::Usual)?;
    let (written, writes) = local(writes)?;
    let store = ReadOnly { read: Arc::new(PrefixStore::new(read.store, read.prefix)), written };
    Ok(Backend {
        store: Arc::new(store),
        writes,
        prefix: Path::default(),
        #[cfg(debug_assertions)]
        faults: read.faults,
    })
}

fn local(path: &std::path::Path) -> Result<Opened, OpenError> {
    let failed = |source| OpenError::Directory { path: path.to_owned(), source };
    let directory = LocalDirectory::open(path).map_err(failed)?;
    let store =
        LocalFileSystem::new_with_prefix(directory.root()).map_err(|error| failed(std::io::Error::other(error)))?;
    Ok((Arc::new(store), Writes::Local(Arc::new(directory))))
}

type Opened = (Arc<dyn ObjectStore>, Writes);

fn service(scheme: &str, bucket: &str, url: &str, environment: &Environment) -> Result<Opened, OpenError> {
    fn in_parts<T: ObjectStore + PaginatedListStore + MultipartStore>((store, kms): (T, Option<KmsCheck>)) -> Opened {
        let store = Arc::new(store);
        (store.clone(), Writes::Service { pages: store.clone(), parts: Some(store), kms })
    }
    // Google joins parts even if the object exists, and `object_store` cannot add a condition to the requests that it signs for
    // Azure.
    fn whole<T: ObjectStore + PaginatedListStore>(store: T) -> Opened {
        let store = Arc::new(store);
        (store.clone(), Writes::Service { pages: store, parts: None, kms: None })
    }
    let failed = |error: &dyn Display| OpenError::Settings { url: url.to_owned(), cause: error.to_string() };
    if let Some(cause) = wrong_environment(scheme, environment) {
        return Err(failed(&cause));
    }
    match scheme {
        "s3" => build(|http_only| {
            let mut builder = s3(environment).with_bucket_name(bucket).with_retry(one_attempt());
            for (key, value) in client_settings(http_only) {
                builder = builder.with_config(AmazonS3ConfigKey::Client(key), value);
            }
            let kind = "aws_server_side_encryption".parse().ok().and_then(|key| builder.get_config_value(&key));
            let kms = kind.is_some_and(|kind| kind.starts_with("aws:kms")).then(KmsCheck::default);
            Ok((added_headers::s3(builder, kms.clone())?, kms))
        })
        .map(in_parts),
        "gs" => build(|http_only| {
            let mut builder = google(environment).with_bucket_name(bucket).with_retry(one_attempt());
            for (key, value) in client_settings(http_only) {
                builder = builder.with_config(GoogleConfigKey::Client(key), value);
            }
            added_headers::google(builder)
        })
        .map(whole),
        "az" => build(|http_only| {
            let mut builder = azure(environment).with_container_name(bucket).with_retry(one_attempt());
            for (key, value) in client_settings(http_only) {
                builder = builder.with_config(AzureConfigKey::Client(key), value);
            }
            builder.build()
        })
        .map(whole),
        _ => return Err(OpenError::Url { url: url.to_owned() }),
    }
    .map_err(|error| failed(&error))
}

fn s3(environment: &Environment) -> AmazonS3Builder {
    environment.builder("AWS_", AmazonS3Builder::from_env, AmazonS3Builder::with_config)
}

fn google(environment: &Environment) -> GoogleCloudStorageBuilder {
    // Batches belong to Google's JSON API. All other requests use its XML API, and an endpoint may offer only that.
    environment
        .builder("GOOGLE_", GoogleCloudStorageBuilder::from_env, GoogleCloudStorageBuilder::with_config)
        .with_disable_bulk_delete(true)
}

fn azure(environment: &Environment) -> MicrosoftAzureBuilder {
    use AzureConfigKey::{AccessKey, ClientSecret, CredentialType, FederatedTokenFile, SasKey, Token};
    let builder = environment.builder("AZURE_", MicrosoftAzureBuilder::from_env, MicrosoftAzureBuilder::with_config);
    let has = |key| builder.get_config_value(&key).is_some_and(|value| !value.is_empty());
    // `object_store` ranks the pod's identity above these two, but that identity may be meant for the process's other store.
    let own = [(ClientSecret, "client_secret"), (SasKey, "sas_token")].into_iter().find(|(key, _)| has(*key));
    let is_shared = has(FederatedTokenFile) && matches!(Environment::of_backups(), Environment::Only(_));
    match own.filter(|_| is_shared && ![CredentialType, AccessKey, Token].into_iter().any(has)) {
        Some((_, kind)) => builder.with_config(CredentialType, kind),
        None => builder,
    }
}

/// Returns advice for settings in the environment with which the client refuses every unencrypted request without saying why.
fn wrong_environment(scheme: &str, environment: &Environment) -> Option<String> {
    let prefix = environment.prefix();
    let refused = |name: &str, endpoint: Option<String>, allow: &str, allowed: Option<String>| {
        let is_refused = endpoint.is_some_and(|url| url.starts_with("http://")) && allowed.as_deref() != Some("true");
        is_refused.then(|| format!("{prefix}{name} is http://, unencrypted: set {prefix}{allow}=true if that is meant"))
    };
    let allow_http = ClientConfigKey::AllowHttp;
    match scheme {
        "s3" => {
            let settings = s3(environment);
            // If both variables are set, the one for S3 counts.
            let of_s3 = settings.get_config_value(&AmazonS3ConfigKey::S3Endpoint);
            let (name, endpoint) = match of_s3 {
                Some(_) => ("AWS_ENDPOINT_URL_S3", of_s3),
                None => ("AWS_ENDPOINT_URL", settings.get_config_value(&AmazonS3ConfigKey::Endpoint)),
            };
            let allowed = settings.get_config_value(&AmazonS3ConfigKey::Client(allow_http));
            refused(name, endpoint, "AWS_ALLOW_HTTP", allowed)
        }
        "az" => {
            let settings = azure(environment);
            // The emulator at its default address needs neither an account nor permission for http://.
            if settings.get_config_value(&AzureConfigKey::UseEmulator).as_deref() != Some("false") {
                return None;
            }
            if settings.get_config_value(&AzureConfigKey::AccountName).is_none_or(|name| name.is_empty()) {
                return Some(format!(
                    "set {prefix}AZURE_STORAGE_ACCOUNT_NAME to the storage account that has the container"
                ));
            }
            let endpoint = settings.get_config_value(&AzureConfigKey::Endpoint);
            let allowed = settings.get_config_value(&AzureConfigKey::Client(allow_http));
            refused("AZURE_STORAGE_ENDPOINT", endpoint, "AZURE_ALLOW_HTTP", allowed)
        }
        _ => None,
    }
}
