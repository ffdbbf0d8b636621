//! Turns the relations of a database into statements that check them, none of which reads more than the budget. Pure.

use std::collections::BTreeMap;

use crate::budget::{Place, place_of};

/// Lower OIDs are those of catalogs (`FirstNormalObjectId`).
pub(crate) const FIRST_USER_OID: u64 = 16384;
/// The only catalog that grows with the users' data.
const PG_LARGEOBJECT: u64 = 2613;
const BLOCK_BYTES: u64 = 8192;
/// A table above the budget is checked in pieces of at most 1 GiB.
const PIECE_BLOCKS_MAX: u64 = 1 << 17;

/// What amcheck knows a relation as.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Heap,
    BTree { table_bytes: u64, has_expressions: bool },
    Other,
}

#[derive(Clone, Debug)]
pub(crate) struct Relation {
    pub(crate) oid: u64,
    /// The table that it belongs to: itself, or that of an index, a TOAST table or a TOAST table's index.
    pub(crate) table: u64,
    pub(crate) name: String,
    pub(crate) kind: Kind,
    pub(crate) bytes: u64,
}

/// A statement that fails or returns a text if a relation is faulty.
#[derive(Debug)]
pub(crate) struct Check {
    pub(crate) relation: Relation,
    /// `None` for a catalog, which every verification checks.
    pub(crate) place: Option<Place>,
    /// What the statement reads.
    pub(crate) bytes: u64,
    pub(crate) statement: String,
    /// For a B-tree with expressions, a statement that does not evaluate them.
    pub(crate) fallback: Option<String>,
    /// How much of the relation is checked, if its table is above the budget; otherwise empty.
    pub(crate) extent: String,
}

/// The checks of the `relations` of a database, in their order. A table's check and those of its indexes have one place if they
/// fit into the budget together.
pub(crate) fn checks_of(database: u64, relations: Vec<Relation>, budget: u64) -> Vec<Check> {
    let mut table_bytes: BTreeMap<u64, u64> = BTreeMap::new();
    for relation in &relations {
        *table_bytes.entry(relation.table).or_default() += bytes_of_whole(relation);
    }
    let mut checks = Vec::new();
    for relation in relations {
        let is_catalog = relation.table < FIRST_USER_OID && relation.table != PG_LARGEOBJECT;
        let place = place_of(&format!("{database}/{}", relation.table));
        if is_catalog || table_bytes[&relation.table] <= budget {
            checks.push(whole(relation, (!is_catalog).then_some(place)));
        } else {
            checks.extend(pieces(&relation, place | Place::from(relation.oid) << 32, budget));
        }
    }
    checks
}

/// The comparison of a B-tree with its table reads that table once more.
fn bytes_of_whole(relation: &Relation) -> u64 {
    relation.bytes + if let Kind::BTree { table_bytes, .. } = relation.kind { table_bytes } else { 0 }
}

fn whole(relation: Relation, place: Option<Place>) -> Check {
    let oid = relation.oid;
    let (statement, fallback) = match relation.kind {
        Kind::Heap => (check_heap(oid, true, "NULL, NULL"), None),
        Kind::BTree { has_expressions, .. } => (check_tree(oid, true), has_expressions.then(|| check_tree(oid, false))),
        Kind::Other => (read(oid, "NULL, NULL"), None),
    };
    Check { place, bytes: bytes_of_whole(&relation), statement, fallback, extent: String::new(), relation }
}

/// Checks that follow no pointer into another relation. amcheck cannot check a part of a B-tree.
fn pieces(relation: &Relation, place: Place, budget: u64) -> Vec<Check> {
    let check = |first: u64, bytes, statement, extent| {
        let place = Some(place | Place::from(first));
        Check { relation: relation.clone(), place, bytes, statement, fallback: None, extent }
    };
    if matches!(relation.kind, Kind::BTree { .. }) && relation.bytes <= budget {
        return vec![check(0, relation.bytes, check_tree(relation.oid, false), "without its table".to_owned())];
    }
    let (blocks, step) = (relation.bytes / BLOCK_BYTES, (budget / BLOCK_BYTES).clamp(1, PIECE_BLOCKS_MAX));
    let piece = |first: u64| {
        let last = blocks.min(first + step) - 1;
        let (range, bytes) = (format!("{first}, {last}"), (last + 1 - first) * BLOCK_BYTES);
        let (statement, what) = match relation.kind {
            Kind::Heap => (check_heap(relation.oid, false, &range), "rows"),
            Kind::BTree { .. } | Kind::Other => (read(relation.oid, &range), "checksums"),
        };
        check(first, bytes, statement, format!("the {what} of blocks {first} to {last}"))
    };
    (0..blocks).step_by(step as usize).map(piece).collect()
}

fn check_heap(oid: u64, with_toast: bool, blocks: &str) -> String {
    format!(
        "SELECT concat('block ', blkno, ', item ', offnum, ': ', msg) \
         FROM pg_temp.verify_heapam({oid}, true, {with_toast}, 'none', {blocks}) LIMIT 1"
    )
}

fn check_tree(oid: u64, with_table: bool) -> String {
    format!("SELECT pg_temp.bt_index_check({oid}, {with_table}, {with_table})")
}

fn read(oid: u64, blocks: &str) -> String {
    format!("SELECT '' FROM pg_temp.pg_prewarm({oid}, 'buffer', 'main', {blocks})")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const GIB: u64 = 1 << 30;

    fn table(table: u64, bytes: u64, index_bytes: u64) -> Vec<Relation> {
        let relation = |oid, kind, bytes| Relation { oid, table, name: String::new(), kind, bytes };
        let tree = Kind::BTree { table_bytes: bytes, has_expressions: false };
        vec![relation(table, Kind::Heap, bytes), relation(table + 1, tree, index_bytes)]
    }

    #[test]
    fn table_within_the_budget_has_one_place_and_catalogs_have_none() {
        let checks = checks_of(5, [table(1259, 9 * GIB, GIB), table(20000, 2 * GIB, GIB)].concat(), 5 * GIB);
        let place = Some(place_of("5/20000"));
        let found: Vec<_> = checks.iter().map(|check| (check.place, check.bytes / GIB)).collect();
        assert_eq!(vec![(None, 9), (None, 10), (place, 2), (place, 3)], found);
    }

    #[test]
    fn pieces_of_a_larger_table_cover_it_once_and_fit_the_budget() {
        for (oid, index_gib, count) in [(20000, 64, 1001 + 1), (20000, 65, 1001 + 65), (PG_LARGEOBJECT, 1, 1001 + 1)] {
            let checks = checks_of(5, table(oid, 1000 * GIB + BLOCK_BYTES, index_gib * GIB), 64 * GIB);
            assert_eq!(count, checks.iter().filter_map(|check| check.place).collect::<BTreeSet<_>>().len());
            assert_eq!((1000 + index_gib) * GIB + BLOCK_BYTES, checks.iter().map(|check| check.bytes).sum::<u64>());
            assert_eq!("the rows of blocks 131072000 to 131072000", checks[1000].extent);
        }
    }
}
