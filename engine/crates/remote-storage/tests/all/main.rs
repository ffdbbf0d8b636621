//! Tests of objects, shards and the archive: in a local directory, or on the S3 and Azure servers that the environment names.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod mock;
mod support;

mod objects;
mod server_behaviours;
mod shards;
mod wire;
