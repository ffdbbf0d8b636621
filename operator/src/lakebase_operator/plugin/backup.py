"""`kubectl lakebase backup`: the shared command (`platform/backup_command.py`), with requests in an annotation."""

import argparse

from lakebase_operator.platform.backup_command import back_up
from lakebase_operator.platform.conversation import Person
from lakebase_operator.plugin.blocking import Session
from lakebase_operator.plugin.restore import restorable


def backup(session: Session, person: Person, arguments: argparse.Namespace) -> None:
    """Returns when the backup is made, and with --prove when it is proven."""
    found = session.wait(session.lakebase.find_lakebase("backup"))
    back_up(restorable(session, found), person, arguments)
