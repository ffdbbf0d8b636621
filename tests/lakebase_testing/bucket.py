"""Judges the objects of a local lakebase by their documented formats (`docs/formats/`), without asking the engine."""

import json
import struct
import uuid
from pathlib import Path
from typing import cast

from lakebase_testing.admin import Json

_LAYER_BYTES = 112
_SOURCE_BYTES = 32


def differences(lakebase: Path) -> list[str]:
    """Returns the layers that a manifest of a listed branch names and that are missing, and the objects that nothing names.

    lakebase: the directory of its objects, which has a branch list. Raises: FileNotFoundError if an object goes meanwhile.
    """
    listed = cast("list[Json]", json.loads(max(_objects(lakebase, "branch-lists/*")).read_text())["branches"])
    named: set[Path] = set()
    for entry in listed:
        branch = lakebase / str(entry["branch"])
        maps = _objects(branch, "shard-maps/*")
        shards = cast("list[Json]", json.loads(max(maps).read_text())["serving"] if maps else entry["shards"])
        for shard in shards:
            manifest = max(_objects(branch, f"shards/{int(str(shard['shard'])):08x}/manifests/*"))
            named |= {lakebase / key for key in _layers_in(manifest.read_bytes())}
    assert named, "the manifests name no layer"
    stored = set(_objects(lakebase, "*/shards/*/layers/*"))
    known = {"branch-lists", "cluster.json", *(str(entry["branch"]) for entry in listed)}
    left = {path for path in _objects(lakebase, "**/*") if path.relative_to(lakebase).parts[0] not in known} - stored
    return sorted(
        f"{what} {path.relative_to(lakebase)}"
        for what, paths in (("missing", named - stored), ("unnamed", (stored - named) | left))
        for path in paths
    )


def _objects(directory: Path, pattern: str) -> list[Path]:
    # A write stages its object as `name#digits`. That file is no object.
    return [path for path in directory.glob(pattern) if "#" not in path.name and path.is_file()]


def _layers_in(manifest: bytes) -> list[str]:
    """The keys of a manifest's layers, below the lakebase's directory."""
    (count,), (sources,) = struct.unpack_from("<I", manifest, 140), struct.unpack_from("<I", manifest, 152)
    layers_at = len(manifest) - 4 - count * _LAYER_BYTES
    branches_at = [32, *range(layers_at - sources * _SOURCE_BYTES + 16, layers_at, _SOURCE_BYTES)]
    branches = [uuid.UUID(bytes=manifest[at : at + 16]) for at in branches_at]
    entries = (struct.unpack_from("<IxxHQQ", manifest, layers_at + n * _LAYER_BYTES) for n in range(count))
    return [
        f"{branches[log]}/shards/{shard:08x}/layers/{generation:016x}-{n:016x}" for shard, log, generation, n in entries
    ]
