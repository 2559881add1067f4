"""Hosts in network namespaces of their own, with slow links between them.

This process forwards their packets, so the kernel needs no netem.
"""

import contextlib
import ctypes
import fcntl
import heapq
import os
import select
import struct
import threading
import time
from collections.abc import Iterator

from servers import run

CLONE_NEWNET = 0x40000000
TUNSETIFF, IFF_TUN_WITHOUT_INFO = 0x400454CA, 0x1001
# With smaller packets, Python would take the processor from the peers.
MTU = 9000
# Seconds for which a packet may wait for its link.
QUEUE_SECONDS = 0.2
LIBC = ctypes.CDLL(None, use_errno=True)


def check(result: int) -> None:
    if result:
        raise OSError(ctypes.get_errno(), "cannot use network namespaces; run the script with `unshare -r`")


class Loopback:
    """All hosts are this machine."""

    def ip(self, _number: int) -> str:
        return "127.0.0.1"

    def enter(self, _number: int) -> None:
        pass


class DistantHosts(Loopback):
    """Each host sends and receives at most `rate` bytes per second. The calling thread stays on one of the hosts."""

    def __init__(self, count: int, round_trip: float, rate: float) -> None:
        self.delay, self.rate = round_trip / 2, rate
        self.namespaces: list[int] = []
        self.devices: list[int] = []
        for number in range(count):
            check(LIBC.unshare(CLONE_NEWNET))
            self.namespaces.append(os.open("/proc/thread-self/ns/net", os.O_RDONLY))
            self.devices.append(os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK))
            fcntl.ioctl(self.devices[-1], TUNSETIFF, struct.pack("16sH", b"wan", IFF_TUN_WITHOUT_INFO))
            run("ip", "link", "set", "lo", "up")
            run("ip", "link", "set", "wan", "mtu", MTU, "up")
            run("ip", "address", "add", f"{self.ip(number)}/24", "dev", "wan")
        threading.Thread(target=self.forward, daemon=True).start()

    def ip(self, number: int) -> str:
        return f"10.9.0.{number + 1}"

    def enter(self, number: int) -> None:
        check(LIBC.setns(self.namespaces[number], CLONE_NEWNET))

    def packets(self, timeout: float | None) -> Iterator[tuple[int, int, bytes]]:
        """Yields sender, receiver and bytes of the waiting IPv4 packets."""
        for device in select.select(self.devices, [], [], timeout)[0]:
            with contextlib.suppress(BlockingIOError):
                while packet := os.read(device, MTU):
                    if packet[0] >> 4 == 4 and 0 < packet[19] <= len(self.devices):
                        yield self.devices.index(device), packet[19] - 1, packet

    def forward(self) -> None:
        up, down = [0.0] * len(self.devices), [0.0] * len(self.devices)
        travelling: list[tuple[float, int, bytes]] = []
        while True:
            for sender, receiver, packet in self.packets(max(0, travelling[0][0] - time.monotonic()) if travelling else None):
                now, seconds = time.monotonic(), len(packet) / self.rate
                if max(up[sender], down[receiver]) < now + QUEUE_SECONDS:
                    up[sender], down[receiver] = max(now, up[sender]) + seconds, max(now, down[receiver]) + seconds
                    heapq.heappush(travelling, (max(up[sender], down[receiver]) + self.delay, receiver, packet))
            while travelling and travelling[0][0] <= time.monotonic():
                _, receiver, packet = heapq.heappop(travelling)
                os.write(self.devices[receiver], packet)
