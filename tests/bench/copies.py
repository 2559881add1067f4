"""Measures how fast peers get content: by uploads, from an IPFS node outside, and from each other."""

import concurrent.futures
import contextlib
import http.client
import json
import os
import tempfile
import threading
import time
import urllib.parse
from pathlib import Path
from statistics import median, quantiles

from hosts import DistantHosts, Loopback
from servers import Servers, request, run

MB = 1_000_000
SMALL_BYTES = 10_000
SLOW_ROUND_TRIP, SLOW_RATE = 0.1, 100 * MB / 8
# By default, Kubo sends a peer 1 MiB per round trip, which is 69 % of the slow rate.
WIDE_BITSWAP = {"MaxOutstandingBytesPerPeer": 16 << 20, "TaskWorkerCount": 32}


class Client(threading.local):
    """Keeps one connection for each thread."""

    def __init__(self, port):
        self.connection = http.client.HTTPConnection("127.0.0.1", port, timeout=300)

    def call(self, method, path, body=None, headers=None):
        self.connection.request(method, path, body, headers or {})
        response = self.connection.getresponse()
        data = response.read()
        if response.status >= 300:
            raise RuntimeError(f"{path}: status {response.status}: {data[:200]}")
        return data

    def upload(self, data, query=""):
        body = b'--x\r\nContent-Disposition: form-data; name="file"; filename="f"\r\n\r\n' + data + b"\r\n--x--\r\n"
        lines = self.call("POST", f"/add?{query}", body, {"Content-Type": "multipart/form-data; boundary=x"})
        return json.loads(lines.splitlines()[-1])["cid"]

    def wait_until_pinned(self, cluster, cids):
        for cid in cids[-1:] + cids[:: max(1, len(cids) // 20)]:
            cluster.wait_until("the copies", lambda cid=cid: self.call("GET", f"/pins/{cid}").count(b'"status":"pinned"') == 3)
        while len(cids) > 1 and self.call("GET", "/pins?filter=queued,pinning,error").strip():
            time.sleep(0.2)


class Source(Servers):
    """Kubo node outside the clusters."""

    def start(self, kubo, hosts=None, bitswap=None):
        self.kubo, self.hosts = kubo, hosts or Loopback()
        self.hosts.enter(3)
        self.port, self.address = self.start_kubo(kubo, ip=self.hosts.ip(3), bitswap=bitswap)
        self.hosts.enter(0)
        return self

    def add(self, files, size):
        """Returns the CIDs of new files, and then that of their directory."""
        with tempfile.TemporaryDirectory() as folder:
            for number in range(files):
                Path(folder, str(number)).write_bytes(os.urandom(size))
            self.hosts.enter(3)
            cids = run(self.kubo, "--api", f"/ip4/127.0.0.1/tcp/{self.port}", "add", "-rq", "--pin=false", folder).split()
            self.hosts.enter(0)
        return cids

    def sent_bytes(self):
        self.hosts.enter(3)
        sent = request(self.port, "/api/v0/bitswap/stat", b"")["DataSent"]
        self.hosts.enter(0)
        return sent


def in_parallel(connections, function, items):
    with concurrent.futures.ThreadPoolExecutor(connections) as pool:
        return list(pool.map(function, items))


def timed(cluster, work):
    """Returns the seconds and the processor seconds until three peers have the CIDs that `work` returns."""
    client = Client(cluster.ports[0])
    os.sync()
    start, used = time.monotonic(), cluster.processor_seconds()
    client.wait_until_pinned(cluster, work(client))
    return time.monotonic() - start, cluster.processor_seconds() - used


def uploads(count, connections):
    def measure(cluster):
        files = [os.urandom(SMALL_BYTES) for _ in range(count)]
        return timed(cluster, lambda client: in_parallel(connections, client.upload, files))

    return measure


def fetches(source, files, size, as_directory=False):
    """Also returns how many times the source has sent the content."""

    def measure(cluster):
        cids = source.add(files, size)
        cids, sent = cids[-1:] if as_directory else cids[:-1], source.sent_bytes()
        query = urllib.parse.urlencode({"origins": source.address})
        times = timed(cluster, lambda client: in_parallel(16, lambda cid: client.call("POST", f"/pins/{cid}?{query}") and cid, cids))
        return *times, (source.sent_bytes() - sent) / (files * size)

    return measure


def further_copies(size):
    def measure(cluster):
        cid = Client(cluster.ports[0]).upload(os.urandom(size), "replication-min=1&replication-max=1")
        cluster.wait_until("the first copy", lambda: "pinned" in str(request(cluster.ports[0], f"/pins/{cid}")["peer_map"]))
        return timed(cluster, lambda client: client.call("POST", f"/pins/{cid}?replication-min=3&replication-max=3") and [cid])

    return measure


def print_header(clusters):
    titles = ["work", "seconds (processor)", "sent by the source"]
    titles += ["other program", "sent by the source", "times as fast"] if len(clusters) > 1 else []
    print("|", " | ".join(titles), "|\n" + "|---" * len(titles) + "|")


def print_row(title, clusters, measure, rounds):
    """Returns the seconds of the first cluster."""
    values = {cluster: [] for cluster in clusters}
    for number in range(rounds):
        for cluster in clusters[:: -1 if number % 2 else 1]:
            cluster.wait_until("the end of the work", lambda: all(c.load(0.3) < 0.2 for c in clusters))
            values[cluster].append(measure(cluster))
    medians = [list(map(median, zip(*series))) for series in values.values()]
    cells = [title]
    for seconds, used, *sent in medians:
        cells += [f"{seconds:.1f} ({used:.1f})", f"{sent[0]:.2f}" if sent else ""]
    cells += [f"{other[0] / medians[0][0]:.1f}" for other in medians[1:]]
    print("|", " | ".join(cells), "|", flush=True)
    return medians[0][0]


def print_content(clusters, kubo, rounds):
    print_header(clusters)
    with Source() as source:
        source.start(kubo)
        for title, measure in {
            "pin a file of 300 MB": fetches(source, 1, 300 * MB),
            "pin a directory of 5,000 files of 10 kB": fetches(source, 5000, SMALL_BYTES, as_directory=True),
            "1,500 pins of 10 kB": fetches(source, 1500, SMALL_BYTES),
            "copy 400 MB from one peer to the other two": further_copies(400 * MB),
            "300 uploads of 10 kB, one connection": uploads(300, 1),
            "1,500 uploads of 10 kB, 16 connections": uploads(1500, 16),
        }.items():
            print_row(title, clusters, measure, rounds)
    print(f"\npeak memory of a peer: {clusters[0].peak_memory() / MB:.0f} MB")


def print_distance(running, kubo, rounds):
    """`running` starts the clusters on some hosts."""
    hosts, size = DistantHosts(4, SLOW_ROUND_TRIP, SLOW_RATE), 300 * MB
    with running(hosts) as clusters:
        print_header(clusters)
        used = []
        for title, bitswap in (("pin a file of 300 MB, links of 100 ms and 100 Mbit/s", None), ("the same, source with a wide window", WIDE_BITSWAP)):
            with Source() as source:
                seconds = print_row(title, clusters, fetches(source.start(kubo, hosts, bitswap), 1, size), rounds)
            used.append(f"{100 * size / SLOW_RATE / seconds:.0f} %")
    print("\nused part of the rate:", " and ".join(used))


def print_memory(cluster, kubo):
    print_header([cluster])
    with Source() as source:
        print_row("pin a directory of 3 GB", [cluster], fetches(source.start(kubo), 10, 300 * MB, as_directory=True), 1)
    print(f"\npeak memory of a peer: {cluster.peak_memory() / MB:.0f} MB")


def latencies(cluster, is_over):
    """Returns the 99th percentiles of uploads and of gateway requests in milliseconds, at 20 of each per second."""
    rest, gateway = Client(cluster.ports[0]), Client(cluster.gateway_ports[0])
    times = ([], [])
    while not is_over() or len(times[0]) < 2:
        start = time.monotonic()
        cid = rest.upload(os.urandom(SMALL_BYTES), "replication-min=2&replication-max=3")
        uploaded = time.monotonic()
        gateway.call("GET", f"/ipfs/{cid}")
        times[0].append(uploaded - start)
        times[1].append(time.monotonic() - uploaded)
        time.sleep(max(0, start + 0.05 - time.monotonic()))
    return [1000 * quantiles(series, n=100, method="inclusive")[-1] for series in times]


def print_healing(cluster, has_clients):
    """Kills the last of four peers, and measures the time from the start of the repair until all pins have three copies."""
    port, client = cluster.ports[0], Client(cluster.ports[0])
    for _ in range(20):
        client.upload(os.urandom(100 * MB), "replication-min=3&replication-max=3")

    def is_complete():
        overview = request(port, "/overview")
        classes, peers = overview["pins"] or {}, [peer for peer in overview["peers"] if "down" not in peer["state"]]
        return all(peer["queued"] == 0 for peer in peers) and sum(peer["pins"] for peer in peers) >= 3 * classes.get("total", MB)

    cluster.wait_until("the copies", lambda: is_complete() and cluster.load(1) < 0.2)
    end = time.monotonic() + 20
    at_rest = has_clients and latencies(cluster, lambda: time.monotonic() > end)
    cluster.ctl("repair", "pause", "--for", "1h")
    cluster.kill_last_peer()

    def is_down():
        with contextlib.suppress(OSError):
            return any(peer["state"] == "down" for peer in request(port, "/repair")["peers"])

    cluster.wait_until("the loss", is_down)
    with concurrent.futures.ThreadPoolExecutor() as pool:
        cluster.ctl("repair", "resume")
        start, used, healed = time.monotonic(), cluster.processor_seconds(), threading.Event()
        meanwhile = has_clients and pool.submit(latencies, cluster, healed.is_set)
        try:
            cluster.wait_until("the repair", lambda: time.sleep(0.2) or is_complete())
        finally:
            healed.set()
        title = "heal after the loss of one of four peers" + (", with clients" if has_clients else "")
        print(f"| {title} | {time.monotonic() - start:.1f} ({cluster.processor_seconds() - used:.1f}) | {cluster.peak_memory() / MB:.0f} |", flush=True)
        for name, before, during in zip(("uploads", "gateway"), at_rest, meanwhile.result()) if has_clients else ():
            print(f"99th percentile of {name}: {before:.1f} ms at rest, {during:.1f} ms during the repair")
