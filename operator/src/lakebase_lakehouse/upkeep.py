"""Decides which files are merged, and which snapshots expire. Pure."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

_SMALL_FILES_MAX = 8
_MERGED_MIN = 4
_DELETED_SHARE_GOOD = 1 / 512
"""DuckDB takes twice as long for a file of which 1/256 is deleted. One file above this share is written in each round."""
_UPLOAD_BYTES_PER_DELETE = 8 << 10
"""That rewrite waits until it costs at most this for each deleted row, as much as the page that PostgreSQL writes for it."""
_DELETED_SHARE_MAX = 1 / 16
"""Files above this share are written as fast as they come."""
_NEWEST_SNAPSHOTS = 10
_STEPS_OF_HISTORY = 4


@dataclass(frozen=True)
class Size:
    """A file's size, for the choice of merges."""

    rows: int
    dead: int
    """Rows that have no effect any more."""
    bytes: int
    is_full: bool


def next_data_merge[File](files: Mapping[File, Size]) -> list[File]:
    """Returns the data files that have to be written anew next; none if all are in a bearable shape."""
    return _smallest(files) or _most_worn(files, _DELETED_SHARE_MAX)


def spare_data_merge[File](files: Mapping[File, Size]) -> list[File]:
    """Returns a large data file whose readers would gain if it were written anew."""
    cheap = {name: it for name, it in files.items() if it.is_full and it.bytes <= it.dead * _UPLOAD_BYTES_PER_DELETE}
    return _most_worn(cheap, _DELETED_SHARE_GOOD)


def next_delete_merge[File](files: Mapping[File, Size]) -> list[File]:
    """The same for delete files. A row of theirs is dead once its data file has been replaced."""
    return _smallest(files)


def _most_worn[File](files: Mapping[File, Size], share: float) -> list[File]:
    worn = [name for name, size in files.items() if size.dead > size.rows * share]
    return sorted(worn, key=lambda name: files[name].dead / files[name].rows)[-1:]


def _smallest[File](files: Mapping[File, Size]) -> list[File]:
    """A file is merged only with a good part of its size, so each row is written a logarithmic number of times."""
    live = {name: size.rows - size.dead for name, size in files.items() if not size.is_full}
    if len(live) <= _SMALL_FILES_MAX:
        return []
    chosen: list[File] = []
    total = 0
    for name in sorted(live, key=live.__getitem__):
        if len(chosen) >= _MERGED_MIN and live[name] > total:
            break
        chosen.append(name)
        total += live[name]
    return chosen


def expired(made_ms: Sequence[int], now_ms: int, keep_ms: int) -> list[int]:
    """Returns the places of the snapshots that are forgotten. made_ms: their times, oldest first.

    Files stay while a snapshot is known that is at least as old as their last one. So a few snapshots across `keep_ms` protect
    all running queries, and the metadata stays small.
    """
    step_ms = max(1, keep_ms // _STEPS_OF_HISTORY)
    oldest = max((place for place, made in enumerate(made_ms) if made <= now_ms - keep_ms), default=0)
    between = range(oldest + 1, len(made_ms) - _NEWEST_SNAPSHOTS)
    return [*range(oldest), *(it for it in between if made_ms[it] // step_ms == made_ms[it - 1] // step_ms)]


def first_shown(sequences: Collection[int]) -> int:
    """Returns the sequence number of the oldest snapshot that readers may see.

    A reader takes the last snapshot before the time that it is asked for. In a gap, that would have another time's rows.
    """
    return max(it for it in sequences if it - 1 not in sequences)
