"""Reports the errors that a user can fix, without a traceback. Imported only once a command has failed."""

import errno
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
_ADVICE = {
    **dict.fromkeys((errno.EACCES, errno.EPERM), ": it belongs to another user: run the command as that user"),
    **dict.fromkeys(
        (errno.ENOSPC, errno.EDQUOT),
        ": the command could not write a file, usually in the lakebase's directory. Free some space, and run it again",
    ),
}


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
        where = f"{error.filename}: " if error.filename else ""
        print(f"{program}: {where}{error.strerror}{_ADVICE.get(error.errno or 0, '')}", file=sys.stderr)
    return 1
