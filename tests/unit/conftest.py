"""Shared by the unit tests: Hypothesis settings without deadlines, short temporary paths, and an in-memory API server."""

import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from lakebase_testing.api_in_memory import ApiInMemory
from lakebase_testing.environment import IS_SOAK
from lakebase_testing.operator_scene import first_objects

# By default Hypothesis allows 200 ms of wall-clock time per example, and one second to generate the first ten. This
# suite runs at low priority beside other suites, so any example may take longer. Only `make soak` draws
# new examples in each run: a rare counterexample must not fail a change that has nothing to do with it.
settings.register_profile("busy", deadline=None, derandomize=not IS_SOAK, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("busy")


@pytest.fixture(autouse=True)
def no_public_authorities(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each API client would load the system's certificates, which takes longer than most tests."""
    monkeypatch.setenv("SSL_CERT_FILE", os.devnull)


@pytest.fixture
def tmp_path() -> Iterator[Path]:
    """Replaces pytest's `tmp_path` with a short path.

    pytest's path contains the user name, run number and test name, which can exceed the length limit of Unix socket
    paths.
    """
    with tempfile.TemporaryDirectory(prefix="lakebase-") as directory:
        yield Path(directory)


@pytest.fixture
def store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ApiInMemory:
    """An in-memory API server with the initial objects of a lakebase `demo`."""
    return first_objects(tmp_path, monkeypatch)
