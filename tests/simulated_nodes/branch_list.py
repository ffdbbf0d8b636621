"""The branch list of a simulated lakebase, stored where the real engine reads it (`docs/formats/object-store.md`).

There are no pages: a branch is made at once, and every log of the model begins at the same position.
"""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import cast

from control_plane.acceptor import START_LSN, Refused
from lakebase_operator.api.quantities import format_lsn

Json = dict[str, object]

_OF_THE_IMPORT = ("system_id", "start_lsn", "timeline", "next_full_xid")


class BranchList:
    """The newest version of the list."""

    def __init__(self, directory: Path) -> None:
        """directory: that of the lakebase's objects, with its `cluster.json`."""
        self._directory = directory
        imported = cast("Json", json.loads((directory / "cluster.json").read_text()))
        self._first: Json = {
            **{name: imported[name] for name in (*_OF_THE_IMPORT, "branch", "shards")},
            **dict.fromkeys(("commit_ms", "created_ms", "expires_ms"), 0),
            "parent": None,
            "name": "",
            "lsn": imported["start_lsn"],
            "is_made": True,
            "has_subscriptions": False,
            "keeps_history": False,
        }
        self.version = 0
        self.main = str(imported["branch"])
        self._branches = {self.main: self._first}
        self._removed: list[str] = []

    def shards(self, branch: str) -> list[dict[str, int]]:
        """Returns the first shards of a branch; none if it is not listed."""
        return cast("list[dict[str, int]]", self._branches.get(branch, {}).get("shards", []))

    def answer(self, own: str, method: str, path: list[str], body: Mapping[str, object]) -> Json:
        """Answers a request below `/v1/branches` for a page server of the branch `own`. Raises: Refused."""
        match method, path:
            case "GET", []:
                pass
            case "PUT", [branch]:
                self._add(own, branch, body)
            case "DELETE", [branch]:
                self._remove(own, branch)
            case "POST", [branch, "main"]:
                self._set_main(branch, body)
            case _:
                raise Refused("not_found")
        return {**self._stored(), "branches": [{**each, "alone_bytes": 8192} for each in self._branches.values()]}

    def _add(self, parent: str, branch: str, body: Mapping[str, object]) -> None:
        if branch in self._removed:
            raise Refused("removed")
        if branch in self._branches:
            return
        if body["name"] and any(each["name"] == body["name"] for each in self._branches.values()):
            raise Refused("name_taken")
        self._branches[branch] = {
            **self._first,
            **body,
            "branch": branch,
            "parent": parent,
            "lsn": format_lsn(START_LSN - 1),
        }
        self._store()

    def _remove(self, own: str, branch: str) -> None:
        if branch in (self.main, own):
            raise Refused("is_main" if branch == self.main else "is_own")
        if branch not in self._removed:
            self._branches.pop(branch, None)
            self._removed.append(branch)
            self._store()

    def _set_main(self, branch: str, body: Mapping[str, object]) -> None:
        if branch == self.main:
            return
        if body["from"] != self.main or branch not in self._branches:
            raise Refused("other_main" if branch in self._branches else "removed")
        self._branches[self.main] = {**self._branches[self.main], "expires_ms": body["previous_expires_ms"]}
        self._branches[branch] = {**self._branches[branch], "expires_ms": 0}
        self.main = branch
        self._store()

    def _stored(self) -> Json:
        branches = list(self._branches.values())
        return {"format": 1, "version": self.version, "main": self.main, "branches": branches, "removed": self._removed}

    def _store(self) -> None:
        self.version += 1
        lists = self._directory / "branch-lists"
        lists.mkdir(exist_ok=True)
        # Renamed into place, because the operator reads at any time.
        (self._directory / "next-list").write_text(json.dumps(self._stored()))
        (self._directory / "next-list").rename(lists / f"{self.version:016x}")
