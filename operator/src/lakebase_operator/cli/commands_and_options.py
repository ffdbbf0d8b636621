"""Every verb with its options and its help, for all three programs. `docs/reference/` is generated from this."""

from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import click
from click import Argument, Parameter

from lakebase_operator.cli.deadline import WithoutProgress
from lakebase_operator.cli.parsing import Program, Verb, option, value
from lakebase_operator.cli.undo_options import revert_parameters, table_history_options
from lakebase_operator.naming import check_cluster_name
from lakebase_operator.platform.local.known_directories import default_directory


class _Path(click.Path):
    """Refuses the empty path: it means the current directory, where a lakebase must not be created or deleted by accident."""

    def convert(self, value: Any, param: Parameter | None, ctx: click.Context | None) -> Path:
        if value == "":
            self.fail(f"the value is empty: write a {self.name}", param, ctx)
        return Path(value)


_FILE, _DIRECTORY = _Path(dir_okay=False), _Path(file_okay=False)
_TIMES = "'10 minutes ago', '2026-12-22 08:00+01:00', '2026-12-22 08:00 Europe/Berlin' or an LSN such as 0/3A2F118"
_MOMENT = f"the name of a restore point, {_TIMES}"
_WHERE = "directory of the lakebase (the nearest .lakebase, here or above)"
_DIR = option("--dir root", "D", _WHERE, type=_DIRECTORY, default=default_directory)
_DIR_IF_GIVEN = option("--dir root", "D", _WHERE, type=_DIRECTORY)
_BRANCH = option("--branch", "NAME", "run the command on this branch instead of the lakebase")
_NAMESPACE = option("-n --namespace", "NAMESPACE", "the lakebase's namespace (default: the kubeconfig's)")
_CONTEXT = option("--context", "CONTEXT", "the kubeconfig's context (default: the current one)")
# For commands that need no cluster: scripts give every command their context.
_UNUSED_CONTEXT = option("--context", "CONTEXT", str(_CONTEXT.help), expose_value=False)
_JSON = option("--json as_json", "", "print JSON")
_BEFORE = option(
    "--before",
    "TRANSACTION",
    "use the moment just before this transaction committed; get its ID from `history` or from a row's xmin",
    type=value("transaction"),
)
_LONGER = ", and longer while data is being loaded"
# Pods may have to wait for a node, a volume and an image.
_MAY_EMPTY_UNLOGGED = option("--may-empty-unlogged", "", "with --yes: go on even if unlogged tables lose their rows")
_TIMEOUT = option(
    "--timeout",
    "S",
    f"seconds to wait for completion (default: 600{_LONGER})",
    type=value("seconds"),
    default=WithoutProgress(600),
)
_PAST_TIMEOUT = option(
    "--timeout",
    "S",
    f"seconds to wait for each temporary branch from which the earlier rows are read (default: 600{_LONGER})",
    type=value("seconds"),
    default=WithoutProgress(600),
)
_COMPLETION = Verb(
    "completion",
    "Print a shell script for tab completion of commands and options",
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
            params = (Argument(["lakebase"], type=check_cluster_name), *params, _NAMESPACE, _CONTEXT)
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
    config = option(
        "--config", "FILE", "configuration file of the pooler or proxy (door.toml)", type=_FILE, required=True
    )
    reconnect = option("--reconnect reconnects", "", "start nothing; make the running pooler reconnect to PostgreSQL")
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
        epilog="To start a lakebase on this machine: lakebase up",
    )


def plugin() -> Program:
    """Returns `kubectl lakebase`."""
    on = _Platform(is_local=False)
    export = on.verb(
        "export",
        ".export:export",
        "Copy the database, as of now or an earlier time, to a volume that a new lakebase can import",
        option(
            "--to claim",
            "CLAIM",
            "a PersistentVolumeClaim that nothing else uses; the export is written to its directory pgdata",
            required=True,
        ),
        option("--size", "SIZE", "create the PersistentVolumeClaim with this size, such as 20Gi", type=value("size")),
        option("--at", "TIME", "include commits up to this time: 2026-12-21T18:30:00Z (default: now)", default=""),
    )
    output = option("-o --output", "FILE", "a zip file (default: LAKEBASE-TIME.zip)", type=_FILE)
    report = on.verb(
        "report",
        ".report:report",
        "Collect status and logs in a zip file for support, without Secrets and passwords",
        output,
    )
    render = Verb(
        "render",
        "Print the objects that the operator would create for a manifest; needs no cluster",
        ["kubernetes.render:render"],
        [
            option(
                "-f --file",
                "FILE",
                "manifest: a LakebaseCluster, Branches, Databases, or several",
                type=_FILE,
                required=True,
            ),
            option("--engine-image", "IMAGE", "the operator's engine image (default: the chart's)"),
            option(
                "--operator-image", "IMAGE", "the operator's own image, for poolers and proxies (default: the chart's)"
            ),
            _NAMESPACE,
            _UNUSED_CONTEXT,
        ],
    )
    verbs = [*_everyday(on), *_data(on), _migrate(on), export, *_operations(on), _extension(on)]
    verbs += [report, render, _COMPLETION]
    return Program(commands=verbs, params=[_NAMESPACE, _CONTEXT], help="Manages lakebases on Kubernetes.")


def _local() -> list[click.Command]:
    on = _Platform(is_local=True)
    member = Argument(["member"], metavar="primary|random|NAME")
    up = [
        _DIR_IF_GIVEN,
        option("-f --file", "FILE", "manifest: a LakebaseCluster, Branches, Databases, or several", type=_FILE),
        option("--object-storage", "URL", "where pages are stored (default: file://DIR/objects)", type=value("url")),
        option("--port", "N", "port for read-write connections; read-only connections use N+1", type=value("port")),
        option("--move-ports", "", "if other programs have taken ports that clients use, choose free ones"),
        option(
            "--lakehouse",
            "DIR_OR_URL",
            "keep Apache Iceberg copies of the tables in this directory or bucket (sets spec.lakehouse.to.url)",
        ),
        option("--ipv6", "", "listen on ::1 instead of 127.0.0.1; can be chosen only for a new lakebase"),
        option(
            "--timeout timeout_seconds",
            "S",
            f"seconds to wait until the lakebase is available (default: 300{_LONGER})",
            type=value("seconds"),
            default=WithoutProgress(300),
        ),
        option("--ui/--no-ui", "", "serve a status web page on localhost; stays on until `up --no-ui`", default=None),
        option(
            "--original-is-gone",
            "",
            "if --dir is a copy: confirm that the original lakebase will never run again, "
            "and take over its object storage",
        ),
        option("--foreground", "", "stay in the foreground, and stop everything at Ctrl-C"),
    ]
    lose_disk = option("--lose-disk", "", "also delete the member's local files, as if its disk had failed")
    seconds = option("--seconds", "N", "seconds to suspend the member (default: 30)", type=value("seconds"), default=30)
    delete = option(
        "--delete-data", "", "also permanently delete the lakebase's directory and its data in object storage"
    )
    export = (
        Argument(["to"], metavar="DIR", type=_DIRECTORY),
        option("--at", "MOMENT", f"export the database as of this moment: {_MOMENT} (default: now)"),
    )
    return [
        Verb(
            "up",
            "Start a lakebase, or apply changes to a running one, and wait until it is available",
            ["local.up:with_place_for_up", "local.up:bring_up"],
            up,
            epilog="Without -f, an existing lakebase keeps its last manifest, and a new one has a primary, "
            "a replica, three safekeepers and a page server, with the newest PostgreSQL that is installed "
            "and a user who may create databases.",
        ),
        *_everyday(on),
        Verb(
            "list",
            "List your lakebases on this machine, with their ports",
            ["local.list_lakebases:list_lakebases"],
            [_JSON],
        ),
        on.verb(
            "ui",
            ".up_output:print_ui",
            "Print the URL of the status web page, which `up --ui` turns on",
            branches=False,
        ),
        *_data(on),
        _migrate(on),
        on.verb(
            "export",
            ".export:export",
            "Export the database as a data directory for a standard PostgreSQL server",
            *export,
        ),
        *_operations(on),
        _extension(on),
        on.verb("kill", ".faults:kill", "Kill a member (SIGKILL), to watch the lakebase recover", member, lose_disk),
        on.verb("freeze", ".faults:freeze", "Suspend a member (SIGSTOP) for a time, or until Ctrl-C", member, seconds),
        Verb(
            "down",
            "Stop the lakebase and its branches; the data is kept for the next `up`",
            ["local.down:down"],
            [_DIR_IF_GIVEN, delete, option("--may-empty-unlogged", "", "stop even if unlogged tables cannot be saved")],
            epilog="--delete-data takes no lakebase above the current directory, unless --dir names it.",
        ),
    ]


def _background(name: str) -> Verb:
    params = [_DIR, option("--ui", "", "serve the page"), click.Option(["--verb"], default=name, hidden=True)]
    verb = Verb(name, "A background process of `up`", ["processes:run_background"], params)
    verb.hidden = True
    return verb


def _everyday(on: _Platform) -> list[Verb]:
    ways = [
        option("--read-only", "", "connect to the read replicas"),
        option("--pooler", "", "connect through the pooler (PgBouncer)"),
    ]
    user = option(
        "--user",
        "ROLE",
        "print the URI for this role from the manifest's spec.roles (default: the owner of the database)",
    )
    watch = option("--watch", "", "refresh until Ctrl-C")
    verbose = option("-v --verbose", "", "also show members, WAL positions, conditions and failovers")
    login = option(
        "-U --username --user user",
        "ROLE",
        "connect as this role; uses its password from the manifest, if there is one",
    )
    age = value("age_ms" if on.is_local else "kubectl_age")
    return [
        on.verb(
            "psql",
            ".psql:psql",
            f"Open psql as the {'owner of the database' if on.is_local else 'superuser'}",
            *([*ways, login] if on.is_local else []),
            option("--superuser", "", "connect to the primary as the superuser postgres", expose_value=on.is_local),
            option(
                "--at",
                "MOMENT",
                "open a read-only session on a temporary branch, for at most an hour, to see the data as of this moment: "
                f"{_MOMENT}",
            ),
            _BEFORE,
            Argument(["passed_on"], metavar="[-- ARGUMENT...]", nargs=-1),
            exclusive=[
                f"{way} {others}" for way in ("--read-only", "--pooler") for others in ("--superuser", "--at --before")
            ],
            epilog="Other arguments, and all after --, go to psql.",
        ),
        on.verb("dsn", ".dsn:dsn", "Print a connection URI", *ways, user, _JSON),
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
        option("--prove", "", "after making the backup, verify it by starting a PostgreSQL server from it"),
        option("--full", "", "like --prove, but check all layers and tables, whatever spec.backup.proveBudget says"),
        option(
            "--keep",
            "DURATION",
            "keep this backup for this long, such as 30d; overrides spec.backup.keep",
            type=value("keep"),
        ),
        _TIMEOUT,
    )
    backups = [
        verb(
            "create", "verbs.backup:back_up", "Make a backup as configured in spec.backup, and wait for it", *backing_up
        ),
        verb(
            "list", "verbs.backup:list_backups", "List the backups" if on.is_local else "Show the newest backup", _JSON
        ),
    ]
    lake = [
        verb(
            "sync",
            "verbs.lakehouse:sync",
            "Wait until the Iceberg tables contain all commits made so far",
            _JSON,
            _TIMEOUT,
        ),
        verb(
            "verify",
            "verbs.lakehouse:verify",
            "Compare all values in the Iceberg tables with those in PostgreSQL",
            _JSON,
            _TIMEOUT,
        ),
    ]
    return [
        _branch(on),
        on.verb(
            "history",
            "verbs.history:history",
            "List drops, truncations, restore points and large transactions, or the changes to one table",
            option(
                "--since first",
                "MOMENT",
                f"list nothing earlier than this moment: {_TIMES} (default: the whole history)",
            ),
            option("--until last", "MOMENT", "list nothing later than this moment"),
            option("--limit", "N", "list only the newest N entries (default: 50)", type=value("entries"), default=50),
            *table_history_options(),
            _JSON,
        ),
        on.verb(
            "revert",
            "verbs.undo.revert:revert",
            "Undo committed transactions, or return one customer's rows to an earlier moment; keeps all other changes",
            *revert_parameters(_MOMENT),
            _PAST_TIMEOUT,
            _JSON,
            exclusive=["--sql --apply", "--sql --json", "--whole-rows --keep-column", "--to --before"],
        ),
        on.verb(
            "recover",
            "verbs.undo.recover:recover",
            "Copy a table or a database as of an earlier moment, under a new name; overwrites nothing",
            option("--table", "TABLE", "copy this table into a schema named recovered_..., in the same database"),
            option(
                "--database",
                "NAME",
                "copy this database to a new one, NAME_recovered_...; with --table, "
                "the database that contains the table (default: the application's database)",
            ),
            option("--at", "MOMENT", f"copy the data as of this moment: {_MOMENT}"),
            _BEFORE,
            option(
                "--trust-owners trusts_owners",
                "",
                "let functions in constraints and indexes run with more privileges than their table's owner has; "
                "required for a whole database, where they run as the superuser, and for tables with different owners",
            ),
            _PAST_TIMEOUT,
            exclusive=["--at --before"],
            needs="--table --database",
        ),
        verb(
            "restore",
            "verbs.restore:restore",
            "Restore the database in place to an earlier moment, or undo a restore",
            option("--to", "MOMENT", f"restore to this moment, discarding later commits: {_MOMENT}"),
            _BEFORE,
            option(
                "--undo",
                "[STATE]",
                "return to the database as it was before the last restore or undo, or to STATE, "
                "one of the earlier states that `status` lists",
            ),
            option("-y --yes", "", "do not ask for confirmation"),
            _TIMEOUT,
            # A branch cannot be restored in place. The option leads to the message that names the way.
            *([option("--branch", "NAME", "", hidden=True)] if on.is_local else []),
            exclusive=["--to --before --undo"],
            needs="--to --before --undo",
        ),
        verb(
            "upgrade",
            "verbs.upgrade:upgrade",
            "Upgrade to a later major version of PostgreSQL in place, without copying tables, or undo an upgrade",
            option("--to", "MAJOR", "the new major version, as in 18", type=value("major")),
            option(
                "--rehearse",
                "",
                "upgrade a new branch (such as NAME-pg18) instead of the lakebase, and keep it for your tests",
            ),
            option(
                "--undo",
                "",
                "return to the database as it was before the upgrade, discarding all writes made since",
                expose_value=False,
            ),
            option(
                "--give-up-after",
                "S",
                "cancel the upgrade if it blocks writes for S seconds "
                "(default: 60 plus three times the duration of the trial upgrade that runs first)",
                type=value("seconds"),
            ),
            option("-y --yes", "", "do not ask for confirmation"),
            _MAY_EMPTY_UNLOGGED,
            _TIMEOUT,
            exclusive=["--to --undo", "--rehearse --undo"],
            needs="--to --undo",
        ),
        verb("backup", "verbs.backup:back_up", "Make a backup now, or list backups", *backing_up, forms=backups),
        verb(
            "lakehouse",
            "verbs.lakehouse:show",
            "Show the Iceberg copies of the tables, wait until they are current, or verify them",
            _JSON,
            forms=lake,
        ),
    ]


def _branch(on: _Platform) -> Verb:
    verb, lifetime, named = partial(on.verb, branches=False), value("lifetime_ms"), value("branch_name")
    name, duration = Argument(["name"], type=named), Argument(["lifetime_ms"], metavar="DURATION", type=lifetime)
    making = (
        option("--to --at at", "MOMENT", f"create the branch as of this moment: {_MOMENT} (default: now)"),
        _BEFORE,
        option("--from parent", "BRANCH", "create the new branch from this branch instead of the lakebase", type=named),
        option(
            "--expires-after", "DURATION", "delete the branch after this long, or `never` (default: 7d)", type=lifetime
        ),
        option(
            "--on-create-sql",
            "SQL",
            "run this SQL in the new branch as the superuser before clients connect; repeatable",
            multiple=True,
        ),
        _TIMEOUT,
    )
    file = option("-f --file", "FILE", "create or change the branches that this manifest describes", type=_FILE)
    return verb(
        "branch",
        "verbs.branch:by_options",
        "Create, list, extend, reset, compare or delete branches",
        option("--name", "NAME", "the same as `branch create NAME`", type=named),
        *making,
        option("--extend lifetime_ms", "DURATION", "with --name: the same as `branch extend`", type=lifetime),
        option("--delete deletes", "", "with --name: the same as `branch delete`"),
        *([file] if on.is_local else []),
        _JSON,
        exclusive=["--at --before", "--extend --delete", "--json --name"],
        epilog="Without a command or options, it lists the branches.",
        forms=[
            verb(
                "create",
                "verbs.branch:create",
                "Create a branch: a writable copy of the database as of now or an earlier moment",
                name,
                *making,
                exclusive=["--at --before"],
            ),
            verb("list", "verbs.branch:list_branches", "List the branches", _JSON),
            verb(
                "extend", "verbs.branch:extend", "Set a branch to expire DURATION from now, or `never`", name, duration
            ),
            verb(
                "reset",
                "verbs.branch:reset",
                "Discard a branch's changes, and recreate it from its parent's current data",
                name,
                option(
                    "--on-create-sql", "SQL", "run this SQL in place of the branch's own; repeatable", multiple=True
                ),
                option("-y --yes", "", "do not ask for confirmation"),
                _TIMEOUT,
            ),
            verb(
                "diff",
                "verbs.branch_diff:show_diff",
                "Show how a branch's schema differs from its parent's",
                name,
                option("--database", "NAME", "the database to compare (default: the application's)"),
            ),
            verb(
                "delete",
                "verbs.branch:delete",
                "Delete a branch; branches that were created from it are kept",
                name,
                _TIMEOUT,
            ),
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
        option(
            "--database",
            "NAME",
            "the target database in the lakebase, empty or new (default: the same name as at the source)",
        ),
    )
    which = option("--database", "NAME", "the target database in the lakebase, if several are being migrated")
    pause = (
        option(
            "--give-up-after",
            "S",
            "cancel the switch if it blocks writes for S seconds (default: 30)",
            type=value("seconds"),
            default=30,
        ),
        option(
            "--compare",
            "sample|all|none",
            "which rows to compare before the switch; the default, sample, compares small tables in full, "
            "and in large tables the rows with the highest keys",
            type=click.Choice(["sample", "all", "none"]),
            default="sample",
        ),
        option(
            "--ignore-schema-changes",
            "",
            "continue even if schemas, privileges or roles differ between source and lakebase",
        ),
        option("-y --yes", "", "do not ask for confirmation"),
    )
    is_gone = option("--source-is-gone", "", "continue without connecting to the source, if it is permanently lost")
    forms = [
        form(
            "check",
            "List what would prevent the migration, and how to fix it; changes nothing",
            *source,
            branches=False,
        ),
        form(
            "start",
            "Copy roles, schema and rows from the source, and then replicate its changes",
            *source,
            branches=False,
        ),
        form(
            "status", "Show the progress, the lag, and the WAL that the source retains for the migration", which, _JSON
        ),
        form(
            "finish",
            "Switch to the lakebase: stop writes at the source, compare the data, and allow writes in the lakebase",
            which,
            option(
                "--keep-source-current",
                "",
                "after the switch, replicate the lakebase's changes to the source, so that `migrate back` is possible",
            ),
            option(
                "--reached-at",
                "HOST:PORT",
                "the address at which the source can connect to the lakebase",
                type=value("address"),
            ),
            is_gone,
            *pause,
            exclusive=["--keep-source-current --source-is-gone"],
        ),
        form(
            "back",
            "Switch back to the source without losing writes; needs an earlier `finish --keep-source-current`",
            which,
            *pause,
            branches=False,
        ),
        form(
            "abort",
            "Cancel the migration: remove the copied data, and what the migration has created at the source",
            which,
            is_gone,
            branches=False,
        ),
    ]
    text = "Migrate a database from a running PostgreSQL server into the lakebase, with seconds of downtime"
    return Program("migrate", forms, help=f"{text}.", short_help=text)


def _extension(on: _Platform) -> Program:
    default = "the lakebase's, or that of a new one" if on.is_local else "17"
    major = option("--major", "MAJOR", f"the major version of PostgreSQL (default: {default})", type=value("major"))
    listing = "List Debian's extensions: which are installed, and what their own tests have shown on a lakebase"
    if not on.is_local:
        # The list needs no cluster, but scripts give every command their namespace.
        namespace = option("-n --namespace", "NAMESPACE", str(_NAMESPACE.help), expose_value=False)
        forms = [
            Verb("list", listing, ["kubernetes.extensions:list_extensions"], [major, _JSON, namespace, _UNUSED_CONTEXT])
        ]
        return Program("extension", forms, help="List extensions.", short_help="List extensions")
    anywhere = "local.directories:with_any"
    names = Argument(["names"], metavar="NAME...", nargs=-1, required=True)
    renew = option("--renew renews", "", "fetch Debian's present version of those that were added before")
    timeout = option(
        "--timeout", "S", "seconds to wait for the computes' restart (default: 600)", type=value("seconds"), default=600
    )
    forms = [
        Verb(
            "add",
            "Fetch extensions from Debian's packages, with all that they need; takes SQL names or names of packages",
            [anywhere, "local.extensions:add"],
            [names, _DIR, major, renew, timeout],
            epilog="Needs no root. The lakebase in --dir gets them at once, and your other lakebases at their next `up`.",
        ),
        Verb("list", listing, [anywhere, "local.extensions:list_extensions"], [_DIR, major, _JSON]),
    ]
    text = "Fetch extensions, or list them"
    return Program("extension", forms, help=f"{text}.", short_help=text)


def _operations(on: _Platform) -> list[Verb]:
    to = option("--to", "COMPUTE", "the new primary (default: the best replica, or a spare)", default="")
    release, remove = (
        option("--release", "", "allow writes again"),
        option("--remove", "", "also delete these unused files"),
    )
    return [
        on.verb(
            "switchover", "verbs.failover:switchover", "Make a replica or a spare the primary, and wait for it", to
        ),
        on.verb(
            "failover",
            "verbs.failover:failover",
            "Replace the primary as if it had failed, and wait for the new one",
            option("--force", "", "required: fail over even if the primary is healthy", expose_value=False),
            to,
            option(
                "--accept-lost-commits",
                "",
                "proceed even if the reachable safekeepers lack committed transactions, which are then lost",
            ),
            needs="--force",
        ),
        on.verb(
            "restart",
            "verbs.restart:restart",
            "Restart the members one at a time, in the maintenance window if there is one",
            option("--now", "", "do not wait for the window or for other lakebases, and apply the changes that wait"),
            _TIMEOUT,
        ),
        on.verb(
            "cancel",
            "requests:cancel",
            "Cancel a requested switchover, failover, restart, restore, upgrade or backup that has not begun",
        ),
        on.verb(
            "promote",
            "verbs.promote:promote",
            "Make a standby take over from the lakebase in the other region",
            option("--dry-run", "", "only run the checks, and show what may be lost"),
            option("--before-missing", "", "if an object of the stream is missing, give up the commits from there on"),
            option("-y --yes", "", "do not ask for confirmation"),
            _TIMEOUT,
            branches=False,
        ),
        on.verb(
            "handover",
            "verbs.handover:hand_over",
            "End all writes, so that `promote` on the standby loses nothing",
            option("--cancel", "", "write here again, unless the standby was promoted"),
            option("-y --yes", "", "do not ask for confirmation"),
            _MAY_EMPTY_UNLOGGED,
            _TIMEOUT,
            branches=False,
        ),
        on.verb(
            "revive",
            "verbs.revive:revive",
            "Accept writes again after a `promote` whose standby never started",
            option("-y --yes", "", "do not ask for confirmation"),
            _TIMEOUT,
            branches=False,
        ),
        on.verb(
            "fence",
            "verbs.fence:fence",
            "Stop all writes, until `fence --release`; empties unlogged tables, as a crash does",
            release,
            branches=False,
        ),
        on.verb(
            "drill",
            "verbs.drill.exercise:drill",
            "Rehearse failovers: kill and fence the primary of a temporary branch under load, and report the result",
            option(
                "--seconds",
                "N",
                "seconds of load before, between and after the failures (default: 5)",
                type=value("load_seconds"),
                default=5,
            ),
            _TIMEOUT,
            _JSON,
            branches=False,
        ),
        on.verb(
            "reshard",
            "verbs.reshard:reshard",
            "Change the number of page servers without downtime, and wait until it is done",
            Argument(["count"], type=value("shards")),
            # New page servers have to catch up before they take over.
            option(
                "--timeout",
                "S",
                f"seconds to wait for completion (default: 3600{_LONGER})",
                type=value("seconds_or_zero"),
                default=WithoutProgress(3600),
            ),
        ),
        on.verb(
            "reconnect",
            ".reconnect:reconnect_pooler",
            "Make the pooler replace its connections to PostgreSQL; clients stay connected",
            branches=False,
        ),
        on.verb(
            "orphans",
            "verbs.orphans:show_orphans",
            "List unused table files that interrupted transactions have left behind",
            remove,
            _JSON,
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
