"""Stand-ins for the buckets in which a stream has a hard time. They know its objects by `docs/formats/stream.md`."""

import struct
import threading
import time
from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import islice
from pathlib import Path

from lakebase_testing.amazon_rules import refusal
from lakebase_testing.cloud_bucket import CloudBucket
from lakebase_testing.http_proxy import Answer, Request
from lakebase_testing.waiting import hold

_PAGE_KEYS = 1000
_NUMBER_MAX = 2**64 - 1


class WatchedBucket(CloudBucket):
    """Counts the requests of each kind, and lists the stream in pages."""

    def __init__(self) -> None:
        super().__init__()
        self.counts = Counter[str]()

    def numbers(self) -> Sequence[int]:
        """The numbers of the stream's objects, ascending."""
        return sorted(_number(key) for key in self.objects.copy() if "/stream/" in key)

    def remove(self, numbers: Sequence[int]) -> None:
        """Deletes objects of the stream."""
        self._delete([key for key in self.objects if "/stream/" in key and _number(key) in numbers])

    def __call__(self, request: Request) -> Answer:
        self.counts["LIST" if "list-type" in request.query else request.method] += 1
        return super().__call__(request)

    def _list(self, query: dict[str, str]) -> Answer:
        prefix, keys_max = query.get("prefix", ""), int(query.get("max-keys", _PAGE_KEYS))
        if not prefix.endswith("/stream/"):
            return super()._list(query)
        after = query.get("continuation-token") or query.get("start-after")
        # One key more tells whether another page follows.
        found = list(islice(self._below(_number(after) if after else _NUMBER_MAX), keys_max + 1))
        keys = [f"{prefix}{_NUMBER_MAX - number:016x}" for number in found[:keys_max]]
        rest = "<Size>140</Size><LastModified>2026-01-01T00:00:00Z</LastModified>"
        text = "".join(f"<Contents><Key>{key}</Key>{rest}</Contents>" for key in keys)
        if len(found) > keys_max:
            text += f"<NextContinuationToken>{keys[-1]}</NextContinuationToken>"
        else:
            self._list_to_the_end()
        return Answer(200, f"<ListBucketResult>{text}</ListBucketResult>".encode())

    def _below(self, end: int) -> Iterable[int]:
        return (number for number in reversed(self.numbers()) if number < end)

    def _list_to_the_end(self) -> None:
        """Called for a list that goes past the oldest object of the stream."""


class ReadOnlyBucket(WatchedBucket):
    """Has the objects of a directory, for keys that may not write."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.objects = {
            str(file.relative_to(directory)): file.read_bytes() for file in directory.rglob("*") if file.is_file()
        }

    def _put(self, key: str, request: Request) -> Answer:
        return refusal(403, "AccessDenied", f"No right to {request.method} {key}")


class StrictBucket(WatchedBucket):
    """Can refuse a write within a second after another for that name, as Google may, and can be slow with deleted objects."""

    def __init__(self) -> None:
        super().__init__()
        self.limits_writes = False
        self.refused_writes = 0
        self.skips_slowly = False
        """A list past the stream's oldest object takes longer than the shipper's 5 s, and one of the probes does not end."""
        self.may_end_slow_lists = threading.Event()
        self.hangs_on_backups = False
        self.slow_lists = 0
        self.has_probe_list = False
        self._written_at: dict[str, float] = {}

    def _put(self, key: str, request: Request) -> Answer:
        before, self._written_at[key] = self._written_at.get(key), time.monotonic()
        if self.limits_writes and before is not None and self._written_at[key] - before < 1:
            self.refused_writes += 1
            return refusal(429, "SlowDown", "The object exceeded the rate limit for object mutation operations.")
        return super()._put(key, request)

    def _list(self, query: dict[str, str]) -> Answer:
        if self.skips_slowly and query.get("prefix", "").endswith("/probes/"):
            self.has_probe_list = True
            hold(600)
        if self.hangs_on_backups and not query.get("prefix", "").endswith("/stream/"):
            hold(600)
        return super()._list(query)

    def _list_to_the_end(self) -> None:
        if self.skips_slowly:
            self.slow_lists += 1
            hold(5.5)
            self.may_end_slow_lists.wait(600)


class LockedStream(WatchedBucket):
    """After `grow_old`, the stream has all numbers up to `newest`, and `held` and those above `free` are locked."""

    def __init__(self, held: set[int], free: int, newest: int) -> None:
        super().__init__()
        self._held, self._free, self._newest, self._is_old = held, free, newest, False
        self.removed: set[int] = set()
        self.refused_deletions = 0

    def grow_old(self) -> None:
        """Gives the stream's first object the number `newest`. The others have no bytes."""
        first = max(key for key in self.objects if "/stream/" in key)
        stored = bytearray(self.objects[first])
        struct.pack_into("<Q", stored, 64, self._newest)
        struct.pack_into("<I", stored, 136, _crc32c(stored[:136]))
        self.remove(self.numbers())
        self.objects[f"{first[:-16]}{_NUMBER_MAX - self._newest:016x}"] = bytes(stored)
        self._is_old = True
        self.counts.clear()

    def _below(self, end: int) -> Iterable[int]:
        if not self._is_old:
            return super()._below(end)
        return (number for number in range(min(end - 1, self._newest), 0, -1) if number not in self.removed)

    def _delete(self, keys: list[str]) -> Answer:
        for key in keys:
            if self._is_old and "/stream/" in key:
                if _number(key) <= self._free and _number(key) not in self._held:
                    self.removed.add(_number(key))
                else:
                    self.locked.add(key)
                    self.refused_deletions += 1
        return super()._delete(keys)


def _number(key: str) -> int:
    return _NUMBER_MAX - int(key[-16:], 16)


def _crc32c(data: Iterable[int]) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = (crc >> 1) ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF
