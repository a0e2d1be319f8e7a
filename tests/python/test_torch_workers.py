"""Checks the PyTorch reference of experiments/studies/five_ways.py against separate workers."""

import argparse
import copy
import pathlib
import sys
import tempfile
import unittest
from unittest import mock

import torch

from tests.running import ROOT

sys.path.append(str(ROOT / "experiments/bench"))
import torch_workers  # noqa: E402


def random_data(count, seed):
    generator = torch.Generator().manual_seed(seed)
    images = torch.randn(count, 3, 8, 8, generator=generator) + seed
    return torch_workers.Data(images, torch.randint(10, (count,), generator=generator))


class Reference(unittest.TestCase):
    def test_gradients_and_statistics_are_the_mean_of_the_workers(self):
        torch.manual_seed(1)
        layers = [torch.nn.BatchNorm2d(3), torch.nn.Flatten(), torch.nn.Linear(3 * 8 * 8, 10)]
        model = torch.nn.Sequential(*layers)
        batches = [random_data(4, seed) for seed in range(3)]
        workers = [copy.deepcopy(model) for _ in batches]
        for worker, batch in zip(workers, batches):
            torch.nn.functional.cross_entropy(worker(batch.images), batch.labels).backward()
        torch_workers.add_mean_gradient(model, batches)

        def results(of):
            return [of[0].running_mean, of[0].running_var, *(p.grad for p in of.parameters())]

        for found, *each in zip(results(model), *map(results, workers)):
            torch.testing.assert_close(found, sum(each) / 3)

    def train(self, checkpoint):
        sizes = {"workers": 3, "batch": 4, "image_size": 8, "epochs": 2, "warmup_epochs": 1}
        rule = {"lr": 0.1, "momentum": 0.9, "weight_decay": 0.001}
        options = argparse.Namespace(
            model="cnn", eval=2, seed=1, checkpoint=checkpoint, **sizes, **rule
        )
        torch.manual_seed(1)
        with mock.patch.object(torch_workers, "load", return_value=random_data(41, 0)):
            return torch_workers.train(options)

    def test_a_resumed_run_equals_an_undisturbed_one(self):
        save = torch_workers.save

        def save_and_stop(*arguments):
            save(*arguments)
            raise InterruptedError

        with tempfile.TemporaryDirectory() as folder:
            whole = self.train(pathlib.Path(folder, "whole"))
            with mock.patch.object(torch_workers, "save", save_and_stop):
                for _ in range(3):
                    self.assertRaises(InterruptedError, self.train, pathlib.Path(folder, "parts"))
                self.assertEqual(self.train(pathlib.Path(folder, "parts")), whole)
        self.assertEqual([each["step"] for each in whole], [2, 4, 6])
