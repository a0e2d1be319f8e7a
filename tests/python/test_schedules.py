"""chorale's schedules on torch's own backend, and the slices of a DDP replica."""

import functools
import json
import re
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import torch
import torch.distributed as dist
from torch import nn
from torch.nn.parallel import DistributedDataParallel as DDP

import chorale
from chorale._bindings import _programs, _turns
from chorale._training import _session
from chorale._training.context import _host
from chorale._training.context._ranks import ranks_of
from chorale._training.context._readings import Readings
from chorale._training.context._record import ALLREDUCE
from chorale._training.context._settings import Settings, Simulation
from chorale._training.exchanging import _batches
from chorale._training.exchanging._rounding import Rounding
from tests.python.launchers import launched
from tests.python.support import Job, execute, expect, init
from tests.python.test_method import assert_close
from tests.python.test_takeover import EXAMPLES, STEPS, script

DATA = Path(__file__).resolve().parents[1] / "algos/data"


def exact_schedules():
    listed = json.loads(execute("chorale", "list", "--json"))["algorithms"]
    unsuitable = {"inexact", "needs-file"}
    return [
        each["name"]
        for each in listed
        if each["kind"] == "schedule" and unsuitable.isdisjoint(each["traits"])
    ]


def invent(folder, workers):
    """`chorale invent` writes no file for two workers, so those get a chain per chunk."""
    path = Path(folder, f"{workers}.trees")
    if workers > 2:
        options = ["--platform=aws-regions", "--bytes=1G", f"--out={path}"]
        execute("chorale", "invent", f"-n{workers}", *options)
        return f"trees:file={path}"
    lines = ["chorale-trees 1", f"size workers={workers} chunks={workers}"]
    for chunk in range(workers):
        chain = [(chunk + hop) % workers for hop in range(workers)]
        links = list(zip(chain, chain[1:]))
        lines += [f"{chunk} {sender} {receiver}" for sender, receiver in links]
        lines += [f"{chunk} {receiver} {sender}" for sender, receiver in reversed(links)]
    path.write_text("\n".join(lines) + "\n")
    return f"trees:file={path}"


def compare(rank, size, specs, wire):
    """Return the number of schedules that suit these workers."""
    init("gloo")
    settings = Settings(wire=wire, simulation=Simulation(node_workers=2))
    group = _session.start(settings).context.group()
    runner = _batches.Runner(dist.group.WORLD, tuple(range(size)), torch.device("cpu"))
    torch.manual_seed(rank)
    # The second call must cut its messages, and the last one has empty chunks.
    calls = [(torch.float32, "sum", 1003, 10**6), (torch.float32, "avg", 1003, 400)]
    calls += [] if wire else [(torch.bfloat16, "sum", 501, 10**6), (torch.float64, "avg", 3, 99)]
    suitable = set()
    for spec in specs:
        for dtype, op, count, room in calls:
            own = torch.randn(count).to(dtype)
            number = _batches.DTYPES[dtype]
            program = _programs.of_call(group, ALLREDUCE, spec, count, room, dtype=number, op=op)
            if program is None:
                with expect.assertRaises(chorale.Error):
                    _host.allreduce(group, spec, own, number, op)
                continue
            right = _host.allreduce(group, spec, own.clone(), number, op)
            runner.job(program, own, Rounding(Readings(), None))()
            expect.assertTrue(torch.equal(own, right), (spec, dtype, op))
            expect.assertLessEqual(program.mail, room)
            suitable.add(spec)
    dist.barrier()
    return len(suitable)


def counting_senders(rank, size):
    """Return the weights, and whether libchorale and batch_isend_irecv() have sent vectors."""

    def spy(owner, name):
        original = getattr(owner, name)
        return mock.patch.object(owner, name, autospec=True, side_effect=original).start()

    by_library = [spy(_host, "allreduce"), spy(_turns.Loop, "exchange")]
    batches = spy(dist, "batch_isend_irecv")
    weights = script(rank, size)
    return weights, any(each.called for each in by_library), batches.called


class Schedules(unittest.TestCase):
    def test_every_exact_schedule_has_the_librarys_bits(self):
        specs = [*exact_schedules(), "hierarchical:intra=binomial,inter=rhd"]
        with tempfile.TemporaryDirectory() as folder:
            for size in 2, 3, 5:
                files = [f"msccl:file={path}" for path in DATA.glob(f"*{size}.xml")]
                for wire in None, "bf16", "f16":
                    with self.subTest(workers=size, wire=wire):
                        all_specs = [*specs, *files, invent(folder, size)]
                        work = functools.partial(compare, specs=all_specs, wire=wire)
                        self.assertGreater(Job(size, work).results[0], 0.75 * len(all_specs))

    def test_named_schedules_run_on_the_backend_only_if_the_user_names_it(self):
        with tempfile.TemporaryDirectory() as folder:
            for name in "ring", "rhd", "hierarchical", "dbt", invent(folder, 3):
                for spec in name, f"diloco:period=3,inner=[{name}]":
                    with self.subTest(spec):
                        by_torch = launched(3, counting_senders, spec, "--carrier=torch")
                        weights = by_torch.results[0][0]
                        self.assertEqual(by_torch.results[0], (weights, False, True))
                        self.assertIn("carrier=torch\n", by_torch.output)
                        by_default = launched(3, counting_senders, spec)
                        self.assertEqual(by_default.results[0], (weights, True, False))
                        self.assertIn("carrier=chorale\n", by_default.output)

    def test_the_banner_names_the_sender(self):
        for options, carrier, senders in (
            (["synchronous"], "torch", (False, False)),
            (["ring"], "torch", (False, True)),
            (["all-pairs", "--wire=top-k"], "chorale", (True, False)),
            (["choco"], "chorale", (True, False)),
            (["gossip:period=3", "--offload"], "chorale and torch", (True, False)),
        ):
            run = launched(2, counting_senders, *options, "--carrier=torch")
            self.assertEqual(re.findall("carrier=(.*)", run.output), [carrier])
            self.assertEqual(run.results[0][1:], senders, options)
            self.assertEqual("DDP's own allreduce" in run.output, not any(senders), options)

    def test_gossip_of_a_model_that_exceeds_the_scratch_limit_has_the_librarys_bits(self):
        def work(rank, size):
            init("gloo")
            found = []
            for carrier in "torch", "chorale":
                model = nn.ParameterList([nn.Parameter(torch.arange(17e6).sin())])
                rule = torch.optim.SGD(model.parameters(), 0.5)
                optimizer = chorale.torch.Method(model, rule, "gossip", carrier=carrier)
                model[0].grad = torch.full_like(model[0], rank / 3)
                optimizer.step()
                found.append(model[0].detach().clone())
                optimizer.finish()
            return torch.equal(*found)

        self.assertEqual(Job(2, work, CHORALE_WIRE="bf16").results, [True, True])


def bytes_between_replicas(rank, size, replica):
    """Return the weights, and the bytes of the model that torch has sent to other replicas."""
    dist.init_process_group("gloo")
    torch.manual_seed(0)
    model = DDP(nn.Sequential(nn.Linear(20, 20, bias=False), nn.Linear(20, 20, bias=False)))
    optimizer = torch.optim.SGD(model.parameters(), 0.01)
    sent = []

    def counted(original):
        def call(tensor, *arguments, **named):
            group = named.get("group") or arguments[1]
            members = ranks_of(group)
            if len({member // replica for member in members}) > 1 and tensor.numel() > 1:
                sent.append(4 * tensor.numel())
            return original(tensor, *arguments, **named)

        return call

    def batch(transfers, original=dist.batch_isend_irecv):
        sent.extend(4 * each.tensor.numel() for each in transfers if each.op is dist.isend)
        return original(transfers)

    calls = {name: counted(getattr(dist, name)) for name in ("all_reduce", "broadcast")}
    with mock.patch.multiple(dist, batch_isend_irecv=batch, **calls):
        for step in range(STEPS):
            optimizer.zero_grad()
            share = 4 // replica  # Without replicas, each worker has the data of four ranks.
            inputs = torch.arange(20.0 * share * rank, 20 * share * (rank + 1)).add(step).sin()
            model(inputs.view(share, 20)).square().mean().backward()
            optimizer.step()
    return torch.cat([p.flatten() for p in model.parameters()]).tolist(), sum(sent)


class Slices(unittest.TestCase):
    def test_a_replica_of_four_sends_what_one_worker_sends(self):
        specs = (
            "diloco:period=3",
            "gossip:order=overlapped",
            "streaming-diloco:period=4,fragments=2",
        )
        alone = functools.partial(bytes_between_replicas, replica=1)
        in_fours = functools.partial(bytes_between_replicas, replica=4)
        for spec in (*specs, f"{EXAMPLES}/my_diloco.py:period=3"):
            with self.subTest(spec):
                options = spec, f"--steps={STEPS}", "--carrier=torch"
                right, one_workers_bytes = launched(2, alone, *options).results[0]
                found = launched(8, in_fours, *options, "--replica=4").results
                self.assertEqual([sent for _, sent in found], [one_workers_bytes / 4] * 8)
                assert_close([weights for weights, _ in found], [right] * 8, 1e-6)
                by_library = launched(8, in_fours, *options[:2], "--replica=4").results
                assert_close([weights for weights, _ in by_library], [right] * 8, 1e-6)
