"""`python -m lakebase_lakehouse --config FILE` runs the mirror. With a method and a path, it calls the running one."""

import http.client
import sys
from pathlib import Path

from lakebase_operator.platform.mirror_call import call_mirror


def main(words: list[str]) -> int:
    """Returns the exit status."""
    try:
        match words:
            case ["--config", file]:
                # A call needs none of the large libraries.
                from lakebase_lakehouse.agent import run
                from lakebase_lakehouse.config import read_config

                run(read_config(Path(file)))
            case ["--config", file, method, path]:
                print(call_mirror(Path(file), method, path))
            case _:
                raise ValueError("usage: python -m lakebase_lakehouse --config FILE [METHOD PATH]")
    except (OSError, ValueError, http.client.HTTPException) as error:
        print(f"the mirror: {error}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    raise SystemExit(main(sys.argv[1:]))
