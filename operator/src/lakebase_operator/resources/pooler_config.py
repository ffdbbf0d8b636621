"""Renders the files of poolers and proxies: door.toml (`proxy/config.py`), and PgBouncer's settings and access rules."""

from collections.abc import Mapping
from dataclasses import replace

from lakebase_operator import naming
from lakebase_operator.addresses import join_address, split_address
from lakebase_operator.api.cluster import Declared
from lakebase_operator.api.engine_config import POSTGRES_MAJOR
from lakebase_operator.api.pooler import (
    AT_START,
    INSTANCES_MAX,
    LOOKUP_DATABASE,
    LOOKUP_FUNCTION,
    MAJOR_LINE,
    READS_FILE,
    Pooler,
    PoolMode,
)
from lakebase_operator.api.proxy import BRANCH_PORTS
from lakebase_operator.api.status import Identity
from lakebase_operator.naming import POOLER_ROLE
from lakebase_operator.resources.member_manifest import Manifest, digest, table, tls
from lakebase_operator.resources.pg_hba import pooler_hba
from lakebase_operator.resources.site import Place, Port, Role, Site

INNER_PROXY = "127.0.0.1:6432"
"""Where PgBouncer finds the proxy of its own pod. Pods of an IPv6 cluster have this address, too."""
_INNER_READ_PROXY = "127.0.0.1:6433"
"""The same for the PgBouncer that leads to the replicas."""
_WAIT_SECONDS = 30
"""How long a client waits at the proxy of a pod."""
_SERVER_IDLE_SECONDS_MAX = 30
"""With `sleepAfter`. To the compute, an unused connection of the pooler is a session like any other."""
_LOOKUP_CONNECTIONS = 1
"""A burst of logins must not take a whole pool of PostgreSQL's `max_connections`, nor grow this one before a pause."""
_RESET = "/* lakebase: reset */"
"""Marks the reset query for the engine (`vfs/src/pooled.rs`), which takes the mark alone for `DISCARD ALL`."""
_DEFAULTS = {
    # Room for a thousand clients: the pooler's own session with PgBouncer counts, too.
    "max_client_conn": "1024",
    # JDBC sends it, and a pooler of an earlier release would refuse it.
    "ignore_startup_parameters": "extra_float_digits",
    "log_connections": "0",
    "log_disconnections": "0",
    "log_stats": "0",
}


def pooler(cluster: Declared, identity: Identity, name: str, site: Site, major: int = POSTGRES_MAJOR) -> Manifest:
    """Returns the manifest of a pooler. PgBouncer reloads its settings and rules, so they are not part of the revision."""
    place = site.place(name, Role.POOLER)
    listen = {} if site.local_proxy else {"read_write": INNER_PROXY}
    own: dict[str, str | bool] = {"user": site.postgres_user, "password_file": place.password_file}
    settings = {"pgbouncer.ini": _settings(cluster, name, place, site, Port.POSTGRES, site.local_proxy or INNER_PROXY)}
    if cluster.spec.has_read_pooler:
        port, local_proxy = site.read_pooler(name)
        # The revision has the ports, so the pooler restarts with its second PgBouncer.
        place = replace(place, ports={**place.ports, Port.READ_ONLY: port})
        listen |= {} if local_proxy else {"read_only": _INNER_READ_PROXY}
        own["reads"] = True
        settings[READS_FILE] = _settings(cluster, name, place, site, Port.READ_ONLY, local_proxy or _INNER_READ_PROXY)
    version = "" if major == POSTGRES_MAJOR else f"{MAJOR_LINE}{major}\n"
    files = {
        "door.toml": f"{_agent(f'lakebase {cluster.metadata.name}', identity, place, listen)}\n{table(own, '[pooler]')}",
        **{file: text + version for file, text in settings.items()},
        "pg_hba.conf": pooler_hba(cluster, site),
    }
    return _manifest(name, Role.POOLER, identity, place, files)


def proxy(cluster: Declared, identity: Identity, name: str, site: Site, kind: str = "lakebase") -> Manifest:
    """Returns the manifest of a proxy. kind: what messages call the database."""
    place = site.place(name, Role.PROXY)
    listen = {"read_write": place.listen(Port.POSTGRES), "read_only": place.listen(Port.READ_ONLY)}
    if kind == "lakebase":
        listen["branches"] = join_address(split_address(listen["read_write"])[0], BRANCH_PORTS[0])
    files = {"door.toml": _agent(f"{kind} {cluster.metadata.name}", identity, place, listen)}
    return _manifest(name, Role.PROXY, identity, place, files)


def _manifest(name: str, role: Role, identity: Identity, place: Place, files: Mapping[str, str]) -> Manifest:
    return Manifest(
        name=name,
        role=role,
        place=place,
        cluster=identity.cluster,
        resource=None,
        files=files,
        labels={},
        # Not the whole of door.toml: a key that a later operator adds must not restart the member and break its clients.
        revision=digest(identity.cluster, place.data_dir, *sorted(map(place.listen, place.ports))),
        digest=digest(*files.values()),
    )


def _agent(title: str, identity: Identity, place: Place, listen: Mapping[str, str]) -> str:
    top = {"cluster": identity.cluster, "title": title, "data_dir": place.data_dir, "wait_seconds": _WAIT_SECONDS}
    ports = {**listen, "admin": place.listen(Port.ADMIN), "metrics": place.listen(Port.METRICS)}
    return "\n".join([table(top), table(ports, "[listen]"), tls(place)])


def _settings(cluster: Declared, member: str, place: Place, site: Site, serves: Port, server: str) -> str:
    """Returns pgbouncer.ini. The agent appends the paths of its own files to the last section.

    serves: the port for its clients. server: `host:port` of the proxy that it connects to.
    """
    declared, sleep_after_ms = cluster.spec.pooler, cluster.spec.compute.sleep_after
    assert declared is not None, "only a lakebase with spec.pooler has poolers"
    settings = {
        **_DEFAULTS,
        **declared.parameters,
        "listen_addr": place.listen_addresses,
        "listen_port": place.ports[serves],
        "listen_backlog": 1024,
        "pool_mode": declared.mode.value,
        "auth_type": "hba",
        "auth_user": POOLER_ROLE,
        "auth_dbname": LOOKUP_DATABASE,
        "auth_query": f"SELECT * FROM {LOOKUP_FUNCTION}($1)",
        # The proxy gives up first, and says why.
        "server_connect_timeout": _WAIT_SECONDS + 15,
        # PgBouncer fails its clients for this long after a failed login; by default for 15 s.
        "server_login_retry": 0.2,
    }
    if serves is Port.READ_ONLY:
        # By default PgBouncer takes the connection that was used last, and so would keep to one replica under a light load.
        settings["server_round_robin"] = 1
    if sleep_after_ms is not None:
        # PgBouncer takes 0 for never.
        chosen = float(declared.parameters.get("server_idle_timeout", 0)) or _SERVER_IDLE_SECONDS_MAX
        idle_seconds = min(chosen, _SERVER_IDLE_SECONDS_MAX, sleep_after_ms / 2000)
        settings |= {"min_pool_size": 0, "server_idle_timeout": idle_seconds}
    peers, at_start = "", _sessions(declared)
    if cluster.spec.certified_roles:
        # Without it, a role that shows its certificate reads "unknown ca", as if that were faulty.
        settings["client_tls_ca_file"] = place.authority
    if site.local_proxy and cluster.spec.needs_tls:
        settings.setdefault("client_tls_sslmode", "prefer")
        settings |= {"client_tls_cert_file": place.certificate, "client_tls_key_file": place.key}
    elif site.local_proxy:
        # On one machine, as at PostgreSQL, clients come over loopback and without TLS.
        settings["client_tls_sslmode"] = "disable"
    else:
        settings.setdefault("client_tls_sslmode", "prefer")
        # The server's name is not checked, because PgBouncer knows only the proxy's.
        settings |= {"server_tls_sslmode": "verify-ca", "server_tls_ca_file": place.authority}
        for side in ("client", "server"):
            settings |= {f"{side}_tls_cert_file": place.certificate, f"{side}_tls_key_file": place.key}
        # A cancel request may reach any pooler, which passes it on. With all possible peers, scaling changes no file.
        numbers = {naming.pooler(cluster.metadata.name, ordinal): ordinal + 1 for ordinal in range(INSTANCES_MAX)}
        lines = (f"{number} = {_peer(site, name, serves)}\n" for name, number in numbers.items())
        at_start["peer_id"], peers = str(numbers[member]), f"[peers]\n{''.join(lines)}\n"
    host, port = split_address(server)
    return (
        f"[databases]\n* = host={host} port={port}\n\n"
        f"[users]\n{POOLER_ROLE} = pool_size={_LOOKUP_CONNECTIONS}\n\n{peers}"
        "[pgbouncer]\n"
        + "".join(f"{name} = {value}\n" for name, value in sorted(settings.items()))
        + "".join(f"{AT_START}{name} = {value}\n" for name, value in at_start.items())
    )


def _peer(site: Site, name: str, serves: Port) -> str:
    """Returns where another pooler takes the cancel requests of this port."""
    place = site.place(name, Role.POOLER)
    return f"host={place.host} port={site.read_pooler(name)[0] if serves is Port.READ_ONLY else place.ports[serves]}"


def _sessions(declared: Pooler) -> dict[str, str]:
    """Returns the settings that keep the state of clients apart."""
    given = declared.parameters
    # Unasked, an earlier engine must discard nothing between transactions, since the login's `search_path` would be lost.
    is_asked_for = declared.mode is PoolMode.SESSION or "server_reset_query_always" in given
    return {
        "ignore_startup_parameters": given.get("ignore_startup_parameters", ""),
        "server_reset_query_always": given.get("server_reset_query_always", "1"),
        "server_reset_query": f"{_RESET} {given.get('server_reset_query', 'DISCARD ALL')};" if is_asked_for else _RESET,
    }
