"""A plugin that runs the tests of pytest-django on branches: `pytest_plugins = ["lakebase.pytest_django"]`.

It replaces the creation of Django's test databases. The configured databases would then be flushed in their place, so Django may
connect to nothing but the present branch.
"""

# Django has no type annotations, and pytest finds the private fixtures.
# pyright: reportUnknownArgumentType=false, reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnusedFunction=false

from collections.abc import Generator, Iterator
from contextlib import contextmanager
from typing import Any, cast
from urllib.parse import unquote, urlsplit
from weakref import WeakSet

import pytest
from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.test import SimpleTestCase, TestCase, override_settings

import lakebase
from lakebase.pytest_plugin import AroundSeed

_NOWHERE = {"HOST": "/no-branch", "PORT": "", "NAME": "no-branch", "USER": "", "PASSWORD": ""}
_OPTIONS_OF_THE_SERVER = (
    "service",
    "host",
    "port",
    "dbname",
    "user",
    "password",
    "sslmode",
    "sslrootcert",
    "pool",
)
"""These would lead to the configured server, or demand its certificate. A pool keeps the address that it was made with."""
_SWITCH = pytest.StashKey["_Switch"]()


@pytest.hookimpl(tryfirst=True)
def pytest_sessionstart(session: pytest.Session) -> None:
    """Cuts Django off from its databases, before the tests are imported."""
    config = session.config
    if not config.pluginmanager.hasplugin("pytest_django.plugin") and not config.pluginmanager.hasplugin("django"):
        raise pytest.UsageError("lakebase.pytest_django needs pytest-django: install it")
    if not settings.configured:
        raise pytest.UsageError("lakebase.pytest_django needs Django's settings: set DJANGO_SETTINGS_MODULE")
    if connections[DEFAULT_DB_ALIAS].vendor != "postgresql":
        raise pytest.UsageError('lakebase.pytest_django needs "ENGINE": "django.db.backends.postgresql" in DATABASES')
    config.stash[_SWITCH] = _Switch()
    config.add_cleanup(config.stash[_SWITCH].patches.undo)


@pytest.fixture(scope="session")
def django_db_setup() -> None:
    """Creates no test database: the seed branch is migrated instead."""


@pytest.fixture(scope="session")
def _lakebase_around_seed(
    pytestconfig: pytest.Config, django_db_blocker: Any, django_db_use_migrations: bool
) -> AroundSeed:
    """Migrates as Django's `create_test_db` does, and lets the user's seed use the models."""

    @contextmanager
    def migrated(branch: lakebase.Branch) -> Generator[None]:
        migrates = django_db_use_migrations and _databases()[DEFAULT_DB_ALIAS]["TEST"]["MIGRATE"]
        modules = settings.MIGRATION_MODULES if migrates else {app.label: None for app in apps.get_app_configs()}
        with pytestconfig.stash[_SWITCH].at(branch), django_db_blocker.unblock():
            with override_settings(MIGRATION_MODULES=modules):
                call_command("migrate", interactive=False, run_syncdb=True, verbosity=0)
            call_command("createcachetable")
            yield

    return migrated


@pytest.fixture
def _django_db_helper(_lakebase_django_test: None, _django_db_helper: None) -> None:
    """The mark `django_db` and the fixtures `db` and `transactional_db` all use this one of pytest-django."""


@pytest.fixture
def _lakebase_django_test(request: pytest.FixtureRequest) -> Iterator[None]:
    if _is_database_class(request):
        yield
        return
    with request.config.stash[_SWITCH].at(request.getfixturevalue("lakebase_branch")):
        yield


@pytest.fixture(scope="class", autouse=True)
def _lakebase_django_class(request: pytest.FixtureRequest) -> Iterator[list[str]]:
    """Gives `setUpClass` a branch. Yields a list for the tests that have run."""
    if not _is_database_class(request):
        yield []
        return
    with request.config.stash[_SWITCH].at(request.getfixturevalue("lakebase_class_branch")):
        yield []


@pytest.fixture(autouse=True)
def _lakebase_django_method(request: pytest.FixtureRequest, _lakebase_django_class: list[str]) -> Iterator[None]:
    """Django rolls a test of a TestCase back. After one of a TransactionTestCase it flushes, which removes the seed's rows.

    The first test keeps the class's branch, because `setUpClass` has loaded its fixtures there.
    """
    is_first = not _lakebase_django_class
    _lakebase_django_class.append(request.node.name)
    if is_first or not _is_database_class(request) or issubclass(cast("type", request.cls), TestCase):
        yield
        return
    with request.config.stash[_SWITCH].at(request.getfixturevalue("lakebase_branch")):
        yield


def _is_database_class(request: pytest.FixtureRequest) -> bool:
    """As in pytest-django, `databases` tells: a SimpleTestCase may have some, too."""
    cls: Any = request.cls
    return cls is not None and issubclass(cls, SimpleTestCase) and bool(cls.databases)


def _databases() -> dict[str, dict[str, Any]]:
    """Returns the `DATABASES` that Django's connections use, which a later assignment to the setting does not change."""
    return cast("Any", connections).settings


class _Switch:
    """Leads the alias `default` and its test mirrors to a branch, and refuses every other connection."""

    def __init__(self) -> None:
        self._address = _NOWHERE
        self._connected: WeakSet[Any] = WeakSet(connections.all(initialized_only=True))
        """Each thread has connections of its own: those of `live_server`, and of `sync_to_async`."""
        self._lead_to(_NOWHERE)
        connect: Any = BaseDatabaseWrapper.connect

        def checked_connect(connection: Any) -> None:
            self._check(connection.alias, connection.settings_dict)
            self._connected.add(connection)
            connect(connection)

        self.patches = pytest.MonkeyPatch()
        self.patches.setattr(BaseDatabaseWrapper, "connect", checked_connect)

    @contextmanager
    def at(self, branch: lakebase.Branch) -> Generator[None]:
        uri, before = urlsplit(branch.dsn), self._address
        parts = {
            "HOST": uri.hostname,
            "PORT": uri.port,
            "NAME": uri.path[1:],
            "USER": uri.username,
            "PASSWORD": uri.password,
        }
        self._lead_to({key: unquote(str(part or "")) for key, part in parts.items()})
        try:
            yield
        finally:
            self._lead_to(before)

    def _check(self, alias: str, configured: dict[str, object]) -> None:
        if self._address is _NOWHERE:
            raise lakebase.Error(
                "Django has no branch to connect to, since no test with database access is running: "
                "mark the test with django_db, and load data for all tests in lakebase_seed"
            )
        if any(configured[key] != self._address[key] for key in ("HOST", "PORT")):
            raise lakebase.Error(
                f'the database "{alias}" is not on the test\'s branch: leave it out of DATABASES for tests, '
                'or give it "TEST": {"MIRROR": "default"}'
            )

    def _lead_to(self, address: dict[str, str]) -> None:
        for connection in list(self._connected):
            # If Django fails to connect to one alias, it leaves the others in a transaction, and would never reconnect them.
            connection.in_atomic_block = connection.closed_in_transaction = False
            connection.inc_thread_sharing()
            connection.close()
            connection.dec_thread_sharing()
        self._address = address
        for alias, configured in _databases().items():
            if DEFAULT_DB_ALIAS in (alias, configured["TEST"]["MIRROR"]):
                # In place: the connections of all threads have this dictionary.
                configured.update(address)
                configured["OPTIONS"] = {
                    k: v for k, v in configured["OPTIONS"].items() if k not in _OPTIONS_OF_THE_SERVER
                }
                # Without a value, libpq takes one from PGHOSTADDR or PGSERVICE, and prefers it to the host.
                configured["OPTIONS"]["hostaddr"] = ""
        # A flush creates these rows again with other ids, and Django remembers them.
        for app, model in (("contenttypes", "ContentType"), ("sites", "Site")):
            if apps.is_installed(f"django.contrib.{app}"):
                manager: Any = apps.get_model(app, model).objects
                manager.clear_cache()
