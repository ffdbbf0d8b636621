"""The chart's alerts and dashboard: every expression uses exported metrics, and every alert has a runbook."""

import re
import subprocess
import sys
from pathlib import Path
from typing import cast

import promql_parser
import pytest

from lakebase_operator.view_model import ALARMS
from lakebase_testing.documented_metrics import documented, of_postgresql
from lakebase_testing.monitoring import DASHBOARD, Expression, Rule, filled_in, of_alerts, of_dashboard, rules

TOP = Path(__file__).parents[3]
# Labels that Prometheus adds to every series. `cluster` comes from the chart's PodMonitor or from the operator.
OF_TARGETS = {"namespace", "cluster", "pod"}
_OWN = {name: labels for metric in documented() for name, labels in metric.samples()}
SAMPLES = {name: labels | OF_TARGETS for name, labels in (_OWN | of_postgresql()).items()}


def labels_of(node: promql_parser.Expr) -> set[str]:
    """The labels that an expression's result may have. Asserts that what it selects and groups by exists."""
    match node:
        case promql_parser.VectorSelector():
            assert node.name in SAMPLES, f"nobody exports {node.name}"
            unknown = {matcher.name for matcher in node.matchers.matchers} - SAMPLES[node.name]
            assert not unknown, f"{node.name} has no label {unknown}"
            return set(SAMPLES[node.name])
        case promql_parser.AggregateExpr():
            present, kept = labels_of(node.expr), set(node.modifier.labels if node.modifier is not None else ())
            assert kept <= present, f"{node.prettify()}: there is no label {kept - present}"
            return present if str(node.op) == "topk" else kept
        case promql_parser.BinaryExpr():
            return labels_of(node.lhs) | labels_of(node.rhs)
        case promql_parser.Call():
            return set[str]().union(*(labels_of(argument) for argument in node.args))
        case promql_parser.MatrixSelector():
            return labels_of(node.vector_selector)
        case promql_parser.ParenExpr():
            return labels_of(node.expr)
        case promql_parser.NumberLiteral():
            return set()
        case _:
            raise AssertionError(f"{type(node).__name__}: this test does not know it yet")


@pytest.mark.parametrize("expression", [*of_alerts(), *of_dashboard()], ids=lambda expression: expression.name)
def test_an_expression_finds_what_programs_export(expression: Expression) -> None:
    """An empty panel or an alert that can never fire looks like a healthy system."""
    labels = labels_of(promql_parser.parse(filled_in(expression.text)))

    assert expression.labels_beside() <= labels


def test_committed_dashboard_is_up_to_date() -> None:
    """Catches an edit of `scripts/dashboard` without `make generate`, and manual edits of the JSON."""
    written = subprocess.run(
        [sys.executable, TOP / "scripts" / "dashboard"], capture_output=True, text=True, check=True
    ).stdout

    assert DASHBOARD.read_text() == written, "run `make generate`"


def test_conditions_that_are_alarms_have_other_colours() -> None:
    """A condition for which True means trouble must not be drawn in green."""
    (expression,) = (expression.text for expression in of_dashboard() if expression.name == "Conditions")

    drawn_higher = re.findall('type=~"(.+?)"', expression)

    assert set(drawn_higher[0].split("|")) >= ALARMS


@pytest.mark.parametrize("rule", rules(), ids=lambda rule: str(rule["alert"]))
def test_an_alert_leads_to_its_heading(rule: Rule) -> None:
    """The engineer on call follows `runbook_url` to find what to do."""
    name, annotations = str(rule["alert"]), cast("dict[str, str]", rule["annotations"])
    page, _, heading = annotations["runbook_url"].partition("#")

    assert heading == name.lower()
    assert re.search(rf"^### {name}\n\n\S", (TOP / page).read_text(), re.MULTILINE)


def test_every_runbook_has_its_alert() -> None:
    """A renamed alert would leave a runbook that no link points to."""
    _, _, section = (TOP / "docs/operations/monitoring.md").read_text().partition("\n## Alerts\n")

    named = re.findall(r"^### (\w+)$", section.partition("\n## ")[0], re.MULTILINE)

    assert named == [rule["alert"] for rule in rules()]
