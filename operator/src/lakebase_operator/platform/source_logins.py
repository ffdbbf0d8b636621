"""Carries out CompareLogins, given the lines of `resources/source_logins.py` and the passwords that the platform stores."""

import asyncio
from collections.abc import Mapping
from contextlib import suppress

from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.plan.operations.standby.step_types import LoginsReply
from lakebase_operator.postgres.declare.declared_entries import ReadPassword
from lakebase_operator.postgres.scram_verifiers import NoPassword, stored_key
from lakebase_operator.resources.source_logins import AUTHORITY, CHECK_BYTES, declared_users, key_of


async def compare_logins(
    lines: str, spec: ClusterSpec, own: Mapping[str, str], read: ReadPassword, authority: str | None
) -> LoginsReply:
    """Compares the users that have a password at the source.

    own: the stored passwords of the application's user and the superuser. authority: the key ID of the authority that clients
    would have to trust here; empty without one, None if clients have no TLS.
    """
    source = {key: rest for key, _, rest in (line.partition(" ") for line in lines.splitlines())}
    missing: list[str] = []
    differing: list[str] = []
    for user, secret in declared_users(spec).items():
        if (found := source.get(key_of(user))) is None:
            continue
        password = own.get(user)
        with suppress(NoPassword):
            password = await read(secret, user) if secret else password
        salting, _, check = found.partition(" ")
        if password is None:
            missing.append(user)
        elif (key := await asyncio.to_thread(stored_key, password, salting)) and key[:CHECK_BYTES].hex() != check:
            differing.append(user)
    has_other_authority = authority is not None and source.get(AUTHORITY, authority) != authority
    return LoginsReply(tuple(missing), tuple(differing), has_other_authority)
