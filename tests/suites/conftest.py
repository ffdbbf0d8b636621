"""Each test of this folder is a suite: `test_chaos_pages` is `make test ONLY=chaos-pages`."""

import os
from typing import cast

import pytest

from lakebase_testing.commands import Commands

_ENVIRONMENT = pytest.StashKey[dict[str, str]]()


def pytest_collection_finish(session: pytest.Session) -> None:
    """Keeps the variables from before the first test. A suite must not inherit the S3 server that an earlier test has started."""
    session.config.stash[_ENVIRONMENT] = dict(os.environ)


@pytest.fixture
def run(request: pytest.FixtureRequest) -> Commands:
    test = cast("pytest.Item", request.node)  # pyright: ignore[reportUnknownMemberType]
    name = test.name.removeprefix("test_").replace("_", "-")
    return Commands(name, request.config.stash[_ENVIRONMENT], test.user_properties)
