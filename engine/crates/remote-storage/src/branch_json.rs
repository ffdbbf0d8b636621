//! The branch list as JSON: in object storage, on the admin port and in `lakebase inspect branches`.

use std::collections::BTreeMap;

use pgtypes::{BranchId, Lsn, PgMajor, PgTimeline, SystemId, UnknownMajor};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use shardstore::{Branch, BranchList};

use crate::cluster::{ShardRange, text};

/// The highest version of the format. It is written only while a branch has another major than 17; otherwise 1 is.
const FORMAT: u32 = 2;

/// See [`BranchList`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BranchListJson {
    pub format: u32,
    pub version: u64,
    pub main: BranchUuid,
    pub branches: Vec<BranchJson>,
    pub removed: Vec<BranchUuid>,
}

/// The id of a branch, as text.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BranchUuid(
    #[serde(with = "text")]
    #[schemars(with = "String")]
    pub BranchId,
);

/// See [`Branch`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BranchJson {
    pub branch: BranchUuid,
    pub parent: Option<BranchUuid>,
    pub name: String,
    #[serde(with = "text")]
    #[schemars(with = "String", extend("format" = "lsn"))]
    pub lsn: Lsn,
    pub commit_ms: u64,
    pub created_ms: u64,
    pub expires_ms: u64,
    pub is_made: bool,
    pub has_subscriptions: bool,
    pub keeps_history: bool,
    #[serde(with = "text")]
    #[schemars(with = "String", extend("format" = "uint64"))]
    pub system_id: u64,
    /// Absent for 17.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub postgres_major: Option<u32>,
    #[serde(with = "text")]
    #[schemars(with = "String", extend("format" = "lsn"))]
    pub start_lsn: Lsn,
    pub timeline: u32,
    #[serde(with = "text")]
    #[schemars(with = "String", extend("format" = "uint64"))]
    pub next_full_xid: u64,
    pub shards: Vec<ShardRange>,
    /// Only in answers, where it is `null` until it has been counted: see [`crate::BranchLists::alone_bytes`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alone_bytes: Option<Option<u64>>,
}

impl BranchListJson {
    /// The list for an answer, with the bytes that were counted.
    pub fn answer(list: &BranchList, alone_bytes: &BTreeMap<BranchId, u64>) -> BranchListJson {
        let mut json = BranchListJson::stored(list);
        for branch in &mut json.branches {
            branch.alone_bytes = Some(alone_bytes.get(&branch.branch.0).copied());
        }
        json
    }

    fn stored(list: &BranchList) -> BranchListJson {
        BranchListJson {
            format: if list.branches.iter().any(|branch| branch.major.stated().is_some()) { FORMAT } else { 1 },
            version: list.version,
            main: BranchUuid(list.main),
            branches: list.branches.iter().map(BranchJson::from).collect(),
            removed: list.removed.iter().copied().map(BranchUuid).collect(),
        }
    }
}

impl From<&Branch> for BranchJson {
    fn from(branch: &Branch) -> BranchJson {
        BranchJson {
            branch: BranchUuid(branch.id),
            parent: branch.parent.map(BranchUuid),
            name: branch.name.clone(),
            lsn: branch.lsn,
            commit_ms: branch.commit_ms,
            created_ms: branch.created_ms,
            expires_ms: branch.expires_ms,
            is_made: branch.is_made,
            has_subscriptions: branch.has_subscriptions,
            keeps_history: branch.keeps_history,
            system_id: branch.system_id.0,
            postgres_major: branch.major.stated(),
            start_lsn: branch.start_lsn,
            timeline: branch.timeline.0,
            next_full_xid: branch.next_full_xid,
            shards: branch.shards.iter().copied().map(ShardRange::from).collect(),
            alone_bytes: None,
        }
    }
}

impl TryFrom<BranchJson> for Branch {
    type Error = UnknownMajor;

    fn try_from(json: BranchJson) -> Result<Branch, UnknownMajor> {
        Ok(Branch {
            id: json.branch.0,
            parent: json.parent.map(|parent| parent.0),
            name: json.name,
            lsn: json.lsn,
            commit_ms: json.commit_ms,
            created_ms: json.created_ms,
            expires_ms: json.expires_ms,
            is_made: json.is_made,
            has_subscriptions: json.has_subscriptions,
            keeps_history: json.keeps_history,
            system_id: SystemId(json.system_id),
            major: PgMajor::of_stated(json.postgres_major)?,
            start_lsn: json.start_lsn,
            timeline: PgTimeline(json.timeline),
            next_full_xid: json.next_full_xid,
            shards: json.shards.iter().map(ShardRange::span).collect(),
        })
    }
}

pub(crate) fn encode(list: &BranchList) -> Vec<u8> {
    let mut json =
        serde_json::to_vec(&BranchListJson::stored(list)).expect("numbers, text and lists can always be written");
    json.push(b'\n');
    json
}

/// Decodes the list with this version, or says what is wrong with it.
pub(crate) fn decode(bytes: &[u8], version: u64) -> Result<BranchList, String> {
    #[derive(Deserialize)]
    struct Format {
        format: u32,
    }
    let damaged = |error: serde_json::Error| format!("it is no branch list: {error}");
    // Check the format before the other fields: these may differ in another one.
    let Format { format } = serde_json::from_slice(bytes).map_err(damaged)?;
    if !(1..=FORMAT).contains(&format) {
        return Err(format!(
            "branch list format {format} is not known: this engine reads 1 to {FORMAT}; use a version of lakebase that reads it"
        ));
    }
    let json: BranchListJson = serde_json::from_slice(bytes).map_err(damaged)?;
    if json.version != version {
        return Err(format!("it is the branch list of version {}", json.version));
    }
    let branches = json.branches.into_iter().map(Branch::try_from).collect::<Result<_, _>>();
    let branches = branches.map_err(|error| error.to_string())?;
    let removed = json.removed.iter().map(|removed| removed.0).collect();
    let list = BranchList { version, main: json.main.0, branches, removed };
    list.check().map(|()| list).map_err(|broken| format!("it is no valid branch list: {broken}"))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) const FIXTURE: &str = include_str!("../../../../tests/compat/branch_list/v1.json");

    #[test]
    fn format_1_round_trips() {
        let list = decode(FIXTURE.as_bytes(), 7).unwrap();
        assert_eq!((BranchId([0x22; 16]), 2, 1), (list.main, list.branches.len(), list.removed.len()));
        let child = &list.branches[1];
        assert_eq!((Some(list.main), Lsn(0x500_01D8), Lsn(0x600_0000)), (child.parent, child.lsn, child.start_lsn));
        assert_eq!(FIXTURE.as_bytes(), encode(&list));
    }

    #[test]
    fn format_2_is_written_only_while_a_branch_has_another_major() {
        let fixture = include_str!("../../../../tests/compat/branch_list/v2.json");
        let mut list = decode(fixture.as_bytes(), 7).unwrap();
        assert_eq!([PgMajor::V17, PgMajor::V18], [0, 1].map(|at| list.branches[at].major));
        assert_eq!(fixture.as_bytes(), encode(&list));
        list.branches[1].major = PgMajor::V17;
        assert_eq!(FIXTURE.as_bytes(), encode(&list));
        let later = fixture.replace("\"postgres_major\":18", "\"postgres_major\":19");
        assert!(decode(later.as_bytes(), 7).unwrap_err().contains("PostgreSQL 19 is not supported"));
    }

    #[test]
    fn foreign_and_damaged_lists_are_refused() {
        for (other, expected) in [
            (FIXTURE.replace("\"format\":1", "\"format\":3,\"news\":0"), "format 3 is not known"),
            (FIXTURE.replace("\"version\":7", "\"version\":8"), "of version 8"),
            (FIXTURE.replace("\"main\":\"2", "\"main\":\"5"), "is not made"),
            (
                FIXTURE.replace("44444444-4444-4444-4444-444444444444", "33333333-3333-3333-3333-333333333333"),
                "listed twice",
            ),
            (FIXTURE.replacen("\"begin\":0", "\"begin\":1", 1), "each hash once"),
            (FIXTURE[..40].to_owned(), "no branch list"),
        ] {
            let refused = decode(other.as_bytes(), 7).unwrap_err();
            assert!(refused.contains(expected), "{refused}");
        }
    }
}
