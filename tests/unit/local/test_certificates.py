"""The renewal of members' certificates. A small script stands in for `lakebase ca`."""

import asyncio
import subprocess
import time
from pathlib import Path

import pytest

from control_plane.clusters import demo
from control_plane.site import SimulatedSite
from lakebase_operator.api.status import Identity, SafekeeperGrant
from lakebase_operator.plan.model import EnsureMember, Result
from lakebase_operator.platform.certificate_validity import lifetime
from lakebase_operator.platform.local.directory import Directory, Settings
from lakebase_operator.platform.local.engine import Engine
from lakebase_operator.platform.local.local_platform import LocalPlatform
from lakebase_operator.resources.safekeeper import safekeeper
from lakebase_testing.certificates import reissue

# ca init DIR --cluster UUID; ca issue DIR --role ROLE --name NAME --host ...
PROGRAM = """#!/bin/sh -e
cd "$3"
new="openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
if test "$2" = init; then
  exec $new -x509 -days 3650 -subj /CN=ca -keyout ca.key -out ca.pem
fi
$new -subj "/CN=$7" -keyout "$7.key" -out request
openssl x509 -req -in request -CA ca.pem -CAkey ca.key -set_serial 1 -days 365 -out "$7.pem"
rm request
"""
IDENTITY = Identity(cluster="11111111-1111-1111-1111-111111111111", branch="22222222-2222-2222-2222-222222222222")


@pytest.fixture
def directory(tmp_path_factory: pytest.TempPathFactory) -> Directory:
    """The directory of a lakebase without processes. Its path is short, since paths of sockets are limited."""
    root = tmp_path_factory.mktemp("c")
    program = root / "program"
    program.write_text(PROGRAM)
    program.chmod(0o755)
    found = Directory(root / "d")
    found.create(Settings("demo", Engine(str(program), "/vfs.so", "/bin", ""), f"file://{root}/objects"))
    return found


@pytest.mark.parametrize("whose", ["demo-sk-0", "operator"])
@pytest.mark.parametrize(
    ("begins_days", "ends_days"),
    [(-200, 165), (-400, -35), (30, 395)],
    ids=["half of its time is over", "ended", "made while the clock was ahead"],
)
@pytest.mark.long
def test_a_certificate_that_is_due_is_put_in_place_again(
    directory: Directory, whose: str, begins_days: int, ends_days: int
) -> None:
    """A member that runs well may need no other change for ever. It reads the new certificate by itself.

    The validity in the certificate counts. The operator once looked at the time of the file, and did not renew a new copy of an
    expired certificate.
    """
    manifest = safekeeper("demo", IDENTITY, SafekeeperGrant(name="demo-sk-0", member=1), SimulatedSite())

    async def whole() -> None:
        platform = LocalPlatform(directory)

        async def ensured() -> str:
            assert (await platform.apply(demo(), EnsureMember(manifest))).result is Result.DONE
            return await digest()

        async def digest() -> str:
            return (await platform.observe(demo())).members["demo-sk-0"].digest

        assert await ensured() == manifest.digest
        before = directory.supervisor.wanted_member("demo-sk-0")
        reissue(directory.certificates, whose, begins_days, ends_days)
        assert await digest() == ""
        assert await ensured() == manifest.digest
        assert directory.supervisor.wanted_member("demo-sk-0") == before
        begins, ends = lifetime((directory.certificates / f"{whose}.pem").read_text())
        assert begins <= time.time() < ends - 360 * 86_400
        await platform.close()

    asyncio.run(whole())


def test_certificates_are_issued_again_after_the_loss_of_their_authority(directory: Directory) -> None:
    """Members with certificates of different authorities refuse each other."""
    manifest = safekeeper("demo", IDENTITY, SafekeeperGrant(name="demo-sk-0", member=1), SimulatedSite())

    async def whole() -> None:
        platform = LocalPlatform(directory)
        await platform.apply(demo(), EnsureMember(manifest))
        (directory.certificates / "ca.pem").unlink()
        assert (await platform.observe(demo())).members["demo-sk-0"].digest == ""
        assert (await platform.apply(demo(), EnsureMember(manifest))).result is Result.DONE
        await platform.close()

    asyncio.run(whole())

    files = [str(directory.certificates / name) for name in ("ca.pem", "demo-sk-0.pem", "operator.pem")]
    subprocess.run(["openssl", "verify", "-CAfile", *files], check=True, capture_output=True)


def test_an_authority_without_its_key_stays(directory: Directory) -> None:
    """A person may keep the authority's key in a safe place. Running members trust this authority only, so a new one would lock
    out the operator.
    """
    manifest = safekeeper("demo", IDENTITY, SafekeeperGrant(name="demo-sk-0", member=1), SimulatedSite())
    other = safekeeper("demo", IDENTITY, SafekeeperGrant(name="demo-sk-1", member=2), SimulatedSite())

    async def whole() -> None:
        platform = LocalPlatform(directory)
        await platform.apply(demo(), EnsureMember(manifest))
        before = (directory.certificates / "ca.pem").read_text()
        (directory.certificates / "ca.key").unlink()

        assert (await platform.apply(demo(), EnsureMember(manifest))).result is Result.DONE
        refused = await platform.apply(demo(), EnsureMember(other))

        assert "ca.key is missing, and certificates are due: put it back" in refused.message
        assert (directory.certificates / "ca.pem").read_text() == before
        await platform.close()

    asyncio.run(whole())


@pytest.mark.parametrize("text", ["", "authority", "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n"])
def test_what_is_no_certificate_has_no_lifetime(text: str) -> None:
    """A truncated certificate is issued again."""
    with pytest.raises(ValueError, match="it is no certificate"):
        lifetime(text)


@pytest.mark.parametrize("serial", ["0x17aabbcc", "0x18aabbcc"])
def test_a_serial_number_is_not_taken_for_a_time(tmp_path: Path, serial: str) -> None:
    """Regression: a certificate was unreadable if its random serial number began with the tag of a time."""
    line = f"openssl req -x509 -newkey ed25519 -nodes -keyout key -subj /CN=a -days 2 -set_serial {serial}"

    begins, ends = lifetime(subprocess.check_output(line.split(), cwd=tmp_path, text=True))

    assert ends - begins == pytest.approx(2 * 86_400, abs=5)
