"""Page servers of a cluster, and their object storage.

Tests may kill a page server and start it again at any time; each start is the next generation of its shard, as if granted by the
operator. `lose_disk` removes its local files: all durable data is in object storage and on the safekeepers.
"""

import shutil
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Literal

from lakebase_operator import naming
from lakebase_testing.admin import AdminClient, Json, figure, wait_answering
from lakebase_testing.environment import environment
from lakebase_testing.ports import free_port
from lakebase_testing.process import Process
from lakebase_testing.s3 import own_s3, s3_url

if TYPE_CHECKING:
    from lakebase_testing.cluster import LocalCluster

ObjectStorage = Literal["file", "s3"]
# The size of the hash space, which the shards divide among them.
_HASHES = 1 << 32


@dataclass(frozen=True)
class PageServiceSettings:
    """The settings for pages, their storage and the writer's cache; the defaults are small, so that tests reach every limit."""

    shards: int = 4
    object_storage: ObjectStorage = "file"
    stripe_blocks: int = 2048
    # The size limit of the writer's cache of relation blocks; 0: none.
    cache_bytes: int = 0
    # The memory for the chunks of its block map; 0: derived.
    block_map_bytes: int = 0
    evict: Literal["as_needed", "always"] = "as_needed"
    # Not the engine's default, with which the speed of this machine's disk would decide which blocks a test finds in the cache.
    drop_writes: Literal["when_slow", "always", "never"] = "never"
    skip_replay: Literal["when_behind", "always", "never"] = "when_behind"
    fill_timeout: str = "60s"
    # Whether a new compute first fetches the blocks that the primary read most.
    hot_blocks: bool = True
    # The writer is slowed above these lags; the disks of safekeepers have room for four times the second one.
    ingest_lag_bytes: int = 256 << 20
    durable_lag_bytes: int = 4 << 30
    # Whether safekeepers archive WAL in object storage after page servers no longer need it.
    archive: bool = False
    # When a page server writes its open layer.
    freeze_bytes: str = "8MiB"
    freeze_interval: str = "5s"
    # The size of compacted layers, and of the pieces in which a copied database is written.
    layer_bytes_target: str = "128MiB"
    # These small shards keep lists of lengths like large ones. Those that the operator starts cover the way without lists.
    length_lists_from_bytes: str = "0B"
    # The memory for blocks of layers and for finished pages, half each.
    block_cache_bytes: str = "64MiB"
    # The maximum of the random delay for each batch of WAL.
    ingest_delay_ms: int = 0
    # Whether compaction stands still, so that ingest stops after 33 layers.
    stall_compaction: bool = False
    # The time and the WAL whose positions stay readable, and the time for which a reader's lease keeps an older position.
    history: str = "0s"
    history_bytes: str = "1GiB"
    lease_period: str = "10min"


def storage_url(kind: ObjectStorage, directory: Path) -> str:
    """Returns the URL of a cluster's object storage."""
    if kind == "file":
        return f"file://{directory / 'objects'}"
    return f"{s3_url().rstrip('/')}/{directory.name}"


def object_directory(kind: ObjectStorage, directory: Path) -> Path:
    """Returns the directory with a cluster's objects as files, which the S3 server of this run uses, too.

    Raises: AssertionError where this run has not started the S3 server.
    """
    if kind == "file":
        return directory / "objects"
    server = own_s3()
    assert server is not None, "the S3 server is not this run's"
    return server / "objects" / "lakebase" / directory.name


class PageServer:
    """One page server process and its data."""

    def __init__(self, cluster: LocalCluster, name: str, shard: int, settings: PageServiceSettings) -> None:
        self.shard = shard
        self.name = naming.page_server(name, shard)
        self.generation = 0
        self.begin = (shard * _HASHES) // settings.shards
        self.end = ((shard + 1) * _HASHES) // settings.shards
        self.directory = cluster.directory / self.name
        self.directory.mkdir()
        self.data = self.directory / "data"
        # The path of the data for this process. It differs where a disk is mounted for the page server alone.
        self.files = self.data
        self.ports = {key: free_port() for key in ("pages", "admin", "metrics")}
        # The port that computes and exports use: that of a proxy in some tests.
        self.reached_at = self.ports["pages"]
        self.config = self.directory / "pageserver.toml"
        self.admin = AdminClient(self.ports["admin"], cluster.operator)
        self._cluster = cluster
        # Changes apply from the next start on.
        self.settings = settings
        self._tls = cluster.tls("pageserver", self.name)
        self.process = Process(
            name=self.name,
            command=[str(environment().lakebase), "pageserver", "--config", str(self.config)],
            log=self.directory / "log",
            user=cluster.user,
            wrapper=cluster.wrapper,
        )

    def configuration(self) -> str:
        """The text of pageserver.toml."""
        listen = "\n".join(f'{key} = "127.0.0.1:{port}"' for key, port in self.ports.items())
        safekeepers = "\n".join(
            f'[[safekeepers]]\nappend = "127.0.0.1:{sk.ports["append"]}"\n' for sk in self._cluster.safekeepers
        )
        return f"""
cluster = "{self._cluster.id}"
branch = "{self._cluster.branch}"
shard = {self.shard}
generation = {self.generation}
begin = {self.begin}
end = {self.end}
data_dir = "{self.data}"
object_storage = "{self._cluster.object_storage}"
block_cache_bytes = "{self.settings.block_cache_bytes}"

{safekeepers}
[listen]
{listen}

[tls]
{self._tls}

[ingest]
freeze_bytes = "{self.settings.freeze_bytes}"
freeze_interval = "{self.settings.freeze_interval}"
layer_bytes_target = "{self.settings.layer_bytes_target}"
length_lists_from_bytes = "{self.settings.length_lists_from_bytes}"
test_ingest_delay_ms = {self.settings.ingest_delay_ms}
{"test_stall_compaction = true" if self.settings.stall_compaction else ""}

[retention]
history = "{self.settings.history}"
history_bytes = "{self.settings.history_bytes}"
lease_period = "{self.settings.lease_period}"
"""

    def start(self) -> None:
        """Starts the process as the next generation of its shard."""
        self.generation += 1
        self.config.write_text(self.configuration())
        self._cluster.adopt(self.directory)
        self.process.start()

    def wait_ready(self) -> None:
        """Waits until the admin port answers."""
        wait_answering(self.process, self.admin)

    def kill(self) -> None:
        """Kills the process (SIGKILL)."""
        self.process.kill()

    def lose_disk(self) -> None:
        """Removes all local files of a stopped page server."""
        assert not self.process.is_running
        if self.files.exists():
            for path in self.files.iterdir():
                shutil.rmtree(path) if path.is_dir() else path.unlink()

    def status(self) -> Json:
        """The status of the page server."""
        return self.admin.get("/v1/status")

    def flush_layers(self) -> None:
        """Writes all ingested changes to object storage."""
        reply = self.admin.call("POST", "/v1/freeze")
        assert reply.status == 200, f"{self.name}: freeze: {reply.status} {reply.text}"

    def figure(self, name: str) -> int:
        """The value of one of the page server's metrics."""
        return int(figure(self.ports["metrics"], name))

    def objects(self, kind: Literal["layers", "manifests", "claims"]) -> Path:
        """The directory with objects of the shard."""
        return self._cluster.objects / "shards" / f"{self.shard:08x}" / kind

    def shard_table(self) -> str:
        """The table of this shard in compute.toml; with generation 0, the writer accepts any owner of the shard."""
        return (
            f"[[page_service.shards]]\nshard = {self.shard}\ngeneration = 0\nbegin = {self.begin}\nend = {self.end}\n"
            f'pages = "127.0.0.1:{self.reached_at}"\n'
        )


def compute_section(settings: PageServiceSettings, page_servers: list[PageServer]) -> str:
    """`[page_service]` and `[backpressure]` of compute.toml."""
    shards = "\n".join(server.shard_table() for server in page_servers)
    return f"""
[page_service]
stripe_blocks = {settings.stripe_blocks}
cache_bytes = {settings.cache_bytes}
evict = "{settings.evict}"
fill_timeout = "{settings.fill_timeout}"
drop_writes = "{settings.drop_writes}"
skip_replay = "{settings.skip_replay}"
{f"block_map_bytes = {settings.block_map_bytes}" if settings.block_map_bytes else ""}
{"" if settings.hot_blocks else "hot_blocks = false"}
{shards}
[backpressure]
ingest_lag_bytes = {settings.ingest_lag_bytes}
durable_lag_bytes = {settings.durable_lag_bytes}
"""
