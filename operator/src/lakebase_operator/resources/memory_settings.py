"""The settings of PostgreSQL that follow from a compute's memory (`docs/reference/compute.md`, Memory).

They belong among the reloadable settings, even `shared_buffers`, which PostgreSQL takes at its next start. There they override
the 128 MB that `initdb` writes, yield to `ALTER SYSTEM`, and are not in the revision: neither a resize nor an upgrade of the
operator restarts a compute for them.
"""

from collections.abc import Mapping

from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.resources.kubernetes.overlay import sets_memory
from lakebase_operator.resources.wal_limits import bytes_of

_KIB, _MIB, _GIB = 1 << 10, 1 << 20, 1 << 30
_BLOCK_BYTES = 8 * _KIB

_DEFAULT_BYTES = {"shared_buffers": 128 * _MIB, "effective_cache_size": 4 * _GIB, "maintenance_work_mem": 64 * _MIB}
"""PostgreSQL's defaults. Only larger values are derived, so a small compute runs as it does without them."""

BUFFERS_SHARE_MAX = 0.6
"""More than the usual quarter: a buffer saves reads from page servers, and its checkpoint costs no page images in WAL."""
_BUFFERS_SHARE_SCALED = 0.25
"""Where memory follows the load. Buffers cannot shrink, and an idle compute is to fit into the least size."""
_FILE_CACHE_SHARE = 0.1
"""Left to the kernel for WAL and pages that are not on the disk yet. The agent reads all WAL from there."""
_FIXED_BYTES = 192 * _MIB
"""The agent, PostgreSQL's background processes, and the pod's /tmp, which is in memory."""
_SESSION_BYTES = 4 * _MIB
"""A session's own memory beside `work_mem`. Measured: 1.2 MiB when idle, 3.5 MiB with statements prepared on 100 tables."""
_DESCRIPTORS_SHARE = 0.03
"""For each byte of buffers: their descriptors, their hash table, and the buffers of transaction status that grow with them."""
_PAGE_TABLES_SHARE = 8 / 4096
"""For each byte of buffers and each process that has touched them. With 100 sessions, that adds a fifth, and with 1,000 twice
the buffers. Measured: 1,100 reads by key give a session the page tables of all of 512 MB."""
_WORKING_SET_SHARE = 0.1
"""For each byte of the block map: the times of the last reads, which the agent keeps for `autoscale`."""
_MAINTENANCE_BYTES_MAX = _GIB
_UNCOUNTED = ("temp_buffers", "hash_mem_multiplier", "logical_decoding_work_mem", "max_locks_per_transaction")
"""With one of these declared, the memory of the sessions is unknown, and no buffers are derived."""


def memory_settings(spec: ClusterSpec) -> dict[str, str]:
    """Returns the derived settings that the manifest does not declare; none if the compute's memory is not known here."""
    resources, autoscale = spec.compute.pod_resources, spec.compute.autoscale
    # Buffers cannot be given back, and a node that runs short evicts the pods that use more than they have requested.
    requested = resources.requests.memory or resources.limits.memory
    # An imported postgresql.conf may have these settings, or sessions that need more room.
    if not requested or spec.bootstrap.import_ is not None or sets_memory(spec.overlay.compute):
        return {}
    limit = resources.limits.memory or requested
    declared = {name.lower(): value for name, value in spec.postgres.parameters.items()}
    sizes = {"effective_cache_size": limit * 0.75}
    if declared.keys().isdisjoint(("shared_buffers", *_UNCOUNTED)):
        maintenance = min(limit / 64, _MAINTENANCE_BYTES_MAX)
        share = _BUFFERS_SHARE_SCALED if autoscale and autoscale.memory else BUFFERS_SHARE_MAX
        # A checkpoint may write all buffers into the cache at once.
        block_map = block_map_bytes(spec.compute.cache.size, limit)
        buffers = min(requested * share, spec.compute.cache.size, _room(limit, maintenance, block_map, declared))
        if buffers > _DEFAULT_BYTES["shared_buffers"]:
            sizes |= {"shared_buffers": buffers, "maintenance_work_mem": maintenance}
    return {
        name: f"{int(size) // _MIB}MB"
        for name, size in sizes.items()
        if name not in declared and size > _DEFAULT_BYTES[name]
    }


def block_map_bytes(cache_bytes: int, memory_limit: int) -> int:
    """Returns the memory that the agent allows its block map (`compute-cache/src/limits.rs`)."""
    return max(min(cache_bytes, memory_limit) // 64, cache_bytes // 1024, 8 * _MIB)


def _room(limit: int, derived_maintenance: float, block_map: int, declared: Mapping[str, str]) -> float:
    """Returns the bytes of buffers that fit while every session sorts, every autovacuum worker runs, and one index is built.

    0 if a declared value cannot be read here, such as a hexadecimal one.
    """

    def read(name: str, unit_bytes: int, default: float) -> float:
        text = declared.get(name, "-1").strip()
        if text in ("-1", "0"):
            return default
        return bytes_of(text, unit_bytes) or limit

    processes = read("max_connections", 1, 100) + read("max_worker_processes", 1, 8)
    sessions = processes * (_SESSION_BYTES + read("work_mem", _KIB, 4 * _MIB))
    maintenance = read("maintenance_work_mem", _KIB, max(derived_maintenance, _DEFAULT_BYTES["maintenance_work_mem"]))
    vacuums = read("autovacuum_max_workers", 1, 3) * read("autovacuum_work_mem", _KIB, maintenance)
    shared = read("wal_buffers", _BLOCK_BYTES, 64 * _MIB) + read("min_dynamic_shared_memory", _MIB, 0)
    left = limit * (1 - _FILE_CACHE_SHARE) - _FIXED_BYTES - shared - sessions - maintenance - vacuums
    left -= block_map * (1 + _WORKING_SET_SHARE + processes * _PAGE_TABLES_SHARE)
    return max(0, left) / (1 + _DESCRIPTORS_SHARE + processes * _PAGE_TABLES_SHARE)
