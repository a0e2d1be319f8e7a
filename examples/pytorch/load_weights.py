#!/usr/bin/env python3
"""Loads weights of chorale train --save into torchvision, and classifies images.

    load_weights.py MODEL.safetensors IMAGE...

Needs: pip install torchvision safetensors. It works for the networks that torchvision has.
"""

import json
import sys

import torch
import torchvision
from PIL import Image
from safetensors import safe_open
from safetensors.torch import load_file
from torchvision import transforms

if len(sys.argv) < 3:
    sys.exit(__doc__)
weights_path = sys.argv[1]
image_paths = sys.argv[2:]

with safe_open(weights_path, "pt") as file:
    metadata = file.metadata()
classes = int(metadata["classes"])
size = int(metadata["image_size"])
names = json.loads(metadata["class_names"]) if "class_names" in metadata else range(classes)
normalise = transforms.Normalize(json.loads(metadata["mean"]), json.loads(metadata["std"]))

model = torchvision.models.get_model(metadata["chorale_model"], num_classes=classes)
model.load_state_dict(load_file(weights_path), strict=True)
model.eval()


def prepare(image: Image.Image) -> torch.Tensor:
    """Resize, crop and normalise as chorale's evaluation does. Only a large image loses its rim."""
    shorter_side = size if min(image.size) <= size else size * 256 // 224
    image = transforms.Resize(shorter_side)(image)
    image = transforms.CenterCrop(size)(image)
    return normalise(transforms.ToTensor()(image))


for path in image_paths:
    batch = prepare(Image.open(path).convert("RGB")).unsqueeze(0)
    with torch.no_grad():
        probabilities = model(batch)[0].softmax(0)
    probability, label = probabilities.max(0)
    print(f"{path}: {names[int(label)]} ({float(probability):.4f})")
