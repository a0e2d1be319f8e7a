"""Unchanged DDP and FSDP2 scripts under both launchers, and methods in Python."""

import array
import contextlib
import copy
import functools
import importlib.util
import itertools
import os
import re
import sys
import tempfile
import threading
import unittest
from pathlib import Path
from unittest import mock

import torch
import torch.distributed as dist
from torch import nn
from torch.distributed.algorithms.ddp_comm_hooks.default_hooks import (
    allreduce_hook,
    fp16_compress_hook,
)
from torch.nn.parallel import DistributedDataParallel as DDP

import chorale
from chorale._simulate._recorder import Record
from chorale._training.engines import _plugin
from tests.python import oracle
from tests.python.launchers import launched, simulated
from tests.python.support import Job, execute
from tests.python.test_launchers import by_torchrun
from tests.python.test_method import (
    ADAMW,
    SGD,
    assert_close,
    batch,
    needs_cpu_scaler,
    network,
    scalar,
    values,
)

EXAMPLES = Path(__file__).resolve().parents[2] / "examples/pytorch"
STEPS = 8
needs_fsdp2 = unittest.skipUnless(
    importlib.util.find_spec("torch.distributed.tensor"), "this torch has no FSDP2"
)


def loss_of(model, step, *ranks):
    x = batch(step, *ranks)
    return (model(x) - x[:, :1] - 1).square().mean()


def script(
    rank,
    size,
    rule=ADAMW,
    first=0,
    last=STEPS,
    folder=None,
    saver=None,
    scales=False,
    norm=False,
    **ddp,
):
    """A DDP loop with accumulation and clipping.

    It loads its checkpoint before DDP, or after it if `first` is odd.
    """

    def load():
        weights, state = torch.load(f"{folder}/{rank if saver is None else saver}")
        inner.load_state_dict(weights)
        optimizer.load_state_dict(state)

    dist.init_process_group("gloo")
    inner = network(*[nn.BatchNorm1d(7)] * norm, seed=5 + rank)
    optimizer, scaler = rule(inner.parameters()), torch.amp.GradScaler("cpu") if scales else None
    if first and first % 2 == 0:
        load()
    model = DDP(inner, bucket_cap_mb=1e-5, **ddp)
    if first % 2:
        load()
    for step in range(first, last):
        optimizer.zero_grad()
        for part in step, step + 20:
            with (
                model.no_sync()
                if part == step and not ddp.get("static_graph")
                else contextlib.nullcontext()
            ):
                loss = loss_of(model, part, rank) * (
                    1e36 if scales and (rank, step) == (1, 4) else 1
                )
                (scaler.scale(loss) if scaler else loss).backward()
        if scaler:
            scaler.unscale_(optimizer)
        nn.utils.clip_grad_norm_(model.parameters(), 0.5)
        scaler.step(optimizer) if scaler else optimizer.step()
        if scaler:
            scaler.update()
        assert inner[0].weight.grad is not None
    if folder and not first:
        torch.save([inner.state_dict(), optimizer.state_dict()], f"{folder}/{rank}")
    dist.barrier()
    dist.destroy_process_group()
    return values(inner) + [
        value for buffer in inner.buffers() for value in buffer.flatten().tolist()
    ]


def expected(name, rule=ADAMW, skipped=()):
    def loss(rank, step):
        return (
            None
            if (rank, step) in skipped
            else lambda model: loss_of(model, step, rank) + loss_of(model, step + 20, rank)
        )

    return oracle.train(
        name,
        network(),
        rule,
        [[loss(rank, step) for step in range(STEPS)] for rank in range(3)],
        0.5,
    )


def loop(
    rank,
    size,
    before=lambda model, optimizer: None,
    after=lambda model: None,
    build=scalar,
    steps=4,
):
    dist.init_process_group("gloo")
    model = DDP(build(), bucket_cap_mb=1e-3)
    optimizer = torch.optim.SGD(model.parameters(), 1)
    with before(model, optimizer) or contextlib.nullcontext():
        for _ in range(steps):
            optimizer.zero_grad()
            model(torch.full_like(next(model.parameters())[0], 1.0 + rank)).mean().backward()
            optimizer.step()
            after(model)
    return values(model)[0]


class Equalities(unittest.TestCase):
    def test_synchronous_has_the_bits_of_gloo(self):
        for options in (
            dict(norm=True),
            dict(find_unused_parameters=True, scales=hasattr(torch.amp, "GradScaler")),
        ):
            work = functools.partial(script, **options)
            right = Job(2, work).results
            self.assertEqual(
                (launched(2, work).results, simulated(2, work, "rhd").results), (right, right)
            )

    def test_methods_agree_with_an_independent_implementation(self):
        ddp_options = [{}, dict(static_graph=True), dict(find_unused_parameters=True)]
        self.assertEqual(len(ddp_options), len(oracle.SPECS))
        for (name, spec), options in zip(oracle.SPECS.items(), ddp_options):
            with self.subTest(name):
                work = functools.partial(script, **options)
                found = launched(3, work, spec).results
                assert_close(found, expected(name), 1e-5)
                self.assertEqual(simulated(3, work, spec).results, found)

    @needs_cpu_scaler
    def test_a_worker_that_overflows_still_exchanges(self):
        for name, fused in ("gossip", False), ("diloco", True):
            work = functools.partial(
                script, scales=True, rule=functools.partial(ADAMW, fused=fused)
            )
            assert_close(
                launched(3, work, oracle.SPECS[name]).results,
                expected(name, skipped=[(1, 4)]),
                1e-5,
            )

    def test_real_workers_repeat_stored_meetings(self):
        run = simulated(3, script, "ad-psgd", "--inject=vary=0.3,die=1@0.02s,join=1@0.05s")
        with tempfile.NamedTemporaryFile("w") as stored:
            print(run.meetings, end="", file=stored, flush=True)
            self.assertEqual(
                launched(3, script, "ad-psgd", f"--meetings={stored.name}").results, run.results
            )
        self.assertIn("--meetings=FILE", launched(3, script, "ad-psgd", code=1).output)

    def test_the_last_step_leaves_the_average_if_its_number_is_known(self):
        run = launched(3, loop, "local:period=100")
        self.assertEqual(run.results, [-4, -8, -12])
        self.assertEqual(launched(3, loop, "local:period=100", "--steps=4").results, [-8] * 3)

    def test_slower_optimizers_end_with_the_fastest(self):
        def work(rank, size, rounds, first):
            """The actor steps in these `rounds` of 12, before the critic or after it."""
            dist.init_process_group("gloo")
            critic, actor = DDP(scalar()), DDP(scalar())
            optimizers = {
                model: torch.optim.SGD(model.parameters(), 1) for model in (critic, actor)
            }
            for step in range(12):
                order = (actor, critic) if first else (critic, actor)
                for model in order if step in rounds else (critic,):
                    optimizers[model].zero_grad()
                    model(torch.tensor([1.0 + rank])).backward()
                    optimizers[model].step()
            return critic.module.weight.item(), actor.module.weight.item()

        regular = range(1, 12, 2), range(0, 12, 2), range(2, 12, 3), range(12)
        for rounds, first in itertools.product(regular, (False, True)):
            with self.subTest(rounds=rounds, first=first):
                body = functools.partial(work, rounds=rounds, first=first)
                run = launched(2, body, "local:period=5", "--steps=12")
                self.assertEqual(run.results, [(-1.5 * 12, -1.5 * len(rounds))] * 2)
                self.assertNotIn("warning", run.output)
        irregular = functools.partial(work, rounds=(0, 1, 11), first=False)
        self.assertIn("starts anew", launched(2, irregular, "local", "--steps=12").output)

    def test_a_method_outlives_optimizers_and_takes_in_unfrozen_layers(self):
        def work(rank, size, change):
            dist.init_process_group("gloo")
            inner = network()
            inner[0].requires_grad_(change != "unfreeze")
            model = DDP(inner)
            optimizer = SGD((inner[2] if change == "add" else inner).parameters(), momentum=0)
            for step in range(STEPS):
                if step in (2, 4) and change == "replace":
                    optimizer = SGD(inner.parameters(), momentum=0)
                elif step == 3 and change == "unfreeze":
                    del model
                    model = DDP(inner.requires_grad_())
                elif step == 3 and change == "add":
                    optimizer.add_param_group({"params": inner[0].parameters()})
                inner.zero_grad()
                loss_of(model, step, rank).backward()
                optimizer.step()
            return values(inner)

        for change in (
            "unfreeze",
            "add",
        ):  # With this optimizer, a mean of the models in each step is DDP.
            script = functools.partial(work, change=change)
            run = simulated(3, script, "local:period=1")
            assert_close(run.results, Job(3, script).results, 1e-5)
            self.assertRegex(run.output, r"(?s) 50 parameters.*period=1 +8 ")
        losses = [
            [lambda model, at=(step, rank): loss_of(model, *at) for step in range(STEPS)]
            for rank in range(3)
        ]
        right = oracle.train("diloco", network(), functools.partial(SGD, momentum=0), losses)
        assert_close(
            launched(3, functools.partial(work, change="replace"), oracle.SPECS["diloco"]).results,
            right,
            1e-5,
        )

    def test_ddps_join_works_over_the_backend_chorale(self):
        def work(rank, size, backend):
            dist.init_process_group(backend)
            model = DDP(scalar())
            optimizer = torch.optim.SGD(model.parameters(), 1)
            with model.join(divide_by_initial_world_size=False):
                for _ in range(3):
                    optimizer.zero_grad()
                    model(torch.full((1,), 1.0 + rank)).mean().backward()
                    optimizer.step()
            return values(model)

        self.assertEqual(
            simulated(2, functools.partial(work, backend="chorale")).results,
            simulated(2, functools.partial(work, backend="gloo")).results,
        )

    def test_a_script_need_not_import_chorale_torch(self):
        """The launchers need new processes, because this one has imported the module."""
        source = """if True:
            import chorale, torch
            model = torch.nn.Linear(1, 1)
            optimizer = chorale.torch.Method(model, torch.optim.SGD(model.parameters(), 0.1))
            model(torch.ones(1)).sum().backward()
            optimizer.step()"""
        with tempfile.TemporaryDirectory() as folder:
            path = Path(folder, "script.py")
            path.write_text(source)
            simulate = ["chorale.simulate", "-n1", "--pass=1ms", f"--csv={folder}/s.csv"]
            for launcher in ["chorale.launch"], simulate:
                execute(sys.executable, "-m", *launcher, "--method=local", path)

    def test_torchrun_starts_the_example(self):
        output = by_torchrun(
            2,
            "-m",
            "chorale.launch",
            f"--method={EXAMPLES}/my_diloco.py:momentum=0",
            EXAMPLES / "ddp.py",
        )
        self.assertRegex(
            output, r"(?s)method=my_diloco.py:momentum=0.0,period=30,rate=0.7.*step 100: loss 0\."
        )


class Checkpoints(unittest.TestCase):
    def resume(self, spec, first, then=None, **options):
        with tempfile.TemporaryDirectory() as folder:
            launched(3, functools.partial(script, last=first, folder=folder, **options), spec)
            return launched(
                3, functools.partial(script, first=first, folder=folder, **options), then or spec
            )

    def test_one_file_per_rank_resumes_with_equal_bits(self):
        for spec, first in (
            ("diloco:period=3", 4),
            ("gradient-tracking", 5),
            (f"{EXAMPLES}/my_diloco.py:period=3", 4),
        ):
            run = self.resume(spec, first, norm=True)
            self.assertEqual(
                run.results, launched(3, functools.partial(script, norm=True), spec).results
            )
            self.assertNotRegex(run.output, "checkpoint|lost")

    def test_a_wrapper_keeps_the_state_of_its_inner_optimizer(self):
        class Wrapper(torch.optim.Optimizer):
            def __init__(self, parameters):
                super().__init__(parameters, {})
                self.step = SGD(self.param_groups[0]["params"], momentum=0).step

        run = self.resume("diloco:period=3", 4, rule=Wrapper)
        assert_close(run.results, expected("diloco", functools.partial(SGD, momentum=0)), 1e-5)

    def test_rank_0_alone_keeps_the_outer_optimizer(self):
        plain = functools.partial(
            SGD, momentum=0
        )  # After an outer step, these workers have equal states.
        run = self.resume("diloco:period=3", 3, saver=0, rule=plain)
        assert_close(run.results, expected("diloco", plain), 1e-5)
        self.assertEqual(run.output.count("has only rank 0's state of diloco"), 1)

    def test_another_period_or_worker_count_keeps_the_outer_state(self):
        """With equal data on all workers, their number does not change the training."""

        def work(rank, size, folder, resumes):
            def before(model, optimizer):
                if resumes:
                    weights, state = torch.load(f"{folder}/saved")
                    model.load_state_dict(weights)
                    optimizer.load_state_dict(state)
                kept.extend([model, optimizer])

            kept = []
            result = loop(0, size, before, steps=2 + resumes)
            if rank == 0 and not resumes:
                torch.save([each.state_dict() for each in kept], f"{folder}/saved")
            return result

        with tempfile.TemporaryDirectory() as folder:
            first = functools.partial(work, folder=folder, resumes=False)
            launched(3, first, "diloco:period=2,rate=1,momentum=0.5")
            second = functools.partial(work, folder=folder, resumes=True)
            run = launched(2, second, "diloco:period=3,rate=1,momentum=0.5")
        # Each update is -1. The outer gradients are 2 and 3, so the velocities are 2 and 4.
        self.assertEqual(run.results, [-(2 + 0.5 * 2) - (3 + 0.5 * 4)] * 2)
        self.assertIn("keeps its shared model and outer momentum", run.output)

    def test_a_resume_says_what_it_has_lost(self):
        for spec, then, saver, text in [
            ("gossip", "diloco", None, "starts anew .* another method"),
            ("synchronous", "diloco", 0, "has no state of diloco"),
        ]:
            self.assertEqual(
                len(re.findall(text, self.resume(spec, 4, then, saver=saver).output)), 1, text
            )

    def test_a_state_of_other_weights_is_refused(self):
        def before(model, optimizer):
            model(torch.ones(1)).backward()
            optimizer.step()
            state = copy.deepcopy(optimizer.state_dict())
            nn.init.constant_(model.module.weight, 50)
            optimizer.load_state_dict(state)

        run = launched(
            2,
            functools.partial(loop, before=before, steps=1),
            "diloco:period=1,rate=0.5,momentum=0",
            code=1,
        )
        self.assertIn("belongs to other weights", run.output)


def sharded(rank, size, replicas=3, folder=None, first=0, last=STEPS):
    from torch.distributed import checkpoint
    from torch.distributed.checkpoint.state_dict import get_state_dict, set_state_dict
    from torch.distributed.fsdp import fully_shard

    dist.init_process_group("gloo")
    shards = size // replicas
    model = fully_shard(
        network(),
        mesh=dist.init_device_mesh("cpu", (replicas, shards), mesh_dim_names=("copy", "shard")),
    )
    optimizer = SGD(model.parameters(), momentum=0)
    if first:
        state = dict(zip("mo", get_state_dict(model, optimizer)))
        checkpoint.load(state, checkpoint_id=folder)
        set_state_dict(model, optimizer, model_state_dict=state["m"], optim_state_dict=state["o"])
    for step in range(first, last):
        optimizer.zero_grad()
        loss_of(model, step, rank).backward()
        optimizer.step()
    if folder and not first:
        checkpoint.save(dict(zip("mo", get_state_dict(model, optimizer))), checkpoint_id=folder)
    found = [value for p in model.parameters() for value in p.full_tensor().flatten().tolist()]
    dist.barrier()
    dist.destroy_process_group()
    return found


@needs_fsdp2
class Sharded(unittest.TestCase):
    def expected(self, name):
        return oracle.train(
            name,
            network(),
            functools.partial(SGD, momentum=0),
            [
                [
                    functools.partial(
                        lambda ranks, step, model: loss_of(model, step, *ranks),
                        (2 * copy, 2 * copy + 1),
                        step,
                    )
                    for step in range(STEPS)
                ]
                for copy in range(3)
            ],
        )

    def test_gossip_runs_between_replicas(self):
        run = simulated(6, sharded, oracle.SPECS["gossip"], "--memory=1TB")
        assert_close(run.results[::2], self.expected("gossip"), 1e-5)

    def test_diloco_resumes_from_a_distributed_checkpoint(self):
        with tempfile.TemporaryDirectory() as folder:
            launched(6, functools.partial(sharded, folder=folder, last=4), oracle.SPECS["diloco"])
            run = launched(
                6, functools.partial(sharded, folder=folder, first=4), oracle.SPECS["diloco"]
            )
        assert_close(run.results[::2], self.expected("diloco"), 1e-5)
        self.assertNotRegex(run.output, "checkpoint|lost")

    def test_one_replica_makes_the_outer_steps_but_cannot_gossip(self):
        work = functools.partial(sharded, replicas=1)
        losses = [lambda model, step=step: loss_of(model, step, 0, 1) for step in range(STEPS)]
        right = oracle.train("diloco", network(), functools.partial(SGD, momentum=0), [losses])
        assert_close(launched(2, work, oracle.SPECS["diloco"]).results[:1], right, 1e-5)
        self.assertIn("has one replica", launched(2, work, "gossip", code=1).output)

    def test_the_ranks_of_replicate_are_replicas(self):
        try:
            from torch.distributed._composable.replicate_with_fsdp import replicate
        except ImportError:
            self.skipTest("this torch has no such replicate()")

        def work(rank, size, wrap):
            dist.init_process_group("gloo")
            model = wrap(network())
            optimizer = SGD(model.parameters())
            for step in range(STEPS):
                optimizer.zero_grad()
                loss_of(model, step, rank).backward()
                optimizer.step()
            return [getattr(p, "_local_tensor", p).flatten().tolist() for p in model.parameters()]

        def on_mesh(model):
            return replicate(model, mesh=dist.init_device_mesh("cpu", (3,), mesh_dim_names=("a",)))

        by_ddp, by_replicate = (
            launched(3, functools.partial(work, wrap=wrap), oracle.SPECS["diloco"]).results
            for wrap in (DDP, on_mesh)
        )
        assert_close([sum(own, []) for own in by_replicate], [sum(own, []) for own in by_ddp], 1e-6)


class InPython(unittest.TestCase):
    def test_diloco_has_the_result_and_the_bytes_of_the_catalogue(self):
        for wire in "f32", "bf16":
            own, built_in = (
                simulated(3, script, f"{name}:period=3", "--steps=8", f"--wire={wire}")
                for name in (EXAMPLES / "my_diloco.py", "diloco")
            )
            assert_close(own.results, built_in.results, 1e-6 if wire == "f32" else 1e-2)
            self.assertEqual(own.column("bytes_per_worker"), built_in.column("bytes_per_worker"))
            assert_close(
                *(list(run.column("simulated_s").values()) for run in (own, built_in)), 1e-5
            )

    def test_a_text_option_keeps_its_brackets_and_spaces(self):
        with tempfile.NamedTemporaryFile("w", suffix=".py") as file:
            print('def step(worker, left="", right=""): pass', file=file, flush=True)
            method = _plugin.read(f"{file.name}:left=[0,right=1) ")
        self.assertEqual(method.functions["step"].keywords, {"left": "[0", "right": "1) "})

    def test_a_function_as_default_has_the_same_name_in_every_process(self):
        with tempfile.NamedTemporaryFile("w", suffix=".py") as file:
            print("def step(worker, rule=lambda x: x): pass", file=file, flush=True)
            self.assertNotIn("0x", _plugin.read(file.name).name)

    def test_a_missing_data_file_is_not_a_missing_method(self):
        with tempfile.NamedTemporaryFile("w", suffix=".py") as file:
            print("\nopen('/absent')", file=file, flush=True)
            with self.assertRaisesRegex(chorale.Error, r"\.py:2: FileNotFoundError: .*absent"):
                _plugin.read(file.name)
        with self.assertRaisesRegex(chorale.Error, "^cannot read .*: No such file"):
            _plugin.read(file.name)

    def test_mixtures_and_medians(self):
        source = """if True:
            def step(worker, median=False):
                if median:
                    worker.parameters = worker.gather(worker.parameters).median(0).values
                else:
                    mixed = worker.mix(worker.parameters, worker.steps, "one-way-ring")
                    worker.parameters[:] = mixed"""
        with tempfile.NamedTemporaryFile("w", suffix=".py") as file:
            print(source, file=file, flush=True)
            run = simulated(3, script, file.name)
            assert_close(run.results, expected("gossip"), 1e-5)
            self.assertEqual(
                run.column("bytes_per_worker")[STEPS], STEPS * 50 * 4 + 8
            )  # The barrier sends 8 bytes.
            self.assertEqual(launched(3, loop, f"{file.name}:median=true").results, [-8] * 3)
            Path(file.name).write_text("def step(worker, median=False): worker.params = 0")
            self.assertIn("has no attribute 'params'", simulated(2, loop, file.name, code=1).output)
            for wrong, text in (
                (":mean=1", "mean is unknown: use median"),
                (":median=2", "is not a valid bool"),
            ):
                self.assertIn(text, launched(1, loop, file.name + wrong, code=2).output)


class Time(unittest.TestCase):
    """The links carry 1 MB/s without latency, and a pass takes 10 ms."""

    def simulate(self, work, method, *options):
        with tempfile.NamedTemporaryFile("w") as file:
            print("platform slow\nnode workers=1\nreduce cost=0ns/B", file=file)
            print(
                *(f"link {kind} latency=0us bandwidth=1MB/s" for kind in ("intra", "inter")),
                sep="\n",
                file=file,
                flush=True,
            )
            run = simulated(3, work, method, f"--platform={file.name}", *options)
        seconds, sent = run.column("simulated_s"), run.column("bytes_per_worker")
        return seconds[3] - seconds[2], sent[3] - sent[2]

    def test_buckets_overlap_with_backward(self):
        def build():  # Each layer fills a bucket, and a ring of 3 sends 4/3 of it.
            return nn.Sequential(*(nn.Linear(540, 540, bias=False) for _ in range(2)))

        sent = 2 * 540 * 540 * 4 * 4 / 3
        for options, hidden in (["--ready=0.2,1"], 0.008), (["--ready=1,1"], 0), ([], 0.01 / 3):
            assert_close(
                self.simulate(functools.partial(loop, build=build), "ring", *options),
                (0.01 + sent / 1e6 - hidden, sent),
                2e-5,
            )
        hooked = functools.partial(
            loop,
            build=build,
            before=lambda model, _: model.register_comm_hook(None, allreduce_hook),
        )
        self.assertAlmostEqual(
            self.simulate(hooked, "synchronous", "--ready=0.2,1")[0] + 0.008,
            self.simulate(hooked, "synchronous", "--ready=1,1")[0],
        )

    def test_the_scripts_own_collectives_take_time_and_wait_for_stragglers(self):
        work = functools.partial(loop, after=lambda _: dist.broadcast(torch.zeros(750), 0))
        seconds, sent = self.simulate(work, "local:period=100", "--inject=straggler=1:2")
        self.assertTrue(0.020 + 0.003 <= seconds < 0.020 + 0.00601, seconds)
        assert_close(sent, 2 * 3000 / 3, 6)

    def test_data_that_is_passed_by_keyword_counts_too(self):
        def exchange(_, by_keyword):
            group = dist.group.WORLD
            own = torch.zeros(750)
            blocks = [torch.zeros(750) for _ in range(3)]
            if by_keyword:
                group.broadcast(tensor=own, root=0).wait()
                group.allgather(output_tensors=blocks, input_tensor=own).wait()
            else:
                group.broadcast(own, 0).wait()
                group.allgather(blocks, own).wait()

        def time_and_bytes(by_keyword):
            after = functools.partial(exchange, by_keyword=by_keyword)
            return self.simulate(functools.partial(loop, after=after), "local:period=100")

        self.assertEqual(time_and_bytes(True), time_and_bytes(False))

    def test_only_the_scripts_thread_waits_on_the_record(self):
        """A wait of another thread would hide the script's calls of the same moment."""
        threads = set()
        original = Record.waiting

        def waiting(*arguments):
            threads.add(threading.current_thread().name)
            return original(*arguments)

        def work(rank, size):
            with mock.patch.object(Record, "waiting", waiting):
                loop(rank, size, after=lambda model: model.state_dict())
            return threads

        self.assertEqual(simulated(3, work, "local:period=100").results, [{"MainThread"}] * 3)

    def test_calls_of_a_chorale_group_count_once(self):
        def work(rank, size):
            def exchange(_):
                group.mix(array.array("f", [0] * 1000), 0, "one-way-ring")
                dist.all_reduce(torch.zeros(1500), group=others)

            group = chorale.open()

            def before(*_):
                nonlocal others
                others = dist.new_group(backend="chorale", pg_options=chorale.torch.Options("ring"))

            others = None
            return loop(rank, size, before, exchange)

        seconds, sent = self.simulate(work, "local:period=100")
        self.assertTrue(
            4000 + 8000 <= sent <= 4000 + 12000 and seconds >= 0.01 + sent / 1e6 - 1e-6,
            (seconds, sent),
        )


class Refusals(unittest.TestCase):
    def test_what_cannot_be_right_is_named(self):
        def hook(model, _):
            model.register_comm_hook(None, fp16_compress_hook)

        def alone(*_):
            model = scalar()
            model(torch.ones(1)).backward()
            SGD(model.parameters()).step()

        def by_hand(rank, size):
            dist.init_process_group("gloo")
            model = DDP(network())
            optimizer = SGD(model.module[2].parameters())
            for step in range(4):
                loss_of(model, step, rank).backward()
                model.module[0].weight.data -= 0.01 * model.module[0].weight.grad
                optimizer.step()

        for work, spec, text in [
            (functools.partial(loop, before=hook), "gossip", "communication hook of its own"),
            (functools.partial(loop, before=lambda model, _: model.join()), "gossip", r"join\(\)"),
            (functools.partial(loop, after=lambda _: dist.barrier()), "ad-psgd", "calls barrier"),
            (functools.partial(loop, build=lambda: scalar().double()), "gossip", "float64"),
            (
                lambda rank, size: loop(rank, size, steps=2 + rank),
                "local",
                "same number of batches",
            ),
            (lambda *_: torch.multiprocessing.spawn(print), "gossip", "mp.spawn"),
            (by_hand, "local", "0.weight learns without an optimizer"),
            (alone, "synchronous", "no DDP or FSDP2 model"),
        ]:
            with self.subTest(text):
                self.assertRegex(simulated(2, work, spec, code=1).output, text)
        self.assertEqual(launched(2, functools.partial(loop, before=hook)).results, [-6] * 2)

    def test_a_deadlock_between_method_and_script_is_named(self):
        def work(rank, size):
            loop(rank, size, steps=2 + rank)
            dist.barrier()

        with mock.patch("chorale._simulate._processes.DEADLOCK_SECONDS", 1):
            output = simulated(2, work, "local:period=1", code=1).output
        self.assertRegex(output, "worker . waits in the method, and worker . in a collective")

    def test_a_step_in_a_cuda_graph_is_refused(self):
        def capturing(*_):
            return mock.patch.multiple(
                torch.cuda, is_initialized=lambda: True, is_current_stream_capturing=lambda: True
            )

        run = launched(2, functools.partial(loop, before=capturing), "gossip", code=1)
        self.assertIn("a CUDA graph would repeat this step", run.output)

    def test_a_variable_that_nothing_applies_is_refused(self):
        def work(rank, size):
            with self.assertRaisesRegex(chorale.Error, "CHORALE_METHOD=gossip: .*chorale.launch"):
                loop(rank, size)
            del os.environ["CHORALE_METHOD"]

        Job(2, work, CHORALE_METHOD="gossip")
