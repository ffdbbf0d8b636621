"""`pip install git+URL`, which compiles the engine from nothing. It takes many minutes, so it is part of `make soak`."""

import pytest

from lakebase_testing.documents import TOP
from lakebase_testing.installed import check_getting_started, installed


@pytest.mark.timeout(5400)
@pytest.mark.soak(tool="the engine, compiled by pip")
def test_pip_compiles_and_installs_from_a_git_url() -> None:
    """pip clones the last commit, so this also shows that the build needs no file outside of git."""
    with installed(f"git+file://{TOP}", with_pip=True) as user:
        check_getting_started(user)
