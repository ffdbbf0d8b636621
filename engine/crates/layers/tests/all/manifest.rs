//! Manifests: they round-trip, damage is refused, and each version stays readable for ever (`tests/compat/manifest/`).

use layers::{
    HashRange, Key, KeyRange, LayerDescription, LayerId, LayerKind, LsnRange, MANIFEST_VERSION, Manifest,
    ManifestError, ShardGeneration, ShardId,
};
use pgtypes::{BranchId, ClusterId, FrameSummary, LogId, Lsn, PgMajor, PgTimeline, SystemId};
use proptest::prelude::*;

const FIXTURE: &[u8] = include_bytes!("../../../../../tests/compat/manifest/v1.manifest");
const FIXTURE_3: &[u8] = include_bytes!("../../../../../tests/compat/manifest/v3.manifest");
const OWN: BranchId = BranchId([0x22; 16]);

fn layer(shard: u32, generation: u64, number: u64) -> LayerDescription {
    LayerDescription {
        id: LayerId { branch: OWN, shard: ShardId(shard), generation: ShardGeneration(generation), number },
        kind: LayerKind::Delta,
        level: 1,
        keys: KeyRange { begin: Key::first_of_hash(7), end: Key::MAX },
        lsns: LsnRange { after: Lsn(0x0100_0000), through: Lsn(0x0200_0000) },
        file_bytes: 123_456,
        values: 1000,
        chain_max: 12,
        is_cut: false,
    }
}

/// The manifest in the fixture.
fn example() -> Manifest {
    let image = LayerDescription {
        kind: LayerKind::Image,
        level: 0,
        keys: KeyRange::ALL,
        lsns: LsnRange { after: Lsn(0x0100_0000), through: Lsn(0x0100_0000) },
        ..layer(2, 0, 1)
    };
    Manifest {
        major: PgMajor::V17,
        log: LogId { cluster: ClusterId([0x11; 16]), branch: BranchId([0x22; 16]) },
        shard: ShardId(3),
        generation: ShardGeneration(4),
        sequence: 5,
        range: HashRange { begin: 1 << 30, end: 1 << 32 },
        stripe_blocks: 2048,
        system_id: SystemId(0x6123_4567_89AB_CDEF),
        segment_bytes: 16 << 20,
        checksums: true,
        horizon: Lsn(0x0100_0000),
        through: FrameSummary {
            record_end: Lsn(0x0200_0000),
            record_start: Lsn(0x01FF_FF80),
            timeline: PgTimeline(6),
            max_full_xid: 7 << 32 | 8,
            commit_timestamp: -9,
        },
        next_layer: 10,
        map_version: 0,
        knows_branches: false,
        has_length_lists: false,
        layers: vec![image, layer(3, 3, 99), layer(3, 4, 9)],
    }
}

#[test]
fn version_1_manifests_round_trip() {
    assert_eq!(Ok(example()), Manifest::decode(FIXTURE));
    assert_eq!(FIXTURE, example().encode().unwrap());
    let none = Manifest { layers: vec![], ..example() };
    assert_eq!(Ok(none.clone()), Manifest::decode(&none.encode().unwrap()));
}

/// The manifest in the fixture of version 2: it has two pieces of one layer.
fn example_with_pieces() -> Manifest {
    let mut manifest = Manifest { map_version: 13, ..example() };
    let piece =
        |part| LayerDescription { keys: HashRange::even_part(part, 4).keys(), is_cut: true, ..manifest.layers[0] };
    let pieces = [piece(1), piece(3)];
    manifest.layers.splice(..1, pieces);
    manifest
}

#[test]
fn version_2_manifests_round_trip() {
    let fixture = include_bytes!("../../../../../tests/compat/manifest/v2.manifest");
    assert_eq!(Ok(example_with_pieces()), Manifest::decode(fixture));
    assert_eq!(fixture[..], example_with_pieces().encode().unwrap());
}

/// An engine that reads only version 1 would take a piece for the whole layer.
#[test]
fn pieces_need_version_2_and_do_not_overlap() {
    assert!(Manifest { map_version: 0, ..example_with_pieces() }.encode().is_err());
    let mut overlapping = example_with_pieces();
    overlapping.layers[0].keys.end = Key::MAX;
    assert_eq!(Err(ManifestError::Malformed("layers are out of order or named twice")), overlapping.encode());
}

#[test]
fn encoding_sorts_the_layers() {
    let mut turned = example();
    turned.layers.reverse();
    assert_eq!(FIXTURE, turned.encode().unwrap());
}

#[test]
fn every_flipped_bit_is_found() {
    for byte in 0..FIXTURE.len() {
        for bit in 0..8 {
            let mut bytes = FIXTURE.to_vec();
            bytes[byte] ^= 1 << bit;
            assert!(Manifest::decode(&bytes).is_err(), "bit {bit} of byte {byte}");
        }
    }
}

#[test]
fn truncated_and_extended_manifests_are_refused() {
    for length in 0..FIXTURE.len() {
        assert!(Manifest::decode(&FIXTURE[..length]).is_err(), "{length}");
    }
    let mut longer = FIXTURE.to_vec();
    longer.push(0);
    assert_eq!(Err(ManifestError::Checksum), Manifest::decode(&longer));
}

/// The error has to say which version of the engine to install.
#[test]
fn another_version_is_refused() {
    let mut bytes = FIXTURE.to_vec();
    bytes[8..10].copy_from_slice(&(MANIFEST_VERSION + 1).to_le_bytes());
    let error = Manifest::decode(&bytes).unwrap_err();
    assert_eq!(ManifestError::UnknownVersion { found: 6 }, error);
    assert!(error.to_string().contains("use a version of lakebase that reads format 6"), "{error}");
    // A manifest of another version may be shorter than one of version 1.
    assert_eq!(Err(ManifestError::UnknownVersion { found: 6 }), Manifest::decode(&bytes[..10]));
}

/// Overwrites bytes of the fixture and corrects the checksum, as a faulty program might write them.
fn forged(at: usize, with: &[u8]) -> Result<Manifest, ManifestError> {
    let mut bytes = FIXTURE.to_vec();
    bytes[at..at + with.len()].copy_from_slice(with);
    decode_summed(bytes)
}

/// Corrects the checksum, then decodes the manifest.
fn decode_summed(mut bytes: Vec<u8>) -> Result<Manifest, ManifestError> {
    let end = bytes.len() - 4;
    let crc = wal::crc32c(0, &bytes[..end]);
    bytes[end..].copy_from_slice(&crc.to_le_bytes());
    Manifest::decode(&bytes)
}

#[test]
fn false_number_of_layers_allocates_nothing() {
    assert_eq!(
        Err(ManifestError::Length { found: FIXTURE.len() as u64, expected: 164 + 112 * u64::from(u32::MAX) }),
        forged(140, &u32::MAX.to_le_bytes())
    );
}

/// The manifest in the fixture of version 3: two of its layers are of other branches.
fn example_with_sources() -> Manifest {
    let mut manifest = Manifest { knows_branches: true, ..example() };
    manifest.layers[0].id.branch = BranchId([0x21; 16]);
    // Number 10 would not be below the next one if the layer were this owner's.
    manifest.layers[2].id = LayerId { branch: BranchId([0x23; 16]), number: 10, ..manifest.layers[2].id };
    manifest.layers[2].is_cut = true;
    manifest
}

#[test]
fn version_3_manifests_round_trip() {
    assert_eq!(Ok(example_with_sources()), Manifest::decode(FIXTURE_3));
    assert_eq!(FIXTURE_3, example_with_sources().encode().unwrap());
}

/// An engine that reads only versions 1 and 2 would remove layers that other branches need.
#[test]
fn layers_of_other_branches_need_version_3() {
    let unaware = Manifest { knows_branches: false, map_version: 1, ..example_with_sources() };
    assert_eq!(Err(ManifestError::Malformed("log of a layer")), unaware.encode());
    assert_eq!(Err(ManifestError::Malformed("reserved bytes")), forged(152, &[1]));
    assert_eq!(3, Manifest { knows_branches: true, ..example() }.encode().unwrap()[8]);
}

#[test]
fn sources_are_those_of_the_layers() {
    let layer = |number: usize| 168 + 2 * 32 + number * 112;
    for (at, byte, what) in [
        (168, 0x12, "a source is of another lakebase"),
        (layer(0) + 6, 3, "log of a layer"),
        (layer(0) + 6, 0, "the sources are not those of the layers"),
        (156, 1, "reserved bytes"),
    ] {
        let mut bytes = FIXTURE_3.to_vec();
        bytes[at] = byte;
        assert_eq!(Err(ManifestError::Malformed(what)), decode_summed(bytes));
    }
}

#[test]
fn invalid_manifest_is_neither_read_nor_written() {
    assert!(forged(0, b"LB").is_ok());
    for (at, with) in [(10, &[2][..]), (11, &[1]), (164, &[3]), (166, &[1]), (275 - 4, &[1])] {
        assert!(matches!(forged(at, with), Err(ManifestError::Malformed(_))), "{at}");
    }
    type Break = (&'static str, fn(&mut Manifest));
    let broken: [Break; 9] = [
        ("range", |manifest| manifest.range.end = 1 << 30),
        ("range", |manifest| manifest.range.end = (1 << 32) + 1),
        ("stripe", |manifest| manifest.stripe_blocks = 3),
        ("segment", |manifest| manifest.segment_bytes = 1 << 19),
        ("horizon", |manifest| manifest.horizon = Lsn(0x0200_0001)),
        ("twice", |manifest| manifest.layers[0] = manifest.layers[1]),
        ("ranges", |manifest| manifest.layers[1].keys = KeyRange { begin: Key::MAX, end: Key::MAX }),
        ("ahead", |manifest| manifest.layers[1].lsns.through = Lsn(0x0200_0001)),
        ("next layer", |manifest| manifest.next_layer = 9),
    ];
    for (what, breaks) in broken {
        let mut manifest = example();
        breaks(&mut manifest);
        let error = manifest.encode().unwrap_err();
        assert!(matches!(error, ManifestError::Malformed(_)) && error.to_string().contains(what), "{what}: {error}");
    }
}

prop_compose! {
    fn layers_of_a_shard()(ids in prop::collection::btree_set((0x20u8..0x24, 0u32..4, 0u64..5, 1u64..1000), 0..40),
        kinds in prop::collection::vec(any::<(bool, u8, u64, u64, u32)>(), 40), hashes in prop::collection::vec(0u32..u32::MAX, 40),
        after in prop::collection::vec(0u64..1 << 40, 40))
        -> Vec<LayerDescription> {
        ids.into_iter().enumerate().map(|(at, (branch, shard, generation, number))| {
            let (image, level, file_bytes, values, chain_max) = kinds[at];
            let after_lsn = Lsn(after[at]);
            LayerDescription {
                id: LayerId { branch: BranchId([branch; 16]), shard: ShardId(shard), generation: ShardGeneration(generation), number },
                kind: if image { LayerKind::Image } else { LayerKind::Delta },
                level,
                keys: KeyRange { begin: Key::first_of_hash(hashes[at]), end: Key::MAX },
                lsns: LsnRange { after: after_lsn, through: Lsn(after_lsn.0 + u64::from(!image)) },
                file_bytes,
                values,
                chain_max,
                is_cut: false,
            }
        }).collect()
    }
}

proptest! {
    #[test]
    fn manifests_round_trip(
        ids in any::<([u8; 16], [u8; 16], u32, u64, u64, u64)>(), begin in 0u64..1 << 32, stripe in 0u32..32, segment in 20u32..31,
        checksums in any::<bool>(), summary in any::<(u64, u32, u64, i64)>(), layers in layers_of_a_shard(),
    ) {
        let manifest = Manifest { major: PgMajor::V17,
            log: LogId { cluster: ClusterId(ids.0), branch: if ids.1[0] % 2 == 0 { OWN } else { BranchId(ids.1) } },
            shard: ShardId(ids.2),
            generation: ShardGeneration(ids.3),
            sequence: ids.4,
            range: HashRange { begin, end: 1 << 32 },
            stripe_blocks: 1 << stripe,
            system_id: SystemId(ids.5),
            segment_bytes: 1 << segment,
            checksums,
            horizon: Lsn(summary.0 % (1 << 41)),
            through: FrameSummary {
                record_end: Lsn(1 << 41), record_start: Lsn(summary.0), timeline: PgTimeline(summary.1),
                max_full_xid: summary.2, commit_timestamp: summary.3,
            },
            next_layer: 1000,
            map_version: 0,
            knows_branches: true,
            has_length_lists: false,
            layers,
        };
        let bytes = manifest.encode().unwrap();
        prop_assert_eq!(Ok(manifest), Manifest::decode(&bytes));
    }

    #[test]
    fn random_bytes_never_panic(mut bytes in prop::collection::vec(any::<u8>(), 0..600), frame in any::<bool>()) {
        if frame && bytes.len() >= 164 {
            bytes[..10].copy_from_slice(&FIXTURE[..10]);
            let end = bytes.len() - 4;
            let crc = wal::crc32c(0, &bytes[..end]);
            bytes[end..].copy_from_slice(&crc.to_le_bytes());
        }
        if let Ok(manifest) = Manifest::decode(&bytes) {
            prop_assert_eq!(bytes, manifest.encode().unwrap());
        }
    }
}

/// An engine that reads only earlier versions would replay the records of 18 as those of 17.
#[test]
fn shards_of_18_have_version_4() {
    let fixture = include_bytes!("../../../../../tests/compat/manifest/v4.manifest");
    let manifest = Manifest { major: PgMajor::V18, ..example_with_sources() };
    assert_eq!(fixture[..], manifest.encode().unwrap());
    assert_eq!(Ok(manifest), Manifest::decode(fixture));
    let plain = Manifest { major: PgMajor::V18, ..example() };
    assert_eq!(Ok(&plain), Manifest::decode(&plain.encode().unwrap()).as_ref());
}

/// An engine that reads only earlier versions would change lengths and leave their lists as they are.
#[test]
fn shards_with_lists_of_lengths_have_version_5() {
    let fixture = include_bytes!("../../../../../tests/compat/manifest/v5.manifest");
    let manifest = Manifest { has_length_lists: true, ..example_with_sources() };
    assert_eq!(fixture[..], manifest.encode().unwrap());
    assert_eq!(Ok(manifest), Manifest::decode(fixture));
    let of_18 = Manifest { has_length_lists: true, major: PgMajor::V18, ..example() };
    assert_eq!(Ok(&of_18), Manifest::decode(&of_18.encode().unwrap()).as_ref());
}
