"""Settings for all integration tests."""

from collections.abc import Iterator

import pytest

from lakebase_testing.postgres import remove_templates
from lakebase_testing.s3 import end_s3


@pytest.fixture(scope="session", autouse=True)
def base_backups_end_with_the_run() -> Iterator[None]:
    yield
    remove_templates()
    end_s3()
