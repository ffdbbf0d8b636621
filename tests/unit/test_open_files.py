"""The operator raises its limit of open files, because it keeps connections to the members of many lakebases."""

import os
import subprocess
import sys

import pytest

# The limit is per process, so the test starts a process of its own, with a low soft limit as under containerd 2.
BEGINS = """
import resource
from lakebase_operator.handlers import run
from lakebase_operator.platform.kubernetes.kubeconfig import NoApiServer

_, most = resource.getrlimit(resource.RLIMIT_NOFILE)
resource.setrlimit(resource.RLIMIT_NOFILE, (256, most))
try:
    run()
except NoApiServer:
    print(resource.getrlimit(resource.RLIMIT_NOFILE) == (most, most))
"""


@pytest.mark.long
def test_the_operator_may_open_as_many_files_as_the_system_allows() -> None:
    """The usual limit of 1,024 covers about 150 lakebases. The primaries of all further lakebases would look dead."""
    environment = {name: value for name, value in os.environ.items() if name != "KUBERNETES_SERVICE_HOST"}
    command = [sys.executable, "-c", BEGINS]

    result = subprocess.run(
        command, env={**environment, "KUBECONFIG": "/nonexistent"}, capture_output=True, text=True, check=True
    )

    assert result.stdout == "True\n"
