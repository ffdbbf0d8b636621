//! Adds HTTP headers that S3 and Google need and `object_store` does not set. `object_store` allows to replace the client that
//! sends its requests, which is done here.
//!
//! - `If-None-Match: *` on the request that joins uploaded parts: the parts become an object only if there is none yet, as for
//!   objects that are uploaded whole.
//! - `Content-MD5` on uploads: a bucket that retains objects by default (Object Lock) refuses uploads without a checksum. All
//!   stores support this header. Some refuse the checksums that `object_store` can add itself (`AWS_CHECKSUM_ALGORITHM`);
//!   Cloudflare does so for parts. At Google it is the only check that an upload has arrived whole.
//!
//! Amazon refuses a request whose `Content-MD5` is not part of the signature, so a request that gets a header is signed again.

use std::{
    pin::Pin,
    sync::{Arc, OnceLock, Weak},
    task::{Context, Poll, Waker},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use hyper::body::Body;
use md5::{Digest, Md5};
use object_store::{
    ClientOptions, CredentialProvider,
    aws::{AmazonS3, AmazonS3Builder, AwsAuthorizer, AwsCredential},
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpService,
        ReqwestConnector,
    },
    gcp::{GoogleCloudStorage, GoogleCloudStorageBuilder},
};
use reqwest::{
    Method,
    header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue, IF_NONE_MATCH},
};

use crate::kms_check::KmsCheck;

const CONTENT_MD5: HeaderName = HeaderName::from_static("content-md5");
const CONTENT_SHA256: &str = "x-amz-content-sha256";
const SECURITY_TOKEN: &str = "x-amz-security-token";
/// Requests with one of these headers go out as they are. The first marks a directory bucket (S3 Express One Zone), which refuses
/// `Content-MD5`, and whose session key only `object_store` knows. The second marks a request to the machine's metadata service.
const LEFT_ALONE: [&str; 2] = ["x-amz-s3session-token", "x-aws-ec2-metadata-token-ttl-seconds"];

pub(crate) fn google(builder: GoogleCloudStorageBuilder) -> object_store::Result<GoogleCloudStorage> {
    builder.with_http_connector(Connector(Credentials::default(), None)).build()
}

/// `kms` hears whether the store confirms the encryption of uploads.
pub(crate) fn s3(builder: AmazonS3Builder, kms: Option<KmsCheck>) -> object_store::Result<AmazonS3> {
    let credentials = Credentials::default();
    let store = builder.with_http_connector(Connector(credentials.clone(), kms)).build()?;
    credentials.get_or_init(|| Arc::downgrade(store.credentials()));
    Ok(store)
}

/// The store's source of credentials. It exists only after the HTTP clients, and holds one of them: hence `OnceLock` and `Weak`.
type Credentials = Arc<OnceLock<Weak<dyn CredentialProvider<Credential = AwsCredential>>>>;

#[derive(Debug)]
struct Connector(Credentials, Option<KmsCheck>);

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let http = ReqwestConnector::default().connect(options)?;
        Ok(HttpClient::new(Client { http, credentials: self.0.clone(), kms: self.1.clone() }))
    }
}

#[derive(Debug)]
struct Client {
    http: HttpClient,
    credentials: Credentials,
    kms: Option<KmsCheck>,
}

#[async_trait::async_trait]
impl HttpService for Client {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let names_key = request.method() == Method::PUT && KmsCheck::names_kms(request.headers());
        let answer = self.send(request).await?;
        if let Some(kms) = self.kms.as_ref().filter(|_| names_key && answer.status().is_success()) {
            kms.note(answer.headers());
        }
        Ok(answer)
    }
}

impl Client {
    async fn send(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if LEFT_ALONE.iter().any(|name| request.headers().contains_key(*name)) {
            return self.http.execute(request).await;
        }
        if joins_parts(request.method(), request.uri().query()) {
            request.headers_mut().insert(IF_NONE_MATCH, HeaderValue::from_static("*"));
            self.sign_again(&mut request).await?;
        } else if lacks_checksum(request.method(), request.headers()) {
            let body = request.body().clone();
            // Compute the MD5 on another thread: 16 MiB take about 30 ms, during which the store's thread could read no page.
            let checksum = tokio::task::spawn_blocking(|| content_md5(body)).await.map_err(not_sent)?;
            request.headers_mut().insert(CONTENT_MD5, checksum);
            self.sign_again(&mut request).await?;
        }
        self.http.execute(request).await
    }

    /// Replaces the request's signature by one over all its headers. Google's token signs nothing, and stays.
    async fn sign_again(&self, request: &mut HttpRequest) -> Result<(), HttpError> {
        let first = request.headers().get(AUTHORIZATION).filter(|first| first.as_bytes().starts_with(b"AWS4-"));
        let Some(first) = first.cloned() else { return Ok(()) };
        let region = first.to_str().ok().and_then(signed_region);
        let provider = self.credentials.get().and_then(Weak::upgrade);
        let (Some(region), Some(provider)) = (region, provider) else {
            return Err(not_sent(std::io::Error::other("the request cannot be signed again")));
        };
        // A role's credentials may have been renewed since the first signature, so their token is set again, too.
        let credential = provider.get_credential().await.map_err(not_sent)?;
        request.headers_mut().remove(SECURITY_TOKEN);
        // The hash of the body is kept. There is none with `AWS_UNSIGNED_PAYLOAD`.
        let hash = request.headers().get(CONTENT_SHA256).and_then(|hash| from_hex(hash.to_str().ok()?));
        let authorizer = AwsAuthorizer::new(&credential, "s3", region).with_sign_payload(hash.is_some());
        authorizer.try_authorize(request, hash.as_deref()).map_err(not_sent)
    }
}

fn not_sent(cause: impl std::error::Error + Send + Sync + 'static) -> HttpError {
    HttpError::new(HttpErrorKind::Unknown, cause)
}

/// The region in `AWS4-HMAC-SHA256 Credential=KEY/DATE/REGION/s3/aws4_request, …`. The key may contain slashes.
fn signed_region(authorization: &str) -> Option<&str> {
    Some(authorization.rsplit_once("/s3/aws4_request")?.0.rsplit_once('/')?.1)
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok()).collect()
}

/// Whether the request is `CompleteMultipartUpload`: the only `POST` with an `uploadId`. `CreateMultipartUpload` has `?uploads`.
fn joins_parts(method: &Method, query: Option<&str>) -> bool {
    *method == Method::POST && query.is_some_and(|query| query.split('&').any(|field| field.starts_with("uploadId=")))
}

/// Whether the request uploads an object or a part without a checksum. The user may have configured another checksum, which is
/// kept.
fn lacks_checksum(method: &Method, headers: &HeaderMap) -> bool {
    let has_checksum = || headers.keys().any(|name| name.as_str().starts_with("x-amz-checksum-"));
    *method == Method::PUT && !has_checksum()
}

fn content_md5(mut body: HttpRequestBody) -> HeaderValue {
    let mut digest = Md5::new();
    // The whole body is in memory, so every frame is ready at once.
    let mut context = Context::from_waker(Waker::noop());
    while let Poll::Ready(Some(Ok(frame))) = Pin::new(&mut body).poll_frame(&mut context) {
        if let Some(bytes) = frame.data_ref() {
            digest.update(bytes);
        }
    }
    HeaderValue::from_str(&BASE64_STANDARD.encode(digest.finalize())).expect("base64 is a header's value")
}

#[cfg(test)]
mod tests {
    use object_store::PutPayload;

    use super::*;

    #[test]
    fn only_joining_parts_has_a_condition() {
        assert!(joins_parts(&Method::POST, Some("uploadId=abc")));
        for (method, query) in [
            (Method::POST, Some("uploads")),
            (Method::POST, Some("delete")),
            (Method::PUT, Some("partNumber=1&uploadId=abc")),
            (Method::DELETE, Some("uploadId=abc")),
            (Method::POST, None),
        ] {
            assert!(!joins_parts(&method, query), "{method} {query:?}");
        }
    }

    #[test]
    fn uploads_have_one_checksum() {
        let headers = |name| HeaderMap::from_iter([(HeaderName::from_static(name), HeaderValue::from_static("x"))]);
        assert!(lacks_checksum(&Method::PUT, &headers("x-amz-content-sha256")));
        assert!(!lacks_checksum(&Method::PUT, &headers("x-amz-checksum-sha256")));
        assert!(!lacks_checksum(&Method::POST, &HeaderMap::new()));
    }

    #[test]
    fn second_signature_takes_region_and_hash_from_the_first() {
        let first =
            "AWS4-HMAC-SHA256 Credential=a/b/20260101/eu-central-1/s3/aws4_request, SignedHeaders=host, Signature=0";
        assert_eq!(Some("eu-central-1"), signed_region(first));
        assert_eq!([Some(vec![0, 0xab]), None], ["00ab", "UNSIGNED-PAYLOAD"].map(from_hex));
    }

    /// RFC 1321 contains the digest of this message.
    #[test]
    fn checksum_covers_the_whole_body() {
        let of = |body: HttpRequestBody| content_md5(body).to_str().expect("text").to_owned();
        let in_pieces: PutPayload = ["message ", "", "digest"].into_iter().map(bytes::Bytes::from).collect();
        assert_eq!(["+WtpfXy3k41SWi8xqvFh0A=="; 2], [of("message digest".to_owned().into()), of(in_pieces.into())]);
        assert_eq!("1B2M2Y8AsgTpgAmY7PhCfg==", of(HttpRequestBody::empty()));
    }
}
