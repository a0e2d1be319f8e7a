"""The route of CUDA tensors through the library's GPU. CPU tensors and a mock GPU stand in."""

import contextlib
import os
import unittest
from unittest import mock

import torch
import torch.distributed as dist
from torch import nn

from chorale._backend import _gpu
from chorale.torch import Options
from tests.python.launchers import launched
from tests.python.support import Job, init
from tests.running import BUILD

TOY = {"CHORALE_MODULES": str(BUILD / "toy")}
LONG = 20011


@contextlib.contextmanager
def pretended_gpu(is_used=True):
    """Give the names of the library's allreduce functions that the block calls."""
    names = []
    call = _gpu.chorale.Group._call

    def noting(group, name, *arguments, **named):
        names.append(name)
        return call(group, name, *arguments, **named)

    pretence = mock.patch.multiple(
        _gpu, is_on_gpu=lambda _: is_used, _stream_of=lambda _: contextlib.nullcontext(0)
    )
    with pretence, mock.patch.object(_gpu.chorale.Group, "_call", noting):
        yield names


def trained(rank, is_used, backend="chorale"):
    """Return the weights, and how many of the three steps' buckets the GPU has reduced."""
    os.environ["CHORALE_NODE"] = str(rank // 2)
    init(backend)
    torch.manual_seed(0)
    model = nn.parallel.DistributedDataParallel(nn.Linear(150, 100))
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    torch.manual_seed(rank)
    with pretended_gpu(is_used) as names:
        for _ in range(3):
            optimizer.zero_grad()
            model(torch.randn(4, 150)).square().mean().backward()
            optimizer.step()
    return model.module.weight.tolist(), names.count("allreduce_on_gpu")


class Routes(unittest.TestCase):
    def test_ddp_gets_the_bits_of_the_host(self):
        for wire, on_gpu in ("f32", 3), ("quantized:bits=3", 3), ("f16", 0), ("top-k", 0):
            with self.subTest(wire):
                variables = {**TOY, "CHORALE_WIRE": wire}
                if wire == "top-k":
                    variables["CHORALE_ALLREDUCE"] = "all-pairs"
                host = Job(3, lambda rank, _: trained(rank, False), **variables).results
                gpu = Job(3, lambda rank, _: trained(rank, True), **variables).results
                self.assertEqual(gpu, [(host[0][0], on_gpu)] * 3)

    @mock.patch.dict(os.environ, TOY)
    def test_the_launcher_gets_the_bits_of_the_host(self):
        options = "auto", "--wire=quantized"
        host = launched(3, lambda rank, _: trained(rank, False, "gloo"), *options).results
        gpu = launched(3, lambda rank, _: trained(rank, True, "gloo"), *options).results
        self.assertEqual(gpu, [(host[0][0], 3)] * 3)

    def test_a_view_on_one_rank_and_a_short_tensor_are_summed_too(self):
        def sums(rank, _):
            init(pg_options=Options(allreduce="ring"))
            whole = torch.full((LONG, 2), rank + 1.0)
            long = whole[:, 0] if rank == 1 else whole[:, 0].clone()
            short = torch.full((3,), rank + 1.0)
            with pretended_gpu() as names:
                dist.all_reduce(long, async_op=True).wait()
                dist.all_reduce(short)
            return long.unique().tolist(), short.tolist(), whole[0, 1].item() - rank, names

        expected = [6], [6] * 3, 1, ["allreduce_on_gpu", "allreduce"]
        self.assertEqual(Job(3, sums, **TOY).results, [expected] * 3)

    def test_all_use_the_host_if_one_worker_lacks_the_module(self):
        def one_lacks(rank, _):
            if rank == 1:
                os.environ["CHORALE_MODULES"] = os.environ["FOLDER"]
            return trained(rank, True)[1]

        job = Job(3, one_lacks, **TOY)
        self.assertEqual(job.results, [0] * 3)
        self.assertEqual(job.output.count("pass through host memory: rank 1 cannot use"), 1)
