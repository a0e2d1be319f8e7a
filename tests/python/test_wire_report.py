"""Wire formats on 16-bit gradients, the bytes that a group reports, and the report of overflows."""

import contextlib
import functools
import os
import re
import socket
import struct
import unittest

import torch
import torch.distributed as dist
from torch.nn.parallel import DistributedDataParallel as DDP

import chorale
from chorale._backend._wire_report import WireReport
from chorale._bindings import _library, _traffic
from chorale.torch import Options, allreduce_hook
from tests.python.support import Job, expect, init, on_workers

BYTES_RECEIVED_AT = 128  # the offset of tcpi_bytes_received in Linux's struct tcp_info
HEADERS_MOST = 8192  # bytes of barriers and heartbeats; headers and grants add less than 1 %
ALLOWED = {"CHORALE_ALLOW": "wire-range"}


def open_group(rank, size, name, **options):
    return chorale.open(chorale._Folder(f"{os.environ['FOLDER']}/{name}-"), rank, size, **options)


def tcp_info(descriptor):
    duplicate = os.dup(descriptor)
    try:
        connection = socket.socket(fileno=duplicate)
    except OSError:
        os.close(duplicate)
        raise
    with connection:
        return connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 256)


def received_by_sockets():
    """Ask the kernel for the bytes that this process's TCP connections have received."""
    total = 0
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        with contextlib.suppress(OSError):  # Most descriptors are no TCP sockets.
            info = tcp_info(descriptor)
            total += struct.unpack_from("Q", info, BYTES_RECEIVED_AT)[0]
    return total


def sum_bf16(group, spec, tensor):
    address = tensor.data_ptr()
    call = (spec.encode(), address, address, tensor.numel(), _library.BF16, _library.OPS["sum"])
    group._call("allreduce", call, lambda: None, wait=True)


def model_with(route, options, dtype):
    """Return a DDP model whose gradient is its input. `route` is "backend" or "hook"."""
    if route == "backend":
        init(pg_options=options)
    else:
        init()  # The gloo of old torch cannot broadcast a bfloat16 model.
    model = DDP(torch.nn.Linear(500, 1, bias=False).to(dtype))
    if route == "hook":
        group = dist.new_group(backend="chorale", pg_options=options)
        model.register_comm_hook(group, allreduce_hook)
    return model


def gradient_of(model, values):
    model.zero_grad()
    model(values.to(model.module.weight)).sum().backward()
    return model.module.weight.grad[0]


def reports(output):
    return sorted(re.findall(r"(?m)^chorale: rank \d+: the wire format .*", output))


class Bytes(unittest.TestCase):
    def test_the_sockets_receive_the_reported_bytes(self):
        def work(rank, size, spec, wire):
            tensor = torch.ones(600_001, dtype=torch.bfloat16)
            with open_group(rank, size, "tcp", transport="tcp", wire=wire) as group:
                sum_bf16(group, spec, tensor)  # This opens the connections.
                group.barrier()
                received = received_by_sockets()
                group.barrier()  # No worker sends before all have read their sockets.
                sent = _traffic.totals(group).bytes_sent
                sum_bf16(group, spec, tensor)
                sent = _traffic.totals(group).bytes_sent - sent
                received = received_by_sockets() - received
                group.barrier()
            return sent, received

        for spec, wire in ("ring", None), ("ring", "f16"), ("one-shot", "sign"):
            with self.subTest(wire=wire):
                job = Job(3, functools.partial(work, spec=spec, wire=wire))
                sent, received = map(sum, zip(*job.results))
                self.assertGreater(sent, 50 * HEADERS_MOST)
                self.assertLessEqual(sent, received)
                self.assertLessEqual(received, 1.01 * sent + HEADERS_MOST)

    @on_workers(3)
    def test_a_call_is_resolved(rank, size):
        with open_group(rank, size, "sign", wire="sign") as group:
            resolved = _traffic.resolve(group, "one-shot", 9, _library.BF16, "avg")
            expect.assertEqual(resolved, ("one-shot", "sign"))
            expect.assertEqual(_traffic.resolve(group, "ring", 9, _library.F64), ("ring", "f64"))
            expect.assertEqual(_traffic.resolve(group, "ring", 9, _library.BF16), ("ring", "bf16"))
            with expect.assertRaisesRegex(chorale.Error, "ring sends partial sums"):
                _traffic.resolve(group, "ring", 9, _library.F32)


class Gradients(unittest.TestCase):
    def test_16_bit_gradients_are_compressed(self):
        def work(rank, size, route):
            model = model_with(route, Options("one-shot", wire="sign"), torch.bfloat16)
            inputs = torch.randn(size, 500, generator=torch.Generator().manual_seed(1))
            signs = inputs.sign() * inputs.abs().mean(1, keepdim=True)
            gradient = gradient_of(model, inputs[rank]).float()
            torch.testing.assert_close(gradient, signs.mean(0), rtol=0, atol=0.01)

        for route in "backend", "hook":
            with self.subTest(route=route):
                job = Job(3, functools.partial(work, route=route))
                self.assertEqual(reports(job.output), [])


class OwnCollectives(unittest.TestCase):
    def test_only_gradients_are_compressed_unless_a_new_group_asks(self):
        def work(rank, size):
            init()
            model = DDP(torch.nn.Linear(500, 1, bias=False))
            with model.join():
                gradients = [gradient_of(model, torch.full((500,), 3.003)) for _ in range(rank + 1)]
            sums = []
            for options in None, Options("ring"), Options(wire="bf16"):
                group = options and dist.new_group(backend="chorale", pg_options=options)
                dist.all_reduce(counts := torch.full((500,), 1001.0), group=group)
                sums.append(counts[0].item())
            return gradients[0][0].item(), sums

        for gradient, sums in Job(3, work, CHORALE_WIRE="bf16").results:
            self.assertEqual(gradient, torch.tensor(gradient).bfloat16().item())
            self.assertEqual(sums, [3003, 3003, 3008])


class Report(unittest.TestCase):
    @unittest.skipUnless(hasattr(torch.amp, "GradScaler"), "this torch scales only on CUDA")
    def test_only_a_grad_scaler_may_overflow(self):
        def work(rank, size, scales):
            model = model_with("backend", Options("ring", wire="f16"), torch.float32)
            scaler = torch.amp.GradScaler("cpu", enabled=scales)
            try:
                scaler.scale(model(torch.full((500,), 1e6)).sum()).backward()
            except chorale.Error as error:
                return "f16 overflowed" in str(error)
            return False

        for scales in True, False:
            job = Job(3, functools.partial(work, scales=scales))
            self.assertEqual(job.results, [not scales] * 3)

    def test_an_overflow_is_reported_once_and_in_total(self):
        def work(rank, size, route, destroys):
            model = model_with(route, Options("one-shot", wire="f16"), torch.float32)
            values = torch.ones(500)
            values[:7] = 1e6 if rank == 1 else 1
            for _ in range(3):
                gradient_of(model, values)
            os.write(2, f"rank {rank} has trained\n".encode())
            if destroys:
                dist.destroy_process_group()

        for route, destroys in ("backend", True), ("hook", False):
            with self.subTest(route=route):
                output = Job(
                    3, functools.partial(work, route=route, destroys=destroys), **ALLOWED
                ).output
                totals, warning = reports(output)
                self.assertIn("rank 1: the wire format f16 overflowed: 7 finite values", warning)
                self.assertIn("rank 1: the wire format f16 in total: 21 values overflowed", totals)
                self.assertLess(output.index(warning), output.index("rank 1 has trained"))

    def test_the_report_names_the_rank_in_the_job(self):
        def work(rank, size):
            init("gloo")
            group = dist.new_group([1, 2], backend="chorale", pg_options=Options(wire="f16"))
            if rank > 0:
                dist.all_reduce(torch.full((1,), 1e6 if rank == 2 else 0.0), group=group)
            dist.barrier()

        lines = reports(Job(3, work, **ALLOWED).output)
        self.assertEqual([line.split(": ")[1] for line in lines], ["rank 2", "rank 2"])

    def test_added_counts_are_reported_after_the_group_has_closed(self):
        def work(rank, size):
            with open_group(rank, size, "alone") as group:
                report = WireReport(group, "f16", rank=5)
                report.add(_traffic.Traffic(bytes_sent=10, nan=2))
                report.check()
            report.add(_traffic.Traffic(bytes_sent=1, flushed=3))
            report.finish()
            report.finish()
            return report.totals()

        job = Job(1, work)
        self.assertEqual(job.results, [(11, 0, 2, 3)])
        counts = "0 values overflowed, 2 were NaN, and 3 were flushed to zero"
        line = f"chorale: rank 5: the wire format f16 in total: {counts}"
        self.assertEqual(reports(job.output), [line])
