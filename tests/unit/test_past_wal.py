"""What `history --table` and `revert` say if the engine beside the primary does not read WAL for them."""

from pathlib import Path

import pytest

from lakebase_operator.cli.verbs.past_wal import PastWal, Unreadable
from lakebase_operator.postgres.shell import PrimaryShell

LOG = """echo '{"log": {"end": 100}}'; read -r request"""
# What the engine's image of the last release prints for a command that it does not know.
EARLIER = (
    "lakebase: a command that is not in `lakebase engine` needs lakebase-operator, which cannot be run: "
    "No such file or directory (os error 2): install the wheel `lakebase`, which has both programs"
)


@pytest.mark.parametrize(
    ("engine", "message"),
    [
        (f"echo '{EARLIER}' >&2; exit 1", "an earlier release of the engine.* upgrade"),
        ("""echo '{"failure": "refused"}'""", "no safekeeper can be reached: refused"),
        (f"""echo 'Defaulted container' >&2; {LOG}; echo '{{"failure": "removed"}}'""", "^removed$"),
        (f"""{LOG}; printf '{{"stretch": {{"begin": 1'""", "cannot read the engine's reply"),
        (f"{LOG}; kill -9 $$", "gave no output"),
    ],
)
def test_failure_names_its_cause(tmp_path: Path, engine: str, message: str) -> None:
    """Half an answer must not pass for a stretch without writes."""
    shell = PrimaryShell((), None, (), 17, str(tmp_path), "", "", "", ("sh", "-c", engine))

    with pytest.raises(Unreadable, match=message), PastWal(shell) as wal:
        list(wal.backwards(wal.end, 5))
