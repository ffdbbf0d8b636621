"""What a helper process is told about its run of pytest."""

from dataclasses import dataclass


@dataclass(frozen=True)
class RunSettings:
    """It is passed as JSON. All workers of a run have the same `id`, `file` and `main_pid`."""

    id: str
    file: str
    """The file through which the workers agree on the seed. It exists once one of them has needed a branch."""
    main_pid: int
    is_main: bool
    directory: str
    """Where pytest was started."""
    where: str
    """The lakebase: a directory, or `kubernetes:[NAMESPACE/]NAME`. Empty: the nearest `.lakebase` in or above `base`."""
    base: str
    """The directory that a relative `where` starts from."""
    is_superuser_seed: bool
