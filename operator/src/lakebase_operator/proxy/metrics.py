"""The metrics of a proxy or a pooler, in Prometheus' text format. They name no user and no database: anybody may read them."""

from collections.abc import Mapping

from lakebase_operator.api.proxy import PoolerState
from lakebase_operator.proxy.byte_copy import Relays
from lakebase_operator.proxy.pgbouncer_supervisor import PgBouncer, total
from lakebase_operator.proxy.pooler import Pooler
from lakebase_operator.proxy.proxy import Proxy


def proxy_metrics(proxy: Proxy, relays: Relays) -> str:
    """Returns the metrics of a proxy, also of the one within a pooler."""
    return (
        _metric("lakebase_door_waiting_clients", "Clients that wait for a target.", proxy.waiting)
        + _metric("lakebase_door_connections", "Connections that are relayed or passed on.", proxy.connections)
        + _metric("lakebase_door_refused_clients_total", "Clients that got an error instead.", proxy.refused)
        + _metric("lakebase_door_copied_bytes_total", "Bytes that were relayed.", relays.copied_bytes)
    )


def pooler_metrics(pooler: Pooler) -> str:
    """Returns the figures of each PgBouncer. Those of the one for reads have names of their own."""
    reads = _pgbouncer_metrics(pooler.reads) if pooler.reads else ""
    return _pgbouncer_metrics(pooler.writes) + reads.replace("lakebase_pooler_", "lakebase_read_pooler_")


def _pgbouncer_metrics(pooler: PgBouncer) -> str:
    """Returns PgBouncer's figures, summed over its pools."""
    report, pools, stats = pooler.report(), pooler.pools, pooler.stats
    is_up = report.state not in (PoolerState.STARTING, PoolerState.FAILED)
    clients = {"active": total(pools, "cl_active"), "waiting": total(pools, "cl_waiting")}
    servers = {"active": total(pools, "sv_active"), "idle": total(pools, "sv_idle", "sv_used", "sv_tested")}
    longest = max((int(pool["maxwait"]) + int(pool["maxwait_us"]) / 1e6 for pool in pools), default=0)
    return (
        _metric("lakebase_pooler_up", "Whether PgBouncer answers.", int(is_up))
        + _metric("lakebase_pooler_paused", "Whether the operator holds transactions back.", int(bool(report.pause)))
        + _metric("lakebase_pooler_clients", "Connections of clients.", clients)
        + _metric("lakebase_pooler_servers", "Connections to PostgreSQL.", servers)
        + _metric("lakebase_pooler_longest_wait_seconds", "How long the first waiting client has waited.", longest)
        + _metric("lakebase_pooler_transactions_total", "Transactions.", total(stats, "total_xact_count"))
        + _metric("lakebase_pooler_queries_total", "Statements.", total(stats, "total_query_count"))
        + _metric("lakebase_pooler_wait_seconds_total", "Time waited.", total(stats, "total_wait_time") / 1e6)
    )


def _metric(name: str, meaning: str, value: float | Mapping[str, int]) -> str:
    lines = [f"# HELP {name} {meaning}", f"# TYPE {name} {'counter' if name.endswith('_total') else 'gauge'}"]
    if isinstance(value, Mapping):
        lines += [f'{name}{{state="{state}"}} {count}' for state, count in value.items()]
    else:
        lines.append(f"{name} {value}")
    return "\n".join(lines) + "\n"
