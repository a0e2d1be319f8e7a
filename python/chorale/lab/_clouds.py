"""Puts emulated sites behind NAT, and joins them with WireGuard as docs/pytorch/sites.md says.

Of N sites, site K runs on host K + 1 of experiments/hosts.sh, and host N + K + 1 is its router.
Only the routers stay on the switch, which stands for the Internet. All devices, rules and keys
belong to the hosts' namespaces, so `hosts.sh down` removes them.
"""

from __future__ import annotations

import itertools
import re
import shutil
import statistics
from typing import Callable

from chorale._common.errors import SKIPPED, Failure

_PORT = 51820
_PACKAGE_OF = {"wg-quick": "wireguard-tools", "nft": "nftables", "ping": "iputils-ping"}

_ROUTER_RULES = """
table ip cloud {{
    chain inward {{
        type nat hook prerouting priority dstnat
        iifname eth0 udp dport {port} dnat to {host}
    }}
    chain outward {{
        type nat hook postrouting priority srcnat
        oifname eth0 masquerade
    }}
    chain cuts {{
        type filter hook forward priority filter
    }}
}}
"""

# Keep these two as they are in the manual.
_INTERFACE = """\
[Interface]
Address = {address}/24
ListenPort = {port}
MTU = 1380
PostUp = wg set %i private-key /etc/wireguard/key
"""
_PEER = """
[Peer]
PublicKey = {key}
Endpoint = {public_address}:{port}
AllowedIPs = {address}/32
PersistentKeepalive = 25
"""


def check_tools() -> None:
    missing = [package for tool, package in _PACKAGE_OF.items() if not shutil.which(tool)]
    if missing:
        packages = " ".join([*missing, "wireguard-go"])
        raise Failure(f"the tunnel needs more programs: apt-get install {packages}", SKIPPED)


def tunnel_address(site: int) -> str:
    return f"10.99.0.{site + 1}"


class Clouds:
    """`shell(index, *lines)` runs commands on host index + 1, and returns their output."""

    def __init__(self, sites: int, shell: Callable[..., str]) -> None:
        self._sites = range(sites)
        self._shell = shell

    def _router(self, site: int) -> int:
        return len(self._sites) + site

    def public_address(self, site: int) -> str:
        return f"10.77.0.{self._router(site) + 1}"

    def put_behind_nat(self, site: int, namespace: str) -> None:
        """`namespace` is the site's network namespace. Only hosts with higher numbers see it."""
        host = f"10.{site + 1}.0.1"
        gateway = f"10.{site + 1}.0.254"
        rules = _ROUTER_RULES.format(port=_PORT, host=host)
        self._shell(site, "ip link delete eth0")
        self._shell(
            self._router(site),
            f"ip link add lan type veth peer name eth0 netns {namespace}",
            f"ip address add {gateway}/24 dev lan",
            "ip link set lan up",
            "echo 1 >/proc/sys/net/ipv4/ip_forward",
            f"nft '{rules}'",
        )
        self._shell(
            site,
            f"ip address add {host}/24 dev eth0",
            "ip link set eth0 up",
            f"ip route add default via {gateway}",
            # torchrun connects to the host's own name.
            f"printf '127.0.0.1 localhost\\n{host} h{site + 1}\\n' >/dev/shm/hosts",
            "mount --bind /dev/shm/hosts /etc/hosts",
        )

    def _create_key(self, site: int) -> str:
        """Return the public key. The hosts share their files, so each mounts its own folders."""
        printed = self._shell(
            site,
            "mount -t tmpfs -o X-mount.mkdir,mode=700 chorale /etc/wireguard",
            "mount -t tmpfs -o X-mount.mkdir,mode=700 chorale /run/wireguard",
            "(umask 077; wg genkey | tee /etc/wireguard/key | wg pubkey)",
        )
        return printed.strip()

    def open_tunnel(self) -> None:
        peers = [
            _PEER.format(
                key=self._create_key(site),
                public_address=self.public_address(site),
                port=_PORT,
                address=tunnel_address(site),
            )
            for site in self._sites
        ]
        for site in self._sites:
            interface = _INTERFACE.format(address=tunnel_address(site), port=_PORT)
            others = "".join(peers[:site] + peers[site + 1 :])
            self._shell(
                site,
                f"echo '{interface}{others}' >/etc/wireguard/wg0.conf",
                "wg-quick up wg0",
            )

    def round_trip_ms(self) -> float:
        """Return the median of some pings through the tunnel, between all pairs of sites."""
        times: list[float] = []
        for site, other in itertools.combinations(self._sites, 2):
            printed = self._shell(site, f"ping -n -c 10 -i 0.2 -w 60 {tunnel_address(other)}")
            times += map(float, re.findall(r"time=(\S+) ms", printed))
        return statistics.median(times)

    def cut(self, site: int, other: int) -> None:
        """Let the site's router silently drop all packets to and from the other site."""
        self._shell(
            self._router(site),
            f"nft add rule ip cloud cuts ip daddr {self.public_address(other)} drop",
            f"nft add rule ip cloud cuts ip saddr {self.public_address(other)} drop",
        )

    def repair(self) -> None:
        for site in self._sites:
            self._shell(self._router(site), "nft flush chain ip cloud cuts")
