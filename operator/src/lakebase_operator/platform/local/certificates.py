"""A lakebase's development authority and its members' certificates, made by `lakebase ca` (`docs/reference/certificates.md`)."""

import asyncio
import os
import stat
import time
from collections.abc import Iterable, Sequence
from pathlib import Path

from lakebase_operator.file_presence import is_present
from lakebase_operator.plan.certificate_model import Certificates
from lakebase_operator.platform.certificate_validity import hosts_in, lifetime
from lakebase_operator.platform.local.directory import Directory, Settings
from lakebase_operator.platform.local.files import below, read_bytes, write_durably
from lakebase_operator.platform.local.own_files import certificate_files, remove_matching
from lakebase_operator.platform.programs import ProgramFailed, run

OPERATOR = "operator"


class Authority:
    """Issues missing and expiring certificates; calls are serialized."""

    def __init__(self, directory: Directory, settings: Settings, lock: asyncio.Lock | None = None) -> None:
        """directory: of the lakebase or the branch whose members get certificates; lock: common to all of them."""
        self._lakebase_directory = directory
        self._directory = directory.authority
        self._lakebase = settings.engine.lakebase
        self._name = settings.name
        self._loopback = settings.loopback
        self._lock = lock or asyncio.Lock()

    def seen(self, members: Iterable[str]) -> tuple[Certificates, set[str]]:
        """Returns the renewal times of these members' certificates, and the members for which `ensure` has work.

        It has work if a member's certificate, or the operator's, is missing or old. The authority is valid for ten years, and is
        not rotated.
        """
        found = {name: validity_of(self._files(name)[0]) for name in members}
        can_ask = is_present(self._directory / "ca.pem") and self._is_current(OPERATOR)
        due = {name for name, it in found.items() if not (can_ask and _is_usable(it, self._files(name)[1]))}
        return Certificates({name: 1000 * it[1] for name, it in found.items() if it is not None}), due

    def forget(self) -> None:
        """Removes the authority and all certificates, but keeps a user's files, and the UUID for the next authority."""
        remove_matching(self._directory, certificate_files(self._name))
        for manifest in self._lakebase_directory.branches.glob("*/branch.json"):
            for file in manifest.parent.glob("certificates/*"):
                file.unlink()

    async def ensure(self, cluster: str, role: str, name: str, branch: str = "", hostnames: Sequence[str] = ()) -> None:
        """Makes the authority, the operator's certificate and the member's where they are missing or old.

        branch: the UUID that the member's certificate is confined to; empty for the whole lakebase. hostnames: the
        declared ones.

        Raises: ProgramFailed, OSError.
        """
        async with self._lock:
            if not is_present(self._directory / "ca.pem"):
                # Certificates of an earlier authority would be rejected under the new one.
                self.forget()
                await self._ca("init", "--cluster", cluster)
            if self._lakebase_directory.cluster() != cluster:
                write_durably(self._directory / "cluster", f"{cluster}\n")
            await self._issue("operator", OPERATOR)
            await self._issue(role, name, branch, hostnames)

    def share(self, name: str, group: int | None) -> None:
        """Lets the group of PostgreSQL's user read a member's files, whatever the umask. Raises: OSError.

        group: None if PostgreSQL runs as the files' owner.
        """
        certificate, key = self._files(name)
        if group is None or (key.stat().st_gid == group and key.stat().st_mode & stat.S_IRGRP):
            return
        self._directory.chmod(self._directory.stat().st_mode | stat.S_IXGRP | stat.S_IXOTH)
        for file in (self._directory / "ca.pem", certificate, key):
            os.chown(file, -1, group)
            file.chmod(file.stat().st_mode | stat.S_IRGRP)
        # The agent reloads PostgreSQL when the certificate changes, and may have done so before the key was readable.
        certificate.touch()

    def _files(self, name: str) -> tuple[Path, Path]:
        """Returns the certificate and the key of a member or the operator."""
        directory = self._directory if name == OPERATOR else self._lakebase_directory.certificates
        return below(directory, f"{name}.pem"), below(directory, f"{name}.key")

    def _is_current(self, name: str) -> bool:
        certificate, key = self._files(name)
        return _is_usable(validity_of(certificate), key)

    async def _issue(self, role: str, name: str, branch: str = "", hostnames: Sequence[str] = ()) -> None:
        own = [self._lakebase_directory.where(name).host, self._loopback, "localhost"]
        hosts = dict.fromkeys([*own, *hostnames])
        if self._is_current(name) and hosts_in(self._files(name)[0].read_text()) - {*own} == hosts.keys() - own:
            return
        key = self._directory / "ca.key"
        if not is_present(key):
            # Without its key, do not make a new authority: running members trust only the current one, and would lock the
            # operator out.
            raise ProgramFailed(
                f"{key} is missing, and certificates are due: put it back. If it is lost, stop the lakebase, and remove "
                f"{self._directory / 'ca.pem'}: the next `up` makes another authority"
            )
        named = [argument for host in hosts for argument in ("--host", host)]
        await self._ca("issue", "--role", role, "--name", name, *named, *(["--branch", branch] if branch else []))
        # A branch's files lie apart, so that its computes can be kept from all other keys.
        for file in reversed(self._files(name)):
            (self._directory / file.name).rename(file)

    async def _ca(self, verb: str, *arguments: str) -> None:
        await run([self._lakebase, "ca", verb, str(self._directory), *arguments])


def _is_usable(validity: tuple[int, int] | None, key: Path) -> bool:
    # The two files are not written atomically: if either is missing, the pair is issued again.
    return validity is not None and is_present(key) and validity[0] <= time.time() < validity[1]


def validity_of(certificate: Path) -> tuple[int, int] | None:
    """Returns when a certificate becomes valid and when it is due for renewal (half-way to expiry), in Unix seconds.

    None without the file; a damaged certificate is always due. Members reload a renewed certificate within a second.
    """
    try:
        begins, ends = lifetime(read_bytes(certificate).decode())
    except FileNotFoundError:
        return None
    except ValueError:
        return 0, 0
    return begins, (begins + ends) // 2
