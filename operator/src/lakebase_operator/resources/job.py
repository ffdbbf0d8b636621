"""`JobDescription`: one run of the engine that ends by itself, in terms that both platforms can carry out."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto

from lakebase_operator.api.object_storage import ObjectStorage
from lakebase_operator.resources.site import JOBS, Site


class Access(Enum):
    """What a job does with the lakebase's own store. Without access, its pod has neither the address nor the keys."""

    NONE = auto()
    READ = auto()
    WRITE = auto()


class Priority(Enum):
    """A job's share of the processors, where it runs on the machine of the members."""

    USUAL = auto()
    LOW = auto()
    IDLE = auto()


@dataclass(frozen=True)
class JobSite:
    """The platform's part in the arguments of a job."""

    site: Site
    sql_file: str
    """Where a job finds `JobDescription.sql`."""
    sql_report_file: str
    """A file that this SQL may write."""
    backup_rate_mib: int | None = None
    """The limit of a backup per second, if the manifest has none."""


@dataclass(frozen=True)
class ExpectedLine:
    """A line that a job must print, or it has failed."""

    pattern: str
    """A regular expression, for Python and for grep."""
    problem: str
    """What it means if the line is missing, for people."""
    is_report: bool = False
    """The matches, a line each, are the job's message."""


@dataclass(frozen=True, kw_only=True)
class JobDescription:
    """What a job runs, and what it needs for that."""

    name: str
    """One of `JOBS`."""
    key: str
    """Identifies the run."""
    arguments: Sequence[str]
    """The engine's. The platform adds the program, `--scratch`, perhaps `--progress-to`, and what the fields below say."""
    variables: Mapping[str, str] | None = None
    own_store: Access = Access.NONE
    backup_store: ObjectStorage | None = None
    has_report: bool = True
    """Adds `--report`. That file is the message of a job that has succeeded; Kubernetes keeps 4 KiB of it."""
    expects: ExpectedLine | None = None
    """For a quick command that only prints. It gets no further option."""
    certificate_of: str = ""
    """The member whose rights the job needs, to call other members. Adds `--tls-dir` and `--tls-name`."""
    starts_majors: Sequence[int] = ()
    """The job starts a throw-away lakebase with one of these majors. Adds the options that say where its programs are."""
    converts_majors: Sequence[int] = ()
    """The job runs `pg_upgrade` from the first of these majors to the last, and fails at once without their programs."""
    sql: str = ""
    """For a verification: the content of `JobSite.sql_file`."""
    has_sql_report: bool = False
    """`JobSite.sql_report_file` takes the place of the engine's report."""
    priority: Priority = Priority.USUAL
    scratch_size: str = "1Gi"
    """What its pod requests. A node that is short of disk first evicts the pods that use more than they request."""

    def __post_init__(self) -> None:
        assert self.name in JOBS, "no platform would observe the job, so it would be started again and again"
