"""`spec.compute`: the primary, its replicas and spares, their sizes, and when they sleep."""

from typing import Annotated, Self

from pydantic import (
    ConfigDict,
    Field,
    field_validator,
    model_validator,
)

from lakebase_operator.api.compute_size import ComputeAutoscale
from lakebase_operator.api.container import Resources
from lakebase_operator.api.engine_config import COMPUTE_CACHE_BYTES_MIN
from lakebase_operator.api.model import Model, rules
from lakebase_operator.api.postgres import TEXTS_MAX
from lakebase_operator.api.quantities import SELF_MS, DurationMs, SizeBytes, size_in, within

REPLICAS_MAX = 16
"""Each replica holds a lease and a stream at the safekeepers; more replicas have not been measured."""
SPARES_MAX = 4
"""A used spare is replaced within seconds, so more of them would only hold the resources of their nodes."""
SpareCount = Annotated[int, Field(ge=0, le=SPARES_MAX, exclude_if=lambda count: count == 0)]
"""A stored manifest leaves out 0, so that a release without spares can still read it."""

SLEEP_AFTER_MS_MIN = 5000
_SLEEP_AFTER_ADVICE = "write at least 5s, or leave it out for never"
_STORAGE_SLEEP_ADVICE = "storageSleepAfter counts from the sleep of the computes: add sleepAfter, or leave it out"


class Volume(Model):
    """Size and storage class of a disk."""

    size: SizeBytes
    storage_class: str = ""
    """The Kubernetes StorageClass. Empty: the default class, or for a compute its node's disk."""


class Compute(Model):
    """The computes: one primary, its read replicas, and spares."""

    model_config = ConfigDict(
        json_schema_extra=rules(
            (
                "!has(self.cache) || !has(self.cache.size) || "
                f"{size_in('self.cache.size')} >= double({COMPUTE_CACHE_BYTES_MIN})",
                f"one query may need more than that at once: write at least cache: {{size: {COMPUTE_CACHE_BYTES_MIN >> 20}Mi}}",
            ),
            ("!has(self.storageSleepAfter) || has(self.sleepAfter)", _STORAGE_SLEEP_ADVICE),
        )
    )

    replicas: Annotated[int, Field(ge=0, le=REPLICAS_MAX)] = 2
    spares: SpareCount = 0
    """Computes that wait for a failover without running PostgreSQL. They serve no reads, and start with an empty cache."""
    resources: Resources = Resources()
    """Resource requests and limits of the container, as in a pod. On Kubernetes, the defaults of `shared_buffers`,
    `effective_cache_size` and `maintenance_work_mem` are derived from the memory.
    """
    autoscale: ComputeAutoscale | None = Field(default=None, exclude_if=lambda value: value is None)
    """Lets the requests of CPU, memory or both follow the load. Unset: the size is that of `resources`."""
    cache: Volume = Volume(size=10 << 30)
    """Local disk for recently used pages, at least 16Mi. The whole disk is larger by `walSize`, `temporarySize`, and 512Mi
    for logs and small files.
    """
    wal_size: SizeBytes | None = Field(default=None, exclude_if=lambda value: value is None)
    """Limit for WAL on each compute's disk; values below 512Mi are raised to 512Mi. At the limit, statements wait for a
    checkpoint. Unset: twice `max_wal_size` plus room for slots, by default 2Gi, or 6Gi with `wal_level: logical`.
    """
    temporary_size: SizeBytes | None = Field(default=None, exclude_if=lambda value: value is None)
    """Limit for temporary files and tables on each compute's disk, at least 1Mi. A statement that would exceed it fails.
    Unset: a quarter of the cache, at least 256Mi, and more while the disk has free space.
    """
    sleep_after: Annotated[DurationMs, within(_SLEEP_AFTER_ADVICE, SLEEP_AFTER_MS_MIN)] | None = Field(
        default=None, json_schema_extra=rules((f"{SELF_MS} >= {SLEEP_AFTER_MS_MIN}", _SLEEP_AFTER_ADVICE))
    )
    """The computes stop when the database was unused for this long. The next connection starts one, and waits for it. Unset:
    never.
    """
    storage_sleep_after: Annotated[DurationMs, within(_SLEEP_AFTER_ADVICE, SLEEP_AFTER_MS_MIN)] | None = Field(
        default=None,
        exclude_if=lambda value: value is None,
        json_schema_extra=rules((f"{SELF_MS} >= {SLEEP_AFTER_MS_MIN}", _SLEEP_AFTER_ADVICE)),
    )
    """The page servers stop after the computes have slept this long. The safekeepers stop once no page server of the lakebase
    or its branches runs. Needs `sleepAfter`. Unset: never.
    """
    monitoring_roles: tuple[Annotated[str, Field(min_length=1, max_length=63)], ...] = Field(
        default=(), max_length=TEXTS_MAX
    )
    """Roles whose sessions do not keep the lakebase awake. Their connections still wake it."""
    sleep_empties_unlogged_tables: bool = False
    """Whether the lakebase may sleep with 1 GiB or more of unlogged tables. They are emptied if saving takes too long."""

    @property
    def count(self) -> int:
        """How many computes are declared, the primary included."""
        return 1 + self.replicas + self.spares

    @property
    def pod_resources(self) -> Resources:
        """The resources that a pod starts with."""
        return self.resources if self.autoscale is None else self.autoscale.applied_to(self.resources)

    @property
    def has_only_spares(self) -> bool:
        """Whether a replaced primary can only come back as a spare."""
        return self.spares > 0 and self.replicas == 0

    @model_validator(mode="after")
    def _computes_sleep_first(self) -> Self:
        if self.storage_sleep_after is not None and self.sleep_after is None:
            raise ValueError(_STORAGE_SLEEP_ADVICE)
        return self

    @model_validator(mode="after")
    def _sized_once(self) -> Self:
        if self.autoscale is not None:
            self.autoscale.check_beside(self.resources)
        return self

    @field_validator("cache")
    @classmethod
    def _large_enough(cls, value: Volume) -> Volume:
        if value.size < COMPUTE_CACHE_BYTES_MIN:
            least = f"{COMPUTE_CACHE_BYTES_MIN >> 20}Mi"
            raise ValueError(f"one query may need more than that at once: write at least size: {least}")
        return value
