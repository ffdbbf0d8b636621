//! When each role last got an answer from PostgreSQL. Unlike `pg_stat_activity`, this also shows sessions that have ended.

use core::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Roles that are told apart. All further ones count as one, [`OTHER_ROLES`].
const ROLES_MAX: usize = 127;

/// Stands for the roles that the table has no room for. It is PostgreSQL's `InvalidOid`.
pub const OTHER_ROLES: u32 = 0;

/// The `application_name` of the agent's sessions.
pub const AGENT_APPLICATION: &str = "lakebase agent";
/// Sessions with one of these as their `application_name` are no use of the database.
pub const OWN_APPLICATIONS: [&str; 2] = [AGENT_APPLICATION, "lakebase-operator"];

/// A table that the library fills and the agent reads. All zeros is the empty table; entries are never freed.
#[repr(C)]
pub struct Answers {
    entries: [Entry; ROLES_MAX + 1],
}

#[derive(Default)]
#[repr(C)]
struct Entry {
    role: AtomicU64,
    at_ns: AtomicU64,
}

impl Answers {
    /// Notes that the role with this OID got an answer at `now_ns` of `CLOCK_BOOTTIME`.
    pub fn note(&self, role: u32, now_ns: u64) {
        let role = u64::from(role);
        let [named @ .., others] = &self.entries;
        let claim = |entry: &&Entry| match entry.role.compare_exchange(0, role, Relaxed, Relaxed) {
            Ok(_) => true,
            Err(owner) => owner == role,
        };
        named.iter().find(claim).unwrap_or(others).at_ns.fetch_max(now_ns, Relaxed);
    }

    /// The OID of each role that got an answer, and the time of its last one.
    pub fn last(&self) -> impl Iterator<Item = (u32, u64)> {
        let entries = self.entries.iter().map(|entry| (entry.role.load(Relaxed) as u32, entry.at_ns.load(Relaxed)));
        entries.filter(|(_, at_ns)| *at_ns != 0)
    }
}

impl Default for Answers {
    fn default() -> Self {
        Answers { entries: core::array::from_fn(|_| Entry::default()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_role_has_its_latest_answer() {
        let answers = Answers::default();
        for (role, at_ns) in [(10, 5), (16_384, 6), (10, 8), (10, 7)] {
            answers.note(role, at_ns);
        }
        assert!(answers.last().eq([(10, 8), (16_384, 6)]));
    }

    /// A database with many roles must not look idle.
    #[test]
    fn roles_beyond_the_table_count_as_one() {
        let answers = Answers::default();
        (1..=1000).for_each(|role| answers.note(role, u64::from(role)));
        assert_eq!(Some((OTHER_ROLES, 1000)), answers.last().last());
    }
}
