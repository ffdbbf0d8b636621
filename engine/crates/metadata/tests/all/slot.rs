//! The value of a logical slot, as PostgreSQL 17 and the library made it.

use metadata::Slot;

const VALUE: &[u8] = include_bytes!("../../../../../tests/compat/slot/v1.value");

#[test]
fn stored_value_is_read() {
    let slot = Slot::parse(VALUE).expect("a slot");
    let (name, snapshot) = slot.snapshot().expect("the slot has advanced");

    assert_eq!(
        ("orders", 0x12_5D92_50BE_8B4C, true, true),
        (slot.name, slot.number(), slot.is_logical, slot.is_persistent)
    );
    assert_eq!(("0-81C7048.snap", VALUE), (name.as_str(), [slot.state(), snapshot].concat().as_slice()));
    assert!(slot.restart_lsn < Some(slot.confirmed_lsn));
}

/// The name becomes a directory of the next writer, and a superuser of the last one may have forged it.
#[test]
fn damaged_state_and_name_with_a_path_are_refused() {
    let mut forged = VALUE.to_vec();
    forged[16..19].copy_from_slice(b"../");
    assert!(Slot::parse(&forged).is_err_and(|error| error.to_string().contains("damaged")));

    let checksum = wal::crc32c(0, &forged[8..200]);
    forged[4..8].copy_from_slice(&checksum.to_le_bytes());

    assert!(Slot::parse(&forged).is_err_and(|error| error.to_string().contains("name")));
    assert!(Slot::parse(&VALUE[..199]).is_err());
}
