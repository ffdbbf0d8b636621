//! HTTP servers of a member: the admin API with mutual TLS for operators, and metrics without TLS.
//!
//! [`serve`] runs an axum router on its own thread, so that no request delays a commit. Handlers reach the engine's cores through
//! bounded channels. Each request has an `Extension<`[`Caller`](identity::Caller)`>` that says who sent it. A handler must first
//! call `caller.authorize(call, log)?`; a handler with a body takes it as [`Unread`], which does that. Every error response
//! is `{"error": code, "message": text}`, also those of axum's extractors. [`serve_metrics`] answers `GET /metrics` and `GET
//! /healthz`.
//!
//! It promises that idle or slow clients cannot block a port. It may not know about logs, safekeepers or PostgreSQL.

mod error;
mod idle;
mod metrics;
mod notices;
mod server;
pub mod text;
mod unread;

pub use error::ApiError;
pub use metrics::{metrics_routes, serve_metrics};
pub use notices::Notices;
pub use server::{Server, serve};
pub use unread::Unread;
