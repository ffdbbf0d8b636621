"""Builds the rig: a node for each member, the links between zones, and S3.

A node is a network namespace, a memory cgroup and its disks. It has three interfaces, which count its bytes: `eth0` leads to its
own zone and to the machine, where clients and operator run; `far` leads through `delay_line.py` to the other zones; `s3` leads to
toxiproxy, and on to the S3 server.
"""

import fcntl
import http.client
import json
import os
import shutil
import struct
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Mapping
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from pathlib import Path

from bench.report import TOP
from bench.rig import cloud, delay_line
from bench.rig.disk import Disk, run
from bench.usage import Usage, of_processes
from lakebase_testing import procfs, s3
from lakebase_testing.environment import Unavailable, scratch
from lakebase_testing.networks import Networks
from lakebase_testing.process import Process
from lakebase_testing.waiting import wait_for

TOOLS = TOP / "build" / "tools" / "rig"
_PROGRAMS = ("nbdkit", "nbdfuse", "fio", "ping", "sysbench", TOOLS / "toxiproxy", TOOLS / "go-tpc")
_MEMORY = Path("/sys/fs/cgroup/memory")
# With this many times the memory, a page server compacts prepared data without reading it from its volume.
_LIFTED_MEMORY = 5
_LIFTED_BANDWIDTH = 20
_S3 = "s3"
_S3_KB_PER_SECOND = cloud.S3_CONNECTION_BYTES_PER_SECOND // 1000
_TOXICS, _WAYS = f"/proxies/{_S3}/toxics", ("upstream", "downstream")
# In the namespace of S3, where nothing else listens.
_PROXY_PORT, _SERVER_PORT, _CONTROL_PORT = 9000, 9001, 9002
# From linux/if_tun.h: IFF_TUN | IFF_NO_PI | IFF_VNET_HDR, and TUN_F_CSUM | TUN_F_TSO4.
_TUNSETIFF, _TUN_FLAGS = 0x400454CA, 0x5001
_TUNSETOFFLOAD, _TUN_OFFLOADS = 0x400454D0, 0x3


def require() -> None:
    """Raises: Unavailable where this machine cannot have a rig."""
    if why := Networks.unavailable():
        raise Unavailable(why)
    if not (_MEMORY / "memory.limit_in_bytes").exists():
        raise Unavailable("the rig needs the memory controller of cgroups, version 1")
    if missing := [Path(program).name for program in _PROGRAMS if not shutil.which(program)]:
        raise Unavailable(f"{', '.join(missing)} not found: `make bench ONLY=rig` installs them")


class Rig:
    """The nodes of one system, and an empty bucket."""

    def __init__(self, stack: ExitStack, zones: Mapping[str, int], *, has_bucket: bool = True) -> None:
        """Builds it; `stack` removes it. zones: that of each member."""
        self._stack, self._root = stack, scratch("rig")
        stack.callback(shutil.rmtree, self._root)
        self._networks = stack.enter_context(Networks([*zones, _S3]))
        self._disks: defaultdict[str, list[Disk]] = defaultdict(list)
        self._groups = {member: self._limit_memory(member) for member in zones}
        self._helpers = [self._link_zones(zones)]
        self.bucket = self._root / "s3" / "objects" / "lakebase"
        """The directory in which the server keeps the objects."""
        self.s3_environment = self._start_s3() if has_bucket else {}
        for member in zones:
            self._link_s3(member)

    def address(self, member: str) -> str:
        """The member's IP address."""
        return self._networks.address(member)

    def wrapper(self, member: str) -> list[str]:
        """The beginning of a command line that runs on the member's node."""
        return ["sh", "-euc", 'echo $$ > "$0"; exec "$@"', f"{self._groups[member]}/cgroup.procs", *self._enter(member)]

    def add_disk(self, member: str, *, is_local: bool = False, factor: int = 1) -> Path:
        """Gives a member another volume, or a directory on this machine's disk; returns where it is. factor: as for `Disk`."""
        if is_local:
            path = Path(tempfile.mkdtemp(prefix=f"{member}.", dir=self._root))
            path.chmod(0o755)
            return path
        disk = Disk(self._stack, self._root / f"{member}.{len(self._disks[member])}", factor)
        self._disks[member].append(disk)
        self._helpers.append(disk.server.pid)
        return disk.path

    def lift_limits(self, *, are_lifted: bool) -> None:
        """Raises the limits of all volumes, of S3's bandwidth and of all members' memory, or puts them back."""
        os.sync()
        for way in _WAYS if self.s3_environment else ():
            rate = _S3_KB_PER_SECOND * (_LIFTED_BANDWIDTH if are_lifted else 1)
            assert self._tell_proxy(f"{_TOXICS}/bandwidth_{way}", attributes={"rate": rate})
        for group in self._groups.values():
            (group / "memory.limit_in_bytes").write_text(f"{cloud.MEMORY_MIB * (_LIFTED_MEMORY if are_lifted else 1)}M")
        for disks in self._disks.values():
            for disk in disks:
                disk.lift_limit(is_lifted=are_lifted)

    def counted(self, member: str, pid: int, used: Usage) -> Usage:
        """Returns a member's usage with the bytes that its devices have counted. pid: a process on its node."""
        if member not in self._groups:
            return used
        disks = [disk.read_and_written_bytes() for disk in self._disks[member]]
        # proc_pid_net(5): eight figures of what was received, then those of what was sent; bytes are first.
        links = {name: figures for name, *figures in map(str.split, procfs.read(pid, "net/dev").splitlines())}
        return replace(
            used,
            read_bytes=sum(read for read, _ in disks) if disks else used.read_bytes,
            written_bytes=sum(written for _, written in disks) if disks else used.written_bytes,
            zone_bytes=int(links["far:"][8]),
            s3_bytes=int(links["s3:"][0]) + int(links["s3:"][8]),
        )

    def own_usage(self) -> Usage:
        """Returns the processor time of the rig's own programs."""
        pids = [pid for helper in self._helpers for pid in (helper, *procfs.descendants(helper))]
        return Usage(of_processes(pids).cpu_seconds)

    def _enter(self, member: str) -> list[str]:
        # `ip netns exec` would copy all mounts, and keep the disks busy.
        return ["nsenter", f"--net=/run/netns/{self._networks.namespace(member)}"]

    def _ip(self, member: str, *commands: str) -> None:
        for command in commands:
            run("ip", "-n", self._networks.namespace(member), *command.split())

    def _limit_memory(self, member: str) -> Path:
        """Makes a cgroup below that of this process, whose limits still hold."""
        (own,) = (line.split(":")[2] for line in procfs.read(os.getpid(), "cgroup").splitlines() if ":memory:" in line)
        group = _MEMORY / own.lstrip("/") / self._networks.namespace(member)
        group.mkdir()
        self._stack.callback(group.rmdir)
        self._stack.callback(wait_for, f"the end of {member}", lambda: not (group / "cgroup.procs").read_text())
        (group / "memory.limit_in_bytes").write_text(f"{cloud.MEMORY_MIB}M")
        (group / "memory.swappiness").write_text("0")
        return group

    def _link_zones(self, zones: Mapping[str, int]) -> int:
        """Returns the process of the delay line."""
        devices: dict[str, int] = {}
        for member, zone in zones.items():
            device = devices[self.address(member)] = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
            self._stack.callback(os.close, device)
            name = f"lb{os.getpid()}far"
            fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", name.encode(), _TUN_FLAGS))
            fcntl.ioctl(device, _TUNSETOFFLOAD, _TUN_OFFLOADS)
            run("ip", "link", "set", name, "netns", self._networks.namespace(member))
            self._ip(member, f"link set {name} name far mtu 9001 up")
            self._ip(member, *(f"route add {self.address(other)} dev far" for other in zones if zones[other] != zone))
        line = [sys.executable, delay_line.__file__, str(cloud.ZONE_ROUND_TRIP_MS / 2000)]
        line += [f"{address}={device}" for address, device in devices.items()]
        process = self._stack.enter_context(
            subprocess.Popen(line, pass_fds=[*devices.values()], start_new_session=True)
        )
        self._stack.callback(process.kill)
        return process.pid

    def _start_s3(self) -> dict[str, str]:
        """Returns the environment of its clients."""
        directory, address = self._root / "s3", self.address(_S3)
        self._stack.callback(run, s3.SCRIPT, "stop", directory)
        settings = (f"LAKEBASE_S3_PORT={_SERVER_PORT}", "LAKEBASE_S3_FRONT=none")
        said = run(*self._enter(_S3), "env", *settings, s3.SCRIPT, "start", directory)
        command = [str(TOOLS / "toxiproxy"), f"-host={address}", f"-port={_CONTROL_PORT}"]
        proxy = Process("toxiproxy", command, self._root / "toxiproxy.log", wrapper=self._enter(_S3))
        proxy.start()
        self._stack.callback(proxy.kill)
        self._helpers += [proxy.pid, int((directory / "pid").read_text())]
        ends = {"listen": f"{address}:{_PROXY_PORT}", "upstream": f"127.0.0.1:{_SERVER_PORT}"}
        wait_for("toxiproxy", lambda: self._tell_proxy("/proxies", name=_S3, **ends))
        delay = {"latency": cloud.S3_LATENCY_MS}
        assert self._tell_proxy(_TOXICS, type="latency", stream="downstream", attributes=delay)
        for way in _WAYS:
            assert self._tell_proxy(_TOXICS, type="bandwidth", stream=way, attributes={"rate": _S3_KB_PER_SECOND})
        variables = dict(line.removeprefix("export ").split("=", 1) for line in said.splitlines())
        return variables | {"AWS_ENDPOINT_URL": f"http://{ends['listen']}"}

    def _tell_proxy(self, path: str, **content: object) -> bool:
        """Creates or changes something in toxiproxy; returns False if that does not listen yet."""
        api = http.client.HTTPConnection(self.address(_S3), _CONTROL_PORT)
        with suppress(ConnectionRefusedError), closing(api):
            api.request("POST", path, json.dumps(content))
            answer = api.getresponse()
            assert answer.status in (200, 201), answer.read()
            return True
        return False

    def _link_s3(self, member: str) -> None:
        other_end = f"to{self.address(member).rpartition('.')[2]}"
        pair = f"link add s3 up type veth peer name {other_end} netns {self._networks.namespace(_S3)}"
        self._ip(member, pair, f"route add {self.address(_S3)} dev s3")
        self._ip(_S3, f"link set {other_end} up", f"route add {self.address(member)} dev {other_end}")

    def s3_request(self, key: str) -> list[str]:
        """Returns curl's command line for an object of the bucket. No word of it needs quotes in a shell."""
        known = self.s3_environment
        signature = ["--aws-sigv4", f"aws:amz:{known['AWS_REGION']}:s3", "-H", "x-amz-content-sha256:UNSIGNED-PAYLOAD"]
        user = ["--user", f"{known['AWS_ACCESS_KEY_ID']}:{known['AWS_SECRET_ACCESS_KEY']}"]
        return ["curl", "-fsS", "-H", "Expect:", *signature, *user, f"{known['AWS_ENDPOINT_URL']}/lakebase/{key}"]
