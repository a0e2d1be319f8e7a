"""Trains an unchanged DDP or FSDP2 script by any training method, on the workers that torchrun starts.

    torchrun --nnodes=4 --nproc_per_node=8 -m chorale.launch --method=diloco:period=50 train.py --your-option

The script keeps its own backend for its own collectives. `python3 -m chorale.simulate` runs it on simulated workers.
"""

import argparse
import os
import sys
from typing import Optional, Sequence

from . import Error
from ._training import _command


def _parse(argv: Optional[Sequence[str]]) -> argparse.Namespace:
    parser = _command.Parser("torchrun [ITS OPTIONS] -m chorale.launch", __doc__, ["method"])
    add = parser.add_argument
    add(
        "--method",
        default=os.environ.get("CHORALE_METHOD") or "synchronous",
        metavar="SPEC",
        help="training method from `chorale list`, or FILE.py[:OPTIONS] (default: CHORALE_METHOD, or synchronous)",
    )
    add(
        "--wire",
        metavar="FORMAT",
        help="message compression, such as bf16 (default: CHORALE_WIRE, or the method's own)",
    )
    add(
        "--seed",
        type=_command.positive,
        default=1,
        help="seed of random partners, not of the script (default 1)",
    )
    add(
        "--meetings",
        metavar="FILE",
        help="repeat an asynchronous run that chorale.simulate has stored",
    )
    options = parser.parse(argv)
    if not options.method:
        parser.error("the method is empty")
    return options


def main(argv: Optional[Sequence[str]] = None) -> int:
    """Return 2 for wrong options, and 1 if the method refuses the script. The script's own exceptions pass through."""
    code = 2
    try:
        options = _parse(argv)
        _command.check_script(options, "method wire meetings replica shared-model carrier")
        _command.require("torch")
        from ._training import _job, _plugin, _takeover

        _job.settings = _job.Settings(
            _job.absolute(options.method),
            options.wire,
            options.seed,
            options.steps,
            options.meetings and os.path.abspath(options.meetings),
            replica=options.replica,
            shared_model=options.shared_model,
            carrier=options.carrier,
        )
        if _job.python_file(options.method):
            _plugin.read(_job.absolute(options.method))
        _job.stored_meetings()
        _takeover.install()
        code = 1
        _takeover.run(options.command, options.module)
    except Error as error:
        sys.last_value = error  # The groups then tell the other workers the cause.
        print(f"chorale.launch: {error}", file=sys.stderr, flush=True)
        return code
    except SystemExit as request:
        sys.last_value = request
        raise
    return 0


if __name__ == "__main__":
    sys.exit(main())
