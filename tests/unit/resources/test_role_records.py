"""What generic code expects of each role's record, and how `status` shows the roles that it knows only by that record."""

from dataclasses import replace

import pytest

from control_plane.scenes import look, ready
from lakebase_operator.api.lakehouse import STARTING, MirrorReport
from lakebase_operator.plan.model import ObservedMember
from lakebase_operator.plan.reports import LastReport
from lakebase_operator.resources.roles import ENGINE, ROLES
from lakebase_operator.resources.site import Port, Role
from lakebase_operator.view_model import from_observed


@pytest.mark.parametrize("role", Role)
def test_each_role_has_a_usable_record(role: Role) -> None:
    """Probes and the renewal of the authority use these ports. `up` finds the engine in a stored command by its position."""
    record = ROLES[role]

    assert {Port.ADMIN, Port.METRICS} <= set(record.ports)
    assert record.program[0] != ENGINE or len(record.program) == 2


@pytest.mark.parametrize(
    ("role", "report", "shown"),
    [
        (Role.LAKEHOUSE, None, ("mirror", "starts")),
        (Role.LAKEHOUSE, MirrorReport(problem=STARTING), ("mirror", "starts")),
        (Role.LAKEHOUSE, MirrorReport(problem="its replica: refused"), ("mirror", "fails")),
        (Role.LAKEHOUSE, MirrorReport(lag_seconds=3.2), ("mirror", "3 s behind")),
        (Role.LAKE_REPLICA, None, ("mirror's replica", "runs")),
    ],
)
def test_a_member_is_shown_with_its_title_and_its_report(
    role: Role, report: MirrorReport | None, shown: tuple[str, str]
) -> None:
    """A role without a report has nothing to wait for."""
    members = {"it": ObservedMember("it", role, running=True)}

    [row] = from_observed(replace(look(ready()), members=members, reports={"it": LastReport(report)})).members

    assert (row.role, row.state) == shown
