"""The steps of a restore, besides those that make its branch (`branch_model.py`)."""

from dataclasses import dataclass

from lakebase_operator.api.branch_status import RestoreRecord


@dataclass(frozen=True)
class SetMain:
    """`POST /v1/branches/{branch}/main` on a page server with hash 0; success is a BranchList."""

    member: str
    branch: str
    previous: str
    previous_expires_ms: int


@dataclass(frozen=True)
class SaveRestores:
    """Replaces the records of restores in the database of a primary."""

    member: str
    records: tuple[RestoreRecord, ...]


@dataclass(frozen=True)
class ReadRestores:
    """Reads the records of restores from the database of a primary; success is a SavedRestores."""

    member: str


@dataclass(frozen=True)
class SavedRestores:
    """Answer to ReadRestores."""

    records: tuple[RestoreRecord, ...]
