"""The manifest that `up` carries out: the user's file, the stored manifest, or the default one."""

from dataclasses import dataclass, replace
from pathlib import Path

from lakebase_operator.api.branch import Branch
from lakebase_operator.api.cluster import LakebaseCluster
from lakebase_operator.api.database import Database
from lakebase_operator.api.lakehouse import Lakehouse, LakeStorage
from lakebase_operator.api.manifest import ManifestError, read_cluster, read_databases, read_manifests
from lakebase_operator.api.object_storage import ObjectStorage, check_object_storage
from lakebase_operator.file_presence import is_present
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.engine import NotReady, find_engine
from lakebase_operator.platform.local.state_files import read_manifest

DEFAULT = """
apiVersion: lakebase.dev/v1alpha1
kind: LakebaseCluster
metadata: {name: demo}
spec:
  compute: {replicas: 1, cache: {size: 1Gi}}
  safekeepers: {count: 3}
  roles: [{name: app, login: true, createdb: true}]
"""
"""The smallest lakebase that survives the loss of its primary. Test runners such as Django's create a database of their own."""

# Stands in for a missing `objectStorage` until the settings are known, which depend on the manifest's name.
_LEFT_OUT = "file:///left-out"


@dataclass(frozen=True)
class Wish:
    """What the user asks of `up`."""

    manifest: LakebaseCluster
    storage_url: str | None
    """The object storage that the user's file names; None without a file, or if the file leaves it out."""
    branches: tuple[Branch, ...] = ()
    """The Branches in the user's file. Branches that it leaves out stay."""
    databases: tuple[Database, ...] = ()
    """Likewise."""

    def with_lakehouse(self, place: str) -> Wish:
        """Returns the wish with this directory or URL for its lakehouse. Raises: NotReady."""
        if not place.strip():
            raise NotReady("--lakehouse is empty: write a directory or a URL")
        url = place if "://" in place else f"file://{Path(place).expanduser().absolute()}"
        try:
            to = LakeStorage(url=check_object_storage(url))
        except ValueError as error:
            raise NotReady(f"--lakehouse: {error}") from error
        known = self.manifest.spec.lakehouse
        lake = (
            Lakehouse(to=to)
            if known is None
            else known.model_copy(update={"to": known.to.model_copy(update={"url": url})})
        )
        spec = self.manifest.spec.model_copy(update={"lakehouse": lake})
        return replace(self, manifest=self.manifest.model_copy(update={"spec": spec}))

    def completed(self, directory: Directory, url: str) -> LakebaseCluster:
        """Returns the manifest with an object storage: the one that was declared before, or else `url`."""
        if self.storage_url is not None:
            return self.manifest
        is_declared = is_present(directory.manifest_file)
        storage = read_manifest(directory).spec.object_storage if is_declared else ObjectStorage(url=url)
        spec = self.manifest.spec.model_copy(update={"object_storage": storage})
        return self.manifest.model_copy(update={"spec": spec})


def read_wish(directory: Directory, file: Path | None) -> Wish:
    """Reads the file. Without a file an existing lakebase stays as it was declared, and a new one gets the default, with the
    newest major of PostgreSQL that is found.

    Raises: NotReady, FileDamaged.
    """
    if file is None:
        if directory.exists:
            return Wish(read_manifest(directory), None)
        installed = f"  postgres: {{majorVersion: {find_engine().major}}}\n"
        return Wish(read_cluster(DEFAULT + installed, storage_url=_LEFT_OUT), None)
    manifest, branches, databases = _read(file)
    if manifest is None:
        if not directory.exists:
            raise NotReady(
                f"{file} has only {'Branches' if branches else 'Databases'}, and there is no lakebase in {directory.root}: "
                "add its LakebaseCluster to the file, or name its --dir"
            )
        return Wish(read_manifest(directory), None, tuple(branches), tuple(databases))
    imported = manifest.spec.bootstrap.import_
    if imported is not None and imported.source.path is None:
        raise NotReady(f"{file}: spec.bootstrap.import.from: there are no volume claims on this machine: write path")
    url = manifest.spec.object_storage.url
    return Wish(manifest, None if url == _LEFT_OUT else url, tuple(branches), tuple(databases))


def read_branches(file: Path) -> list[Branch]:
    """Reads a file that has only Branches. Raises: NotReady."""
    cluster, branches, databases = _read(file)
    if cluster is not None or databases:
        kind = "Database" if cluster is None else "LakebaseCluster"
        raise NotReady(f"{file} has a {kind}: give it to `up -f`, which makes its Branches, too")
    return branches


def _read(file: Path) -> tuple[LakebaseCluster | None, list[Branch], list[Database]]:
    try:
        text = file.read_bytes()
        return *read_manifests(text, storage_url=_LEFT_OUT), read_databases(text)
    except OSError as error:
        raise NotReady(f"{file}: {error.strerror}") from error
    except ManifestError as error:
        raise NotReady("\n  ".join([f"{file} is invalid:", *error.problems])) from error
