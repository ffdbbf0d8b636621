"""The lake's objects, by their whole locations. The engine uses the same library, so keys are found in the same way."""

import io
import os
import re
import shutil
import uuid
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path
from typing import BinaryIO, cast

import obstore
from obstore.exceptions import AlreadyExistsError, BaseError
from obstore.store import LocalStore, from_url
from pyiceberg.io import FileIO, InputFile, InputStream, OutputFile, OutputStream

from lakebase_lakehouse.kms_check import check_kms_key, kms_key

_RETRY_SECONDS = 30
"""A request is repeated for so long. Then its table has a problem, and is tried again later."""
_MESSAGE_CHARACTERS = 400
_TABLE_BUCKET = re.compile(r"s3://[^/]+--table-s3")
"""S3 Tables gives each table a bucket with such a name, which no other bucket may have."""


class StoreFailed(Exception):
    """Object storage has not carried out a request, or has not said so."""


class Store(FileIO):
    """The objects below one URL. Every method may raise StoreFailed, and those that read FileNotFoundError."""

    def __init__(self, url: str) -> None:
        super().__init__()
        self.url = url.rstrip("/")
        self._directory = Path(self.url.removeprefix("file://")) if url.startswith("file://") else None
        # S3 Tables is Amazon's, and admits only a table's own files.
        self._is_key_unchecked = url.startswith("s3://") and self.can_delete and bool(kms_key())
        with self._requesting():
            if self._directory is not None:
                self._objects = LocalStore(self._directory, mkdir=True)
            else:
                self._objects = from_url(self.url, retry_config={"retry_timeout": timedelta(seconds=_RETRY_SECONDS)})

    def of_table(self, location: str) -> Store:
        """Returns the store of a table's directory: this one, unless S3 Tables has chosen the place."""
        return Store(bucket[0]) if (bucket := _TABLE_BUCKET.fullmatch(location.rstrip("/"))) else self

    @property
    def can_delete(self) -> bool:
        """S3 Tables lets nobody list or delete objects. It removes unused files itself."""
        return _TABLE_BUCKET.fullmatch(self.url) is None

    def get(self, location: str) -> bytes:
        """Returns an object."""
        with self._requesting():
            return bytes(obstore.get(self._objects, self._key(location)).bytes())

    def size(self, location: str) -> int:
        """Returns the bytes of an object."""
        with self._requesting():
            return obstore.head(self._objects, self._key(location))["size"]

    def written_ms(self, location: str) -> int:
        """Returns when an object was written, as Unix time in milliseconds."""
        with self._requesting():
            return int(obstore.head(self._objects, self._key(location))["last_modified"].timestamp() * 1000)

    def get_range(self, location: str, start: int, length: int) -> bytes:
        """Returns a part of an object."""
        with self._requesting():
            return bytes(obstore.get_range(self._objects, self._key(location), start=start, length=length))

    def put(self, location: str, content: BinaryIO, *, if_absent: bool = False) -> bool:
        """Writes an object durably and all at once. Returns False if it exists, and was not to be replaced."""
        key = self._key(location)
        content.seek(0)
        if self._is_key_unchecked:
            with self._requesting():
                check_kms_key(empty := f"{self.url}/_lakebase/kms-check")
            self.delete(empty)
            self._is_key_unchecked = False
        with self._requesting():
            try:
                if self._directory is not None:
                    _write_durably(self._directory / key, content, if_absent=if_absent)
                else:
                    obstore.put(self._objects, key, content, mode="create" if if_absent else "overwrite")
            except AlreadyExistsError, FileExistsError:
                return False
            except FileNotFoundError as error:
                raise StoreFailed(
                    f"{self.url}: its bucket, container or directory does not exist: create it"
                ) from error
        return True

    def names(self, directory: str) -> Iterator[str]:
        """Yields the locations of the objects below a directory."""
        with self._requesting():
            for page in obstore.list(self._objects, self._key(directory)):
                yield from (f"{self.url}/{found['path']}" for found in page)

    def delete(self, location: str | InputFile | OutputFile) -> None:
        """Deletes an object, if it exists."""
        with self._requesting():
            try:
                obstore.delete(self._objects, self._key(location if isinstance(location, str) else location.location))
            except FileNotFoundError:
                return

    def new_input(self, location: str) -> InputFile:
        """For pyiceberg."""
        return _SmallFile(self, location)

    def new_output(self, location: str) -> OutputFile:
        """For pyiceberg."""
        return _SmallFile(self, location)

    def _key(self, location: str) -> str:
        if not location.startswith(f"{self.url}/"):
            raise StoreFailed(
                f"{location} lies outside of {self.url}: drop the table in the catalog, and it is made anew"
            )
        return location.removeprefix(f"{self.url}/")

    @contextmanager
    def _requesting(self) -> Generator[None]:
        try:
            yield
        except FileNotFoundError:
            raise
        except (BaseError, OSError) as error:
            text = " ".join(str(error).partition("Debug source")[0].split())
            raise StoreFailed(f"{self.url}: {text[:_MESSAGE_CHARACTERS]}") from error


class RangeReader(io.RawIOBase):
    """An object as a file, of which a reader of Parquet fetches only the columns that it wants."""

    def __init__(self, store: Store, location: str, size: int) -> None:
        self._store, self._location, self._size, self._position = store, location, size, 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET, /) -> int:
        self._position = offset + (0, self._position, self._size)[whence]
        return self._position

    def read(self, size: int = -1, /) -> bytes:
        left = self._size - self._position
        length = left if size < 0 else min(size, left)
        content = self._store.get_range(self._location, self._position, length) if length > 0 else b""
        self._position += len(content)
        return content


class _SmallFile(InputFile, OutputFile):
    """A manifest or a list of manifests, which is held in memory as a whole."""

    def __init__(self, store: Store, location: str) -> None:
        super().__init__(location)
        self._store = store
        self._written: int | None = None

    def __len__(self) -> int:
        return self._store.size(self.location) if self._written is None else self._written

    def exists(self) -> bool:
        try:
            return len(self) >= 0
        except FileNotFoundError:
            return False

    def to_input_file(self) -> InputFile:
        return self

    def open(self, seekable: bool = True) -> InputStream:
        return cast("InputStream", io.BytesIO(self._store.get(self.location)))

    def create(self, overwrite: bool = False) -> OutputStream:
        file = self

        class Upload(io.BytesIO):
            def close(self) -> None:
                if not self.closed:
                    content = self.getvalue()
                    super().close()
                    file._store.put(file.location, io.BytesIO(content))
                    file._written = len(content)

        return cast("OutputStream", Upload())


def _write_durably(path: Path, content: BinaryIO, *, if_absent: bool) -> None:
    """The library does not flush files, so a power failure could leave a commit without its data."""
    made = [parent for parent in path.parents if not parent.exists()]
    path.parent.mkdir(parents=True, exist_ok=True)
    staged = path.with_name(f"{path.name}.{uuid.uuid4().hex}")
    try:
        with staged.open("wb") as file:
            shutil.copyfileobj(content, file)
            file.flush()
            os.fsync(file.fileno())
        (os.link if if_absent else os.replace)(staged, path)
    finally:
        staged.unlink(missing_ok=True)
    for changed in (path, *made):
        descriptor = os.open(changed.parent, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
