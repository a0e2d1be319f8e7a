#!/usr/bin/env python3
"""The PyTorch side of the training comparisons.

    torch_train.py --recipe=FILE [--data=FOLDER] [--seed=1] [--epochs=N] [--threads=1]
    torch_train.py --speed [--image-size=64] [--batch=16] [--workers=1] [--threads=1] [--steps=12] [--skip=2]
                   [--channels-last] [--device=cpu|cuda] [--compile] [--autocast] [--fp16-hook]
    torch_train.py --ceilings

--recipe trains cnn or resnet18 by a chorale recipe and prints the test set's top-1 as JSON. The data set is Fashion-MNIST
or a folder of WebDataset shards. tests/nn/test_torchvision.c compares the losses of its steps with ours.

--speed times ResNet-50 on one prepared batch and prints images/s of all workers as CSV. The CPU uses f32, fused SGD
(foreach before torch 2.4) and DistributedDataParallel over gloo. --fp16-hook makes that send its gradients as f16.
A GPU uses bf16 autocast, cudnn.benchmark and fused SGD. --autocast makes the CPU use bf16 too.

--ceilings prints the GPU's TFLOP/s in bf16 products of 8192 x 8192 matrices, and the GB/s read and written by a copy.
"""
import argparse
import gzip
import io
import json
import math
import os
import socket
import subprocess
import sys
import tarfile
import time
from pathlib import Path

import numpy
import torch
import torch.nn.functional as F
from torch import nn

FASHION = "/usr/share/datasets/fashion-mnist"
KNOWN = {"model", "image-size", "batch", "augment", "epochs", "lr", "lr-batch", "lr-schedule", "warmup-epochs",
         "momentum", "weight-decay", "norm-weight-decay", "bias-weight-decay", "optimizer", "label-smoothing", "clip"}
RULES = ("sgd", "nesterov")


def read_recipe(path):
    settings = {}
    with open(path) as file:
        for line in file:
            line = line.split("#")[0].strip()
            if line:
                key, value = line.split("=", 1)
                settings[key.strip()] = value.strip()
    unknown = set(settings) - KNOWN
    if (unknown or settings["augment"] != "none" or settings["lr-schedule"] != "cosine"
            or settings.get("optimizer", "sgd") not in RULES):
        raise SystemExit(f"torch_train.py: {path}: needs augment=none, cosine and SGD; unsupported keys: {sorted(unknown)}")
    return settings


def read_idx(kind):
    path = next(Path(FASHION).rglob(f"{kind}*"), None)
    if path is None:
        raise SystemExit(f"torch_train.py: {FASHION}: no {kind}: apt-get install dataset-fashion-mnist")
    with (gzip.open if path.suffix == ".gz" else open)(path, "rb") as file:
        raw = file.read()
    rank = raw[3]
    shape = numpy.frombuffer(raw, ">u4", rank, 4).astype(int)
    return numpy.frombuffer(raw, numpy.uint8, offset=4 + 4 * rank).reshape(shape)


def fashion(part):
    kind = "train" if part == "train" else "t10k"
    images = torch.from_numpy(read_idx(f"{kind}-images").astype(numpy.float32) / 255)
    images = ((images - 0.2860) / 0.3530).unsqueeze(1).expand(-1, 3, -1, -1).contiguous()
    return images, torch.from_numpy(read_idx(f"{kind}-labels").astype(numpy.int64))


def shards(folder, part):
    from PIL import Image
    images, labels = [], {}
    mean, deviation = numpy.float32([0.485, 0.456, 0.406]), numpy.float32([0.229, 0.224, 0.225])
    for name in sorted(os.listdir(folder)):
        if not name.startswith(part) or not name.endswith(".tar"):
            continue
        with tarfile.open(os.path.join(folder, name)) as tar:
            for member in tar:
                key, extension = os.path.splitext(name + "/" + member.name)
                data = tar.extractfile(member).read() if member.isfile() else b""
                if extension == ".cls":
                    labels[key] = int(data)
                elif extension in (".jpg", ".jpeg"):
                    pixels = numpy.asarray(Image.open(io.BytesIO(data)).convert("RGB"), numpy.float32) / 255
                    images.append((key, ((pixels - mean) / deviation).transpose(2, 0, 1)))
    return (torch.from_numpy(numpy.stack([image for _, image in images])),
            torch.tensor([labels[key] for key, _ in images]))


def cnn(classes):
    layers, before = [], 3
    for stage, channels in enumerate((16, 32, 64, 64)):
        layers += [nn.Conv2d(before, channels, 3, padding=1, bias=False), nn.BatchNorm2d(channels), nn.ReLU(inplace=True)]
        if stage < 3:
            layers.append(nn.MaxPool2d(3, 2, 1))
        before = channels
    return nn.Sequential(*layers, nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(before, classes))


def make_model(name, classes):
    if name == "cnn":
        model = cnn(classes)
    elif name in ("resnet18", "resnet50"):
        import torchvision
        model = getattr(torchvision.models, name)(num_classes=classes, zero_init_residual=True)
    else:
        raise SystemExit(f"torch_train.py: model {name}: use cnn, resnet18 or resnet50")
    for module in model.modules():
        if isinstance(module, nn.Conv2d):
            nn.init.kaiming_normal_(module.weight, mode="fan_out", nonlinearity="relu")
    return model


def rate_at(step, steps, warmup, rate):
    if step < warmup:
        return rate * (step + 1) / warmup
    return rate * (1 + math.cos(math.pi * (step - warmup) / (steps - warmup))) / 2


def make_optimizer(recipe, model, **tuning):
    norms = {p for m in model.modules() if isinstance(m, nn.BatchNorm2d) for p in m.parameters()}
    weights = [p for p in model.parameters() if p.dim() > 1]
    biases = [p for p in model.parameters() if p.dim() == 1 and p not in norms]
    groups = ((weights, "weight-decay"), ([p for p in model.parameters() if p in norms], "norm-weight-decay"),
              (biases, "bias-weight-decay"))
    return torch.optim.SGD([{"params": params, "weight_decay": float(recipe.get(key, 0))} for params, key in groups],
                           lr=0.1, momentum=float(recipe["momentum"]), nesterov=recipe.get("optimizer") == "nesterov",
                           **tuning)


def train_step(recipe, model, optimizer, rate, images, labels):
    """Returns the loss before the update."""
    for group in optimizer.param_groups:
        group["lr"] = rate
    loss = F.cross_entropy(model(images), labels, label_smoothing=float(recipe.get("label-smoothing", 0)))
    optimizer.zero_grad(set_to_none=True)
    loss.backward()
    if float(recipe.get("clip", 0)) > 0:
        nn.utils.clip_grad_norm_(model.parameters(), float(recipe["clip"]))
    optimizer.step()
    return loss.item()


def accuracy(options):
    recipe = read_recipe(options.recipe)
    images, labels = shards(options.data, "train") if options.data else fashion("train")
    test_images, test_labels = shards(options.data, "test") if options.data else fashion("test")
    if images.shape[2] != int(recipe["image-size"]):
        raise SystemExit(f"torch_train.py: images of {images.shape[2]} pixels, the recipe wants {recipe['image-size']}")
    batch, classes = int(recipe["batch"]), int(labels.max()) + 1
    model = make_model(recipe["model"], classes).to(memory_format=torch.channels_last)
    optimizer = make_optimizer(recipe, model)
    in_epoch = len(images) // batch
    steps = math.ceil((options.epochs or float(recipe["epochs"])) * in_epoch - 1e-6)
    warmup = math.ceil(float(recipe.get("warmup-epochs", 0)) * in_epoch - 1e-6)
    rate = float(recipe["lr"]) * batch / float(recipe.get("lr-batch", 256))
    began, loss = time.time(), None
    model.train()
    for step in range(steps):
        if step % in_epoch == 0:
            order = torch.randperm(len(images))
        chosen = order[step % in_epoch * batch:(step % in_epoch + 1) * batch]
        loss = train_step(recipe, model, optimizer, rate_at(step, steps, warmup, rate),
                          images[chosen].contiguous(memory_format=torch.channels_last), labels[chosen])
    seconds = time.time() - began
    model.eval()
    with torch.no_grad():
        right = sum(int((model(test_images[k:k + 500]).argmax(1) == test_labels[k:k + 500]).sum())
                    for k in range(0, len(test_images), 500))
    print(json.dumps({"top1": right / len(test_images), "steps": steps, "loss_last": loss, "seconds": seconds}))


def start_workers(workers):
    """Starts this program once per worker and returns the first nonzero exit code."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    environment = {**os.environ, "WORLD_SIZE": str(workers), "MASTER_ADDR": "127.0.0.1", "MASTER_PORT": str(port),
                   "GLOO_SOCKET_IFNAME": "lo"}
    children = [subprocess.Popen([sys.executable, *sys.argv], env={**environment, "RANK": str(rank)})
                for rank in range(workers)]
    return next((code for code in [child.wait() for child in children] if code != 0), 0)


def join_workers(model, threads):
    """Wraps the model in DDP. Each worker is bound to its own cores if there are enough."""
    rank, workers = int(os.environ["RANK"]), int(os.environ["WORLD_SIZE"])
    cores = sorted(os.sched_getaffinity(0))
    if len(cores) >= workers * threads:
        os.sched_setaffinity(0, cores[rank * threads:(rank + 1) * threads])
    torch.distributed.init_process_group("gloo")
    return nn.parallel.DistributedDataParallel(model, gradient_as_bucket_view=True, broadcast_buffers=False)


def seconds_per_call(work, calls, skip, cuda):
    """Returns the mean time of the calls after the skipped ones, and the last result."""
    for count in skip, calls - skip:
        begin = time.perf_counter()
        for _ in range(count):
            result = work()
        if cuda:
            torch.cuda.synchronize()
    return (time.perf_counter() - begin) / count, result


def speed(options):
    cuda = options.device == "cuda"
    torch.set_num_interop_threads(1)
    torch.backends.cudnn.benchmark = True
    layout = torch.channels_last if options.channels_last else torch.contiguous_format
    model = make_model("resnet50", 10).to(options.device, memory_format=layout)
    images = torch.randn(options.batch, 3, options.image_size, options.image_size).to(options.device, memory_format=layout)
    labels = torch.randint(0, 10, (options.batch,)).to(options.device)
    fused = cuda or torch.__version__ >= (2, 4)
    optimizer = make_optimizer({"momentum": 0.9, "weight-decay": 1e-4}, model, **{"fused" if fused else "foreach": True})
    for group in optimizer.param_groups:
        group["lr"] = 0.01
    if options.workers > 1:
        model = join_workers(model, options.threads)
        if options.fp16_hook:
            from torch.distributed.algorithms.ddp_comm_hooks.default_hooks import fp16_compress_hook
            model.register_comm_hook(None, fp16_compress_hook)
    if options.compile:
        model = torch.compile(model)

    def step():
        optimizer.zero_grad(set_to_none=True)
        with torch.autocast(options.device, dtype=torch.bfloat16, enabled=cuda or options.autocast):
            loss = F.cross_entropy(model(images), labels)
        loss.backward()
        optimizer.step()
        return loss

    seconds, loss = seconds_per_call(step, options.steps, options.skip, cuda)
    if not math.isfinite(loss.item()):
        sys.exit("torch_train.py: the loss is not finite, so the speed is meaningless")
    if os.environ.get("RANK", "0") == "0":
        print(f"images_per_s\n{options.workers * options.batch / seconds:.6g}")


def ceilings():
    side = 8192
    a, b = (torch.randn(side, side, device="cuda", dtype=torch.bfloat16) for _ in range(2))
    seconds = min(seconds_per_call(lambda: a @ b, 12, 2, True)[0] for _ in range(5))
    source, target = (torch.zeros(1 << 30, device="cuda", dtype=torch.uint8) for _ in range(2))
    copy = min(seconds_per_call(lambda: target.copy_(source), 12, 2, True)[0] for _ in range(5))
    print("gpu,bf16_tflops,copy_gb_per_s")
    print(f"{torch.cuda.get_device_name()},{2 * side ** 3 / seconds / 1e12:.5g},{2 * len(source) / copy / 1e9:.5g}")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    task = parser.add_mutually_exclusive_group(required=True)
    task.add_argument("--recipe")
    for group, name in (task, "speed"), (task, "ceilings"), (parser, "channels-last"), (parser, "compile"), (parser, "autocast"):
        group.add_argument(f"--{name}", action="store_true")
    for name, default in {"seed": 1, "threads": 1, "image-size": 64, "batch": 16, "steps": 12, "skip": 2, "workers": 1}.items():
        parser.add_argument(f"--{name}", type=int, default=default)
    parser.add_argument("--fp16-hook", action="store_true")
    parser.add_argument("--data")
    parser.add_argument("--epochs", type=float)
    parser.add_argument("--device", choices=("cpu", "cuda"), default="cpu")
    options = parser.parse_args()
    if min(options.image_size, options.batch, options.threads, options.workers) < 1 or not 0 <= options.skip < options.steps:
        parser.error("numbers must be positive, and --skip below --steps")
    if options.fp16_hook and not (options.speed and options.workers > 1):
        parser.error("--fp16-hook needs --speed and several --workers")
    if (options.device == "cuda" or options.ceilings) and not torch.cuda.is_available():
        sys.exit("torch_train.py: this PyTorch sees no GPU: use a CUDA build on a machine with one")
    if options.speed and options.workers > 1 and "RANK" not in os.environ:
        return start_workers(options.workers)
    torch.set_num_threads(options.threads)
    torch.set_flush_denormal(True)
    torch.manual_seed(options.seed)
    return ceilings() if options.ceilings else speed(options) if options.speed else accuracy(options)


if __name__ == "__main__":
    sys.exit(main())
