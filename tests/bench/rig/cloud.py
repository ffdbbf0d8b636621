"""The figures that the rig imitates: those of AWS (listed in docs/reference/benchmarks.md), all slowed by one factor.

With a factor of eight, two cores are as fast beside these disks and distances as sixteen cores are beside real ones.
"""

import os
from dataclasses import dataclass

USUAL = 8
SLOWDOWN = int(os.environ.get("LAKEBASE_BENCH_SLOWDOWN") or USUAL)

# A gp3 volume without extras. Reads and writes share both limits, and a larger request counts as several.
DISK_IOPS = 3000 / SLOWDOWN
DISK_BYTES_PER_SECOND = (125 << 20) // SLOWDOWN
DISK_REQUEST_KIB_MAX = 256
DISK_LATENCY_MS = 1 * SLOWDOWN

ZONE_ROUND_TRIP_MS = 1 * SLOWDOWN

S3_LATENCY_MS = 30 * SLOWDOWN
S3_CONNECTION_BYTES_PER_SECOND = 85_000_000 // SLOWDOWN

# For each member, with its share of the kernel's page cache. Small, so that three times as much is loaded in minutes.
MEMORY_MIB = 512


@dataclass(frozen=True)
class Hardware:
    """What differs between the runs on the rig. A *local* disk is this machine's own, which stands for NVMe."""

    buffers_mib: int = MEMORY_MIB // 4
    """`shared_buffers` of every PostgreSQL."""
    has_local_caches: bool = False
    """Whether computes and page servers have local disks. All durable data of both systems stays on volumes."""
    is_all_local: bool = False
    has_bucket: bool = True
    """False: objects go to a directory. With `is_all_local`, the rig then needs none of its tools."""
    peer_volume_factor: int = 1
    """How many times the IOPS and the bytes a second of a plain volume the peer has bought."""
