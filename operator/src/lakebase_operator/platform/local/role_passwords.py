"""The passwords of declared roles and of the pooler on one machine: a file in place of each Secret."""

import asyncio
import re
from difflib import ndiff
from pathlib import Path

from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.file_presence import is_present, is_regular_file
from lakebase_operator.naming import POOLER_ROLE
from lakebase_operator.plan.roles_model import label, secret_of
from lakebase_operator.platform.local.engine import NotReady
from lakebase_operator.platform.local.files import write_durably
from lakebase_operator.postgres.login import draw_password
from lakebase_operator.postgres.scram_verifiers import PASSWORD_BYTES_MAX, NoPassword, read_password

_SLIP_EDITS_MAX = 2
"""A wrong character, or two swapped ones, are one removal and one insertion."""


class RolePasswords:
    """The files in `secrets/roles`, each with one line. A missing file is created with a random password."""

    def __init__(self, secrets: Path) -> None:
        self._directory = secrets / "roles"
        self.pooler_file = self._directory / POOLER_ROLE
        # During a restore two states read the passwords, and must not draw one each.
        self._reading = asyncio.Lock()

    def versions(self, spec: ClusterSpec) -> dict[str, str]:
        """Returns `Observed.password_versions`."""
        names = (*map(secret_of, spec.roles), POOLER_ROLE if spec.pooler is not None else "")
        return {name: _version(self._directory / name) for name in names if name}

    def unapplied(self, spec: ClusterSpec, status: ClusterStatus) -> list[str]:
        """Returns the labels of the roles whose file has changed since the status was written."""
        versions, tried = self.versions(spec), {it.entry: it.password_version for it in status.entries or ()}
        return [label(it) for it in spec.roles if secret_of(it) and tried.get(label(it)) != versions[secret_of(it)]]

    def check_missing(self, spec: ClusterSpec) -> list[Path]:
        """Returns the declared files that will get a random password. Raises: NotReady if a name looks misspelt."""
        declared = {secret_of(role) for role in spec.roles} - {""}
        present = {file.name for file in self._directory.glob("*")} - {POOLER_ROLE}
        missing = [self._directory / name for name in sorted(declared - present)]
        for file in missing:
            for unused in sorted(present - declared):
                if _is_slip(file.name, unused):
                    raise NotReady(
                        f"passwordSecret: {file} does not exist, but {unused!r} beside it does, and no role uses it: "
                        f"correct the name, or write the missing file, or remove {unused!r} to get a random password"
                    )
        return missing

    async def read(self, name: str, role: str) -> str:
        """Returns the password in a file. Raises: NoPassword."""
        del role  # A file does not say whose password it has.
        try:
            async with self._reading:
                return await asyncio.to_thread(self._read, self._directory / name)
        except OSError as error:
            raise NoPassword(f"{self._directory / name}: {error.strerror}") from error

    async def stored(self, name: str, role: str) -> str | None:
        """Like `read`, but None in place of a new password."""
        return await self.read(name, role) if _version(self._directory / name) else None

    def _read(self, file: Path) -> str:
        if not is_present(file) and not file.is_symlink():
            self._directory.mkdir(mode=0o700, exist_ok=True)
            write_durably(file, f"{draw_password()}\n", mode=0o600)
        if not is_regular_file(file):
            raise NoPassword(f"{file} must be a regular file, or a link to one")
        with file.open("rb") as opened:
            return read_password(opened.read(2 * PASSWORD_BYTES_MAX).rstrip(b"\r\n"), str(file))


def _is_slip(declared: str, found: str) -> bool:
    """Whether two names differ only by case, an extension or a slip of the finger. Another number is taken as meant."""
    found = found.lower()
    edits = sum(line[0] in "+-" for line in ndiff(declared, found))
    is_near = edits <= _SLIP_EDITS_MAX or Path(found).stem == declared
    return is_near and re.findall("[0-9]", declared) == re.findall("[0-9]", found)


def _version(file: Path) -> str:
    try:
        found = file.stat()
    except OSError:
        # `read` creates the file, or reports the error.
        return ""
    return f"{found.st_ino}/{found.st_ctime_ns}"
