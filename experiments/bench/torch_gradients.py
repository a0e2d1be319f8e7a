#!/usr/bin/env python3
"""Writes the gradients that several workers would compute in one step of a pretrained model.

The file has a row of f32 values for each worker. A row is an evenly spaced sample of the flattened
gradient, in pieces of 4,096 values. The models come from the Hugging Face Hub."""

from __future__ import annotations

import argparse
import pathlib
from typing import Callable, Tuple

import torch
import torch_train
from torch import nn
from torch.nn import functional

PIECE = 4096  # values
PIECES = 96  # in each row
IMAGES, PIXELS = 16, 64  # At 32 pixels, most gradients of ResNet-50's last stage would be zero.
WARMUP_STEPS = 20  # These train the new classifier.
TOKENS = 64
TEXT = pathlib.Path("/usr/share/common-licenses/GPL-3")

Task = Tuple[nn.Module, Callable[[], torch.Tensor]]  # a model, and its loss on a new batch


def resnet50() -> Task:
    import timm

    images, labels = torch_train.fashion("test")
    model = timm.create_model("resnet50.a1_in1k", pretrained=True, num_classes=10)
    model = model.to(memory_format=torch.channels_last)

    def loss() -> torch.Tensor:
        chosen = torch.randint(len(images), (IMAGES,))
        batch = functional.interpolate(images[chosen], PIXELS, mode="bilinear")
        logits = model(batch.contiguous(memory_format=torch.channels_last))
        return functional.cross_entropy(logits, labels[chosen])

    optimizer = torch.optim.SGD(model.parameters(), lr=0.01, momentum=0.9)
    for _ in range(WARMUP_STEPS):
        optimizer.zero_grad()
        loss().backward()
        optimizer.step()
    return model, loss


def distilgpt2() -> Task:
    import transformers

    name = "distilbert/distilgpt2"
    tokenizer = transformers.AutoTokenizer.from_pretrained(name)
    tokens = torch.tensor(tokenizer(TEXT.read_text(encoding="utf-8"))["input_ids"])
    model = transformers.AutoModelForCausalLM.from_pretrained(name)

    def loss() -> torch.Tensor:
        batch = tokens[torch.randint(len(tokens) - TOKENS, (1, 1)) + torch.arange(TOKENS)]
        return model(batch, labels=batch).loss

    return model, loss


def sample_of_gradient(model: nn.Module) -> torch.Tensor:
    """Each tensor's values keep their order in memory, as in a bucket of DDP."""
    flat = torch.cat([each.grad.as_strided((each.numel(),), (1,)) for each in model.parameters()])
    pieces = flat[: len(flat) // PIECE * PIECE].view(-1, PIECE)
    return pieces[torch.arange(PIECES) * len(pieces) // PIECES]


def main() -> None:
    tasks = {task.__name__: task for task in (resnet50, distilgpt2)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("model", choices=tasks)
    parser.add_argument("workers", type=int)
    parser.add_argument("file", type=pathlib.Path)
    args = parser.parse_args()
    torch.set_num_threads(1)
    torch.manual_seed(0)
    model, loss = tasks[args.model]()
    unfinished = args.file.with_suffix(".part")
    with open(unfinished, "wb") as file:
        for _ in range(args.workers):
            model.zero_grad()
            loss().backward()
            file.write(sample_of_gradient(model).numpy().tobytes())
    unfinished.replace(args.file)


if __name__ == "__main__":
    main()
