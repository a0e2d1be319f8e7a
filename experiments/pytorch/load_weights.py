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
with safe_open(sys.argv[1], "pt") as file:
    about = file.metadata()
model = torchvision.models.get_model(about["chorale_model"], num_classes=int(about["classes"]))
model.load_state_dict(load_file(sys.argv[1]), strict=True)
model.eval()

size = int(about["image_size"])
names = json.loads(about["class_names"]) if "class_names" in about else range(int(about["classes"]))
normalise = transforms.Normalize(json.loads(about["mean"]), json.loads(about["std"]))
for path in sys.argv[2:]:
    image = Image.open(path).convert("RGB")
    shorter = size if min(image.size) <= size else size * 256 // 224  # as in chorale's evaluation
    prepare = transforms.Compose(
        [transforms.Resize(shorter), transforms.CenterCrop(size), transforms.ToTensor(), normalise]
    )
    with torch.no_grad():
        probability, label = model(prepare(image)[None])[0].softmax(0).max(0)
    print(f"{path}: {names[int(label)]} ({float(probability):.4f})")
