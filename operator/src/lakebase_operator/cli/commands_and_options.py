"""Every verb with its options and its help, for all three programs. `docs/reference/` is generated from this."""

from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import click
from click import Argument, Parameter

from lakebase_operator.cli.parsing import Program, Verb, option, value
from lakebase_operator.naming import check_cluster_name


class _Path(click.Path):
    """Refuses the empty path: it means the current directory, where a lakebase must not be created or deleted by accident."""

    def convert(self, value: Any, param: Parameter | None, ctx: click.Context | None) -> Path:
        if value == "":
            self.fail(f"it is empty: write a {self.name}", param, ctx)
        return Path(value)


_FILE, _DIRECTORY = _Path(dir_okay=False), _Path(file_okay=False)
_TIMES = "'10 minutes ago', '2026-12-22 08:00+01:00', '2026-12-22 08:00 Europe/Berlin' or a position as in 0/3A2F118"
_MOMENT = f"the name of a restore point, {_TIMES}"
_DIR = option("--dir root", "D", "directory of the lakebase (.lakebase)", type=_DIRECTORY, default=".lakebase")
_BRANCH = option("--branch", "NAME", "for this branch, not for the lakebase itself")
_NAMESPACE = option("-n --namespace", "NAMESPACE", "the lakebase's namespace (default: the kubeconfig's)")
_JSON = option("--json as_json", "", "print JSON")
_BEFORE = option(
    "--before",
    "TRANSACTION",
    "just before the commit of this transaction, as `history` or a row's xmin names it",
    type=value("transaction"),
)
# Pods may have to wait for a node, a volume and an image.
_TIMEOUT = option("--timeout", "S", "seconds to wait for it (600)", type=value("seconds"), default=600)
_COMPLETION = Verb(
    "completion",
    "Print the script that has a shell complete commands and options",
    ["parsing:print_completion"],
    [Argument(["shell"], type=click.Choice(["bash", "zsh", "fish"]))],
)


@dataclass(frozen=True)
class _Platform:
    """Makes the verbs of one platform, with the parameters that name a lakebase there."""

    is_local: bool

    def verb(self, name: str, function: str, text: str, *params: Parameter, branches: bool = True, **more: Any) -> Verb:
        """function: takes a `Target`; with a leading dot, it is in the platform's package. branches: whether it has --branch."""
        if self.is_local:
            package, own = "local", "local.directories:with_existing"
            params = (_DIR, *([_BRANCH] if branches else []), *params)
        else:
            package, own = "kubernetes", "kubernetes.target:with_lakebase"
            # The name goes into a URL path, where `lakebase/demo` or an empty one would address another resource.
            params = (Argument(["lakebase"], type=check_cluster_name), *params, _NAMESPACE)
        functions = [own, package + function] if function[0] == "." else [f"{package}.target:with_target", function]
        return Verb(name, text, functions, params, **more)


def lakebase() -> Program:
    """Returns `lakebase`, without the commands that the engine's program runs itself."""
    engine = click.Command("engine", short_help="Run and manage single members, without an operator")
    return Program(
        commands=[*_local(), engine, _COMPLETION],
        help="Runs a lakebase on this machine.",
        epilog="Begin with `lakebase up`, then `lakebase psql`. `lakebase COMMAND --help` lists the options of a command.",
    )


def operator() -> Program:
    """Returns `lakebase-operator`."""
    config = option("--config", "FILE", "the member's door.toml", type=_FILE, required=True)
    reconnect = option("--reconnect reconnects", "", "only have the running pooler renew its connections")
    directory = Argument(["directory"], metavar="DIR", type=_DIRECTORY)
    return Program(
        commands=[
            Program(
                "local",
                [*_local(), *map(_background, ("supervise", "operate", "forward"))],
                help="Run a lakebase on this machine.",
            ),
            Verb("run", "Run the operator, as a pod or with a kubeconfig file", ["processes:operate"], []),
            Verb(
                "door",
                "Run a pooler or a proxy; the operator starts this",
                ["processes:run_proxy"],
                [config, reconnect],
            ),
            Verb("crds", "Write the CustomResourceDefinitions", ["processes:write_crds"], [directory]),
            _COMPLETION,
        ],
        params=[option("--version", "", "print the version", callback=_print_version, expose_value=False)],
        help="Control plane of Lakebase.",
        epilog="A lakebase on this machine: lakebase-operator local up -f examples/cluster.yaml (docs/guides/local.md).",
    )


def plugin() -> Program:
    """Returns `kubectl lakebase`."""
    on = _Platform(is_local=False)
    export = on.verb(
        "export",
        ".export:export",
        "Copy the current or an earlier state to a volume, for a new lakebase to import",
        option("--to claim", "CLAIM", "a dedicated volume claim; the copy goes to its directory pgdata", required=True),
        option("--size", "SIZE", "create the claim with this size: 20Gi", type=value("size")),
        option("--at", "TIME", "include commits up to this time: 2026-12-21T18:30:00Z (default: now)", default=""),
    )
    output = option("-o --output", "FILE", "a zip file (default: LAKEBASE-TIME.zip)", type=_FILE)
    report = on.verb("report", ".report:report", "Write a file for support, without Secrets and passwords", output)
    render = Verb(
        "render",
        "Print the objects that the operator would create for a manifest; needs no cluster",
        ["kubernetes.render:render"],
        [
            option("-f --file", "FILE", "manifest: a LakebaseCluster", type=_FILE, required=True),
            option("--engine-image", "IMAGE", "the operator's engine image (default: the chart's)"),
            option(
                "--operator-image", "IMAGE", "the operator's own image, for poolers and proxies (default: the chart's)"
            ),
            _NAMESPACE,
        ],
    )
    verbs = [*_everyday(on), *_data(on), _migrate(on), export, *_operations(on), report, render, _COMPLETION]
    return Program(commands=verbs, params=[_NAMESPACE], help="Manages lakebases on Kubernetes.")


def _local() -> list[click.Command]:
    on, anywhere = _Platform(is_local=True), "local.directories:with_any"
    member = Argument(["member"], metavar="primary|random|NAME")
    up = [
        _DIR,
        option("-f --file", "FILE", "manifest: a LakebaseCluster, Branches, or both", type=_FILE),
        option("--object-storage", "URL", "where pages are stored (default: file://DIR/objects)", type=value("url")),
        option("--port", "N", "port of the read-write endpoint; the read-only one gets the next", type=value("port")),
        option("--lakehouse", "DIR_OR_URL", "mirror the tables into Iceberg there, as spec.lakehouse.to.url does"),
        option("--ipv6", "", "a new lakebase listens on ::1 instead of 127.0.0.1, and keeps that address"),
        option("--timeout timeout_seconds", "S", "seconds to wait for it (300)", type=value("seconds"), default=300),
        option("--ui/--no-ui", "", "serve a page for browsers of this machine, until --no-ui", default=None),
        option("--original-is-gone", "", "let a copied directory take over its original's external object storage"),
        option("--foreground", "", "stay in the foreground, and stop everything at Ctrl-C"),
    ]
    lose_disk = option("--lose-disk", "", "remove its disk, too")
    seconds = option("--seconds", "N", "how long to freeze it (30)", type=value("seconds"), default=30)
    delete = option("--delete-data", "", "remove the directory, and the objects, wherever they are")
    export = Argument(["to"], metavar="DIR", type=_DIRECTORY), option("--at", "MOMENT", f"{_MOMENT} (default: now)")
    return [
        Verb(
            "up",
            "Start a lakebase, or change the one that runs, and wait until it is available",
            [anywhere, "local.up:bring_up"],
            up,
            epilog="Without a manifest, an existing lakebase stays as it was declared, and a new one has a primary, "
            "a replica, three safekeepers and a page server.",
        ),
        *_everyday(on),
        on.verb("ui", ".up:print_ui", "Print the address of the page that `up --ui` serves", branches=False),
        *_data(on),
        _migrate(on),
        on.verb("export", ".export:export", "Write a data directory that stock PostgreSQL starts", *export),
        *_operations(on),
        on.verb("kill", ".faults:kill", "Kill a member (SIGKILL), to watch the lakebase recover", member, lose_disk),
        on.verb("freeze", ".faults:freeze", "Suspend a member (SIGSTOP) for a time, or until Ctrl-C", member, seconds),
        Verb(
            "down", "Stop everything; the data stays for the next `up`", [anywhere, "local.down:down"], [_DIR, delete]
        ),
    ]


def _background(name: str) -> Verb:
    params = [_DIR, option("--ui", "", "serve the page"), click.Option(["--verb"], default=name, hidden=True)]
    verb = Verb(name, "A background process of `up`", ["processes:run_background"], params)
    verb.hidden = True
    return verb


def _everyday(on: _Platform) -> list[Verb]:
    ways = [option("--read-only", "", "use the read replicas"), option("--pooler", "", "use the pooler")]
    user = option("--user", "ROLE", "a declared role (default: the owner of the database)")
    watch = option("--watch", "", "refresh until Ctrl-C")
    verbose = option("-v --verbose", "", "also show members, WAL positions, conditions and failovers")
    login = option("-U --username --user user", "ROLE", "as this role; with its password, if that is declared")
    age = value("age_ms" if on.is_local else "kubectl_age")
    return [
        on.verb(
            "psql",
            ".psql:psql",
            f"Open psql as the {'declared user' if on.is_local else 'superuser'}",
            *([*ways, login] if on.is_local else []),
            option("--superuser", "", "as postgres, on the primary", expose_value=on.is_local),
            option("--at", "MOMENT", f"read the past, in a branch that goes with the session: {_MOMENT}"),
            _BEFORE,
            Argument(["passed_on"], metavar="[-- ARGUMENT...]", nargs=-1),
            exclusive=["--read-only --pooler --superuser", "--at --before --read-only --pooler"],
            epilog="Other arguments, and all after --, go to psql.",
        ),
        on.verb("dsn", ".dsn:dsn", "Print a connection URI", *ways, user, _JSON, exclusive=["--read-only --pooler"]),
        on.verb(
            "status", ".status:status", "Show the health, the address, and what needs attention", _JSON, watch, verbose
        ),
        on.verb(
            "logs",
            ".logs:logs",
            "Show the logs of one member, or of all in time order",
            Argument(["member"], default=""),
            option("-f --follow", "", "print new lines until Ctrl-C"),
            option("--since", "TIME", "only lines newer than this: 30s, 5min, 2d", type=age),
        ),
    ]


def _data(on: _Platform) -> list[Verb]:
    verb = partial(on.verb, branches=False)
    backing_up = (
        option("--prove", "", "then verify the backup by starting a PostgreSQL from it"),
        option("--keep", "DURATION", "keep it so long, as in 30d, whatever spec.backup.keep says", type=value("keep")),
        _TIMEOUT,
    )
    backups = [
        verb("create", "verbs.backup:back_up", "Make a backup as spec.backup declares, and wait for it", *backing_up),
        verb("list", "verbs.backup:list_backups", "List the backups" if on.is_local else "Show the newest one", _JSON),
    ]
    lake = [
        verb("sync", "verbs.lakehouse:sync", "Wait until the lake has all commits so far", _JSON, _TIMEOUT),
        verb("verify", "verbs.lakehouse:verify", "Compare all values of the lake with PostgreSQL's", _JSON, _TIMEOUT),
    ]
    return [
        _branch(on),
        on.verb(
            "history",
            "verbs.history:history",
            "List drops, truncations, restore points and large transactions",
            option("--since first", "MOMENT", f"{_TIMES} (default: the whole history)"),
            option("--until last", "MOMENT", "leave out what came later"),
            option("--limit", "N", "only the newest N (50)", type=value("entries"), default=50),
            _JSON,
        ),
        on.verb(
            "revert",
            "verbs.undo.revert:revert",
            "Take back the rows of one transaction, and keep all later ones",
            Argument(["transaction"], type=value("transaction")),
            option("--apply applies", "", "change the rows; without it, only show what would go back"),
            option("--skip-conflicts skips_conflicts", "", "leave the rows that later changes stand in the way of"),
            option("--except excepted", "TABLE", "leave this table as it is; repeatable", multiple=True),
            option(
                "--trust-owners trusts_owners",
                "",
                "let the functions of each table's owner use the rights of the others",
            ),
            _TIMEOUT,
            _JSON,
        ),
        on.verb(
            "recover",
            "verbs.undo.recover:recover",
            "Copy a table or a database as it was, under a new name",
            option("--table", "TABLE", "copy this table into a new schema"),
            option("--database", "NAME", "copy this database; with --table, the table's (default: the application's)"),
            option("--at", "MOMENT", _MOMENT),
            _BEFORE,
            option(
                "--trust-owners trusts_owners",
                "",
                "let owners' functions use others' rights; in a database, the superuser's",
            ),
            _TIMEOUT,
            exclusive=["--at --before"],
            needs="--table --database",
        ),
        verb(
            "restore",
            "verbs.restore:restore",
            "Take the database back to an earlier moment, in place, or undo that",
            option("--to", "MOMENT", _MOMENT),
            _BEFORE,
            option(
                "--undo", "[STATE]", "return to the state before the last restore or undo, or one that `status` lists"
            ),
            option("-y --yes", "", "do not ask"),
            _TIMEOUT,
            # A branch cannot be restored in place. The option leads to the message that names the way.
            *([option("--branch", "NAME", "", hidden=True)] if on.is_local else []),
            exclusive=["--to --before --undo"],
            needs="--to --before --undo",
        ),
        verb(
            "upgrade",
            "verbs.upgrade:upgrade",
            "Move to a later major version of PostgreSQL, in place and without copying tables, or undo that",
            option("--to", "MAJOR", "the new major version, as in 18", type=value("major")),
            option("--rehearse", "", "only rehearse, on a branch NAME-pg18 that stays for trying"),
            option(
                "--undo", "", "return to the state before the upgrade, without the writes since", expose_value=False
            ),
            option(
                "--give-up-after",
                "S",
                "seconds that writes may wait (60, and three times the rehearsal's)",
                type=value("seconds"),
            ),
            option("-y --yes", "", "do not ask"),
            _TIMEOUT,
            exclusive=["--to --undo", "--rehearse --undo"],
            needs="--to --undo",
        ),
        verb("backup", "verbs.backup:back_up", "Make a backup now, or list backups", *backing_up, forms=backups),
        verb(
            "lakehouse",
            "verbs.lakehouse:show",
            "Show the tables in Iceberg, wait for them, or verify them",
            _JSON,
            forms=lake,
        ),
    ]


def _branch(on: _Platform) -> Verb:
    verb, lifetime, named = partial(on.verb, branches=False), value("lifetime_ms"), value("branch_name")
    name, duration = Argument(["name"], type=named), Argument(["lifetime_ms"], metavar="DURATION", type=lifetime)
    making = (
        option("--to --at at", "MOMENT", f"{_MOMENT} (default: now)"),
        _BEFORE,
        option("--from parent", "BRANCH", "begin with this branch, not with the lakebase", type=named),
        option("--expires-after", "DURATION", "remove it after this time, or `never` (7d)", type=lifetime),
        option("--on-create-sql", "SQL", "run this as the superuser before clients connect; repeatable", multiple=True),
        _TIMEOUT,
    )
    file = option("-f --file", "FILE", "make or change the Branches of this manifest", type=_FILE)
    return verb(
        "branch",
        "verbs.branch:by_options",
        "Create, list, extend, reset, compare or delete branches",
        option("--name", "NAME", "the same as `create NAME`", type=named),
        *making,
        option("--extend lifetime_ms", "DURATION", "with --name: the same as `extend`", type=lifetime),
        option("--delete deletes", "", "with --name: the same as `delete`"),
        *([file] if on.is_local else []),
        _JSON,
        exclusive=["--at --before", "--extend --delete", "--json --name"],
        epilog="Without a command or options, it lists the branches.",
        forms=[
            verb(
                "create",
                "verbs.branch:create",
                "Make a branch of now or earlier",
                name,
                *making,
                exclusive=["--at --before"],
            ),
            verb("list", "verbs.branch:list_branches", "List the branches", _JSON),
            verb("extend", "verbs.branch:extend", "Let a branch expire this long from now, or `never`", name, duration),
            verb(
                "reset",
                "verbs.branch:reset",
                "Discard a branch's writes, and bring it to its parent's present",
                name,
                _TIMEOUT,
            ),
            verb(
                "diff",
                "verbs.branch_diff:show_diff",
                "Show how a branch's schema differs from its parent's",
                name,
                option("--database", "NAME", "the database to compare (default: the application's)"),
            ),
            verb("delete", "verbs.branch:delete", "Delete a branch; branches made of it stay", name, _TIMEOUT),
        ],
    )


def _migrate(on: _Platform) -> Program:
    def form(name: str, text: str, *params: Parameter, **more: Any) -> Verb:
        return on.verb(name, f"verbs.migrate.commands:{name}", text, *params, **more)

    password = (
        option(
            "--password-file password_in",
            "FILE",
            "a file with the source's password (default: the URL's, or PGPASSWORD)",
        )
        if on.is_local
        else option(
            "--password-secret password_in", "SECRET", "a Secret with the source's password, in the key `password`"
        )
    )
    source = (
        option("--from address", "URL", "the source: postgresql://USER@HOST:5432/DATABASE", required=True),
        password,
        option("--database", "NAME", "the lakebase's database, empty or new (default: the source's name)"),
    )
    which = option("--database", "NAME", "the lakebase's database, if several are moving")
    pause = (
        option("--give-up-after", "S", "seconds that writes may wait (30)", type=value("seconds"), default=30),
        option(
            "--compare",
            "sample|all|none",
            "sample (default): small tables whole, and the highest keys of the others",
            type=click.Choice(["sample", "all", "none"]),
            default="sample",
        ),
        option("--ignore-schema-changes", "", "go on although schemas, rights or roles differ"),
        option("-y --yes", "", "do not ask"),
    )
    is_gone = option("--source-is-gone", "", "go on without the source")
    forms = [
        form("check", "List every obstacle with its cure; changes nothing", *source, branches=False),
        form("start", "Copy roles, schema and rows, and then follow the source", *source, branches=False),
        form("status", "Show the progress, the lag, and the WAL that the source holds", which, _JSON),
        form(
            "finish",
            "Stop the writes at the source, compare, and open the lakebase for them",
            which,
            option("--keep-source-current", "", "then stream the changes to the source, for `migrate back`"),
            option("--reached-at", "HOST:PORT", "where the source reaches the lakebase", type=value("address")),
            is_gone,
            *pause,
            exclusive=["--keep-source-current --source-is-gone"],
        ),
        form("back", "Return to a source that was kept current, with all writes since", which, *pause, branches=False),
        form("abort", "Remove the copy, and leave nothing at the source", which, is_gone, branches=False),
    ]
    text = "Move a database in from a running PostgreSQL, with seconds of downtime"
    return Program("migrate", forms, help=f"{text}.", short_help=text)


def _operations(on: _Platform) -> list[Verb]:
    to = option("--to", "COMPUTE", "the new primary (default: the best replica, or a spare)", default="")
    release, remove = option("--release", "", "allow writes again"), option("--remove", "", "remove these files")
    return [
        on.verb(
            "switchover", "verbs.failover:switchover", "Make a replica or a spare the primary, and wait for it", to
        ),
        on.verb(
            "failover",
            "verbs.failover:failover",
            "Change the primary as if it were lost, and wait for it",
            option("--force", "", "required: fail over even if the primary is healthy", expose_value=False),
            to,
            option("--accept-lost-commits", "", "proceed even if the log ends below a reported commit"),
            needs="--force",
        ),
        on.verb(
            "cancel",
            "requests:cancel",
            "Withdraw a switchover, failover, restore, upgrade or backup that has not begun",
        ),
        on.verb("fence", "verbs.fence:fence", "Stop all writes, until `fence --release`", release, branches=False),
        on.verb(
            "drill",
            "verbs.drill.exercise:drill",
            "Kill and fence the primary of a throw-away branch under load, and report",
            option("--seconds", "N", "of load before, between and after (5)", type=value("load_seconds"), default=5),
            _TIMEOUT,
            _JSON,
            branches=False,
        ),
        on.verb(
            "reshard",
            "verbs.reshard:reshard",
            "Change the number of page servers while clients work, and wait for it",
            Argument(["count"], type=value("shards")),
            # New page servers fetch their layers before they take over: half an hour for 200 GB.
            option("--timeout", "S", "seconds to wait for it (3600)", type=value("seconds_or_zero"), default=3600),
        ),
        on.verb("reconnect", ".reconnect:reconnect_pooler", "Renew the pooler's server connections", branches=False),
        on.verb(
            "orphans", "verbs.orphans:show_orphans", "Show files that interrupted transactions left", remove, _JSON
        ),
    ]


def _print_version(ctx: click.Context, _: Parameter, is_asked: bool) -> None:
    if is_asked and not ctx.resilient_parsing:
        from importlib.metadata import PackageNotFoundError, version

        # The operator is installed alone, or by the wheel with the engine.
        try:
            print(f"lakebase-operator {version('lakebase-operator')}")
        except PackageNotFoundError:
            print(f"lakebase-operator {version('lakebase')}")
        ctx.exit()
