"""Trains an unchanged DDP or FSDP2 script with a training method such as DiLoCo, under torchrun.

    torchrun --nnodes=4 --nproc_per_node=8 -m chorale.launch --allreduce=diloco:period=50 \\
        train.py --your-option

The script's own collectives still use the backend that the script has chosen. To run the script on
simulated workers instead, use `python3 -m chorale.simulate`.
"""

import argparse
import functools
import math
import os
import sys
from typing import Callable, Optional, Sequence

from . import Error
from ._bindings import _sites
from ._common.errors import FAILED, WRONG_USAGE
from ._training.context import _command, _settings
from ._training.context._record import Recorder

# One of these after the script's name gets a warning. --seed and --steps are left out, because
# many scripts have such options of their own.
_OFTEN_MISPLACED_FLAGS = (
    "allreduce method wire meetings replica shared-model own-model carrier sites peers"
)
# These are attributes of the parsed options.
_SITE_OPTIONS = (
    "site",
    "peers",
    "listen",
    "primary_site",
    "site_timeout",
    "wait_timeout",
    "update_limit",
)
_NEEDED_BY_SITES = ("site", "peers", "steps")
_REFUSED_BY_SITES = ("meetings", "carrier", "offload")


def _factor(text: str) -> float:
    return math.inf if text.lower() == "inf" else _command.number(text)


def _parser() -> _command.Parser:
    parser = _command.Parser("torchrun [ITS OPTIONS] -m chorale.launch", __doc__, ["method"])
    parser.add_argument(
        "--allreduce",
        "--method",
        dest="method",
        default=os.environ.get("CHORALE_METHOD") or None,
        metavar="NAME",
        help="training method from `chorale list`, one of powersgd, demo and sparseloco, or your "
        "own as `FILE.c[:OPTIONS]` or `FILE.py[:OPTIONS]` (default: CHORALE_METHOD, or synchronous "
        "training with the algorithm `auto`)",
    )
    parser.add_argument(
        "--wire",
        metavar="FORMAT",
        help="message compression, such as bf16 (default: CHORALE_WIRE, or the method's own)",
    )
    parser.add_argument(
        "--seed",
        type=_command.seed,
        default=1,
        metavar="N",
        help="seed for the method's random partners; it does not seed the script (default 1)",
    )
    parser.add_argument(
        "--meetings",
        metavar="FILE",
        help="replay an asynchronous run from the list of exchanges that chorale.simulate stored",
    )
    parser.add_argument(
        "--connections",
        type=str.lower,
        choices=["auto", *map(str, range(1, 17))],
        metavar="N",
        help="number of chorale's TCP connections to each peer or site: 1 to 16, or `auto` to "
        "measure how many fill the link (default: CHORALE_CONNECTIONS, or `auto`)",
    )
    parser.add_shared_options()
    _add_site_options(parser)
    return parser


def _add_site_options(parser: _command.Parser) -> None:
    parser.add_argument(
        "--sites",
        type=_command.positive,
        metavar="N",
        help="run the method between N sites, each of which is a torchrun job of its own and may "
        "fail; needs --site, --peers, --steps and the variable CHORALE_JOB_TOKEN",
    )
    parser.add_argument(
        "--site", type=int, metavar="N", help="with --sites: this site's number, counted from 0"
    )
    parser.add_argument(
        "--peers",
        metavar="ADDRESSES",
        help="with --sites: the --listen addresses of some other sites, as in "
        "`10.0.0.1:29600,10.0.1.1:29600`; the list may include this site",
    )
    parser.add_argument(
        "--listen",
        metavar="HOST:PORT",
        help="with --sites: where this site's rank 0 listens; it uses this port and the next three "
        "(default: its address on the route to the peers, and port 29600)",
    )
    parser.add_argument(
        "--primary-site",
        type=int,
        metavar="N",
        help="with --sites: if the sites split into two equal parts, the part with this site "
        "continues (default 0)",
    )
    parser.add_argument(
        "--site-timeout",
        metavar="TIME",
        help="with --sites: how long a site's script may make no step before the others continue "
        "without it (default 10min)",
    )
    parser.add_argument(
        "--wait-timeout",
        metavar="TIME",
        help="with --sites: how long a site waits for missing sites, such as one that is still in "
        "a queue (default: the value of --site-timeout)",
    )
    parser.add_argument(
        "--update-limit",
        type=_factor,
        metavar="FACTOR",
        help="with --sites: discard this site's round if its update is this many times as large as "
        "those of most other sites and all its own earlier ones; `inf` keeps every round "
        "(default 30)",
    )


def _flag(name: str) -> str:
    return "--" + name.replace("_", "-")


def _seconds_of(options: argparse.Namespace, name: str) -> float:
    text = getattr(options, name)
    return _sites.seconds(_flag(name), text) if text else 0


def _sites_of(options: argparse.Namespace) -> Optional[_settings.Sites]:
    if options.sites is None:
        for name in _SITE_OPTIONS:
            if getattr(options, name) is not None:
                raise Error(f"{_flag(name)} needs the number of sites: add --sites=N")
        return None
    missing = [_flag(name) for name in _NEEDED_BY_SITES if getattr(options, name) is None]
    if missing:
        raise Error(f"--sites needs more options: add {' and '.join(missing)}")
    refused = [_flag(name) for name in _REFUSED_BY_SITES if getattr(options, name)]
    refused += ["--replica"] if options.replica != "1" else []
    if refused:
        raise Error(f"{refused[0]} does not work between sites: remove the option")
    if _settings.python_file(options.method):
        raise Error(
            f"{options.method}: a method in Python cannot run between sites: "
            "use local, diloco, gossip, diloco:inner=quorum or ad-psgd"
        )
    if options.update_limit is not None and not options.update_limit > 1:
        raise Error("--update-limit would discard ordinary rounds: use a factor above 1, or inf")
    if options.wait_timeout and _seconds_of(options, "wait_timeout") == 0:
        raise Error("--wait-timeout=0 leaves the sites no time to meet: use a time such as 30s")
    if options.site_timeout and _seconds_of(options, "site_timeout") == 0:
        sys.stderr.write("chorale.launch: warning: --site-timeout=0 selects the default, 10min\n")
    return _settings.Sites(
        count=options.sites,
        number=options.site,
        peers=options.peers,
        listen=options.listen,
        primary=options.primary_site or 0,
        patience_s=_seconds_of(options, "site_timeout"),
        wait_patience_s=_seconds_of(options, "wait_timeout"),
        update_limit=options.update_limit or 0,
    )


def _parse(argv: Optional[Sequence[str]]) -> argparse.Namespace:
    parser = _parser()
    options = parser.parse(argv)
    if options.method == "":
        parser.error("the method is empty")
    options.default_allreduce = None if options.method else "auto"
    options.method = options.method or "synchronous"
    return options


def _prepare(options: argparse.Namespace, record: Optional[Recorder]) -> Callable[[], None]:
    """Check the options and their files, and start a session. Return what runs the script."""
    _command.check_script(options, _OFTEN_MISPLACED_FLAGS)
    sites = _sites_of(options)
    if sites:
        os.environ.pop("CHORALE_METHOD", None)  # It must not apply within the site.
    if options.connections:
        os.environ["CHORALE_CONNECTIONS"] = options.connections
    _command.require("torch")
    # These modules import torch, which --help must not need.
    from ._training import _launcher
    from ._training.engines import _plugin

    method = _settings.absolute(options.method)
    settings = _settings.Settings(
        method=method,
        wire=options.wire,
        seed=options.seed,
        steps=options.steps,
        meetings=os.path.abspath(options.meetings) if options.meetings else None,
        replica=options.replica,
        shared_model=options.shared_model,
        own_model=options.own_model,
        carrier=options.carrier,
        offload=options.offload,
        default_allreduce=options.default_allreduce,
        sites=sites,
    )
    # A faulty file must fail before the script starts, so both files are read here.
    if _settings.python_file(method):
        _plugin.read(method)
    settings.stored_meetings()
    session = _launcher.start(settings, record)
    # A script may use chorale.torch after `import chorale` alone.
    from . import torch  # noqa: F401

    return functools.partial(_launcher.run, session, options.command, options.module)


def _set_up(argv: Optional[Sequence[str]], record: Optional[Recorder]) -> Callable[[], None]:
    """Raise an Error for a missing library too. No line of the script has run yet."""
    try:
        return _prepare(_parse(argv), record)
    except OSError as error:
        raise Error(str(error)) from None


def main(argv: Optional[Sequence[str]] = None, record: Optional[Recorder] = None) -> int:
    """Return 2 for wrong options, and 1 if the method refuses the script.

    The script's own exceptions pass through.
    """
    code_of_error = WRONG_USAGE
    try:
        run_script = _set_up(argv, record)
        code_of_error = FAILED
        run_script()
    except Error as error:
        sys.last_value = error  # The groups then tell the other workers the cause.
        sys.stderr.write(f"chorale.launch: {error}\n")  # One write keeps the workers' lines apart.
        sys.stderr.flush()
        return code_of_error
    except SystemExit as request:
        sys.last_value = request
        raise
    return 0


if __name__ == "__main__":
    sys.exit(main())
