"""The one step that starts a job, other than the import. `ObservedJob` and `RemoveJob` are in `model.py`."""

from abc import ABC, abstractmethod

from lakebase_operator.api.cluster import Declared
from lakebase_operator.resources.job import JobDescription, JobSite


class RunJob(ABC):
    """Starts the described job, unless one of its name exists. Each run ends with a RemoveJob, which may kill it at any moment.

    Each kind of job is a frozen dataclass below this one, which no platform knows. Its name is a label of the operator's metrics.
    """

    @abstractmethod
    def describe(self, cluster: Declared, where: JobSite) -> JobDescription:
        """Returns what the platform has to run."""
