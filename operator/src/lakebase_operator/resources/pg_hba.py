"""Renders `pg_hba.conf` and `pg_ident.conf`, which lie beside the agent's configuration file.

They replace the files of an imported database. PostgreSQL reads them again when they change.
"""

from collections.abc import Iterator, Mapping, Sequence

from lakebase_operator.api.cluster import Declared
from lakebase_operator.api.engine_config import POSTGRES_MAJOR
from lakebase_operator.api.extension_needs import NEEDS
from lakebase_operator.api.hba import fields_of, for_major, with_ipv6
from lakebase_operator.api.pgbouncer_hba import pooler_line
from lakebase_operator.api.pooler import CONSOLE, LOOKUP_DATABASE
from lakebase_operator.api.roles import Ensure
from lakebase_operator.naming import LAKEHOUSE_ROLE, POOLER_ROLE, PROBE_USER, lakehouse, pooler_service
from lakebase_operator.resources.client_tls import hostnames_comment, ident_lines, pooler_lines, with_certificates
from lakebase_operator.resources.postgres_metrics import user_queries
from lakebase_operator.resources.site import Site

IDENT_MAP = "lakebase"
"""Name of the map in `pg_ident.conf` for local superusers and for the operator's certificate."""
FIRST_DATABASE = "template1"
"""The database that the operator connects to when it creates its role after an import; every PostgreSQL has it."""
_FIRST_MAP = "lakebase_first"
_POOLER_MAP = "lakebase_pooler"
_SERVER_MAP = "lakebase_server"


def hba(
    cluster: Declared,
    site: Site,
    *,
    major: int = POSTGRES_MAJOR,
    lacks_operator: bool = False,
    is_sealed: bool = False,
    loaded: Mapping[str, str] | None = None,
) -> str:
    """Returns `pg_hba.conf`: the operator's rules, the declared lines, then passwords for all other connections.

    lacks_operator: the database was imported, and may not have the operator's role yet. is_sealed: only the operator's rules.
    loaded: the settings of declared extensions.
    """
    postgres = cluster.spec.postgres
    everywhere = ("0.0.0.0/0", "::/0")
    local_method = f"peer map={IDENT_MAP}" if site.superusers else "trust"
    superuser = [] if postgres.superuser_access else [f"host all postgres {network} reject" for network in everywhere]
    own = [
        *hostnames_comment(cluster.spec),
        # These rules come first, so that a declared line cannot lock the operator out.
        f"local all,replication postgres {local_method}",
        *(_operator(site.operator_role, everywhere) if site.operator_role else ()),
        *(_imported_superuser(everywhere) if site.operator_role and lacks_operator else ()),
    ]
    for_clients = [
        *(_pooler(site) if cluster.spec.pooler else ()),
        # The agent runs the user's queries for metrics. A user who may be `postgres` here gains nothing by these lines.
        *dict.fromkeys(f'local "{it.database}" "{it.role}" {local_method}' for it in user_queries(cluster.spec)),
        *_own_logins(site, loaded or {}),
    ]
    for_users = [
        # The operator's probe ends before the password. A rejection would be logged each time.
        *([f"hostnossl postgres {PROBE_USER} all scram-sha-256"] if site.requires_tls else []),
        *(for_major(line, major) for line in _declared(postgres.hba, site)),
        "local all all scram-sha-256",
        *superuser,
        *(f"host all all {network} scram-sha-256" for network in everywhere),
        *_replication(cluster),
    ]
    for_clients += with_certificates(for_users, cluster.spec.certified_roles)
    return "".join(f"{line}\n" for line in (own if is_sealed else own + for_clients))


def pooler_hba(cluster: Declared, site: Site) -> str:
    """Returns PgBouncer's rules, which admit no client that `hba` would keep from connecting directly."""
    postgres = cluster.spec.postgres
    lines = [
        *hostnames_comment(cluster.spec),
        f"local {CONSOLE} {CONSOLE} trust",
        f"host {CONSOLE} all all reject",
        *(f"host all,replication {role} all reject" for role in (CONSOLE, POOLER_ROLE, site.operator_role) if role),
        *pooler_lines(cluster.spec.certified_roles),
        *filter(None, map(pooler_line, _declared(postgres.hba, site))),
        *(() if postgres.superuser_access else ("host all postgres all reject",)),
        "host all all all scram-sha-256",
    ]
    return "".join(f"{line}\n" for line in lines)


def ident(site: Site, cluster: Declared, loaded: Mapping[str, str] | None = None) -> str:
    """Returns `pg_ident.conf`, which maps system users, the operator and the cluster's poolers to PostgreSQL roles."""
    lines = [f"{IDENT_MAP} {user} postgres\n" for user in site.superusers]
    roles = dict.fromkeys(query.role for query in user_queries(cluster.spec))
    lines += [f'{IDENT_MAP} {user} "{role}"\n' for user in site.superusers for role in roles]
    if any(_own_logins(site, loaded or {})):
        lines += [f"{_SERVER_MAP} {user} all\n" for user in site.superusers]
    if site.operator_role:
        lines += [f"{IDENT_MAP} operator {site.operator_role}\n", f"{_FIRST_MAP} operator postgres\n"]
    if cluster.spec.pooler and not site.local_proxy:
        # The name alone would not do: the compute of a branch can be given any name.
        name = f"{pooler_service(cluster.metadata.name)}-[0-9]+"
        lines.append(f'{_POOLER_MAP} "/^(?=(.*,)?OU=client(,|$))(.*,)?CN={name}(,|$)" {POOLER_ROLE}\n')
    return "".join([*lines, *ident_lines(cluster.spec.certified_roles)])


def lake_replica_access(cluster: Declared, site: Site) -> dict[str, str]:
    """Returns both files for the mirror's replica, which admits only its own agent and the mirror."""
    local_method = f"peer map={IDENT_MAP}" if site.superusers else "trust"
    mirror = f"hostssl all {LAKEHOUSE_ROLE} all cert" if site.operator_role else f"local all {LAKEHOUSE_ROLE} peer"
    names = [lakehouse(cluster.metadata.name)] if site.operator_role else site.superusers
    maps = [*((user, "postgres") for user in site.superusers), *((name, LAKEHOUSE_ROLE) for name in names)]
    return {
        "pg_hba.conf": f"local all,replication postgres {local_method}\n{mirror} map={IDENT_MAP}\n",
        "pg_ident.conf": "".join(f"{IDENT_MAP} {name} {role}\n" for name, role in maps),
    }


def _declared(lines: Sequence[str], site: Site) -> list[str]:
    """Returns the user's lines, and the one that demands TLS. That comes first, unless the user admits clients without TLS."""
    demand = ["hostnossl all,replication all all reject"] if site.requires_tls else []
    admits = any(it[:1] == ["hostnossl"] and it[-1] != "reject" for it in map(fields_of, lines))
    return [*with_ipv6(lines), *demand] if admits else [*demand, *with_ipv6(lines)]


def _own_logins(site: Site, loaded: Mapping[str, str]) -> Iterator[str]:
    """Yields the rules for extensions that connect to their own server, through its socket and without a password.

    They admit only system users who may be `postgres` anyway. A database's user cannot borrow them: dblink and postgres_fdw
    drop a connection that has not asked for a password.
    """
    method = f"peer map={_SERVER_MAP}" if site.superusers else "trust"
    for needs in NEEDS.values():
        if needs.own_logins and (database := loaded.get(needs.database_setting)):
            # The operator's role owns the extension.
            roles = ",".join(filter(None, (*(f"+{role}" for role in needs.own_logins), site.operator_role)))
            # PostgreSQL takes a name that begins with a slash for a regular expression, even in quotes.
            name = "all" if database.startswith("/") else '"{}"'.format(database.replace('"', '""'))
            yield f"local {name} {roles} {method}"


def _replication(cluster: Declared) -> list[str]:
    """Returns the rules for physical replication by the declared roles that have that right. Logical replication needs none.

    A declared line for all databases does not match such connections. These rules would undercut it, so then there are none.
    """
    if any("all" in "".join(line.split()[1:2]).split(",") for line in cluster.spec.postgres.hba):
        return []
    roles = [it.name for it in cluster.spec.roles if it.replication and it.ensure is Ensure.PRESENT]
    # PostgreSQL takes a name that begins with a slash for a regular expression, even in quotes.
    quoted = [name.replace('"', '""') for name in roles if not name.startswith("/")]
    return [f'host replication "{name}" all scram-sha-256' for name in quoted]


def _pooler(site: Site) -> list[str]:
    """Returns the rules for the role that looks up passwords, which no declared line may lock out or open up."""
    kind, method = (
        ("host", "scram-sha-256") if site.local_proxy else ("hostssl", f"cert clientname=DN map={_POOLER_MAP}")
    )
    return [
        f"{kind} {LOOKUP_DATABASE} {POOLER_ROLE} all {method}",
        f"host all {POOLER_ROLE} all reject",
        f"local all {POOLER_ROLE} reject",
    ]


def _operator(role: str, everywhere: Sequence[str]) -> list[str]:
    """Returns the rules that admit the operator's role only with the operator's certificate."""
    permitted = [f"hostssl all {role} {network} cert map={IDENT_MAP}" for network in everywhere]
    return [*permitted, *(f"host all {role} {network} reject" for network in everywhere)]


def _imported_superuser(everywhere: Sequence[str]) -> list[str]:
    """Returns the rules that let the operator connect as the superuser of an imported database."""
    return [f"hostssl {FIRST_DATABASE} postgres {network} cert map={_FIRST_MAP}" for network in everywhere]
