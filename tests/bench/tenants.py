"""Measures the lists of tenants, and the time of one tenant's pins beside the unavailable CIDs of another."""

import base64
import json
import os
import time
from collections.abc import Callable
from statistics import median
from typing import Protocol

from copies import Client, in_parallel

PINS_PER_TENANT = 1000
PAGES = ("/pins?limit=100&details=true", "/allocations?limit=100", "/allocations")


class Peers(Protocol):
    """Running cluster."""

    ports: list[int]
    gateway_ports: list[int]
    pinning_ports: list[int]

    def ctl(self, *arguments: object) -> str: ...
    def load(self, seconds: float) -> float: ...
    def peak_memory(self) -> int: ...
    def wait_until(self, what: str, condition: Callable[[], object]) -> object: ...


def raw_cid(multihash: bytes) -> str:
    return "b" + base64.b32encode(b"\x01\x55" + multihash).decode().lower().rstrip("=")


def acting_as(tenant: str) -> dict[str, str]:
    return {"X-Cluster-Tenant": tenant}


def send_lines(client: Client, tenant: str, lines: list[dict[str, object]]) -> None:
    body = "".join(json.dumps(line) + "\n" for line in lines)
    if failed := json.loads(client.call("POST", "/pins", body, acting_as(tenant)))["failed"]:
        raise RuntimeError(failed[0])


def print_pages(cluster: Peers, tenants: int) -> None:
    """Gives each tenant its pins, whose CIDs contain their content, and reads pages of 50 tenants."""
    rest, pinning = Client(cluster.ports[0]), Client(cluster.pinning_ports[0])
    names = [f"tenant{number}" for number in range(tenants)]

    def fill(name: str) -> None:
        rest.call("POST", f"/tenants/{name}", "{}")
        send_lines(rest, name, [{"cid": raw_cid(b"\x00\x10" + os.urandom(16)), "name": f"file {n}"} for n in range(PINS_PER_TENANT)])

    def pending() -> int:
        return sum(tenant["usage"]["pending"] for tenant in json.loads(rest.call("GET", "/tenants")))

    def measure(client: Client, path: str, name: str) -> float:
        start = time.monotonic()
        client.call("GET", path, None, acting_as(name))
        return 1000 * (time.monotonic() - start)

    start = time.monotonic()
    in_parallel(2, fill, names)
    print(f"{tenants:,} tenants with {PINS_PER_TENANT:,} pins after {time.monotonic() - start:.0f} s; the peer still works on {pending():,} of them")
    print("| request | median, ms | slowest, ms |\n|---|---|---|")
    for client, path in [*((rest, path) for path in PAGES), (pinning, "/pins?limit=100")]:
        times = [measure(client, path, name) for name in names[:: max(1, tenants // 50)]]
        print(f"| `{path}`{' of the Pinning Service API' if client is pinning else ''} | {median(times):.1f} | {max(times):.1f} |", flush=True)
    print(f"peak memory: {cluster.peak_memory() / 1e6:.0f} MB")


def print_fairness(cluster: Peers, source: Peers, rounds: int) -> None:
    """Bob pins files of a gateway, in turn alone and while Alice has all the unavailable CIDs that she may."""
    client, uploader = Client(cluster.ports[0]), Client(source.ports[0])
    origin = f"/ip4/127.0.0.1/tcp/{source.gateway_ports[0]}/http"
    for name in ("alice", "bob"):
        cluster.ctl("tenant", "create", name)

    def seconds(files: int, size: int) -> float:
        cids = [uploader.upload(os.urandom(size)) for _ in range(files)]
        start = time.monotonic()
        send_lines(client, "bob", [{"cid": cid, "origins": [origin]} for cid in cids])
        for cid in cids:
            while client.call("GET", f"/pins/{cid}", None, acting_as("bob")).count(b'"status":"pinned"') < len(cluster.ports):
                time.sleep(0.005)
        return time.monotonic() - start

    works = {"one file of 10 kB": (1, 10_000), "500 files of 10 kB": (500, 10_000), "one file of 100 MB": (1, 100_000_000)}
    times: dict[tuple[str, bool], list[float]] = {}
    for number in range(2 * rounds):
        has_rival = number % 4 in (1, 2)
        dead = [raw_cid(b"\x12\x20" + os.urandom(32)) for _ in range(1000 * has_rival)]
        if dead:
            send_lines(client, "alice", [{"cid": cid} for cid in dead])
        for title, (files, size) in works.items():
            cluster.wait_until("the end of the work", lambda: cluster.load(0.5) < 0.3)
            times.setdefault((title, has_rival), []).extend(seconds(files, size) for _ in range(10 if files * size < 100_000 else 1))
        if dead:
            send_lines(client, "alice", [{"cid": cid, "unpin": True} for cid in dead])
    print("| time to `pinned` | alone, seconds | beside 1,000 unavailable CIDs | ratio |\n|---|---|---|---|")
    for title in works:
        alone, beside = median(times[title, False]), median(times[title, True])
        print(f"| {title} | {alone:.3f} | {beside:.3f} | {beside / alone:.2f} |")
