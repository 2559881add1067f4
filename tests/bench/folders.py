"""Measures versions of a folder, next to `add -r` of another cluster and to restic if that is in PATH."""

import json
import os
import random
import shutil
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from statistics import median

from followers import Publisher
from servers import loopback, request, run

FILES, FILE_BYTES, FILES_PER_DIRECTORY = 50_000, 40_000, 250
CHANGED_FILES, VERSIONS, COPIES = 10, 30, 3
CUT_AT = 0.8


def write_files(folder: Path, count: int) -> None:
    """Gives some random files new content."""
    for number in sorted(random.sample(range(FILES), count)):
        path = folder / str(number // FILES_PER_DIRECTORY) / str(number)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(os.urandom(FILE_BYTES))


def measure(work: Callable[[], object]) -> tuple[float, float]:
    """Returns the seconds, and the MB of all traffic on loopback."""
    os.sync()
    counter = Path("/sys/class/net/lo/statistics/tx_bytes")
    before, start = int(counter.read_text()), time.monotonic()
    work()
    return time.monotonic() - start, (int(counter.read_text()) - before) / 1e6


def stored_bytes(cluster: Publisher) -> int:
    return sum(path.stat().st_size for path in (cluster.dir / "peer0/ipfs").rglob("*") if path.is_file())


def wait_for_copies(cluster: Publisher, cid: str) -> None:
    def is_pinned() -> bool:
        peers = request(cluster.ports[0], f"/pins/{cid}")["peer_map"].values()
        return [peer["status"] for peer in peers].count("pinned") == COPIES

    cluster.wait_until("the copies", is_pinned)


def print_cut(cluster: Publisher, command: list[str]) -> None:
    size, before = FILES * FILE_BYTES, stored_bytes(cluster)
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as upload:
        try:
            cluster.wait_until("a part of the upload", lambda: stored_bytes(cluster) - before >= CUT_AT * size)
        finally:
            upload.kill()
    print(f"after a cut at {CUT_AT:.0%}, the same command sends {json.loads(run(*command))['sent_bytes'] / size:.1%}")


def print_versions(clusters: Sequence[Publisher], programs: Path, against: str | None, rounds: int) -> None:
    """The other cluster uses the ipfs-cluster-ctl next to its program."""
    ours, other, folder = clusters[0], clusters[-1], clusters[0].dir / "data"
    os.environ |= {"XDG_CACHE_HOME": str(ours.dir / "cache"), "RESTIC_REPOSITORY": str(ours.dir / "restic"), "RESTIC_PASSWORD": "bench"}
    ours.ctl("tenant", "create", "archive", "--rmin", COPIES, "--rmax", COPIES)
    ctl = [str(programs / "ipfs-cluster-ctl"), "--host", loopback(ours.ports[0]), "--enc", "json", "--tenant", "archive"]
    save = [*ctl, "folder", "save", str(folder)]
    works: dict[str, Callable[[], object]] = {"`folder save`": lambda: wait_for_copies(ours, json.loads(run(*save, "data"))["cid"])}
    if against:
        add = [Path(against).with_name("ipfs-cluster-ctl"), "--host", loopback(other.ports[0]), "add", "-r", "-Q", folder]
        works["`add -r` of the other program"] = lambda: wait_for_copies(other, run(*add))
    if shutil.which("restic"):
        run("restic", "init")
        works["restic, one local copy"] = lambda: run("restic", "backup", folder)

    runs: dict[str, list[tuple[float, float]]] = {title: [] for title in works}
    for version in range(VERSIONS):
        write_files(folder, CHANGED_FILES if version else FILES)
        for title in list(works)[: None if version <= rounds else 1]:
            runs[title].append(measure(works[title]))
    print("| command | first version, seconds | next version, seconds | its traffic, MB |\n|---|---|---|---|")
    for title, (first, *later) in runs.items():
        seconds, traffic = map(median, zip(*later))
        print(f"| {title} | {first[0]:.1f} | {seconds:.2f} | {traffic:.1f} |")
    content = (FILES + (VERSIONS - 1) * CHANGED_FILES) * FILE_BYTES
    quota = request(ours.ports[0], "/tenants")[0]["usage"]["bytes"]
    print(f"{VERSIONS} versions beyond their distinct files: disk {stored_bytes(ours) / content - 1:.1%}, quota {quota / content - 1:.1%}", flush=True)
    write_files(folder, FILES)
    print_cut(ours, [*save, "cut"])
    write_files(folder, FILES)
    seconds, _ = measure(lambda: run(*ctl[:3], "add", "-r", "-Q", "--no-pin", folder))
    print(f"new files in one request, without a pin: {seconds:.1f} s")
