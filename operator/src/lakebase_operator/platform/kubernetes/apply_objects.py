"""Writes and deletes the objects of one lakebase, its volume claims among them. Never touches an object of another owner."""

import logging
from dataclasses import dataclass
from typing import cast

from lakebase_operator import naming
from lakebase_operator.api.compute import Volume
from lakebase_operator.api.quantities import format_size
from lakebase_operator.api.services import IpFamilyPolicy
from lakebase_operator.platform.kubernetes.api import REFUSALS, Api, ApiFailed, key_of
from lakebase_operator.platform.kubernetes.ownership import check_ours, is_left_over, is_ours
from lakebase_operator.platform.kubernetes.watch_cache import Objects, is_budget_of_user, metadata
from lakebase_operator.resources.kubernetes.meta import Object, Owner, hashed
from lakebase_operator.resources.kubernetes.pod import asks_for_too_much, growth, is_smaller

_log = logging.getLogger("lakebase.operator")

_INVALID = 422
_REFUSAL_CHARACTERS = 200
"""How much of the API server's refusal to resize a volume is kept in an annotation of the claim."""


@dataclass(frozen=True)
class ObjectWriter:
    """The API server, the cache of watched objects, and the lakebase that owns what is written."""

    api: Api
    objects: Objects
    owner: Owner

    async def put(self, document: Object, *, dry_run: bool = False) -> None:
        """Applies an object, unless the cache shows it unchanged. Arguments and errors are those of `apply`."""
        document = hashed(document)
        if not self.objects.has(document):
            await self.apply(document, dry_run=dry_run)

    async def apply(self, document: Object, *, dry_run: bool = False) -> Object:
        """Applies an object, caches the result and returns it. dry_run: the API server only validates the object.

        Raises: ApiFailed; CallRefused if a foreign object has the name.
        """
        where = key_of(document)
        # The cache lacks foreign objects, and the lakebase's own if they have lost their labels.
        present = self.objects.get(*where) or await self.api.get(*where)
        if present is not None:
            check_ours(present, self.owner)
        if not dry_run and present is not None and _drops_second_family(present, document):
            await self.api.merge(*where, {"spec": {"ipFamilyPolicy": IpFamilyPolicy.SINGLE_STACK.value}})
        try:
            found = await self.api.apply(document, dry_run=dry_run)
        except ApiFailed as error:
            if where[0] != "Service" or present is None or error.status != _INVALID:
                raise
            # Apply merges ports by number, so an edited port stays as a duplicate name, which is invalid. Replace the list.
            ports = cast("Object", document["spec"])["ports"]
            await self.api.merge(*where, {"spec": {"ports": ports}})
            found = await self.api.apply(document, dry_run=dry_run)
        if not dry_run:
            self.objects.put(found)
        return found

    async def create(self, document: Object) -> bool:
        """Creates and caches an object. Returns False if the lakebase already has it: not yet cached, or still terminating.

        Raises: ApiFailed; CallRefused if a foreign object has the name.
        """
        try:
            self.objects.put(await self.api.create(document))
        except ApiFailed as error:
            if error.reason != "AlreadyExists":
                raise
            present = await self.api.get(*key_of(document))
            if present is not None:
                check_ours(present, self.owner)
            return False
        return True

    async def delete(self, kind: str, name: str) -> None:
        """Deletes an object if it exists and belongs to this lakebase."""
        found = self.objects.get(kind, self.owner.namespace, name)
        if found is not None and is_ours(found, self.owner) and not is_budget_of_user(found):
            await self.api.delete(kind, self.owner.namespace, name, str(metadata(found)["uid"]))

    async def delete_pod(self, pod: Object, *, force: bool = False) -> None:
        """Deletes a pod gracefully, unless that is under way. `force` removes the object without waiting for the process."""
        meta = metadata(pod)
        if force or "deletionTimestamp" not in meta:
            await self.api.delete("Pod", self.owner.namespace, str(meta["name"]), str(meta["uid"]), force=force)

    async def ensure_claim(self, claim: Object, volume: Volume) -> bool:
        """Creates or resizes a volume claim. Returns False while an earlier claim of the same name is still being deleted."""
        found = await self.api.get("PersistentVolumeClaim", self.owner.namespace, str(metadata(claim)["name"]))
        if found is None:
            self.objects.put(await self.api.create(claim))
            return True
        check_ours(found, self.owner)
        if "deletionTimestamp" in metadata(found) or is_left_over(found, self.owner):
            return False
        if is_smaller(found, volume) or asks_for_too_much(found, volume):
            await self._resize(found, volume)
        return True

    async def _resize(self, claim: Object, volume: Volume) -> None:
        """Requests the declared size. A refusal is logged and noted on the claim, so that the request is not repeated."""
        name = str(metadata(claim)["name"])
        try:
            self.objects.put(await self.api.apply(growth(claim, self.owner, volume)))
        except ApiFailed as error:
            if error.status not in REFUSALS:
                raise
            _log.warning("%s stays as large as it is: %s", name, error)
            refusal = str(error)[:_REFUSAL_CHARACTERS]
            note = {naming.ANNOTATION_REFUSED_SIZE: format_size(volume.size), naming.ANNOTATION_REFUSAL: refusal}
            self.objects.put(await self.api.annotate("PersistentVolumeClaim", self.owner.namespace, name, note))


def _drops_second_family(present: Object, document: Object) -> bool:
    """Whether a dual-stack Service is declared without `ipFamilyPolicy`. The API server would keep the former policy."""
    before, after = (cast("Object", each.get("spec") or {}).get("ipFamilyPolicy") for each in (present, document))
    return after is None and before not in (None, IpFamilyPolicy.SINGLE_STACK)
