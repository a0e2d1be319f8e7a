"""The fastest exact allreduce schedule and bucket size for a method, according to the simulator."""

from __future__ import annotations

from typing import Any, NamedTuple, Sequence

from .search import climb

# The sizes of --bucket, by their point on the grid. ResNet-50 has 102 MB.
BUCKETS = {-3: "64K", -2: "256K", -1: "1M", 0: "4M", 1: "16M", 2: "64M", 3: "all"}
WHOLE = "100M"
TIE = 0.01  # A network shares another one's choice, and thus its training run, if that costs at most this share of the speed.


class Choice(NamedTuple):
    schedule: str  # empty if the method has no allreduce to choose
    bucket: str

    def applied(self, spec: str) -> str:
        """Fill in the spec's field {schedule}, and append the bucket's option."""
        return f"{spec.replace('{schedule}', self.schedule)} --bucket={self.bucket}"


def candidates(study: Any, network: str, bucket: str) -> list[str]:
    """Return the catalogue's fastest schedule for one bucket, and the usual ones, which may overlap better."""
    usable = {entry["name"] for entry in study.query("list")["algorithms"] if "equal-bits" in entry["traits"]} - {"auto"}
    rows = study.query(f"sim allreduce --allreduce=all -n {study.workers} --platform={network} "
                       f"--bytes={WHOLE if bucket == 'all' else bucket}")["rows"]
    times = {row["allreduce"]: row["time_us"] for row in rows if row["allreduce"] in usable and not row["refused"]}
    return list(dict.fromkeys(["recursive-halving-doubling", "ring", min(times, key=times.__getitem__)]))


def speed(study: Any, spec: str, options: str, network: str, choice: Choice) -> float:
    return float(study.query(f"sim train --allreduce={choice.applied(spec)} {options} --platform={network}")["images_per_s"])


def fastest(study: Any, spec: str, options: str, network: str) -> Choice:
    def speeds(point: tuple[int, ...]) -> dict[Choice, float]:
        bucket = BUCKETS[point[0]]
        choices = [Choice(name, bucket) for name in (candidates(study, network, bucket) if "{schedule}" in spec else [""])]
        return {choice: speed(study, spec, options, network, choice) for choice in choices}

    # Three digits end the search where another size gains nothing.
    best = speeds(climb(lambda point: float(f"{max(speeds(point).values()):.3g}") if point[0] in BUCKETS else None, 1)[0])
    return max(best, key=best.__getitem__)


def choose(study: Any, spec: str, options: str, networks: Sequence[str]) -> dict[str, Choice]:
    """Return the choice for each network. `options` are further options of `chorale sim train`."""
    chosen: dict[str, Choice] = {}
    for network in networks:
        best = fastest(study, spec, options, network)
        least = (1 - TIE) * speed(study, spec, options, network, best)
        chosen[network] = next(choice for choice in [*chosen.values(), best]
                               if speed(study, spec, options, network, choice) >= least)
    return chosen
