"""The fork server of `forked_command.py` imports this, to do once what each command would otherwise do again."""

import gc
import importlib
import pkgutil

from lakebase_operator import cli
from lakebase_operator.api.branch import Branch
from lakebase_operator.api.cluster import LakebaseCluster
from lakebase_operator.api.status import ClusterStatus

for _name in (
    *(it.name for it in pkgutil.walk_packages(cli.__path__, f"{cli.__name__}.") if ".kubernetes" not in it.name),
    "lakebase_operator.__main__",
    "lakebase_operator.platform.local.local_platform",
):
    importlib.import_module(_name)
for _model in (ClusterStatus, LakebaseCluster, Branch):
    _model.model_rebuild()
# A collection in a fork would write to every object, and so copy all pages of the server: half the cost of a short command.
gc.freeze()
