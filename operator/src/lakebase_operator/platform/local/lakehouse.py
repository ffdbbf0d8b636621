"""The mirror of a local lakebase: its directory, and what `up` checks before it declares one."""

from importlib.util import find_spec
from pathlib import Path

from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.platform.local.directory import Directory, is_copy
from lakebase_operator.platform.local.engine import NotReady
from lakebase_operator.platform.local.state_files import read_manifest

_LIBRARIES = ("pyiceberg", "pyarrow", "adbc_driver_postgresql", "obstore", "numpy")


def check_lakehouse(directory: Directory, spec: ClusterSpec) -> None:
    """Raises: NotReady if the mirror could not run."""
    if spec.lakehouse is None:
        return
    if not all(map(find_spec, _LIBRARIES)):
        raise NotReady("spec.lakehouse needs more libraries: install lakebase with its extra, as `lakebase[lakehouse]`")
    if any(sign in spec.lakehouse.to.url for sign in "?#"):
        raise NotReady(
            f"{spec.lakehouse.to.url}: readers of Iceberg take '?' and '#' for the end of a path: keep the lake elsewhere"
        )
    if (path := lake_directory(spec)) is not None and path.is_relative_to(directory.root.resolve()):
        raise NotReady(f"{path}: `down --delete-data` would remove a lake in {directory.root}: keep it elsewhere")


def check_copied_lakehouse(directory: Directory, spec: ClusterSpec) -> None:
    """Raises: NotReady if a copied directory would write to the lake of its original, whose UUID it has."""
    if spec.lakehouse is None or not is_copy(directory, directory.settings()):
        return
    before, url = read_manifest(directory).spec.lakehouse, spec.lakehouse.to.url
    if before is not None and before.to.url.rstrip("/") == url.rstrip("/"):
        raise NotReady(
            f"{directory.root} is a copy, and its tables would replace those of the original in {url}: give `up` another "
            "--lakehouse, or a manifest without one, or add --original-is-gone"
        )


def lake_directory(spec: ClusterSpec) -> Path | None:
    """Returns the directory of the lake, if it is on this machine."""
    url = spec.lakehouse.to.url if spec.lakehouse is not None else ""
    return Path(url.removeprefix("file://")).resolve() if url.startswith("file://") else None
