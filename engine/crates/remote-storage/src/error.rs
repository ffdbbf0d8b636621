//! Errors of an object store: as callers see them, and as a single attempt sees them.

use std::{fmt, io, path::PathBuf};

use thiserror::Error;

use crate::metrics::Operation;

/// Why an operation failed. Its retries are used up, or a retry would not help.
#[derive(Debug, Error)]
pub enum StorageError {
    #[error("object {key} is not there")]
    NotFound { key: String },
    /// The object ends before the requested range does: it was cut off.
    #[error("object {key} has no more than {bytes} bytes")]
    TooShort { key: String, bytes: u64 },
    /// The store refuses the request because of missing rights or credentials. An operator has to provide them.
    #[error("object store denies to {operation} {key}: {cause}; check credentials and rights")]
    Denied {
        operation: Operation,
        key: String,
        /// The error text of the store.
        cause: String,
    },
    /// The store refuses the request whatever the credentials are: the bucket does not exist, or the store lacks a feature.
    #[error("object store refuses to {operation} {key}: {cause}")]
    Rejected {
        operation: Operation,
        key: String,
        /// The error text of the store.
        cause: String,
    },
    /// The request is right, but the store will refuse it for a long time.
    #[error("{obstacle}: cannot {operation} {key}: {cause}")]
    Blocked { obstacle: Obstacle, operation: Operation, key: String, cause: String },
    /// No attempt succeeded within the budget. The store may have done a write nevertheless.
    #[error("object store did not {operation} {key} in {attempts} attempts: {cause}")]
    Unavailable {
        operation: Operation,
        key: String,
        attempts: u32,
        /// Error of the last attempt.
        cause: String,
    },
    /// The local file of an upload or download cannot be read or written.
    #[error("{path}: {source}", path = path.display())]
    File { path: PathBuf, source: io::Error },
    /// The store created an object again although it was told to do so only if there is none.
    #[error(
        "{url} ignores conditional writes (If-None-Match), without which two servers could overwrite each other's data: \
         use another store, or a newer version of it. Some stores ignore them only in buckets with versioning"
    )]
    IgnoresConditions { url: String },
    /// A directory has more than [`crate::LISTED_MAX`] objects.
    #[error("{directory} has more than {max} objects", max = crate::LISTED_MAX)]
    TooManyObjects { directory: String },
}

/// Why a store refuses a request that is right.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum Obstacle {
    #[error("the store is full")]
    Full,
    #[error("the store has moved the object to an archive tier")]
    Archived,
    /// A retention policy or a legal hold forbids a deletion.
    #[error("the store's retention locks objects")]
    Locked,
}

impl StorageError {
    pub fn is_not_found(&self) -> bool {
        matches!(self, StorageError::NotFound { .. })
    }

    /// Whether an operator has to provide credentials or rights.
    pub fn is_denied(&self) -> bool {
        matches!(self, StorageError::Denied { .. })
    }

    /// Whether the same call may succeed later without a change by an operator.
    pub fn is_temporary(&self) -> bool {
        matches!(self, StorageError::Unavailable { .. })
    }
}

/// Result of one failed attempt.
#[derive(Debug)]
pub(crate) enum AttemptError {
    NotFound,
    /// The object has only this many bytes.
    TooShort(u64),
    /// The store says that the object exists, or that another request conflicts with this one.
    AlreadyThere(String),
    Denied(String),
    Rejected(String),
    Blocked(Obstacle, String),
    /// Another attempt may succeed.
    Temporary(String),
    /// The local file of an upload or download failed.
    File(PathBuf, io::Error),
}

impl AttemptError {
    pub(crate) fn temporary(cause: impl fmt::Display) -> Self {
        AttemptError::Temporary(cause.to_string())
    }

    /// Only the code in its answer makes the failure of a list final. A bare 404 comes from a proxy, and is no missing object.
    pub(crate) fn of_listing(error: object_store::Error) -> Self {
        use object_store::Error::{Generic, NotFound, PermissionDenied, Unauthenticated};
        match error {
            NotFound { source, .. } | PermissionDenied { source, .. } | Unauthenticated { source, .. } => {
                Generic { store: "list", source }.into()
            }
            other => other.into(),
        }
    }

    /// Only a deletion counts as locked: for a write, the same answer says that the object exists.
    pub(crate) fn of_deletion(error: object_store::Error) -> Self {
        let text = with_cause(&error);
        let is_locked = LOCKED.iter().any(|words| text.to_ascii_lowercase().contains(words));
        if is_locked { AttemptError::Blocked(Obstacle::Locked, shortened(&text)) } else { error.into() }
    }
}

/// Error codes that mean "no such object". Services answer 404 for other reasons too, such as a missing bucket or user. If those
/// counted as a missing object, a misspelt bucket would look like an empty shard.
const NO_OBJECT: [&str; 4] = ["NoSuchKey", "BlobNotFound", "NoSuchUpload", "NoSuchVersion"];

/// Error codes that mean "no such bucket". `object_store` does not distinguish that from a missing object, so the code in the
/// text decides.
const NO_BUCKET: [&str; 2] = ["NoSuchBucket", "ContainerNotFound"];
/// Error codes that no further attempt changes: the store lacks a feature, such as conditional writes, or is in another region.
const NEVER: [&str; 2] = ["NotImplemented", "AuthorizationHeaderMalformed"];
/// The words of `object_store` for Amazon's `PermanentRedirect`, whose text it drops.
const OTHER_REGION: &str = "Received redirect without LOCATION";
const FULL: [&str; 4] = ["QuotaExceeded", "InsufficientStorage", "XMinioStorageFull", "XMinioAdminBucketQuotaExceeded"];
const ARCHIVED: [&str; 3] = ["InvalidObjectState", "BlobArchived", "BlobBeingRehydrated"];
/// Words of Google, Azure and S3 for a locked object. Of Azure's answer to a batch, `object_store` passes on no code.
const LOCKED: [&str; 5] =
    ["retentionpolicynotmet", "objectunderactivehold", "blobimmutable", "blob is immutable", "by object lock"];
const DENIED: [&str; 8] = [
    "403", // Azure, for one deletion of a batch
    "AccessDenied",
    "InvalidAccessKeyId",
    "SignatureDoesNotMatch",
    "AuthenticationFailed",
    "AuthorizationFailure",
    "AuthorizationPermissionMismatch", // Azure, for a role or a token that lacks the right
    "XAdminUserNotFound",              // versitygw, for InvalidAccessKeyId
];

impl From<object_store::Error> for AttemptError {
    fn from(error: object_store::Error) -> Self {
        use object_store::Error;
        let text = with_cause(&error);
        // S3 answers a deletion with a code for each key, which `object_store` quotes without its element.
        let of_deletion = || Some(text.split_once("(code: ")?.1.split_once(')')?.0);
        let code = element(&text, "Code");
        if code.is_some_and(|code| NO_BUCKET.contains(&code) || NEVER.contains(&code)) {
            return AttemptError::Rejected(shortened(&text));
        }
        if text.contains(OTHER_REGION) {
            return AttemptError::Rejected("the bucket is in another region: set AWS_REGION to that one".to_owned());
        }
        for (obstacle, codes) in [(Obstacle::Full, &FULL[..]), (Obstacle::Archived, &ARCHIVED)] {
            if code.is_some_and(|code| codes.contains(&code)) {
                return AttemptError::Blocked(obstacle, shortened(&text));
            }
        }
        if code.or_else(of_deletion).is_some_and(|code| DENIED.contains(&code)) {
            return AttemptError::Denied(shortened(&text));
        }
        match error {
            Error::NotFound { .. } => match code {
                Some(code) if !NO_OBJECT.contains(&code) => AttemptError::Rejected(shortened(&text)),
                None if is_of_a_proxy(&text) => AttemptError::Temporary(shortened(&text)),
                // The answer to a `HEAD` request has no text.
                _ => AttemptError::NotFound,
            },
            Error::AlreadyExists { .. } | Error::Precondition { .. } | Error::NotModified { .. } => {
                AttemptError::AlreadyThere(shortened(&text))
            }
            Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => AttemptError::Denied(shortened(&text)),
            Error::InvalidPath { .. }
            | Error::NotSupported { .. }
            | Error::NotImplemented { .. }
            | Error::UnknownConfigurationKey { .. } => AttemptError::Rejected(shortened(&text)),
            // Everything else may be temporary. If an unknown status is not, the caller sees it when the budget is used up.
            _ => AttemptError::Temporary(shortened(&text)),
        }
    }
}

/// Whether a 404 answer has a text but no error code. No service answers like that: it comes from a proxy whose store is away or
/// restarts. If it counted as a missing object, every layer that is requested meanwhile would count as lost.
fn is_of_a_proxy(text: &str) -> bool {
    // `object_store` writes these words. Errors of a local directory have no status.
    text.split_once("404 Not Found: ").is_some_and(|(_, words)| !words.trim().is_empty())
}

/// The text of an error with that of its root cause. The HTTP client says only "error sending request", and hides that no server
/// listens there, or that the certificate is unknown.
fn with_cause(error: &object_store::Error) -> String {
    let text = error.to_string();
    let mut cause: &dyn std::error::Error = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    let cause = cause.to_string();
    if text.contains(&cause) { text } else { format!("{cause} ({text})") }
}

/// Content of the first XML element with this name.
fn element<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = text.split_once(&format!("<{name}>"))?;
    Some(rest.split_once("</")?.0)
}

/// Longest text of a store's answer that is put into an error.
const CAUSE_CHARACTERS_MAX: usize = 300;

/// The metadata services of AWS, Azure and Google. The client asks them for credentials if the environment has none.
const METADATA_SERVICES: [&str; 2] = ["//169.254.169.254/", "//metadata.google.internal/"];

/// The TLS error for a server whose certificate is that of an authority.
const CA_AS_SERVER: &str = "CaUsedAsEndEntity";

/// The useful part of an error text, without what the store repeats of the request: the answer to a wrong signature contains the
/// access key and the signed text.
fn shortened(text: &str) -> String {
    let words = match (element(text, "Code"), element(text, "Message")) {
        (Some(code), Some(message)) => format!("{code}: {message}"),
        (Some(code), None) => code.to_owned(),
        _ => text.to_owned(),
    };
    let words = words.split_whitespace().collect::<Vec<_>>().join(" ");
    let words = if METADATA_SERVICES.iter().any(|service| text.contains(service)) {
        format!(
            "no credentials in the environment (AWS_*, GOOGLE_*, AZURE_*), and none from this machine's metadata service: {words}"
        )
    } else if text.contains(CA_AS_SERVER) {
        format!("the server's certificate says CA:TRUE, which is for authorities; give it one with CA:FALSE: {words}")
    } else {
        words
    };
    words.chars().take(CAUSE_CHARACTERS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// AWS returns the access key and the signed text to a client whose signature is wrong.
    #[test]
    fn errors_do_not_repeat_signed_text() {
        let text = "Server returned non-2xx status code: 403 Forbidden: <?xml version=\"1.0\"?><Error>\
            <Code>SignatureDoesNotMatch</Code><Message>The signature does not match.</Message>\
            <AWSAccessKeyId>AKIASECRET</AWSAccessKeyId><StringToSign>AWS4-HMAC-SHA256 20261127</StringToSign></Error>";
        assert_eq!("SignatureDoesNotMatch: The signature does not match.", shortened(text));
        assert_eq!(CAUSE_CHARACTERS_MAX, shortened(&"é".repeat(1000)).chars().count());
    }

    /// Azure puts the request id on a line of its own, which would look like a separate line in the log.
    #[test]
    fn errors_are_one_line() {
        let text =
            "<Error>\n <Code>ServerBusy</Code>\n <Message>Come back later.\nRequestId:1\nTime:2</Message>\n</Error>";
        assert_eq!("ServerBusy: Come back later. RequestId:1 Time:2", shortened(text));
    }

    /// A user who forgot the credentials must be told so, and not about a failed request to an unknown address.
    #[test]
    fn missing_credentials_are_named() {
        let text =
            "Generic S3 error: Error performing PUT http://169.254.169.254/latest/api/token in 671us - 403 Forbidden";
        assert!(shortened(text).starts_with("no credentials in the environment"), "{}", shortened(text));
        assert!(shortened("Error performing GET http://127.0.0.1:9/b").starts_with("Error"));
    }

    /// `openssl req -x509` makes such a certificate. The TLS error for it means nothing to most users.
    #[test]
    fn authority_certificate_on_a_server_is_named() {
        let text =
            "invalid peer certificate: Other(OtherError(CaUsedAsEndEntity)) (Generic S3 error: Error performing GET)";
        assert!(shortened(text).contains("give it one with CA:FALSE"), "{}", shortened(text));
    }

    /// While a store restarts behind its proxy, its objects are not lost.
    #[test]
    fn proxy_without_store_is_no_missing_object() {
        let error = |words: &str| {
            let answer = format!("Server returned non-2xx status code: 404 Not Found: {words}");
            AttemptError::from(object_store::Error::NotFound { path: "k".to_owned(), source: answer.into() })
        };
        assert!(matches!(error("404 page not found\n"), AttemptError::Temporary(_)));
        assert!(matches!(error(""), AttemptError::NotFound));
        assert!(matches!(error("<Error><Code>NoSuchKey</Code></Error>"), AttemptError::NotFound));
    }

    #[test]
    fn list_never_fails_as_a_missing_object() {
        let error = |words: &str| {
            let answer = format!("Server returned non-2xx status code: 404 Not Found: {words}");
            AttemptError::of_listing(object_store::Error::NotFound { path: "d/".to_owned(), source: answer.into() })
        };
        assert!(matches!(error(""), AttemptError::Temporary(_)));
        assert!(matches!(error("<Error><Code>NoSuchKey</Code></Error>"), AttemptError::Temporary(_)));
        assert!(matches!(error("<Error><Code>NoSuchBucket</Code></Error>"), AttemptError::Rejected(_)));
    }

    /// Regression: keys that may not delete were retried for a minute.
    #[test]
    fn denied_deletion_is_not_retried() {
        let source = "DeleteObjects request failed for key k: Access Denied. (code: AccessDenied)".into();
        assert!(matches!(
            AttemptError::from(object_store::Error::Generic { store: "S3", source }),
            AttemptError::Denied(_)
        ));
    }

    #[test]
    fn lasting_obstacles_are_told_from_missing_rights_and_outages() {
        for (answer, expected) in [
            ("<Code>QuotaExceeded</Code>", Obstacle::Full),
            ("<Code>InvalidObjectState</Code>", Obstacle::Archived),
            ("<Code>BlobArchived</Code>", Obstacle::Archived),
            ("<Code>RetentionPolicyNotMet</Code>", Obstacle::Locked),
            (
                "k: This operation is not permitted as the blob is immutable due to a policy. (code: 409)",
                Obstacle::Locked,
            ),
        ] {
            let error = AttemptError::of_deletion(object_store::Error::Generic { store: "any", source: answer.into() });
            assert!(matches!(error, AttemptError::Blocked(found, _) if found == expected), "{answer}: {error:?}");
        }
    }

    #[test]
    fn missing_bucket_or_user_is_no_missing_object() {
        let error = |body: &str| object_store::Error::NotFound { path: "k".to_owned(), source: body.into() };
        assert!(matches!(AttemptError::from(error("<Code>NoSuchKey</Code>")), AttemptError::NotFound));
        assert!(matches!(AttemptError::from(error("")), AttemptError::NotFound));
        for code in ["NoSuchBucket", "ContainerNotFound", "WhatEverElse"] {
            let error = AttemptError::from(error(&format!("<Code>{code}</Code>")));
            assert!(matches!(error, AttemptError::Rejected(_)), "{code}");
        }
    }
}
