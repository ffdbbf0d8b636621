"""Keeps a lakebase's certificate authority and its members' certificates in Secrets; `lakebase ca` creates both.

Private keys stay on the operator's disk only while needed, in a private directory. Certificates are valid for a year and are
renewed after two thirds of it; members reload them without a restart.

On rotation, the old authority signs the new one, and every new certificate includes that signature in its chain. So a member or
client that still trusts only the old authority keeps working. Members trust both until the old authority's last certificate has
expired.
"""

import asyncio
import base64
import logging
import shutil
import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import cast

from lakebase_operator import naming
from lakebase_operator.api.object_storage import SecretReference
from lakebase_operator.plan.certificate_model import Certificates
from lakebase_operator.plan.roles_model import SetClientCertificate
from lakebase_operator.platform.admin_access import Credentials
from lakebase_operator.platform.certificate_validity import lifetime
from lakebase_operator.platform.java_keystore import keystore
from lakebase_operator.platform.kubernetes import copied_namespace
from lakebase_operator.platform.kubernetes.api import ApiFailed
from lakebase_operator.platform.kubernetes.apply_objects import ObjectWriter
from lakebase_operator.platform.kubernetes.cross_signing import Signer
from lakebase_operator.platform.kubernetes.ownership import check_ours, is_left_over, name_taken
from lakebase_operator.platform.kubernetes.signatures import Issuer, certificates_in
from lakebase_operator.platform.kubernetes.watch_cache import annotations, metadata
from lakebase_operator.platform.programs import run
from lakebase_operator.resources.client_tls import common_name
from lakebase_operator.resources.kubernetes.member import secret
from lakebase_operator.resources.kubernetes.meta import Object, Owner, new_object
from lakebase_operator.resources.kubernetes.meta import metadata as new_metadata
from lakebase_operator.resources.kubernetes.pod import certificate
from lakebase_operator.resources.kubernetes.site import hosts
from lakebase_operator.resources.member_manifest import Manifest, digest
from lakebase_operator.resources.roles import ROLES

_log = logging.getLogger("lakebase.operator")

OPERATOR = "operator"
RENEW_SECONDS = 240 * 86_400
"""Age at which a certificate is renewed."""
OVERLAP_SECONDS = 370 * 86_400
"""For how long an authority is trusted after it issued its last certificate. Those are valid for a year."""
_REQUIRES_TLS, _DEFAULT_REQUESTS = "requires-tls", "default-requests"
_ENTRIES = frozenset({"ca.crt", "ca.key", "cluster"})
"""The keys that identify an authority's Secret. Secrets of cert-manager and other PostgreSQL operators lack `cluster`."""
_SPARE_SECONDS = 30 * 86_400
"""How long before its expiry an old authority is dropped: a margin for members that pick up the change late."""


def next_change(trusted: str, now: int) -> int:
    """Returns when the authority is next rotated, or its predecessor dropped, in Unix seconds.

    trusted: all trusted authorities in PEM, newest first. Raises: ValueError if there is none.
    """
    if len(certificates_in(trusted)) > 1:
        return now + OVERLAP_SECONDS
    return lifetime(trusted)[1] - OVERLAP_SECONDS - _SPARE_SECONDS


class Authority:
    """The authority of one lakebase.

    Keys of its Secret: `ca.crt` holds all trusted authorities, the issuing one first; `ca.key` is the issuing one's key; during a
    rotation, `chain.crt` is the new authority as signed by the old one. `requires-tls` and `default-requests` are kept here
    because this Secret is created once, and outlives the status and the resource; the lakebases of earlier releases lack them.

    The lakebase's Branches use it, too, and name themselves as `branch`. They never create, replace or renew it.
    """

    def __init__(self, writer: ObjectWriter, lakebase: str, directory: Path, cluster_domain: str) -> None:
        """lakebase: the engine's binary; directory: private to this lakebase; cluster_domain: the DNS suffix of Services."""
        self._writer = writer
        self._api, self._objects, self._owner = writer.api, writer.objects, writer.owner
        self._name = naming.authority(writer.owner.name)
        self._lakebase = lakebase
        self._directory = directory
        self._cluster_domain = cluster_domain
        self._signer = Signer(writer.api, writer.owner.namespace)
        self._declared: SecretReference | None = None
        # The contents of the authority's Secret; empty until it is loaded or created.
        self._content: Mapping[str, str] = {}
        # A foreign Secret that occupies the authority's name.
        self._foreign_secret: Object | None = None
        # When the operator's own certificate is due for renewal, in Unix seconds.
        self._renew_after = 0
        self.copy = ""
        """The advice for the user if the lakebase is a copy restored from a backup; otherwise empty."""
        self._lock = asyncio.Lock()
        # Branches and roles queue here first. Each round takes `_lock`, and so waits for one of their certificates at most.
        self._branches_lock = asyncio.Lock()

    def cluster(self) -> str:
        """Returns the UUID of the lakebase that the authority is for; empty where there is none yet."""
        return self._content.get("cluster", "").strip()

    def made_from(self) -> str:
        """Returns `Observed.made_from`."""
        return annotations(self._secret(self._name) or {"metadata": {}}).get(naming.ANNOTATION_MADE_FROM, "")

    async def note_made_from(self, source: str) -> None:
        """Records `Bootstrap.source` in the authority's Secret, if that exists. Raises: ApiFailed."""
        if self._content and self._secret(self._name) is not None and self.made_from() != source:
            noted = {naming.ANNOTATION_MADE_FROM: source}
            self._objects.put(await self._api.annotate("Secret", self._owner.namespace, self._name, noted))

    def requires_tls(self) -> bool:
        """Whether the lakebase and its branches reject clients without TLS."""
        return _REQUIRES_TLS in self._content

    def has_default_requests(self) -> bool:
        """Whether members request CPU and memory unless told otherwise. True for a lakebase that is yet to get its authority."""
        return _DEFAULT_REQUESTS in self._content if self._content else not self.copy

    def credentials(self) -> Credentials | None:
        """Returns the operator's own certificate, None where there is none yet."""
        return self._credentials("ca.pem")

    def newest(self) -> Credentials | None:
        """Like `credentials`, but trusts only the authority that currently issues certificates."""
        return self._credentials("newest.pem")

    def seen(self, members: Iterable[str], branch: Owner | None = None) -> Certificates:
        """Returns the renewal times of these members' certificates and of the authority, which a Branch is not told."""
        secrets = {name: self._secret(certificate(name), branch) for name in members}
        own = None if branch else self._secret(self._name)
        return Certificates(
            members={name: _due_ms(found) for name, found in secrets.items() if found is not None},
            authority=_due_ms(own) if own is not None else None,
            signer=self._signer.seen,
            clients={} if branch else self._clients(),
        )

    async def load(self, declared: SecretReference | None, branch: Owner | None = None) -> None:
        """Loads the authority if it exists, and renews the operator's certificate. Raises: ApiFailed, ProgramFailed, OSError.

        declared: the Secret of the external authority that is to sign this one, so that clients trust it.
        """
        if branch is not None and (self.cluster() or self.copy):
            # A Branch loads the authority only if the lakebase's own first round has not.
            return
        async with self._lock:
            self._declared = declared
            if not self._content:
                found = await self._api.get("Secret", self._owner.namespace, self._name)
                self._foreign_secret = None if found is None or _is_authority(found) else found
                if self._foreign_secret is not None:
                    found = None
                self.copy = (
                    copied_namespace.advice(found) if found is not None and copied_namespace.is_restored(found) else ""
                )
                if found is not None and not is_left_over(found, self._owner) and not self.copy:
                    await self._adopt(await copied_namespace.mark(self._api, found))
            elif time.time() > self._renew_after:
                self._renew_after = await self._issue(OPERATOR, OPERATOR, ())
            known = self._objects.get("Secret", self._owner.namespace, self._name)
            if self._content and known is not None and copied_namespace.is_restored(known):
                # The Secret was restored while this operator kept running the lakebase, so the lakebase is not a copy.
                self._objects.put(await copied_namespace.mark(self._api, known))
            await self._signer.refresh(declared, self._directory / f"{OPERATOR}.pem" if self._content else None)

    def is_due(self, name: str, branch: Owner | None = None, hostnames: Sequence[str] = ()) -> bool:
        """Whether a member's certificate is missing, due for renewal, or was issued under other authorities or hostnames."""
        found = self._secret(certificate(name), branch)
        if found is None:
            return True
        noted = annotations(found)
        own, _, signer = noted.get(naming.ANNOTATION_ISSUER, "").partition(".")
        # While the external signer is unusable, keep the certificates that it signed earlier.
        is_current = own == self._issuer(branch) and self._signer.name in (signer, None)
        has_hostnames = noted.get(naming.ANNOTATION_HOSTNAMES, "") == " ".join(hostnames)
        return not is_current or not has_hostnames or 1000 * time.time() > _due_ms(found)

    async def ensure(
        self, cluster: str, manifest: Manifest, services: Sequence[str], *, kept: bool, hostnames: Sequence[str] = ()
    ) -> None:
        """Makes the authority and a member's certificate where they are missing or old.

        services: names of the Services that route to the member; kept: the authority outlives the lakebase, because the retained
        volumes accept only this authority; hostnames: the declared ones.

        Raises: ApiFailed, ProgramFailed, ValueError, OSError; CallRefused if a foreign Secret has the name.
        """
        async with self._lock:
            known = self._objects.get("Secret", self._owner.namespace, self._name)
            if self._foreign_secret is not None:
                raise name_taken(self._foreign_secret, self._owner)
            if not self._content:
                marks = dict.fromkeys((_REQUIRES_TLS, _DEFAULT_REQUESTS), "true")
                await self._adopt(await self._put(await self._make(cluster) | marks, kept=kept))
                await self._signer.refresh(self._declared, self._directory / f"{OPERATOR}.pem")
            elif known is None:
                # The Secret was deleted. Recreate it from memory: the members trust only this authority.
                self._objects.put(await self._put(self._content, kept=kept))
            if self.is_due(manifest.name, hostnames=hostnames):
                await self._writer.apply(await self._certify(manifest, services, hostnames=hostnames))

    async def set_client(self, step: SetClientCertificate) -> None:
        """Issues or deletes the Secret with a role's certificate. Errors are those of `ensure`."""
        name = naming.client_certificate(self._owner.name, step.name)
        if not step.is_wanted:
            await self._writer.delete("Secret", name)
            return
        # The step is repeated in every round while the name is taken, so find that out before making a key.
        if (present := await self._api.get("Secret", self._owner.namespace, name)) is not None:
            check_ours(present, self._owner)
        async with self._branches_lock, self._lock:
            if not self._content:
                raise ApiFailed(0, "", "the lakebase's certificate authority is not loaded")
            files, issuer = await self._client_files(common_name(step.name)), self._issuer(None)
        noted = {
            naming.ANNOTATION_RENEW: str(int(time.time()) + RENEW_SECONDS),
            naming.ANNOTATION_ISSUER: issuer,
            naming.ANNOTATION_CLIENT: step.name,
        }
        data = {key: base64.b64encode(content).decode() for key, content in files.items()}
        meta = new_metadata(self._owner, name, annotations=noted)
        await self._writer.apply(new_object("Secret", meta, type="kubernetes.io/tls", data=data))

    async def ensure_for_branch(self, cluster: str, manifest: Manifest, services: Sequence[str], branch: Owner) -> None:
        """Makes a certificate that is valid for one Branch only. Arguments and errors are those of `ensure`."""
        if not manifest.branch:
            raise ValueError(f"{manifest.name}: a certificate without a branch would open the whole lakebase")
        if cluster != self.cluster():
            raise ValueError(f"{manifest.name}: the lakebase {cluster} has no certificate authority here")
        if not self.is_due(manifest.name, branch):
            return
        async with self._branches_lock, self._lock:
            if not self._content:
                raise ValueError("the lakebase's certificate authority is not loaded")
            document = await self._certify(manifest, services, branch)
        await replace(self._writer, owner=branch).apply(document)

    async def renew(self, due_ms: int, branch: Owner | None = None) -> None:
        """Rotates to a new authority or, if a rotation has already happened, drops the old authority.

        due_ms: the renewal time that was observed; does nothing if that has changed. Raises: ApiFailed, ProgramFailed, OSError.
        """
        if branch is not None:
            # No plan asks for this, since `seen` tells a Branch no renewal time of the authority.
            raise ValueError(f"a branch cannot replace the authority of its lakebase, due at {due_ms}")
        async with self._lock:
            found = await self._api.get("Secret", self._owner.namespace, self._name)
            if found is None or not _is_authority(found) or _due_ms(found) != due_ms:
                return
            await self._adopt(found)
            newest, *older = certificates_in(self._content["ca.crt"])
            changes: dict[str, str | None]
            if older:
                changes = {"ca.crt": newest, "chain.crt": None}
            else:
                made = await self._make(self.cluster())
                signed = self._own().sign_authority(made["ca.crt"])
                changes = {"ca.crt": made["ca.crt"] + newest, "ca.key": made["ca.key"], "chain.crt": signed}
            meta = {
                # Makes the write fail if the Secret has changed since it was read.
                "resourceVersion": metadata(found)["resourceVersion"],
                "annotations": _annotations(changes["ca.crt"] or ""),
            }
            data = {
                name: None if text is None else base64.b64encode(text.encode()).decode()
                for name, text in changes.items()
            }
            where = "Secret", self._owner.namespace, self._name
            try:
                changed = await self._api.merge(*where, {"metadata": meta, "data": data})
            except ApiFailed:
                # The write may have succeeded, and then the old authority must issue nothing more. Force a reload.
                self._content = {}
                raise
            await self._adopt(changed)
            _log.info("%s: %s", where[2], "the old authority is forgotten" if older else "another authority takes over")

    def _clients(self) -> dict[str, int]:
        """Returns `Certificates.clients`. A certificate from before a change of the authorities is due at once."""
        due: dict[str, int] = {}
        for found in self._objects.of("Secret", self._owner.namespace, self._owner.key):
            noted = annotations(found)
            name = noted.get(naming.ANNOTATION_CLIENT)
            # A user's copy of the Secret has its annotations, too.
            is_original = name and metadata(found)["name"] == naming.client_certificate(self._owner.name, name)
            if name and is_original and not is_left_over(found, self._owner):
                due[name] = _due_ms(found) if noted.get(naming.ANNOTATION_ISSUER) == self._issuer(None) else 0
        return due

    async def _client_files(self, name: str) -> dict[str, bytes]:
        """Issues a role's certificate with this common name, and returns what its Secret holds."""
        await self._issue("client", name, ())
        issued, key = (self._directory / f"{name}.{end}" for end in ("pem", "key"))
        try:
            chain = certificates_in(issued.read_text())[1:]
            own = self._own().sign_for_client(issued.read_text())
            issued.write_text("".join([own, *chain]))
            files = {
                "tls.crt": issued.read_bytes(),
                "tls.key": key.read_bytes(),
                "tls.p12": keystore(issued, key),
            }
        finally:
            issued.unlink()
            key.unlink()
        return {**files, "ca.crt": self._content["ca.crt"].encode()}

    def _own(self) -> Issuer:
        return Issuer.load(self._content["ca.crt"], self._content["ca.key"])

    def _credentials(self, authority: str) -> Credentials | None:
        files = [self._directory / name for name in (authority, f"{OPERATOR}.pem", f"{OPERATOR}.key")]
        return Credentials(*files) if self._content else None

    def _secret(self, name: str, branch: Owner | None = None) -> Object | None:
        """Returns a Secret, unless it is left over from a deleted lakebase or branch of the same name."""
        found = self._objects.get("Secret", self._owner.namespace, name)
        return None if found is None or is_left_over(found, branch or self._owner) else found

    def _issuer(self, branch: Owner | None) -> str:
        """Returns a digest of what certificates depend on: the authorities, the cluster's domain, and the Branch."""
        return digest(self._content.get("ca.crt", ""), self._cluster_domain, *([branch.uid] if branch else []))

    async def _certify(
        self, manifest: Manifest, services: Sequence[str], branch: Owner | None = None, hostnames: Sequence[str] = ()
    ) -> Object:
        """Issues a member's certificate, and returns its Secret."""
        where = self._owner.namespace, self._cluster_domain
        reached_by = [*(host for service in services for host in hosts(service, *where)), *hostnames]
        renew_after = await self._issue(ROLES[manifest.role].certificate, manifest.name, reached_by, manifest.branch)
        issued, key = (self._directory / f"{manifest.name}.{end}" for end in ("pem", "key"))
        files = {"tls.crt": issued.read_text(), "tls.key": key.read_text(), "ca.crt": self._content["ca.crt"]}
        # Branches come and go, and the directory is in memory.
        issued.unlink()
        key.unlink()
        issuer = f"{self._issuer(branch)}.{self._signer.name or ''}"
        return secret(manifest, branch or self._owner, files, renew_after, issuer, hostnames)

    async def _make(self, cluster: str) -> dict[str, str]:
        """Returns what the Secret of a new authority holds."""
        scratch = self._directory / "new"
        shutil.rmtree(scratch, ignore_errors=True)
        await run([self._lakebase, "ca", "init", str(scratch), "--cluster", cluster])
        own, key = (scratch / "ca.pem").read_text(), (scratch / "ca.key").read_text()
        # Lift the path length limit: Go clients would reject the longer chain once this authority signs its successor.
        made = {"ca.crt": Issuer.load(own, key).sign_authority(own), "ca.key": key, "cluster": cluster}
        shutil.rmtree(scratch)
        return made

    async def _put(self, content: Mapping[str, str], *, kept: bool) -> Object:
        """Creates the authority's Secret and returns it; if one was created concurrently, returns that one."""
        noted = _annotations(content["ca.crt"])
        meta = new_metadata(self._owner, self._name, annotations=noted, owned=not kept)
        document = new_object("Secret", meta, stringData=dict(content))
        try:
            return await copied_namespace.mark(self._api, await self._api.create(document))
        except ApiFailed as error:
            if not error.is_conflict:
                raise
        found = await self._api.get("Secret", self._owner.namespace, self._name)
        if found is None or is_left_over(found, self._owner):
            raise ApiFailed(0, "", "the Secret with an earlier authority is still being deleted")
        if not _is_authority(found):
            raise name_taken(found, self._owner)
        if not self._content and copied_namespace.is_restored(found):
            raise ApiFailed(0, "", copied_namespace.advice(found))
        return found

    async def _adopt(self, found: Object) -> None:
        self._objects.put(found)
        data = cast("dict[str, str]", found.get("data") or {})
        content = {name: base64.b64decode(value).decode() for name, value in data.items()}
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        (self._directory / "ca.pem").write_text(content["ca.crt"])
        (self._directory / "newest.pem").write_text("".join(certificates_in(content["ca.crt"])[:1]))
        (self._directory / "ca.key").touch(mode=0o600)
        (self._directory / "ca.key").write_text(content["ca.key"])
        if not self._content:
            # The signer was not tested with this authority.
            self._signer = Signer(self._api, self._owner.namespace)
        # The operator's certificate is from the previous authority: keep it marked as due in case issuing fails.
        self._content, self._renew_after = content, 0
        self._renew_after = await self._issue(OPERATOR, OPERATOR, ())

    async def _issue(self, role: str, name: str, reached_by: Sequence[str], branch: str = "") -> int:
        """Issues a certificate into the directory; returns its renewal time in Unix seconds. branch: a UUID that confines it."""
        named = [argument for host in reached_by for argument in ("--host", host)]
        named += ["--branch", branch] if branch else []
        await run([self._lakebase, "ca", "issue", str(self._directory), "--role", role, "--name", name, *named])
        chain = certificates_in(self._content.get("chain.crt", ""))
        if reached_by:
            chain += await self._signer.sign(certificates_in(self._content["ca.crt"]), reached_by)
        if chain:
            issued = self._directory / f"{name}.pem"
            issued.write_text("".join([issued.read_text(), *chain]))
        return int(time.time()) + RENEW_SECONDS


def _is_authority(found: Object) -> bool:
    """Whether a Secret holds a lakebase's authority. Checks the keys, because the labels may have been removed."""
    return cast("Object", found.get("data") or {}).keys() >= _ENTRIES


def _due_ms(found: Object) -> int:
    """Returns the renewal time. A value that is not a number was set by a user to force renewal, and means now."""
    noted = annotations(found).get(naming.ANNOTATION_RENEW, "")
    return 1000 * int(noted) if noted.isdecimal() else 0


def _annotations(trusted: str) -> dict[str, str]:
    return {naming.ANNOTATION_RENEW: str(next_change(trusted, int(time.time())))}
