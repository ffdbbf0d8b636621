"""Reports the errors that a user can fix, without a traceback. Imported only once a command has failed."""

import os
import sys

from lakebase_operator.platform import StatusUnreadable
from lakebase_operator.platform.local.engine import NotReady
from lakebase_operator.platform.local.files import FileDamaged
from lakebase_operator.platform.local.interrupts import unwrapped
from lakebase_operator.platform.local.status_file import StoreDamaged
from lakebase_operator.platform.local.supervisor import AlreadyRunning
from lakebase_operator.platform.programs import ProgramFailed
from lakebase_operator.postgres.scram_verifiers import NoPassword
from lakebase_operator.user_messages import CommandFailed

EXPECTED = (
    CommandFailed,
    NotReady,
    StatusUnreadable,
    StoreDamaged,
    FileDamaged,
    AlreadyRunning,
    ProgramFailed,
    NoPassword,
)


def report(program: str, failure: Exception) -> int:
    """Prints an expected error and returns the exit status; raises any other again."""
    try:
        with unwrapped():
            raise failure
    except EXPECTED as error:
        print(f"{program}: {error}", file=sys.stderr)
    except BrokenPipeError:
        # The reader (`head`, say) closed the pipe. Redirect stdout, or Python reports the error again at exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    except OSError as error:
        advice = ": it belongs to another user: run the command as that user"
        where = f"{error.filename}: " if error.filename else ""
        print(
            f"{program}: {where}{error.strerror}{advice if isinstance(error, PermissionError) else ''}", file=sys.stderr
        )
    return 1
