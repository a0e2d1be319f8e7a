"""The list of chorale's patches of torch, and the lines for names that a torch lacks."""

import contextlib
import importlib
import io
import sys
import time
import unittest
from unittest import mock

from torch.nn.parallel import DistributedDataParallel as DDP

from chorale import _patches
from chorale._training.context import _board
from chorale._training.patches import _dcp
from tests.python.launchers import launched, simulated
from tests.python.support import Job
from tests.python.test_takeover import loop, needs_fsdp2, sharded


def members_of_torch():
    """Return the functions and properties of torch's loaded modules and their classes."""
    found = {}
    for name, module in list(sys.modules.items()):
        if name.partition(".")[0] != "torch" or type(module) is not type(sys):
            continue
        classes = [each for each in vars(module).values() if issubclass(type(each), type)]
        for owner in [module, *classes]:
            for key, value in list(vars(owner).items()):
                found[owner, key] = value
    return found


def is_chorales(value):
    function = value.fget if type(value) is property else value
    code = function.__code__ if type(function) is type(is_chorales) else None
    return code is not None and "/python/chorale/" in code.co_filename


def is_listed(owner, key):
    """The list names a base class, and not each optimizer or an older torch's class for CUDA."""
    classes = getattr(owner, "__mro__", [owner])
    names = {each.__name__.rpartition(".")[2] for each in classes}
    return any(
        _patches.short_name(patch.owner) in names and not {key, "*"}.isdisjoint(patch.names)
        for patch in _patches.PATCHES
    )


class Patches(unittest.TestCase):
    def test_the_list_has_every_function_that_a_run_has_replaced(self):
        def work(rank, size):
            loop(rank, size)
            patched = [place for place, value in members_of_torch().items() if is_chorales(value)]
            return len(patched), [str(place) for place in patched if not is_listed(*place)]

        for run in launched, simulated:
            patched, unlisted = run(2, work, "diloco", "--shared-model").results[0]
            self.assertGreater(patched, 20)
            self.assertEqual(unlisted, [])

    def test_a_missing_private_name_gets_one_line(self):
        """Rank 1 stops later than rank 0, which hosts torch's store."""

        def work(rank, size):
            del DDP._get_ddp_logging_data
            _board._ERROR_WAIT_S = 60
            try:
                return loop(rank, size)
            finally:
                time.sleep(0.5 * rank)

        lines = set(launched(2, work, "gossip", code=1).output.splitlines())
        self.assertEqual(len(lines), 1, lines)
        self.assertRegex(lines.pop(), "torch .* lacks .*_get_ddp_logging_data.*: use torch")

    @unittest.skipUnless(_patches.torch_version() >= _patches.NEWEST_TESTED, "this torch is older")
    def test_the_newest_torch_has_every_name_and_a_lost_one_is_reported(self):
        for patch in _patches.PATCHES:
            for name in set(patch.names) - {"*", "require_backward_grad_sync"}:
                label = f"{_patches.short_name(patch.owner)}.{name}"
                is_added = "add " in patch.purpose or name == "gradient_divide_factor"
                is_gone = "older torch" in patch.purpose
                self.assertTrue(is_added or is_gone or _patches.is_present(label), label)

        def work(*_):
            del importlib.import_module("torch.distributed.checkpoint.utils")._DistWrapper
            with contextlib.redirect_stderr(io.StringIO()) as errors:
                _dcp.install()
            return errors.getvalue().splitlines()

        (line,) = Job(1, work).results[0]
        self.assertRegex(line, "cannot store one replica: torch .* lacks _DistWrapper")

    @needs_fsdp2
    def test_only_scripts_with_fsdp2_are_refused_if_it_changes(self):
        is_present = _patches.is_present
        with mock.patch.object(
            _patches, "is_present", lambda label: "FSDP" not in label and is_present(label)
        ):
            self.assertEqual(len(launched(2, loop, "gossip").results), 2)
            self.assertIn("lacks FSDPParamGroup", launched(3, sharded, "gossip", code=1).output)
