//! Values that all configuration files write in the same way: `256MiB`, `60s`, member numbers, the log format.

use std::time::Duration;

use pgtypes::MemberId;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de};

/// Units of sizes, in bytes
pub(crate) const SIZES: &[(&str, u64)] =
    &[("B", 1), ("KiB", 1 << 10), ("MiB", 1 << 20), ("GiB", 1 << 30), ("TiB", 1 << 40)];
/// Units in which durations are printed, in seconds
pub(crate) const DURATIONS: &[(&str, u64)] = &[("s", 1), ("min", 60), ("h", 3600), ("d", 86_400)];

/// Format of the log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    #[default]
    Text,
    Json,
}

/// Reads the number of a safekeeper in the membership configuration.
///
/// # Errors
/// The value is 0 or no number.
pub fn member<'de, D: Deserializer<'de>>(deserializer: D) -> Result<MemberId, D::Error> {
    match u32::deserialize(deserializer)? {
        0 => Err(de::Error::custom("member numbers start at 1")),
        number => Ok(MemberId(number)),
    }
}

/// Reads a size such as `256MiB` as bytes. Units: KiB, MiB, GiB, TiB, and B.
///
/// # Errors
/// The text has another form, or the size is too large.
pub fn size<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    let text = String::deserialize(deserializer)?;
    parse_size(&text).ok_or_else(|| {
        de::Error::custom(format!("{text:?} is not a size: expected a number with a unit, as in \"256MiB\""))
    })
}

/// Like [`size`], for a text.
pub fn parse_size(text: &str) -> Option<u64> {
    quantity(text, SIZES)
}

/// Reads a duration such as `60s`. `example` is a reasonable value for this setting, for the error message.
///
/// # Errors
/// The text has another form, or the duration is a fraction of a second: leases and slots count seconds.
pub fn duration<'de, D: Deserializer<'de>>(deserializer: D, example: &str) -> Result<Duration, D::Error> {
    let text = String::deserialize(deserializer)?;
    crate::parse_duration(&text).filter(|found| found.is_zero() || found.as_secs() > 0).ok_or_else(|| {
        de::Error::custom(format!(
            "{text:?} is not a duration: expected a number with a unit and at least a second, as in {example:?}"
        ))
    })
}

/// Multiplies a whole number by its unit.
fn quantity(text: &str, units: &[(&str, u64)]) -> Option<u64> {
    let digits = text.find(|c: char| !c.is_ascii_digit())?;
    let (number, unit) = text.split_at(digits);
    let (_, scale) = units.iter().find(|(name, _)| *name == unit.trim_start())?;
    number.parse::<u64>().ok()?.checked_mul(*scale)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_parsed_with_their_unit() {
        for (text, expected) in [("0B", 0), ("4KiB", 4096), ("256 MiB", 256 << 20), ("2TiB", 2 << 40)] {
            assert_eq!(Some(expected), quantity(text, SIZES));
        }
        for text in ["", "MiB", "1", "1MB", "-1MiB", "1.5GiB", "99999999999TiB"] {
            assert_eq!(None, quantity(text, SIZES), "{text}");
        }
    }
}
