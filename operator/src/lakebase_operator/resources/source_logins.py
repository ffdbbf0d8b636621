"""The statement with which a standby's verification finds out how clients log in to the source.

It writes a line for each declared user, `KEY ITERATIONS:SALT CHECK`, and one for the certificate authority. CHECK is 16 bits of
the SCRAM verifier: enough to notice another password, and too few to confirm a guess. `platform/source_logins.py` reads them.
"""

from hashlib import sha256

from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.roles import Ensure
from lakebase_operator.resources.kubernetes.site import OPERATOR_ROLE

AUTHORITY = "authority"
AUTHORITY_COMMENT = "Clients trust the certificate authority with the key ID "
"""The source's operator writes this and the ID as the comment on its own role, so that it travels with the data."""
CHECK_BYTES = 2
_KEY_CHARACTERS = 8
_USERS_MAX = 80
"""Further users are compared only at the promotion: Kubernetes keeps 4 KiB of a job's report."""

# It follows the user's statements, which may have changed the session.
_STATEMENT = """
;
RESET SESSION AUTHORIZATION;
RESET ROLE;
SET search_path = pg_catalog, pg_temp;
COPY (
  SELECT concat_ws(' ', key, part[2], encode(substr(decode(split_part(part[3], ':', 1), 'base64'), 1, {check}), 'hex'))
  FROM pg_authid, string_to_array(rolpassword, '$') AS part,
    left(encode(sha256(decode(replace(rolname, chr(92), repeat(chr(92), 2)), 'escape')), 'hex'), {key}) AS key
  WHERE part[1] = 'SCRAM-SHA-256' AND length(part[2]) <= 36 AND key = ANY ('{{{keys}}}')
  UNION ALL
  SELECT '{authority} ' || left(split_part(note, '{comment}', 2), 64)
  FROM pg_roles, shobj_description(oid, 'pg_authid') AS note WHERE rolname = '{role}' AND starts_with(note, '{comment}')
) TO E'{file}';
"""


def declared_users(spec: ClusterSpec) -> dict[str, str]:
    """Returns the users whose passwords the operator sets, each with its `passwordSecret`; empty if it needs none."""
    own = [*(spec.bootstrap.login or ())[1:], *(["postgres"] if spec.postgres.superuser_access else [])]
    roles = {
        it.name: it.password_secret.name for it in spec.roles if it.password_secret and it.ensure is Ensure.PRESENT
    }
    return dict.fromkeys(own, "") | roles


def key_of(user: str) -> str:
    """Stands for a user's name, which may have any character."""
    return sha256(user.encode()).hexdigest()[:_KEY_CHARACTERS]


def logins_statement(spec: ClusterSpec, file: str) -> str:
    """Returns SQL that writes the lines to a file of the server."""
    return _STATEMENT.format(
        check=CHECK_BYTES,
        key=_KEY_CHARACTERS,
        keys=",".join(map(key_of, list(declared_users(spec))[:_USERS_MAX])),
        authority=AUTHORITY,
        comment=AUTHORITY_COMMENT,
        role=OPERATOR_ROLE,
        file=file.replace("\\", "\\\\").replace("'", "''"),
    )
