//! A request body that is parsed only after the caller was authorized.

use axum::{
    Json,
    extract::{FromRequest, Request, rejection::JsonRejection},
};
use identity::{Call, Caller, Scope};

use crate::ApiError;

/// A request whose body is not parsed yet. Use it as the last argument of a handler.
///
/// Callers can see whether permission or body is checked first. A caller without permission would otherwise learn from 400 and
/// 422 answers what the body must look like, and could make the server parse up to a megabyte.
#[derive(Debug)]
pub struct Unread(Request);

impl Unread {
    /// Parses the body, if the caller may make `call` about `scope`.
    ///
    /// # Errors
    /// 403 if the caller has no permission, whatever the body is. Otherwise 400, 413, 415 or 422 for a body that is not JSON, too
    /// large, of another media type, or not a `T`.
    pub async fn authorized<T>(self, call: Call, scope: impl Into<Scope>) -> Result<T, ApiError>
    where
        Json<T>: FromRequest<(), Rejection = JsonRejection>,
    {
        // Our server adds the caller to each request. If another server runs the router, there is none, and nothing is allowed.
        let caller = self.0.extensions().get::<Caller>();
        caller.ok_or(identity::NotAllowed::NoCertificate)?.authorize(call, scope)?;
        let Json(body) = Json::from_request(self.0, &()).await?;
        Ok(body)
    }
}

impl<S: Sync> FromRequest<S> for Unread {
    type Rejection = std::convert::Infallible;

    async fn from_request(request: Request, _: &S) -> Result<Self, Self::Rejection> {
        Ok(Unread(request))
    }
}
