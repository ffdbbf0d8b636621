//! Says how much of a backup a verification has checked. Pure.

/// How many things were checked, and of how many.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Share {
    pub(crate) checked: u64,
    pub(crate) of: u64,
}

/// What a verification has checked.
#[derive(Default, Debug)]
pub struct Scope {
    /// The layers that no earlier verification has read. All are checked.
    pub(crate) new_layers: u64,
    /// The backup's other layers.
    pub(crate) known_layers: Share,
    /// The layers that only older backups have.
    pub(crate) older_layers: Share,
    /// The bytes that the checks of tables and indexes read, without catalogs.
    pub(crate) tables: Share,
    /// Tables that are checked in pieces.
    pub(crate) large_tables: u64,
    /// The name of one of them.
    pub(crate) large_table: Option<String>,
    /// Length of the layers that were read.
    pub layer_bytes: u64,
    pub relations: u64,
    /// A line for each layer and each relation that was checked, without catalogs.
    pub lines: Vec<String>,
}

impl Scope {
    pub fn layers(&self) -> u64 {
        self.new_layers + self.known_layers.checked + self.older_layers.checked
    }

    /// The bytes that the checks of tables and indexes have read, without catalogs.
    pub fn table_bytes(&self) -> u64 {
        self.tables.checked
    }

    /// One line for people; empty if everything was checked.
    pub fn summary(&self) -> String {
        let Scope { new_layers, known_layers: known, older_layers: older, tables, large_tables, .. } = self;
        if [known, older, tables].iter().all(|share| share.checked == share.of) && *large_tables == 0 {
            return String::new();
        }
        let (unit, bytes) = if tables.of < 1 << 30 { ("MiB", 1 << 20) } else { ("GiB", 1 << 30) };
        let [checked, of] = [tables.checked, tables.of].map(|amount| amount as f64 / f64::from(bytes));
        let mut text = format!(
            "{new_layers} new layers, {} of {} earlier layers, {} of {} layers of older backups, all catalogs, \
             and {checked:.1} of {of:.1} {unit} of tables and indexes",
            known.checked, known.of, older.checked, older.of
        );
        if let Some(name) = &self.large_table {
            text.push_str("; tables above the budget, which are not compared with their indexes and TOAST data: ");
            text.push_str(&format!("{large_tables}, such as {name}"));
        }
        text
    }
}
