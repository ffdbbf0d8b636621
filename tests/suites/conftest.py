"""Each test of this folder is a suite: `test_chaos_pages` is `make test ONLY=chaos-pages`."""

from typing import cast

import pytest

from lakebase_testing.commands import Commands


@pytest.fixture
def run(request: pytest.FixtureRequest) -> Commands:
    test = cast("pytest.Item", request.node)  # pyright: ignore[reportUnknownMemberType]
    return Commands(test.name.removeprefix("test_").replace("_", "-"), test.user_properties)
