//! What safekeepers, page servers and computes have in common: reading the configuration file, listing its keys, the data
//! directory, the limit of memory, and which members are in the same zone.
//!
//! It promises that one process at a time uses a data directory, and that a crash leaves a small file either old or new, never
//! torn. It may not know the settings of a particular member, nor what that member stores: see `config.rs` and `data_dir.rs` of
//! its crate.

mod config_file;
mod data_dir;
mod durations;
mod erasure;
mod keys;
mod memory_limit;
mod ports;
mod tls;
mod values;
mod zone;

pub use config_file::{ConfigError, from_toml, load};
pub use data_dir::{DataDirError, create_directory, lock, sync_directory, write_durably};
pub use durations::parse_duration;
pub use erasure::erasure_deadline;
pub use keys::{Change, DurationText, Key, SizeText, keys};
pub use memory_limit::memory_limit;
pub use ports::check_ports;
pub use tls::{TlsConfig, TlsMode};
pub use values::{LogFormat, duration, member, parse_size, size};
pub use zone::Zone;
