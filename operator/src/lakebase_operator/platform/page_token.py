"""The token that opens the web page. It is a file that only the operator's system user can read."""

import secrets
from pathlib import Path

from lakebase_operator.file_presence import is_present
from lakebase_operator.platform.local.files import locked, write_durably


def page_token(directory: Path) -> str:
    """Returns the token that is kept in a directory; the first call makes it. Raises: OSError."""
    path = directory / "page-token"
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    with locked(directory):
        if not is_present(path):
            write_durably(path, f"{secrets.token_urlsafe(24)}\n", 0o600)
        return path.read_text().strip()
