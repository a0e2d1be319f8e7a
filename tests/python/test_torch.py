"""The calls of torch.distributed against closed forms, and DDP's options against gloo."""
import contextlib
import ctypes
import gc
import os
import time
import unittest
from datetime import timedelta
from pathlib import Path
from unittest import mock

import torch
import torch.distributed as dist
from torch import nn
from torch.distributed.algorithms.ddp_comm_hooks import default_hooks, powerSGD_hook
from torch.distributed.optim import ZeroRedundancyOptimizer

import chorale.torch
from chorale._backend._process_group import calls_of
from chorale.torch import Options, counts
from tests.python.support import DEADLINE, FORK, Job, disable_huge_pages, expect, init, on_workers


def values(rank, dtype=torch.float32):
    return (torch.arange(35) * (rank + 2) % 11 - rank).to(dtype).view(5, 7)


def equal(found, wanted, tolerance=0.0):
    assert found.shape == wanted.shape and (found.double() - wanted).abs().le(tolerance).all(), (found, wanted)


def staged():
    """Send CPU tensors along the path of CUDA tensors."""
    return mock.patch("chorale._backend._memory.is_direct", lambda tensor: False)


def strided(tensor):
    return torch.stack([tensor, tensor], -1)[..., 0]


def check_collectives(rank, size, copy):
    for dtype in (torch.float32, torch.float64, torch.int32, torch.int64, torch.float16, torch.bfloat16):
        inputs = torch.stack([values(other, dtype) for other in range(size)])
        for op, wanted in (("SUM", inputs.sum(0)), ("MIN", inputs.amin(0)), ("MAX", inputs.amax(0))):
            dist.all_reduce(data := copy(inputs[rank]), getattr(dist.ReduceOp, op))
            equal(data, wanted)
        dist.reduce_scatter(data, [copy(block + rank) for block in inputs])
        equal(data, inputs[rank] * size + sum(range(size)))
        dist.reduce_scatter_tensor(data, copy(inputs.flatten(0, 1) + rank), dist.ReduceOp.MAX)
        equal(data, inputs[rank] + size - 1)
    for dtype in (torch.int8, torch.float32):
        inputs = torch.stack([values(other, dtype) for other in range(size)])
        dist.broadcast(data := copy(inputs[rank]), size - 1)
        equal(data, inputs[-1])
        dist.all_gather(parts := [copy(0 * block) for block in inputs], copy(inputs[rank]))
        equal(torch.stack(parts), inputs)
        dist.all_gather_into_tensor(data := copy(0 * inputs), copy(inputs[rank]))
        equal(data, inputs)
    dist.all_reduce_coalesced(parts := [copy(inputs[rank, :2]), copy(inputs[rank, 2:])])
    equal(torch.cat(parts), inputs.sum(0))
    dist.all_reduce(copy(inputs[rank]), async_op=True)  # The tensor and the work are dropped at once.
    dist.all_reduce(torch.empty(0))
    with torch.inference_mode():
        equal(dist.all_reduce(copy(inputs[rank]), async_op=True).get_future().wait()[0], inputs.sum(0))


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.body = nn.Sequential(nn.Linear(100, 101), nn.BatchNorm1d(101), nn.Tanh(), nn.Linear(101, 100))
        self.extra = nn.Linear(100, 100)

    def forward(self, x, skip):
        return self.body(x if skip else self.extra(x))


def train(group, hook=None, zero=False, join=False, bucket_cap_mb=0.03, **options):
    """Return the parameters after a few steps."""
    rank = dist.get_rank(group)
    torch.manual_seed(rank)
    model = nn.parallel.DistributedDataParallel(Net(), process_group=group, bucket_cap_mb=bucket_cap_mb, **options)
    if hook:
        model.register_comm_hook(*hook(group))
    optimizer = (ZeroRedundancyOptimizer(model.parameters(), torch.optim.SGD, group, lr=0.5) if zero else
                 torch.optim.SGD(model.parameters(), 0.5))
    with model.join() if join else contextlib.nullcontext():
        for step in range(5 + join * rank):
            optimizer.zero_grad()
            model(torch.randn(8, 100), "find_unused_parameters" in options and step > rank).square().mean().backward()
            optimizer.step()
    return nn.utils.parameters_to_vector(model.parameters()).detach()


def power_sgd(group):
    return powerSGD_hook.PowerSGDState(group, start_powerSGD_iter=2), powerSGD_hook.powerSGD_hook


DDP_OPTIONS = {
    "plain": {},
    "static_graph": {"static_graph": True},
    "find_unused_parameters": {"find_unused_parameters": True},
    "gradient_as_bucket_view": {"gradient_as_bucket_view": True},
    "join": {"join": True},
    "join with unused parameters": {"join": True, "find_unused_parameters": True},
    "ZeRO": {"zero": True},
    "fp16": {"hook": lambda group: (group, default_hooks.fp16_compress_hook)},
    "PowerSGD": {"hook": power_sgd, "bucket_cap_mb": 25},
}


def resources():
    """Return resident KiB, threads and descriptors."""
    for thread in chorale._exit.closer()._threads:
        thread.join()
    gc.collect()
    ctypes.CDLL(None).malloc_trim(0)
    time.sleep(0.1)  # A joined thread stays in /proc for a moment.
    pages = int(Path("/proc/self/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGESIZE") >> 10, len(os.listdir("/proc/self/task")), len(os.listdir("/proc/self/fd"))


class Torch(unittest.TestCase):
    @on_workers(2)
    def test_sums_a_lazily_negated_view(rank, size):
        init()
        tensor = torch.tensor([3j]).conj().imag if rank else torch.tensor([10.0])
        dist.all_reduce(tensor)
        expect.assertEqual(tensor.item(), 7)

    @on_workers(1, 3, 5)
    def test_collectives(rank, size):
        init()
        check_collectives(rank, size, torch.clone)
        check_collectives(rank, size, strided)
        with staged():
            check_collectives(rank, size, torch.clone)
        dist.all_gather_object(objects := [None] * size, "x" * rank)
        expect.assertEqual(objects, ["x" * other for other in range(size)])
        dist.broadcast_object_list(objects := [{"rank": rank}], size - 1)
        expect.assertEqual(objects, [{"rank": size - 1}])
        expect.assertRaisesRegex(chorale.Error, "blocks", dist.all_gather_into_tensor, torch.ones(1), torch.ones(2))
        expect.assertEqual({route for _, route in counts}, {"chorale"})

    @unittest.skipUnless(hasattr(dist, "DeviceMesh"), "this torch has no functional collectives")
    @on_workers(2)
    def test_functional_collectives(rank, size):
        from torch.distributed import _functional_collectives as functional
        init()
        both, world = torch.cat([values(0), values(1)]), dist.group.WORLD
        equal(functional.all_reduce(values(rank), "sum", world), values(0) + values(1))
        equal(functional.all_gather_tensor(values(rank), 0, world), both)
        equal(functional.reduce_scatter_tensor(both, "sum", 0, world), 2 * values(rank))

    def test_counts_and_prints_calls_to_gloo(self):
        def work(rank, size):
            init()
            for _ in range(2):
                dist.all_reduce(data := torch.tensor([rank + 2.0]), dist.ReduceOp.PRODUCT)
                assert data.item() == 24
            dist.all_reduce(data := values(rank, torch.int8))
            equal(data, sum(map(values, range(size))))
            dist.all_to_all_single(data := torch.zeros(3), torch.arange(3.0) + 10 * rank)
            equal(data, 10 * torch.arange(3.0) + rank)
            dist.gather_object(rank, objects := [None] * size if rank == 0 else None)
            assert rank != 0 or objects == [0, 1, 2]
            if rank > 0:
                (dist.send if rank == 1 else dist.recv)(data := values(rank), 3 - rank)
                equal(data, values(1))
            dist.barrier()
        output = Job(3, work).output
        self.assertEqual(output.count("chorale: gloo runs allreduce (unsupported operator)"), 1)
        self.assertIn("gloo ran 1 allreduce (torch.int8), 2 allreduce (unsupported operator), 1 alltoall_base", output)
        self.assertIn("gloo runs send", output)

    @on_workers(2, 3)
    def test_ddp_options(rank, size):
        init()
        gloo, world = dist.new_group(backend="gloo"), dist.group.WORLD
        for name, options in DDP_OPTIONS.items():
            print(name, flush=True)
            wanted, tolerance = train(gloo, **options), 0 if size == 2 else 1e-4 if name == "fp16" else 1e-6
            counts.clear()
            equal(train(world, **options), wanted, tolerance)
            with staged():
                equal(train(world, **options), wanted, tolerance)
            assert counts["allreduce", "chorale"] >= 10 and {route for _, route in counts} == {"chorale"}, counts
            expect.assertEqual(calls_of(world)._unclaimed, set())

    @on_workers(2, 3)
    def test_hook_beside_gloo(rank, size):
        init("gloo")
        state, wanted = dist.new_group(backend="chorale", pg_options=Options("ring")), train(None)
        for path in (contextlib.nullcontext(), staged()):
            with path:
                equal(train(None, lambda _: (state, chorale.torch.allreduce_hook)), wanted, 0 if size == 2 else 1e-6)
        expect.assertEqual(list(counts), [("allreduce", "chorale")])

    @on_workers(3)
    def test_subgroups(rank, size):
        init()
        for ranks in ([0, 1], [1, 2], [0, 2]):
            ours, gloo = dist.new_group(ranks), dist.new_group(ranks, backend="gloo")
            if rank in ranks:
                equal(train(ours), train(gloo))
                dist.broadcast(data := values(rank), ranks[1], ours)
                equal(data, values(ranks[1]))

    @on_workers(2)
    def test_options(rank, size):
        expect.assertRaisesRegex(chorale.Error, "use chorale.torch.Options", init, pg_options={})
        with mock.patch.dict(os.environ, CHORALE_ALLREDUCE="rink"):
            store = dist.FileStore(os.environ["FOLDER"] + "/other", -1)
            expect.assertRaisesRegex(chorale.Error, "rink", dist.init_process_group, "chorale", store=store, rank=rank,
                                     world_size=size)
        dist.init_process_group("chorale", pg_options=Options(wire="bf16", transport="tcp"))
        expect.assertIn("127.0.0.1", dist.group.WORLD.group.description)
        dist.all_reduce(data := torch.full((9,), 1.001))
        equal(data, torch.full((9,), 2.002))

    def test_wait_can_time_out_and_be_repeated(self):
        timed_out = FORK.Event()

        def work(rank, size):
            init()
            assert rank == 0 or timed_out.wait(DEADLINE)
            call = dist.all_reduce(values(rank), async_op=True)
            if rank == 0:
                expect.assertRaises(chorale.Timeout, call.wait, timedelta(seconds=0.01))
                assert not call.is_completed()
                timed_out.set()
            equal(call.result()[0], values(0) + values(1))
        Job(2, work)

    @on_workers(2)
    def test_shares_and_releases_buckets(rank, size):
        init()
        private = dist.new_group(pg_options=Options(share=False))
        wanted, shared = train(private), []
        for _ in range(6):
            equal(train(None), wanted)
            gc.collect()
            shared.append(len(dist.group.WORLD.group._mappings))
        # A callback's thread can hold an old bucket for another moment. With a leak, every training would add some.
        assert 0 < min(shared[1:]) <= shared[0] and not private.group._mappings, shared

    def test_100_groups_leak_nothing(self):
        def work(rank, size):
            disable_huge_pages()
            store, samples, kept = dist.FileStore(os.environ["FOLDER"] + "/store", -1), [], []
            for turn in range(55):
                # The barrier in torch 1.13's init_process_group() cannot use the same keys twice.
                keys = dist.PrefixStore(str(turn), store) if torch.__version__ < "2.1" else store
                dist.init_process_group("chorale", store=keys, rank=rank, world_size=size)
                kept += [dist.group.WORLD, dist.new_group()]
                model = nn.parallel.DistributedDataParallel(nn.Linear(200, 200))
                model(torch.ones(200)).sum().backward()
                dist.all_reduce(data := torch.full((50000,), rank + turn), group=kept[-1])
                assert data.eq(2 * turn + 1).all()
                dist.destroy_process_group(kept[-1])
                dist.destroy_process_group()
                gc.collect()
                if turn in (4, 54):
                    samples.append(resources())
            end = time.monotonic() + DEADLINE  # The threads of the last groups may still be ending.
            while (samples[1][1] > samples[0][1] + 1 or samples[1][2] > samples[0][2]) and time.monotonic() < end:
                samples[1] = resources()
            return samples
        for before, after in Job(2, work).results:
            print(f"[KiB, threads, descriptors: {before} -> {after}]", end=" ", flush=True)
            self.assertLess(after[0] - before[0], 2048)
            self.assertLessEqual(after[1], before[1] + 1)
            self.assertEqual(after[2], before[2])
