"""Starts commands and servers on loopback for the benchmarks."""

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

# The kernel does not give these ports to other sockets.
PORTS = iter(range(7000, 9000))
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def free_port():
    for port in PORTS:
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port
    sys.exit("error: no port is free")


def loopback(port=None, ip="127.0.0.1"):
    return f"/ip4/{ip}/tcp/{port or free_port()}"


def run(*command, env=None):
    done = subprocess.run(list(map(str, command)), env=env, capture_output=True, text=True, timeout=1800)
    if done.returncode:
        sys.exit(f"error: {' '.join(map(str, command))}\n{done.stdout}{done.stderr}")
    return done.stdout.strip()


def request(port, path, data=None):
    with HTTP.open(f"http://127.0.0.1:{port}{path}", data, timeout=60) as response:
        return json.load(response)


def run_main(main):
    """Calls `main`, and lets it stop its servers after a signal."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        main()
    except FileNotFoundError as error:
        sys.exit(f"error: {error}; build the programs with `cargo build --release`, and check the arguments")
    except KeyboardInterrupt:
        sys.exit(130)


class Servers(contextlib.ExitStack):
    """Processes with a temporary directory. Both end with the `with` block."""

    def __enter__(self):
        self.dir = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.processes = []
        return self

    def spawn(self, *command, stdout=None, stop=signal.SIGKILL, **options):
        with open(self.dir / "log", "a") as log:
            process = self.enter_context(subprocess.Popen(command, stdout=stdout or log, stderr=log, **options))
        self.callback(process.send_signal, stop)
        self.processes.append(process)
        return process

    def wait_until(self, what, condition):
        deadline = time.monotonic() + 300
        while time.monotonic() < deadline:
            if any(process.poll() is not None for process in self.processes):
                sys.exit(f"error: a process stopped\n{(self.dir / 'log').read_text()[-2000:]}")
            with contextlib.suppress(OSError):
                if result := condition():
                    return result
            time.sleep(0.02)
        sys.exit(f"error: timeout while waiting for {what}")

    def start_kubo(self, program, gateway=(), ip="127.0.0.1", bitswap=None):
        """Starts Kubo without bootstrap peers and routers. Returns the port of its RPC, and its address for other nodes."""
        port, swarm = free_port(), loopback(ip=ip)
        repo = self.dir / f"kubo{port}"
        env = os.environ | {"IPFS_PATH": str(repo), "IPFS_TELEMETRY": "off"}
        run(program, "init", "--profile", "test,autoconf-off", env=env)
        config = json.loads((repo / "config").read_text())
        config["Addresses"] |= {"API": loopback(port), "Swarm": [swarm], "Gateway": gateway}
        config["Routing"] = {"Type": "none"}
        config["Internal"] = {"Bitswap": bitswap}
        (repo / "config").write_text(json.dumps(config))
        self.spawn(program, "daemon", env=env)
        node = self.wait_until("Kubo", lambda: request(port, "/api/v0/id", b""))
        return port, f"{swarm}/p2p/{node['ID']}"
