//! Tests of scanner, decoder and writer: with handmade records, and by comparison with PostgreSQL's own tools.

#[path = "../payload/mod.rs"]
mod payload;
#[path = "../postgres/mod.rs"]
mod postgres;

mod decoder;
mod pg_waldump;
mod scanner;
mod shapes;
mod stored;
