//! What scattered writes to a large shard upload. `make sim UPLOADS=1` is the same at full size.

use layers::Limits;
use sim::uploads::{Load, run};

/// 32 GB, with 10,000 records a second for each TB.
const LOAD: Load = Load { shard_bytes: 32_000_000_000, records_per_minute: 19_200, minutes: 8 * 60 };

#[test]
fn gathering_saves_nine_tenths_of_the_uploads_for_one_more_layer() {
    let at_once = run(LOAD, &Limits { band_bytes_min: 0, ..Limits::DEFAULT });
    let gathered = run(LOAD, &Limits::DEFAULT);
    println!("{at_once:?}\n{gathered:?}");

    assert!(gathered.uploads * 10 <= at_once.uploads, "{gathered:?} {at_once:?}");
    assert!(gathered.uploaded_bytes <= at_once.uploaded_bytes, "{gathered:?} {at_once:?}");
    assert!(gathered.read_layers_max <= at_once.read_layers_max + 1, "{gathered:?} {at_once:?}");
    assert!(gathered.read_layers_sum <= at_once.read_layers_sum + LOAD.minutes, "{gathered:?} {at_once:?}");
}

#[test]
fn shard_with_few_tiles_does_not_gather() {
    let load = Load { shard_bytes: 1 << 30, ..LOAD };
    assert_eq!(
        run(load, &Limits { band_bytes_min: 0, ..Limits::DEFAULT }).uploads,
        run(load, &Limits::DEFAULT).uploads
    );
}
