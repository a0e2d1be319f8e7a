"""Loads Debian's Fashion-MNIST for resnet.py. The pixels are bytes."""
import gzip
from pathlib import Path

import torch
from torch.utils.data import TensorDataset

FOLDER = Path("/usr/share/datasets/fashion-mnist")
if not FOLDER.exists():
    raise SystemExit(f"cannot load Fashion-MNIST: {FOLDER} is missing: apt-get install dataset-fashion-mnist")


def read(name, header):
    return torch.frombuffer(bytearray(gzip.decompress((FOLDER / name).read_bytes())), dtype=torch.uint8, offset=header)


train, test = (TensorDataset(read(f"{part}-images-idx3-ubyte.gz", 16).view(-1, 1, 28, 28),
                             read(f"{part}-labels-idx1-ubyte.gz", 8).long()) for part in ("train", "t10k"))
