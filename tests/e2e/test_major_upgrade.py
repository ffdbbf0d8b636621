"""`kubectl lakebase upgrade` and its undo on a real cluster, while a client writes."""

import os
import shutil
from pathlib import Path

import pytest

from lakebase_testing.kubernetes import ENGINE_IMAGE, Lakebase, Namespace, Writer, run, sql, wait_for
from lakebase_testing.majors import is_known_to_fail, upgradable

_MAJOR = "SELECT current_setting('server_version_num')::int / 10000"


def upgradable_image(context: Path) -> str:
    """The engine's image; with 17.11 if the 18 in it cannot upgrade its 17."""
    if not is_known_to_fail():
        return ENGINE_IMAGE
    for package in (upgradable().parents[1] / "cache/minors").glob("*_17.11-*.deb"):
        shutil.copy(package, context)
    unpack = (
        "for package in /tmp/*.deb; do dpkg-deb --extract $package /; done; rm -r /usr/lib/postgresql/17/lib/llvmjit*"
    )
    (context / "Dockerfile").write_text(
        f"FROM {ENGINE_IMAGE}\nUSER root\nCOPY *.deb /tmp/\nRUN {unpack}\nUSER 10001:10001\n"
    )
    image = "lakebase/engine-17.11:dev"
    run("docker", "build", "--quiet", "--tag", image, str(context), seconds=300)
    run(*os.environ.get("LAKEBASE_E2E_LOAD", "kind load docker-image --name lakebase").split(), image, seconds=600)
    return image


@pytest.mark.promise("On Kubernetes, a major upgrade loses no write")
def test_an_upgrade_loses_no_write_and_outlasts_the_old_manifest(namespace: Namespace, tmp_path: Path) -> None:
    """The manifest goes on naming 17, as it does until a change has passed through git."""
    lakebase = Lakebase(namespace, postgres={"majorVersion": 17, "image": upgradable_image(tmp_path)})
    lakebase.wait_ready()
    writer = Writer(lakebase)

    print(lakebase.command("upgrade", "--to", "18", "--yes"))

    writer.wait_goes_on(len(writer.acknowledged()))
    lakebase.wait_ready()
    writer.stop_and_judge()
    assert {sql(lakebase, _MAJOR, name).strip() for name in lakebase.pods("compute")} == {"18"}
    assert lakebase.condition("MajorAsDeclared").startswith("OtherMajor")
    wait_for("the job's pod is gone", lambda: lakebase.pod(f"{lakebase.name}-upgrade") is None, 60)

    lakebase.change(postgres={"majorVersion": 18})
    lakebase.command("upgrade", "--undo", "--yes")

    lakebase.wait_ready()
    assert sql(lakebase, _MAJOR).strip() == "17"
