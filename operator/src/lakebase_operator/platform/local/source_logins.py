"""CompareLogins on one machine, where clients connect without TLS."""

from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.plan.operations.standby.step_types import CompareLogins, LoginsReply
from lakebase_operator.platform.local.files import write_durably
from lakebase_operator.platform.local.site import LocalSite
from lakebase_operator.platform.source_logins import compare_logins


async def compare_with_source(site: LocalSite, spec: ClusterSpec, step: CompareLogins) -> LoginsReply:
    """Raises: OSError, FileDamaged."""
    # Not in `secrets`, which users replace with the source's.
    file = site.directory.jobs / "source-logins"
    if step.found is not None:
        write_durably(file, step.found, mode=0o600)
    own = site.passwords.stored(with_superuser=spec.postgres.superuser_access)
    return await compare_logins(file.read_text(), spec, own, site.role_passwords.stored, None)
