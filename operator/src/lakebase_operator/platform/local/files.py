"""Reads and writes small files: atomically for readers and, where needed, durably."""

import fcntl
import io
import json
import os
import shutil
import stat
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from functools import cache, lru_cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from lakebase_operator.file_presence import is_present
from lakebase_operator.platform.local.plain_records import from_plain

# pydantic is imported where it is used: loading it would double the time of `dsn`, and the start of the supervisor.
if TYPE_CHECKING:
    from pydantic import TypeAdapter


class FileDamaged(ValueError):
    """A lakebase's file has invalid contents, after an edit or disk damage. The text names the file."""


# How much of the end of a log is read for an error message.
_LOG_BYTES = 4096
_LOG_LINE_CHARACTERS = 300
# A branch has about ten paths that each round needs. Above the limit, they are built again.
_PATHS_MAX = 4096
# After so many further files, the contents of those that are gone are forgotten.
_PARSED_FILES_SLACK = 64


def write_durably(path: Path, content: str, mode: int = 0o644, *, group: int | None = None) -> None:
    """Replaces `path` atomically; durable on return. The umask applies to `mode`.

    group: the ID of a group that may read the file, whatever the umask.

    Raises: OSError; `path` is then unchanged.
    """
    fresh = path.with_name(f".{path.name}.{os.getpid()}.new")
    # A file left by a crash would keep its mode.
    fresh.unlink(missing_ok=True)
    descriptor = os.open(fresh, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, mode)
    try:
        with os.fdopen(descriptor, "w") as file:
            file.write(content)
            file.flush()
            if group is not None:
                os.fchown(descriptor, -1, group)
                os.fchmod(descriptor, os.fstat(descriptor).st_mode | stat.S_IRGRP)
            os.fsync(file.fileno())
        fresh.rename(path)
    except OSError:
        fresh.unlink(missing_ok=True)
        raise
    sync_directory(path.parent)


def publish(path: Path, value: object) -> None:
    """Replaces `path` atomically with `value` as JSON, without syncing. For state that is rediscovered after a restart."""
    fresh = path.with_name(f".{path.name}.{os.getpid()}.new")
    fresh.write_text(json.dumps(value))
    fresh.rename(path)


def remove_durably(path: Path) -> None:
    """Removes `path` if it is there; durable on return."""
    path.unlink(missing_ok=True)
    sync_directory(path.parent)


@contextmanager
def locked(path: Path, flags: int = os.O_RDONLY | os.O_DIRECTORY) -> Generator[None]:
    """Keeps other processes and threads from locking a directory, or a file opened with `flags`. Only for short blocks."""
    descriptor = os.open(path, flags | os.O_CLOEXEC, 0o644)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        # Closing gives the lock back, as does the end of the process.
        os.close(descriptor)


@lru_cache(maxsize=_PATHS_MAX)
def below(directory: Path, name: str) -> Path:
    """Returns `directory / name`, for paths that each round needs: to build and spell one takes as long as reading its file."""
    return directory / name


def read_bytes(path: Path | str) -> bytes:
    """Returns the contents of a small file, in a third of the time of `Path.read_text`. Raises: OSError."""
    with io.FileIO(path) as file:
        return file.readall()


def read_json(path: Path) -> dict[str, object] | None:
    """Returns the JSON object in `path`, or None where there is no such file.

    Raises: FileDamaged where it holds something else.
    """
    try:
        return _json_object(path, read_bytes(path))
    except FileNotFoundError:
        return None


def read_parsed[T](path: Path, parse: Callable[[Path, dict[str, object]], T]) -> T | None:
    """Returns what `parse` makes of the JSON object in `path`, or None where there is no such file.

    Parsing takes ten to a hundred times as long as reading, so it is repeated only after a change. Until then all callers get
    the same object, and must not change it.

    Raises: FileDamaged where the file holds no JSON object; whatever `parse` raises.
    """
    try:
        content = read_bytes(path)
    except FileNotFoundError:
        return None
    # Contents are compared, because two versions of a file can have the same time, size and inode.
    last = _PARSED.place(os.fspath(path), parse)
    with suppress(KeyError):
        return last[content]
    value = parse(path, _json_object(path, content))
    last.clear()
    last[content] = value
    return value


def read_as[T](path: Path, kind: type[T]) -> T | None:
    """Returns the dataclass in `path`, or None where there is no such file. The caller must not change it.

    Raises: FileDamaged, which says what in it is wrong.
    """
    return read_parsed(path, _parser_of(kind))


def _json_object(path: Path, content: bytes) -> dict[str, object]:
    try:
        value: object = json.loads(content.decode())
    except ValueError as error:
        raise FileDamaged(f"{path}: no JSON: {error}") from error
    if not isinstance(value, dict):
        raise FileDamaged(f"{path}: no JSON object")
    return cast("dict[str, object]", value)


class _ParsedFiles:
    """The last contents of files, and what parsers have made of them. Safe to use from any thread."""

    def __init__(self) -> None:
        self._places: dict[tuple[str, object], dict[bytes, Any]] = {}
        self._sweep_at = _PARSED_FILES_SLACK

    def place(self, path: str, parse: object) -> dict[bytes, Any]:
        """Returns the place for one file and parser."""
        if len(self._places) > self._sweep_at:
            # Nothing reads the files of a deleted branch again.
            self._places = {key: it for key, it in self._places.copy().items() if os.access(key[0], os.F_OK)}
            self._sweep_at = len(self._places) + _PARSED_FILES_SLACK
        return self._places.setdefault((path, parse), {})


_PARSED = _ParsedFiles()


@cache
def _parser_of(kind: type[object]) -> Callable[[Path, dict[str, object]], Any]:
    return partial(_parse_as, kind)


def _parse_as[T](kind: type[T], path: Path, content: dict[str, object]) -> T:
    """Needs pydantic only for a file that differs from what this release writes."""
    with suppress(TypeError, ValueError):
        return from_plain(kind, content)
    from pydantic import ValidationError

    try:
        return adapter_of(kind).validate_python(content)
    except ValidationError as error:
        raise FileDamaged(f"{path}: {error.errors()[0]['loc']}: {error.errors()[0]['msg']}") from error


def make_way(directory: Path, *, for_others: bool) -> None:
    """Creates a directory and its missing parents; existing ones stay as they are.

    for_others: every user may pass through the new directories, whatever the umask. Listing them is still up to the umask.
    """
    for path in reversed([path for path in (directory, *directory.parents) if not path.is_dir()]):
        path.mkdir(mode=0o755, exist_ok=True)
        if for_others:
            path.chmod(path.stat().st_mode | stat.S_IXGRP | stat.S_IXOTH)


def clear(directory: Path) -> None:
    """Removes all that is in a directory."""
    for entry in directory.iterdir():
        remove(entry)


def remove(path: Path) -> None:
    """Removes a file, a directory or a symbolic link, if it is there."""
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


def remove_tree(directory: Path) -> None:
    """Removes a directory, also if its owner has closed directories in it. Follows no links. Raises: OSError."""
    try:
        shutil.rmtree(directory)
    except PermissionError:
        for parent, names, _ in os.walk(directory):
            for path in (Path(parent, name) for name in names):
                if not path.is_symlink():
                    path.chmod(0o700)
        shutil.rmtree(directory)


def last_line(log: Path) -> str:
    """Returns the last line of a log, cut to a bearable length."""
    if not is_present(log):
        return "there is no log"
    with log.open("rb") as file:
        file.seek(max(0, log.stat().st_size - _LOG_BYTES))
        lines = [line for line in file.read().decode(errors="replace").splitlines() if line.strip()]
    return lines[-1][:_LOG_LINE_CHARACTERS] if lines else "its log is empty"


def adapter_of[T](kind: type[T]) -> TypeAdapter[T]:
    """Returns a type's cached pydantic adapter. Building one takes a hundred times as long as reading a small file."""
    return cast("TypeAdapter[T]", _adapter(kind))


@cache
def _adapter(kind: type[object]) -> TypeAdapter[object]:
    from pydantic import TypeAdapter

    return TypeAdapter(kind)


def sync_directory(path: Path) -> None:
    """Makes the entries of a directory durable."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
