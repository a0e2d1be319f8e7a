"""The parts that measure. Each runs alone on the machine."""

import json
import os
import re

import numpy
from PIL import Image

from .checks import HERE, require_torch
from .machine import require_graphs, test_program, train

MESSAGE_BYTES = 4096  # So short a message costs the host no time for its bytes.
PHOTO_SHAPE = (375, 500)  # the most common size in ImageNet
PHOTOS, CLASSES, COPIES = 16, 8, 256


def profile(job, batch):
    """Measure ResNet-50's step and its layers at 224 pixels."""
    steps = ["--steps=6"] if job.machine.small else ["--steps=120", "--timing-skip=20"]
    options = [*job.machine.net("resnet50", 224, batch), *steps, "--profile-out=profile.txt"]
    summary = train(job, "timed", *options, f"--loaders={max(1, job.machine.cores - 2)}")
    require_graphs(job, summary)
    names = ["batch", "precision", "images_per_s", "step_ms", "step_ms_p50", "compute_ms"]
    figures = {name: summary[name] for name in [*names, "bytes_moved_per_step"]}
    figures["image_wait_ms"] = summary["data"]["wait_ms"]
    figures["profile"] = (job.folder / "profile.txt").read_text()
    return figures


def copies(job):
    """Measure copies over PCIe, sums and coding on the GPU, and the host's time for CUDA calls."""
    command = test_program(job, "experiments/bench_device_costs")
    return json.loads(job.output(*command, 64 << 10 if job.machine.small else 256 << 20))


def messages(job):
    """Measure the host's time for one send or receive, through pinned memory and by CUDA IPC."""
    options = ["-n", 2, "--allreduce=ring", "--deterministic", "--transport=shm"]
    options += [f"--segment={MESSAGE_BYTES}", "--overlap=none", "--timing-skip=4"]
    options.append("--steps=5" if job.machine.small else "--steps=24")
    figures = {}
    for path, ipc in ("pinned", "0"), ("ipc", "1"):
        summary = train(job, path, *options, variables={"CHORALE_CUDA_IPC": ipc})
        sends = summary["steps_timed"] * summary["bytes_sent_per_step"] / MESSAGE_BYTES
        figures[f"{path}_us"] = 1e6 * max(summary["processor"]["issue_s"]) / (2 * sends)
    return figures


def tensors(job):
    """Time DDP on 100 MB of CUDA tensors over TCP, with 4 bits and with Gloo's fp16 hook."""
    machine = job.machine
    require_torch(job)
    device, size_bytes = ("cpu", 10**5) if machine.small else ("cuda", 10**8)
    figures = {"bytes": size_bytes, "workers_share_a_gpu": True}
    for backend in "gloo", "chorale":
        command = [machine.program, "run", "-n", 2, "--", machine.torch]
        output = job.output(*command, HERE / "torch_timing.py", backend, device, size_bytes)
        figures[f"{backend}_s"] = float(re.search(r"seconds: (\S+)", output)[1])
    return figures


def photograph(random):
    """Return noise whose amplitude falls with its frequency, as in natural images."""
    height, width = PHOTO_SHAPE
    frequency = numpy.hypot(numpy.fft.fftfreq(height)[:, None], numpy.fft.rfftfreq(width))
    frequency[0, 0] = numpy.inf
    planes = numpy.fft.irfft2(numpy.fft.rfft2(random.normal(size=(4, height, width))) / frequency)
    pixels = planes[0] + 0.3 * planes[1:]  # Colours vary less than brightness.
    pixels = (128 + 50 * pixels / pixels.std()).clip(0, 255)
    return Image.fromarray(pixels.transpose(1, 2, 0).astype(numpy.uint8))


def write_photographs(folder, copies):
    """Fill an ImageFolder with links to a few JPEG files. Return their mean size in bytes."""
    random = numpy.random.default_rng(1)
    paths = [folder / f"{number}.jpg" for number in range(PHOTOS)]
    for number, path in enumerate(paths):
        photograph(random).save(path, quality=92)
        target = folder / "photographs/train" / f"class{number % CLASSES}"
        target.mkdir(parents=True, exist_ok=True)
        for copy in range(copies):
            os.link(path, target / f"{number}-{copy}.jpg")
    return sum(path.stat().st_size for path in paths) // PHOTOS


def loaders(job):
    """Measure how many JPEG files of ImageNet's size the loaders deliver per second."""
    copies = 1 if job.machine.small else COPIES
    figures = {"jpeg_bytes": write_photographs(job.folder, copies)}
    command = [job.machine.program, "data", "inspect", "photographs", "--decode", "--json"]
    for count, images in (1, 2 * copies), (job.machine.cores, PHOTOS * copies):
        found = json.loads(job.output(*command, f"--loaders={count}", f"--images={images}"))
        figures[f"images_per_s_with_{count}"] = found["decode"][0]["images_per_s"]
    steps = ["--steps=5"] if job.machine.small else ["--steps=150", "--timing-skip=30"]
    options = [*job.machine.net("resnet50", 224, 64), *steps, "--data=photographs"]
    summary = train(job, "fed", *options, f"--loaders={max(1, job.machine.cores - 2)}")
    figures["training_images_per_s"] = summary["images_per_s"]
    figures["image_wait_ms"] = summary["data"]["wait_ms"]
    return figures
