"""Measures catalogs: the first synchronization, the delay of a pin, the size of a change, and the cost of followers."""

import base64
import contextlib
import http.client
import itertools
import json
import os
import random
import re
import socket
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import mean, median, stdev
from subprocess import Popen
from typing import Protocol

from copies import Client, in_parallel
from servers import free_port, loopback, request, run
from tenants import Peers, raw_cid

CHANGES, REMAINING_PINS = 100_000, 10_000
LIGHT_FOLLOWERS, POLL_SECONDS = 1000, 30
GO_SECONDS_MAX = 300
CBOR_LINK = re.compile(b"\xd8\\*\x58\x25\x00(.{36})", re.DOTALL)


class Publisher(Peers, Protocol):
    """Running cluster that can start further processes."""

    dir: Path
    spawn: Callable[..., Popen[bytes]]

    def start_memory_node(self) -> int: ...
    def pins_per_second(self, connections: int) -> float: ...


def inline_cids(count: int) -> list[str]:
    """Returns CIDs of the usual length that contain their content."""
    return [raw_cid(b"\x00\x20" + os.urandom(32)) for _ in range(count)]


def add_listed(cluster: Publisher, count: int) -> None:
    (cluster.dir / "listed.txt").write_text("\n".join(inline_cids(count)))
    cluster.ctl("pin", "add", "--name", "listed", "--from", cluster.dir / "listed.txt")


def publish(cluster: Publisher) -> str:
    """Returns the address of a new catalog after its first publication."""
    gateways = [f"--gateway=http://127.0.0.1:{port}" for port in cluster.gateway_ports]
    address = cluster.ctl("catalog", "create", "bench", "--name-prefix", "listed", *gateways).splitlines()[-1]
    cluster.wait_until("the catalog", lambda: request(cluster.ports[0], "/catalogs")[0]["published_at"])
    return address


class Follower:
    """Process of `ipfs-cluster-service follow`."""

    def __init__(self, cluster: Publisher, program: Path, *arguments: str) -> None:
        self.dir, self.started = cluster.dir / f"follower{free_port()}", time.monotonic()
        settings = {"ROUTING_TYPE": "none", "SWARMLISTENMULTIADDRESS": loopback(), "SWARM_ADDRFILTERS": ""}
        env = os.environ | {f"CLUSTER_EMBEDDED_{name}": value for name, value in settings.items()}
        self.process = cluster.spawn(program, "--config", self.dir, "follow", "--max-size", "1TB", *arguments, env=env)

    def count(self, state: str) -> int:
        return int(json.loads((self.dir / "status.json").read_text())["pins"][state])

    def peak_memory(self) -> int:
        return 1024 * int(Path(f"/proc/{self.process.pid}/status").read_text().split("VmHWM:")[1].split()[0])


class LightFollower:
    """Client that requests the record and the new blocks of a catalog, and pins nothing."""

    def __init__(self, address: str) -> None:
        self.name = address.split("/")[-1]
        self.known: set[str] = set()

    def poll(self, port: int) -> int:
        """Returns the bytes of the new blocks."""
        client, received = Client(port), 0
        with contextlib.closing(client.connection):
            record = client.call("GET", f"/ipns/{self.name}?format=ipns-record")
            wanted = [re.findall(rb"/ipfs/(\w{59})", record)[0].decode()]
            while wanted:
                if (cid := wanted.pop()) not in self.known:
                    block = client.call("GET", f"/ipfs/{cid}?format=raw")
                    self.known.add(cid)
                    received += len(block)
                    links = CBOR_LINK.findall(block) if cid.startswith("bafy") else []
                    wanted += ["b" + base64.b32encode(link).decode().lower().rstrip("=") for link in links]
        return received


def write_history(port: int, cids: list[str], remaining: set[str]) -> None:
    client = Client(port)

    def change(cid: str) -> None:
        client.call("POST", f"/pins/{cid}?name=listed")
        if cid not in remaining:
            client.call("DELETE", f"/pins/{cid}")

    in_parallel(16, change, cids)


def go_seconds(cluster: Publisher, program: Path, cids: list[str], remaining: set[str]) -> tuple[float, int]:
    """Returns the time of `ipfs-cluster-follow`, which is next to the program, and the pins that it knows by then."""

    def settings(rest: int, listen: str) -> dict[str, str]:
        node = loopback(cluster.start_memory_node())
        values = {"LISTENMULTIADDRESS": listen, "RESTAPI_HTTPLISTENMULTIADDRESS": loopback(rest), "MDNSINTERVAL": "0s"}
        values |= {"IPFSPROXY_LISTENMULTIADDRESS": loopback(), "PINSVCAPI_HTTPLISTENMULTIADDRESS": loopback()}
        # By default, a new follower would first wait up to a minute for the head.
        values |= {"IPFSHTTP_NODEMULTIADDRESS": node, "IPFSPROXY_NODEMULTIADDRESS": node, "CRDT_REBROADCASTINTERVAL": "1s"}
        return os.environ | {f"CLUSTER_{name}": value for name, value in values.items()}

    rest, listen, home = free_port(), loopback(), cluster.dir / "go"
    env = settings(rest, listen) | {"CLUSTER_SECRET": os.urandom(32).hex()}
    for name in ("peer", "follower"):
        run(program, "--config", home / name, "init", "--consensus", "crdt", env=env)
    cluster.spawn(program, "--config", home / "peer", "--loglevel", "error", "daemon", env=env)
    peer = cluster.wait_until("the Go peer", lambda: request(rest, "/monitor/metrics/freespace") and request(rest, "/id")["id"])
    write_history(rest, cids, remaining)
    (home / "follower/peerstore").write_text(f"{listen}/p2p/{peer}\n")
    rest = free_port()
    env = settings(rest, loopback()) | {"IPFS_CLUSTER_PATH": str(home)}
    start, known = time.monotonic(), set[str]()
    cluster.spawn(program.with_name("ipfs-cluster-follow"), "follower", "run", env=env)
    cluster.wait_until("the Go follower", lambda: request(rest, "/version"))
    while known != remaining and (seconds := time.monotonic() - start) < GO_SECONDS_MAX:
        # Each list takes time from the follower.
        time.sleep(0.2 + seconds / 20)
        with contextlib.suppress(http.client.HTTPException):
            known = {json.loads(line)["cid"] for line in Client(rest).call("GET", "/allocations").splitlines()}
    return time.monotonic() - start, len(known & remaining)


def print_first_synchronization(cluster: Publisher, program: Path, against: str | None) -> None:
    cids = inline_cids((CHANGES + REMAINING_PINS) // 2)
    remaining = set(random.sample(cids, REMAINING_PINS))
    write_history(cluster.ports[0], cids, remaining)
    follower = Follower(cluster, program, publish(cluster), "--ipfs", loopback(cluster.start_memory_node()))
    for state in ("selected", "pinned"):
        cluster.wait_until("the follower", lambda: follower.count(state) == REMAINING_PINS)
        print(f"after {CHANGES:,} changes, a new follower has {state} {REMAINING_PINS:,} pins in {time.monotonic() - follower.started:.2f} s", flush=True)
    if against:
        seconds, known = go_seconds(cluster, Path(against), cids, remaining)
        print(f"ipfs-cluster-follow knows {known:,} of them after {seconds:.0f} s")


def print_delay(cluster: Publisher, program: Path) -> None:
    """Uploads a file every 5 seconds, so that the uploads meet all phases of the publisher and of five followers."""
    address, files = publish(cluster), 24
    arrivals: dict[Follower, list[float]] = {Follower(cluster, program, address): [] for _ in range(5)}
    uploads: list[float] = []

    def step() -> bool:
        if len(uploads) < files and (not uploads or time.monotonic() > uploads[-1] + 5):
            uploads.append(time.monotonic())
            Client(cluster.ports[0]).upload(os.urandom(10_000), "name=listed")
        for follower, times in arrivals.items():
            times += [time.monotonic()] * (follower.count("pinned") - len(times))
        return all(len(times) == files for times in arrivals.values())

    cluster.wait_until("the pins of the followers", step)
    delays = [arrived - uploaded for times in arrivals.values() for uploaded, arrived in zip(uploads, times)]
    print(f"from an upload to the pin of a follower: median {median(delays):.0f} s, longest {max(delays):.0f} s")


def print_large_catalog(cluster: Publisher, program: Path, pins: int) -> None:
    for start in range(1, pins, 100_000):
        add_listed(cluster, min(100_000, pins - start))
        cluster.wait_until("the pins", lambda: cluster.load(1) < 0.2)
    address, port = publish(cluster), cluster.gateway_ports[0]
    light = LightFollower(address)
    print(f"catalog of {pins - 1:,} pins: {light.poll(port):,} bytes", flush=True)
    add_listed(cluster, 1)
    print(f"one further pin: {cluster.wait_until('the change', lambda: light.poll(port)):,} bytes", flush=True)
    follower = Follower(cluster, program, address)
    cluster.wait_until("the follower", lambda: follower.count("selected") == pins)
    print(f"a new follower has selected {pins:,} pins in {time.monotonic() - follower.started:.1f} s, with {follower.peak_memory() / 1e6:.0f} MB")


def fetch_all(port: int, paths: list[str]) -> None:
    """Requests paths in turn on a new connection. `http.client` would take more processor time from the peers."""
    with socket.create_connection(("127.0.0.1", port), timeout=60) as connection:
        for path in paths:
            connection.sendall(f"GET {path} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n".encode())
            head, _, body = connection.recv(1 << 16).partition(b"\r\n\r\n")
            if not head.startswith(b"HTTP/1.1 200"):
                sys.exit(f"error: {path}: {head!r}")
            left = int(head.split(b"Content-Length: ")[1].split()[0]) - len(body)
            while left:
                left -= len(connection.recv(left)) or sys.exit(f"error: {path}: incomplete response")


def print_cost(cluster: Publisher, rounds: int) -> None:
    """Measures the pins per second in turn with and without followers. Each of their polls fetches a changed page."""
    add_listed(cluster, REMAINING_PINS)
    cluster.wait_until("the pins", lambda: cluster.load(1) < 0.2)
    light = LightFollower(publish(cluster))
    light.poll(cluster.gateway_ports[0])
    before = set(light.known)
    add_listed(cluster, 1)
    cluster.wait_until("the change", lambda: light.poll(cluster.gateway_ports[0]))
    paths = [f"/ipns/{light.name}?format=ipns-record", *(f"/ipfs/{cid}?format=raw" for cid in light.known - before)]

    def poll_until(stop: threading.Event) -> None:
        def poll() -> None:
            fetch_all(random.choice(cluster.gateway_ports), paths)

        with ThreadPoolExecutor(8) as pool:
            times = itertools.count(time.monotonic(), POLL_SECONDS / LIGHT_FOLLOWERS)
            for done in [pool.submit(poll) for _ in itertools.takewhile(lambda at: not stop.wait(at - time.monotonic()), times)]:
                done.result()

    def measure(has_followers: bool, work: Callable[[], float]) -> float:
        cluster.wait_until("the end of the work", lambda: cluster.load(0.3) < 0.2)
        stop = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            polls = pool.submit(poll_until if has_followers else threading.Event.wait, stop)
            try:
                return work()
            finally:
                stop.set()
                polls.result()

    idle, polled = (100 * measure(has_followers, lambda: cluster.load(15)) for has_followers in (False, True))
    print(f"the peers use {idle:.1f} % of a core at rest, and {polled:.1f} % with {LIGHT_FOLLOWERS:,} light followers", flush=True)
    rates: dict[bool, list[float]] = {False: [], True: []}
    for has_followers in [False, True, True, False] * rounds:
        rates[has_followers].append(measure(has_followers, lambda: cluster.pins_per_second(16)))
        print(f"{rates[has_followers][-1]:,.0f} pins per second, followers: {has_followers}", file=sys.stderr)
    costs = [100 * (1 - beside / alone) for alone, beside in zip(rates[False], rates[True])]
    print(f"pins per second: {mean(rates[False]):,.0f} alone, {mean(rates[True]):,.0f} with the followers")
    print(f"cost: {mean(costs):.1f} %, with a standard error of {stdev(costs) / len(costs) ** 0.5:.1f}")
