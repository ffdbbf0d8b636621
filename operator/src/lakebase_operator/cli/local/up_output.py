"""What `up` and `ui` print: where the lakebase is, and how to connect to it."""

from lakebase_operator.api.stream import STANDBY_PHASE
from lakebase_operator.platform.local import invocation
from lakebase_operator.platform.local.daemons import ui_address
from lakebase_operator.platform.local.directory import (
    READ_WRITE,
    Directory,
    Settings,
)
from lakebase_operator.platform.local.engine import NotReady
from lakebase_operator.platform.local.manifests import Wish
from lakebase_operator.platform.local.passwords import Passwords
from lakebase_operator.platform.local.state_files import present_status

_WARNINGS = (("Degraded", "True"), ("RolesApplied", "False"), ("SettingsApplied", "False"))


def print_location(directory: Directory, wish: Wish, settings: Settings, *, knows_major: bool) -> None:
    """Prints where the lakebase, its PostgreSQL and its data are."""
    print(f"lakebase {settings.name} in {directory.root}")
    if knows_major:
        print(f"  {settings.engine.describe_postgres()}")
    if settings.engine.extensions:
        print(f"  with the extensions that were added in {settings.engine.extensions}")
    if wish.storage_url not in (None, settings.object_storage_url):
        print(f"  data is stored in {settings.object_storage_url} instead of {wish.storage_url} (--object-storage)")
    if wish.manifest.spec.object_storage.kms_key and not settings.object_storage_url.startswith("s3://"):
        print("  spec.objectStorage.kmsKey does not encrypt this lakebase's data: it applies only to s3:// URLs")


def print_how_to_connect(directory: Directory) -> None:
    """Prints how to connect."""
    status = present_status(directory)
    if status.phase == STANDBY_PHASE:
        print(f"  standby: no server runs until `{directory.command('promote')}`")
        if status.summary:
            print(f"  warning: {status.summary}")
        return
    if status.holds("Fenced"):
        verb = "handover --cancel" if status.handover else "fence --release"
        release = f"no client can write until `{directory.command(verb)}`"
        print(f"  fenced: {status.sealed_text(directory.command) if status.sealed_by else release}")
        return
    without_primary = "waking up" if status.is_waking else "asleep until a client connects"
    is_served = status.primary and not status.is_asleep
    print(f"  available: {f'{status.primary} is primary' if is_served else without_primary}")
    for condition in status.conditions:
        if (condition.type, condition.status) in _WARNINGS:
            print(f"  warning: {condition.message} ({condition.reason})")
    if status.maintenance is not None and status.maintenance.waiting:
        print(f"  {status.maintenance.waiting_text}")
    if status.holds("Paused"):
        print("  paused: changes to the manifest are not applied until you set spec.paused to false")
    print(f"  {directory.command('psql')}" if invocation.is_short() else f'  psql "$({directory.command("dsn")})"')
    if status.holds("Pooler"):
        print(f"  through the pooler: {directory.command('dsn --pooler')}")
    port = directory.ports.all().get(READ_WRITE)
    if port is not None and (refused := Passwords(directory.secrets).refused(port, directory.settings().engine.psql)):
        print(f"  {refused}")


def print_ui(directory: Directory) -> None:
    """`ui`: prints the address of the operator's page. Raises: NotReady."""
    address = ui_address(directory)
    if not address:
        raise NotReady(f"the status web page is off: run {directory.up_with('--ui')} to turn it on")
    print(address)
