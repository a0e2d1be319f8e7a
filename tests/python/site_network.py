"""Network namespaces for sites, joined by a router that can drop or reject their packets.

The namespaces have no names, so they vanish with the last process or file that refers to them.
"""

import contextlib
import ctypes
import os
import shutil
import subprocess
import unittest

_CLONE_NEWNET = 0x40000000
_OWN_SPACE = "/proc/thread-self/ns/net"
_LOCAL_TABLE = 100  # In it every address is the router's own, so the router resets connections.
_libc = ctypes.CDLL(None, use_errno=True)
_IP = shutil.which("ip", path=f"{os.environ['PATH']}:/usr/sbin:/sbin")


def _enter(space):
    assert _libc.setns(space, _CLONE_NEWNET) == 0, os.strerror(ctypes.get_errno())


@contextlib.contextmanager
def _returning():
    home = os.open(_OWN_SPACE, os.O_RDONLY)
    try:
        yield
    finally:
        _enter(home)
        os.close(home)


def _new_space():
    home = os.open(_OWN_SPACE, os.O_RDONLY)
    try:
        if not _IP or _libc.unshare(_CLONE_NEWNET) != 0:
            raise unittest.SkipTest("network namespaces need root and iproute2")
        space = os.open(_OWN_SPACE, os.O_RDONLY)
        _enter(home)
    finally:
        os.close(home)
    return space


def _ip(space, *lines):
    with _returning():
        _enter(space)
        subprocess.run([_IP, "-batch", "-"], input="\n".join(lines), text=True, check=True)


class Network:
    def __init__(self, sites):
        self._router = _new_space()
        self._spaces = [_new_space() for _ in range(sites)]
        self._rules = []
        _ip(self._router, "link set lo up", f"route add local default dev lo table {_LOCAL_TABLE}")
        with _returning():
            _enter(self._router)
            with open("/proc/sys/net/ipv4/ip_forward", "w") as setting:
                setting.write("1")
        for site in range(sites):
            self._connect(site)

    def _connect(self, site):
        gateway = f"10.78.{site}.1"
        with subprocess.Popen(
            ["cat"], stdin=subprocess.PIPE, preexec_fn=lambda: self.enter(site)
        ) as tenant:  # An older `ip` can name a namespace only by a process in it.
            _ip(
                self._router,
                f"link add site{site} type veth peer name eth0 netns {tenant.pid}",
                f"address add {gateway}/24 dev site{site}",
                f"link set site{site} up",
            )
        _ip(
            self._spaces[site],
            "link set lo up",
            f"address add {self.host(site)}/24 dev eth0",
            "link set eth0 up",
            f"route add default via {gateway}",
        )

    @staticmethod
    def host(site):
        return f"10.78.{site}.2"

    def enter(self, site):
        _enter(self._spaces[site])

    def split(self, part, how, others=None):
        """Cut `part` off from the `others`, or from all. `how` is "drop" or "reject"."""
        action = {"drop": "blackhole", "reject": f"lookup {_LOCAL_TABLE}"}[how]
        for inside in part:
            for outside in others or set(range(len(self._spaces))) - set(part):
                for source, target in (inside, outside), (outside, inside):
                    self._rules.append(f"iif site{source} to {self.host(target)} {action}")
        _ip(self._router, *(f"rule add {rule}" for rule in self._rules))

    def heal(self):
        _ip(self._router, *(f"rule delete {rule}" for rule in self._rules))
        self._rules = []

    def close(self):
        for space in [self._router, *self._spaces]:
            os.close(space)
