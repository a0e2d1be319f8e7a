"""Compares our weights with torchvision, timm, safetensors and TensorBoard.

tests/system/torch.sh installs these packages. Hub downloads two models from Hugging Face.
"""

import argparse
import gzip
import json
import re
import subprocess
import sys
import unittest
from pathlib import Path

import numpy as np

from tests.cli.trainings import PATIENCE, InFolder, images_of, write_idx
from tests.running import PROGRAM, run_command

try:
    import timm
    import torch
    import torchvision
    from huggingface_hub import hf_hub_download
    from huggingface_hub.errors import HfHubHTTPError, LocalEntryNotFoundError
    from PIL import Image
    from safetensors.torch import load_file, save_file
    from tensorboard.backend.event_processing.event_accumulator import EventAccumulator
except ModuleNotFoundError as missing:
    raise unittest.SkipTest(f"{missing.name} is not installed") from None

EXAMPLES = Path(__file__).resolve().parents[2] / "examples/pytorch"
FASHION = Path("/usr/share/datasets/fashion-mnist")
LABELS = np.arange(48) % 5
torch.set_num_threads(1)


def loss_of(model, images, mean, std):
    inputs = (
        torch.from_numpy(images)[:, None] / 255 - torch.tensor(mean)[:, None, None]
    ) / torch.tensor(std)[:, None, None]
    with torch.no_grad():
        return float(
            torch.nn.functional.cross_entropy(model.eval()(inputs), torch.from_numpy(LABELS))
        )


def resnet20():
    block, nn = torchvision.models.resnet.BasicBlock, torch.nn
    model = torchvision.models.ResNet(block, [1, 1, 1, 1])
    model.conv1, model.bn1, model.inplanes = (
        nn.Conv2d(3, 16, 3, 1, 1, bias=False),
        nn.BatchNorm2d(16),
        16,
    )
    model.layer1, model.layer2, model.layer3 = (
        model._make_layer(block, 16 << k, 3, 1 + (k > 0)) for k in range(3)
    )
    model.maxpool, model.layer4, model.fc = nn.Identity(), nn.Identity(), nn.Linear(64, 5)
    return model


class Torch(InFolder):
    def setUp(self):
        super().setUp()
        self.images = images_of(LABELS, 32, seed=2)
        write_idx("set", "train", images_of(LABELS, 32), LABELS)
        write_idx("set", "t10k", self.images, LABELS)

    def test_gossip_loads_into_torchvision(self):
        for name, model in (
            ("resnet20", resnet20()),
            ("resnet18", torchvision.models.resnet18(num_classes=5)),
        ):
            Path("m.safetensors").unlink(missing_ok=True)
            self.result(
                f"train -n 3 --allreduce=gossip --model={name} --image-size=32 --data=set "
                "--batch=4 --steps=4 "
                "--threads=1 --lr-batch=0 --lr=0.01 --eval=never --save=m.safetensors"
            )
            model.load_state_dict(load_file("m.safetensors"), strict=True)
            ours = self.result("eval --init=m.safetensors --data=set --threads=1")["test_loss"]
            theirs = loss_of(model, self.images, [0.286] * 3, [0.353] * 3)
            print(f"{name}: loss {ours:.7f}, in torchvision {theirs:.7f}")
            self.assertAlmostEqual(ours, theirs, delta=1e-5)

        Image.fromarray(self.images[0]).save("a.png")
        for label in range(5):
            Path(f"one/train/{label}").mkdir(parents=True)
        line = subprocess.check_output(
            [sys.executable, EXAMPLES / "load_weights.py", "m.safetensors", "a.png"], text=True
        )
        label, probability = re.fullmatch(r"a.png: (\d) \((.*)\)\n", line).groups()
        Path("a.png").rename(f"one/train/{label}/a.png")
        ours = self.result("eval --init=m.safetensors --data=one --threads=1")
        self.assertEqual((ours["top1"], ours["images"]), (1, 1))
        self.assertAlmostEqual(np.exp(-ours["test_loss"]), float(probability), delta=1e-4)

    def test_weights_of_pytorch_come_in(self):
        foreign = " --image-size=32 --data=set --threads=1 --check-data=no"
        torch.manual_seed(1)
        model = timm.create_model("resnet18", num_classes=5, zero_init_last=False)
        model(torch.randn(4, 3, 32, 32))  # changes the running statistics
        for dtype in (torch.float32, torch.float16, torch.bfloat16):
            save_file(
                {
                    "module._orig_mod." + key: value
                    for key, value in model.to(dtype).state_dict().items()
                },
                "m.safetensors",
            )
            ours = self.result("eval --init=m.safetensors" + foreign)["test_loss"]
            self.assertAlmostEqual(
                ours,
                loss_of(model.float(), self.images, [0.485, 0.456, 0.406], [0.229, 0.224, 0.225]),
                delta=1e-5,
            )
        state = model.state_dict()
        for saved in (
            state,
            {"state_dict": state, "epoch": 3},
            {"epoch": 3, "model_state_dict": state},
            {"net": state},
            {"model": state, "args": argparse.Namespace(lr=0.1)},
        ):
            torch.save(saved, "IN.pth")
            cure = self.run_chorale("eval --init=IN.pth").stderr.partition(
                "convert it with python3"
            )[2]
            run_command(["sh", "-c", '"$0"' + cure, sys.executable])
            self.assertEqual(
                self.result("eval --init=OUT.safetensors" + foreign)["test_loss"],
                ours,
            )
            Path("OUT.safetensors").unlink()

    def test_tensorboard_follows_a_run(self):
        with subprocess.Popen([sys.executable, EXAMPLES / "to_tensorboard.py", "run"]) as follower:
            self.addCleanup(follower.kill)
            self.result(
                "train --model=cnn --image-size=8 --data=set --batch=4 --steps=30 --threads=1 "
                "--out=run"
            )
            self.assertEqual(follower.wait(PATIENCE), 0)
        events = EventAccumulator("run/tensorboard").Reload()
        rows = [json.loads(line) for line in Path("run/metrics.jsonl").read_text().splitlines()]
        for key in ("loss", "top1"):
            np.testing.assert_allclose(
                [(event.step, event.value) for event in events.Scalars(key)],
                [(row["step"], row[key]) for row in rows if key in row],
                1e-6,
            )


def download(name):
    hf_hub_download(f"timm/{name}.a1_in1k", "config.json")
    return hf_hub_download(f"timm/{name}.a1_in1k", "model.safetensors")


class Hub(InFolder):
    @classmethod
    def setUpClass(cls):
        try:
            download("resnet18")
            download("resnet50")
        except (LocalEntryNotFoundError, HfHubHTTPError) as error:  # offline, or refused
            cause = type(error).__name__
            raise unittest.SkipTest(f"Hugging Face cannot be reached: {cause}") from None

    def test_logits_equal_timms(self):
        images = torch.randn(2, 3, 224, 224, generator=torch.Generator().manual_seed(1))
        for name in ("resnet18", "resnet50"):
            with torch.no_grad():
                theirs = (
                    timm.create_model(f"{name}.a1_in1k", pretrained=True).eval()(images).numpy()
                )
            ours = np.frombuffer(
                subprocess.check_output(
                    [Path(PROGRAM).parent / "tests/nn_worker_logits", download(name), "2"],
                    input=images.numpy().tobytes(),
                ),
                "f4",
            ).reshape(theirs.shape)
            print(f"{name}: the logits differ by at most {abs(ours - theirs).max():.2g}")
            np.testing.assert_allclose(ours, theirs, rtol=0, atol=1e-4)

    @unittest.skipUnless(FASHION.exists(), "needs Fashion-MNIST")
    def test_pretrained_weights_beat_a_start_from_scratch(self):
        for part, count in (("train", 1280), ("t10k", 512)):
            images, labels = (
                gzip.decompress((FASHION / f"{part}-{kind}-ubyte.gz").read_bytes())
                for kind in ("images-idx3", "labels-idx1")
            )
            write_idx(
                "set",
                part,
                np.frombuffer(images, "u1", count * 784, 16).reshape(-1, 28, 28),
                labels[8 : 8 + count],
            )
        words = (
            "train --model=resnet18 --image-size=64 --data=set --batch=32 --steps=40 "
            "--threads=1 --eval=end --optimizer=adamw"
        )
        scratch, tuned = (
            self.result(words)["top1"],
            self.result(f"{words} --init={download('resnet18')}")["top1"],
        )
        print(f"top-1 from scratch {scratch:.3f}, from pretrained weights {tuned:.3f}")
        self.assertGreater(tuned, scratch + 0.05)
