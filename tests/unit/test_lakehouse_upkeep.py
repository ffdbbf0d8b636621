"""The choice of merges and of expired snapshots, over many rounds."""

import math
import random

import pytest

from lakebase_lakehouse.upkeep import Size, expired, next_data_merge, spare_data_merge

ROUNDS = 10_000


def test_small_files_stay_few_and_rows_are_seldom_rewritten() -> None:
    """Each round adds a file. Merging all small files each time would cost the square of the rounds."""
    chance, files = random.Random(1), dict[int, Size]()
    added = written = 0
    for number in range(0, 2 * ROUNDS, 2):
        files[number] = Size(rows := chance.randint(1, 200), 0, rows, is_full=False)
        added += rows
        if merged := next_data_merge(files):
            files[number + 1] = Size(rows := sum(files.pop(it).rows for it in merged), 0, rows, is_full=rows > 500_000)
            written += rows
        assert sum(not it.is_full for it in files.values()) <= 8

    assert written < 2 * added * math.log2(ROUNDS)


@pytest.mark.parametrize(("mib", "dead_min"), [(4, 2049), (128, 16_384)])
def test_file_of_wide_rows_is_rewritten_later(mib: int, dead_min: int) -> None:
    """Readers pay for each row of a file with deletes, and the mirror for each byte that it uploads."""
    before, after = ({"file": Size(1 << 20, dead, mib << 20, is_full=True)} for dead in (dead_min - 1, dead_min))

    assert (spare_data_merge(before), spare_data_merge(after)) == ([], ["file"])


def test_few_snapshots_reach_back_as_far_as_keep_for() -> None:
    """Files stay as long as the oldest snapshot does."""
    keep_ms, made = 3_600_000, list[int]()
    for now_ms in range(0, ROUNDS * 10_000, 10_000):
        gone = expired(made, now_ms, keep_ms)
        made = [*(it for place, it in enumerate(made) if place not in gone), now_ms]

        assert len(made) <= 18
        assert now_ms - 1.25 * keep_ms <= made[0] <= max(0, now_ms - keep_ms)
