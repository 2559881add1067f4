"""Measures `ipfs files write`, next to `add` and to one Kubo node."""

import json
import os
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection
from statistics import median
from threading import Thread

FILE_BYTES, WRITES = 10_000, 96
ENTRIES = (1_000, 100_000)


def post(connection: HTTPConnection, command: str, files: dict[str, bytes]) -> bytes:
    head = '--cut\r\nContent-Disposition: form-data; name="file"; filename="{}"\r\n\r\n'
    form = b"".join(head.format(name).encode() + data + b"\r\n" for name, data in files.items()) + b"--cut--\r\n"
    headers = {"Content-Type": "multipart/form-data; boundary=cut", "Content-Length": str(len(form))}
    connection.request("POST", f"/api/v0/{command}", None if len(files) > 1 else form, headers)
    if len(files) > 1:
        # The server stops reading while nobody reads its results.
        Thread(target=connection.send, args=(form,)).start()
    response = connection.getresponse()
    body = response.read()
    if response.status != 200:
        raise SystemExit(f"error: {command}: {body.decode()}")
    return body


def rate(ports: list[int], clients: int, command: Callable[[], str]) -> float:
    """Returns the requests per second. Each one has new content."""

    def send(client: int) -> None:
        connection = HTTPConnection("127.0.0.1", ports[client % len(ports)], timeout=120)
        for _ in range(WRITES // clients):
            post(connection, command(), {"f": os.urandom(FILE_BYTES)})

    start = time.monotonic()
    with ThreadPoolExecutor(clients) as pool:
        list(pool.map(send, range(clients)))
    return WRITES / (time.monotonic() - start)


def write_into(directory: str) -> Callable[[], str]:
    return lambda: f"files/write?create=true&arg=/{directory}/{os.urandom(6).hex()}"


def print_writes(targets: dict[str, list[int]], rounds: int) -> None:
    """`targets` contains the ports of the IPFS API of each program."""
    for name, ports in targets.items():
        connection = HTTPConnection("127.0.0.1", ports[0], timeout=1200)
        for entries in ENTRIES:
            files = {f"d%2F{number:012}": str(number).encode() for number in range(entries)}
            root = json.loads(post(connection, "add?pin=false&stream-channels=true", files).splitlines()[-1])["Hash"]
            post(connection, f"files/cp?arg=/ipfs/{root}&arg=/{entries}", {})
        print(f"{name}: the directories exist", file=sys.stderr)
    rows: dict[str, tuple[int, Callable[[], str]]] = {"`add`, 1 client": (1, lambda: "add")}
    for clients in (1, 16):
        rows |= {f"`files write` among {n:,} entries, {clients} at a time": (clients, write_into(str(n))) for n in ENTRIES}
    rates: dict[tuple[str, str], list[float]] = {}
    for _ in range(rounds):
        for title, (clients, command) in rows.items():
            for name, ports in targets.items():
                rates.setdefault((title, name), []).append(rate(ports, clients, command))
    print("| requests per second |", " | ".join(targets), "|\n|---|" + "---|" * len(targets))
    for title in rows:
        print(f"| {title} |", " | ".join(f"{median(rates[title, name]):.0f}" for name in targets), "|")
