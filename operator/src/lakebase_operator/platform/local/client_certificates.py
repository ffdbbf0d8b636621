"""The client certificates of roles on one machine: a directory in `secrets/` in place of each Secret."""

import asyncio
import re
from pathlib import Path

from lakebase_operator import naming
from lakebase_operator.file_presence import is_present
from lakebase_operator.plan.roles_model import SetClientCertificate
from lakebase_operator.platform.java_keystore import keystore
from lakebase_operator.platform.local.certificates import validity_of
from lakebase_operator.platform.local.directory import Directory, Settings
from lakebase_operator.platform.local.files import read_bytes, remove, sync_directory, write_durably
from lakebase_operator.platform.programs import run
from lakebase_operator.resources.client_tls import common_name

_MARK = ".issued"
"""Only directories with this file are removed: with `--dir .`, a project may have its own in `secrets/`."""


class ClientCertificates:
    """Issues and removes the certificates of one lakebase's roles."""

    def __init__(self, directory: Directory, settings: Settings) -> None:
        self._directory = directory.secrets
        self._name = settings.name
        self._pattern = re.compile(naming.client_certificate(settings.name, "(.+)"))
        self._authority = directory.authority
        self._lakebase = settings.engine.lakebase
        self._lock = asyncio.Lock()

    def seen(self) -> dict[str, int]:
        """Returns `Certificates.clients`."""
        try:
            matches = [it for path in self._directory.iterdir() if (it := self._pattern.fullmatch(path.name))]
        except FileNotFoundError, PermissionError:
            # Another user than the lakebase's may ask for the status.
            return {}
        places = {match[1]: self._directory / match[0] for match in matches}
        return {name: self._due_ms(place) for name, place in places.items() if is_present(place / _MARK)}

    async def set(self, step: SetClientCertificate) -> None:
        """Carries out the step. Raises: ProgramFailed, ValueError, OSError."""
        target = self._directory / naming.client_certificate(self._name, step.name)
        draft = self._directory / ".client-cert.0.new"
        if not step.is_wanted:
            remove(target)
            return
        async with self._lock:
            remove(draft)
            draft.mkdir(mode=0o700)
            await self._issue(common_name(step.name), draft)
            if not is_present(target):
                draft.rename(target)
                return
            # The certificate comes last: until it is replaced, the renewal stays due.
            for file in sorted(draft.iterdir(), key=lambda it: it.name == "tls.crt"):
                file.replace(target / file.name)
            sync_directory(target)
            draft.rmdir()

    async def _issue(self, name: str, into: Path) -> None:
        """Writes the files into an empty directory. `lakebase ca` writes beside the authority, so that is linked there."""
        links = [into / file for file in ("ca.pem", "ca.key")]
        for link in links:
            link.symlink_to(self._authority / link.name)
        await run([self._lakebase, "ca", "issue", str(into), "--role", "client", "--name", name])
        write_durably(into / "ca.crt", links[0].read_text())
        (into / _MARK).touch()
        for link in links:
            link.unlink()
        certificate, key = (
            (into / f"{name}.pem").rename(into / "tls.crt"),
            (into / f"{name}.key").rename(into / "tls.key"),
        )
        (into / "tls.p12").touch(mode=0o600)
        (into / "tls.p12").write_bytes(keystore(certificate, key))

    def _due_ms(self, place: Path) -> int:
        """Returns the renewal time; 0 if a file is missing, or the lakebase has another authority now."""
        validity = validity_of(place / "tls.crt")
        try:
            is_current = read_bytes(place / "ca.crt") == read_bytes(self._authority / "ca.pem")
        except FileNotFoundError:
            return 0
        return 1000 * validity[1] if validity and is_current and is_present(place / "tls.key") else 0
