"""Detects whether an object has been changed since the operator applied it.

The API server records the manager of each field (`managedFields`). The fields that the operator manages still have the hash
that was stored with them, unless another client has changed or removed one. Defaults and other managers' fields do not count.
The check needs no desired state, so a restarted operator also sees changes that were made while it was down.
"""

import json
from collections.abc import Mapping
from typing import cast

from lakebase_operator import naming
from lakebase_operator.resources.kubernetes.meta import Object, hash_of

_APPLIED_BY_OPERATOR = naming.MANAGER, "Apply", None


def is_as_applied(found: Object) -> bool:
    """Returns whether the operator's fields of an object have the hash that was stored when they were applied (`meta.hashed`)."""
    meta = cast("Object", found["metadata"])
    for entry in cast("list[Object]", meta.get("managedFields") or []):
        if (entry.get("manager"), entry.get("operation"), entry.get("subresource")) == _APPLIED_BY_OPERATOR:
            managed = cast("Object", _part(found, cast("Object", entry["fieldsV1"])))
            noted = {
                "name": meta["name"],
                "namespace": meta["namespace"],
                **cast("Object", managed.get("metadata", {})),
            }
            notes = dict(cast("Object", noted.pop("annotations", {})))
            hashed_as = notes.pop(naming.ANNOTATION_HASH, None)
            if notes:
                noted["annotations"] = notes
            applied = {**managed, "apiVersion": entry["apiVersion"], "kind": found["kind"], "metadata": noted}
            return hash_of(applied) == hashed_as
    return False


def _part(value: object, fields: Object) -> object:
    """Returns the part of a value that a `fieldsV1` set covers; the whole value if the set names no parts.

    In the set, `f:` precedes the name of a field, and `k:` the key of a list entry.
    """
    if isinstance(value, Mapping):
        known = cast("Mapping[str, object]", value)
        named = {name[2:]: cast("Object", parts) for name, parts in fields.items() if name.startswith("f:")}
        return {name: _part(known.get(name), parts) for name, parts in named.items()} if named else known
    if isinstance(value, list):
        entries = cast("list[Object]", value)
        keyed = [(json.loads(key[2:]), cast("Object", parts)) for key, parts in fields.items() if key.startswith("k:")]
        found = [_part(entry, parts) for entry in entries for key, parts in keyed if key.items() <= entry.items()]
        return found if keyed else entries
    # The API server returns an empty list as null.
    return [] if value is None else value
