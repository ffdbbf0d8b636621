//! Turns the rows of a query into samples, and samples into Prometheus' text format. Pure.
//!
//! Prometheus rejects a whole answer for one bad name, so everything that a query returns is checked here.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use crate::session::{Row, text};

/// A query with more series fails as a whole: a part of them would look complete.
const SERIES_MAX: usize = 2000;
/// A query with a longer label value fails.
const LABEL_BYTES_MAX: usize = 256;

/// An SQL query whose columns are labels, or metrics with the name `NAME_COLUMN`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Query {
    pub name: String,
    pub sql: String,
    /// The columns that are labels.
    pub labels: Vec<String>,
    /// The columns that are counters, besides those that end with `_total`.
    pub counters: Vec<String>,
    pub on_replicas: bool,
    /// The database and the role of a user's query.
    pub database: String,
    pub role: String,
}

/// The samples of one query, or of a whole scrape.
#[derive(Debug, Default)]
pub struct Samples {
    /// By the name of the metric, and its labels as they are written.
    values: BTreeMap<(String, String), f64>,
    counters: BTreeSet<String>,
}

impl Samples {
    /// Adds a sample for each column that is no label and not null. The error says what is wrong with the row.
    pub fn add_row(&mut self, query: &Query, row: &Row<'_>) -> Result<(), String> {
        let cells = || row.columns.iter().zip(&row.values);
        let mut labels = BTreeMap::new();
        for name in &query.labels {
            let (_, value) = cells()
                .find(|(column, _)| column.name == *name)
                .ok_or_else(|| format!("there is no column {name:?}, which `labels` names"))?;
            let value = value.unwrap_or_default();
            if value.len() > LABEL_BYTES_MAX {
                return Err(format!("a value of the label {name:?} has more than {LABEL_BYTES_MAX} bytes"));
            }
            labels.insert(checked_name(name)?, label(name, &text(value)));
        }
        let labels = labels.into_values().collect::<Vec<_>>().join(",");
        for (column, value) in cells().filter(|(column, _)| !query.labels.contains(&column.name)) {
            let name = format!("{}_{}", checked_name(&query.name)?, checked_name(&column.name)?);
            let value = match *value {
                None => continue,
                Some(value) if column.is_boolean => f64::from(value == b"t"),
                Some(value) => text(value).parse().map_err(|_| {
                    let advice =
                        "convert an interval or a time with `extract(epoch from …)`, or name a text in `labels`";
                    format!("column {:?} is no number: {advice}", column.name)
                })?,
            };
            if self.values.len() == SERIES_MAX {
                return Err(format!("it returns more than {SERIES_MAX} series"));
            }
            if name.ends_with("_total") || query.counters.contains(&column.name) {
                self.counters.insert(name.clone());
            }
            if self.values.insert((name, labels.clone()), value).is_some() {
                return Err(format!("column {:?} has two values for the same labels", column.name));
            }
        }
        Ok(())
    }

    /// Adds all samples of another query, or none if one of its series is there already.
    pub fn merge(&mut self, other: Samples) -> Result<(), String> {
        if let Some((name, _)) = other.values.keys().find(|series| self.values.contains_key(*series)) {
            return Err(format!("another query returns {name} already"));
        }
        self.values.extend(other.values);
        self.counters.extend(other.counters);
        Ok(())
    }

    /// Sets a gauge. `labels` is empty, or made by [`label`].
    pub fn set(&mut self, name: &str, labels: String, value: f64) {
        self.values.insert((name.to_owned(), labels), value);
    }

    /// The samples in version 0.0.4 of the text format, in which a counter's name need not end with `_total`.
    pub fn to_text(&self) -> String {
        let (mut lines, mut last) = (String::new(), "");
        for ((name, labels), value) in &self.values {
            if name != last {
                let kind = if self.counters.contains(name) { "counter" } else { "gauge" };
                lines += &format!("# TYPE {name} {kind}\n");
                last = name.as_str();
            }
            lines +=
                &if labels.is_empty() { format!("{name} {value}\n") } else { format!("{name}{{{labels}}} {value}\n") };
        }
        lines
    }
}

/// A label with its value, as the text format writes it.
pub fn label(name: &str, value: &str) -> String {
    format!("{name}=\"{}\"", value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n"))
}

fn checked_name(name: &str) -> Result<&str, String> {
    let is_valid = name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    is_valid
        .then_some(name)
        .ok_or_else(|| format!("{name:?} cannot name a metric: use a letter, then letters, digits and _"))
}
