"""Remembers, across restarts of the operator, the last spec whose pods the API server accepted.

If the API server refuses the declared pod of a lost member, the member starts with its last accepted pod (`apply_members.py`).
So does a page server or a safekeeper whose declared pod no node takes (`former_pods.py`).
"""

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace

from lakebase_operator.api.branch import hosted
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.manifest import ManifestError
from lakebase_operator.platform import StatusUnreadable
from lakebase_operator.platform.kubernetes.custom_resources import read_branch, read_manifest, read_status
from lakebase_operator.resources.kubernetes.default_requests import with_default_requests
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.kubernetes.pod import template
from lakebase_operator.resources.kubernetes.templates import Defaults, Template
from lakebase_operator.resources.shipper import bucket_of, stream_store
from lakebase_operator.resources.site import Role


class PreviousSpec:
    """The source of `status.previousSpec`, and the accepted pod templates that follow from it."""

    def __init__(self, found: Object, defaults: Defaults, host: Object | None = None) -> None:
        """found: the LakebaseCluster or the Branch, whose status has what the previous operator knew.

        host: the LakebaseCluster of a Branch, from which most of its pods' settings come.
        """
        self.defaults = defaults
        self._spec: Object | None = None
        self.templates: dict[Role, Template] = {}
        """For each role, the last template that the API server accepted. The observer enters what it sees in pods: for
        page servers and safekeepers, once all of them have a node.
        """
        # The spec that `templates` began with, until `add_default_requests`.
        self._restored: ClusterSpec | None = None
        # Without a usable status there is nothing to go back to. The rounds report an unreadable one.
        with suppress(StatusUnreadable, ManifestError):
            spec = _last_spec(found)
            if spec:
                base = host or found
                cluster = read_manifest({**base, "spec": _last_spec(base) or base["spec"]}, is_accepted=True)
                if host is not None:
                    cluster = hosted(read_branch({**found, "spec": spec}, is_accepted=True), cluster.spec)
                self._spec, self._restored = spec, cluster.spec
                self.templates = {role: template(cluster.spec, role, defaults) for role in Role}
                if stream_store(cluster.spec) is None:
                    # No shipper has run with that spec, and its template has the keys of the lakebase's own store.
                    del self.templates[Role.SHIPPER]

    def add_default_requests(self) -> None:
        """Completes the templates of the previous operator's spec, once the lakebase is known to have such requests."""
        if self._restored is not None:
            spec, self._restored = with_default_requests(self._restored), None
            for role, known in self.templates.items():
                self.templates[role] = replace(known, resources=template(spec, role, self.defaults).resources)

    def update(self, declared: ClusterSpec, as_written: Object | None, roles: Iterable[Role]) -> Object | None:
        """Returns the spec to keep in the status; None once each role has had a pod of the declared spec.

        as_written: the declared spec, or None if it is too large for the status. roles: those that have members.
        """
        known, store = self.templates.get(Role.SHIPPER), stream_store(declared)
        if known and known.storage and store and bucket_of(known.storage) != bucket_of(store):
            # That pod would get the new URL with the old endpoint and keys.
            del self.templates[Role.SHIPPER]
        if all(self._is_accepted(declared, role) for role in set(roles)):
            self._spec = as_written
            return None
        return self._spec

    def _is_accepted(self, declared: ClusterSpec, role: Role) -> bool:
        # A role that never had a pod has nothing to go back to.
        known = self.templates.get(role)
        return (
            known is None
            or known == (wanted := template(declared, role, self.defaults))
            or known.digest == wanted.digest
        )


def _last_spec(found: Object) -> Object | None:
    """Returns the last spec that pods were started with. Raises: StatusUnreadable."""
    stored = read_status(found)
    return None if stored is None else stored.status.previous_spec or stored.status.accepted_spec
