"""CompareLogins on Kubernetes. What the verification has found of the source's passwords is kept in a Secret."""

from lakebase_operator import naming
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.plan.operations.standby.step_types import CompareLogins, LoginsReply
from lakebase_operator.platform.kubernetes.login_secrets import stored_passwords
from lakebase_operator.platform.kubernetes.parts import Parts
from lakebase_operator.platform.kubernetes.signatures import root_key_id
from lakebase_operator.platform.kubernetes.watch_cache import texts_of
from lakebase_operator.platform.source_logins import compare_logins
from lakebase_operator.resources.kubernetes.meta import metadata, new_object


async def compare_with_source(parts: Parts, spec: ClusterSpec, step: CompareLogins) -> LoginsReply:
    """Raises: ApiFailed, CallRefused, ProgramFailed, OSError, ValueError."""
    api, owner = parts.writer.api, parts.writer.owner
    name = naming.single(owner.name, "source-logins")
    if step.found is not None:
        kept = await parts.writer.apply(new_object("Secret", metadata(owner, name), stringData={"logins": step.found}))
    elif (kept := await api.get("Secret", owner.namespace, name)) is None:
        raise ValueError(f"Secret {name} is gone until the next verification")
    authority = ""
    if spec.certificate_authority is not None:
        signer = await api.get("Secret", owner.namespace, spec.certificate_authority.secret_name)
        authority = root_key_id(texts_of(signer).get("tls.crt", ""))
    own = stored_passwords(await parts.logins.read(spec))
    return await compare_logins(texts_of(kept).get("logins", ""), spec, own, parts.role_secrets.read, authority)
