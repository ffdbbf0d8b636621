"""The processors and the memory of a member's container."""

from lakebase_operator.api.model import Model
from lakebase_operator.api.quantities import Processors, SizeBytes


class Quantities(Model):
    """Processors and memory of a container. The local platform ignores them."""

    cpu: Processors = ""
    memory: SizeBytes = 0


class Resources(Model):
    """Resource requests and limits of the container, as in a pod."""

    requests: Quantities = Quantities()
    limits: Quantities = Quantities()
