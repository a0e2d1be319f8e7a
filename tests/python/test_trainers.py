"""Unchanged scripts for Hugging Face's Trainer, Accelerate and Lightning.

tests/system/torch.sh installs these.
"""

import functools
import importlib
import importlib.util
import os
import tempfile
import unittest
from pathlib import Path

import torch
from torch import nn
from torch.utils.data import DataLoader

from chorale.torch import common_model
from tests.python import oracle
from tests.python.generated import messages
from tests.python.launchers import launched, simulated
from tests.python.support import Job
from tests.python.test_method import SGD, assert_close, network, values
from tests.python.test_rules import findings

ACCUMULATION, CLIP, EPOCHS = 2, 0.5, 2
DATA = [{"x": torch.arange(5.0).add(7 * row).sin()} for row in range(48)]


def loss_of(model, x):
    return (model(x) - x[:, :1] - 1).square().mean()


class Recording(nn.Module):
    """The oracle gets the batches from here, so the trainers may split the data as they like."""

    def __init__(self):
        super().__init__()
        self.layers, self.batches = network(), []

    def forward(self, x):
        self.batches.append(x.tolist())
        return {"loss": loss_of(self.layers, x)}


def by_trainer(model, folder, resume=None):
    import transformers

    arguments = transformers.TrainingArguments(
        folder,
        use_cpu=True,
        ddp_backend="gloo",
        per_device_train_batch_size=2,
        gradient_accumulation_steps=ACCUMULATION,
        max_grad_norm=CLIP,
        num_train_epochs=EPOCHS,
        lr_scheduler_type="constant",
        logging_steps=2,
        save_steps=3,
        report_to=[],
        disable_tqdm=True,
        dataloader_pin_memory=False,
    )
    optimizer = SGD(model.parameters(), momentum=0)
    transformers.Trainer(model, arguments, train_dataset=DATA, optimizers=(optimizer, None)).train(
        resume
    )


def by_accelerate(model, folder):
    import accelerate

    driver = accelerate.Accelerator(cpu=True, gradient_accumulation_steps=ACCUMULATION)
    model, optimizer, loader = driver.prepare(
        model, SGD(model.parameters(), momentum=0), DataLoader(DATA, 2)
    )
    for rows in (rows for _ in range(EPOCHS) for rows in loader):
        with driver.accumulate(model):
            driver.backward(model(**rows)["loss"])
            if driver.sync_gradients:
                driver.clip_grad_norm_(model.parameters(), CLIP)
            optimizer.step()
            optimizer.zero_grad()
    driver.save_state(folder)
    driver.wait_for_everyone()
    driver.end_training()


def by_lightning(model, folder):
    import lightning

    class Module(lightning.LightningModule):
        def training_step(self, rows):
            loss = self.model(**rows)["loss"]
            self.log("loss", loss, sync_dist=True, batch_size=2)
            return loss

        def configure_optimizers(self):
            return SGD(self.parameters(), momentum=0)

    module = Module()
    module.model = model
    lightning.Trainer(
        accelerator="cpu",
        devices=int(os.environ["WORLD_SIZE"]),
        strategy="ddp",
        max_epochs=EPOCHS,
        accumulate_grad_batches=ACCUMULATION,
        gradient_clip_val=CLIP,
        default_root_dir=folder,
        logger=False,
        enable_progress_bar=False,
        enable_model_summary=False,
    ).fit(module, DataLoader(DATA, 2))


def work(rank, size, train, folder, model=None):
    os.environ.update(
        LOCAL_RANK=str(rank), LOCAL_WORLD_SIZE=str(size), GROUP_RANK="0", TORCHELASTIC_RUN_ID="test"
    )
    model = model or Recording()
    train(model, folder)
    return values(model), model.batches


def expected(name, results):
    def step(batches):
        return lambda model: sum(loss_of(model, torch.tensor(x)) for x in batches) / ACCUMULATION

    losses = [
        [step(batches[k : k + ACCUMULATION]) for k in range(0, len(batches), ACCUMULATION)]
        for _, batches in results
    ]
    return oracle.train(name, network(), functools.partial(SGD, momentum=0), losses, CLIP)


class Trainers(unittest.TestCase):
    def prepare(self, module):
        if not importlib.util.find_spec(module.partition(".")[0]):
            self.skipTest(f"pip install {module.partition('.')[0]}")
        importlib.import_module(module)  # Otherwise each worker would spend seconds on it.
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        return folder.name

    def check(self, module, train):
        script = functools.partial(work, train=train, folder=self.prepare(module))
        run = launched(2, script)
        self.assertEqual((run.results, findings(run.output)), (Job(2, script).results, []))
        for name, spec in oracle.SPECS.items():
            run = launched(3, script, spec)
            results = run.results
            self.assertEqual(findings(run.output), [])
            self.assertEqual(run.output.count("chorale: method="), 1)
            self.assertEqual(messages.summary(run.output)["steps"], 8)
            self.assertEqual(messages.warnings(run.output), [])
            self.assertEqual([len(batches) for _, batches in results], [16] * 3)
            assert_close([found for found, _ in results], expected(name, results), 1e-5)
        run = simulated(3, script, spec)
        self.assertEqual(
            (run.results, list(run.column("training_loss"))), (results, list(range(1, 9)))
        )

    def test_trainer(self):
        self.check("transformers.trainer", by_trainer)

    def test_accelerate(self):
        self.check("accelerate", by_accelerate)

    def test_lightning(self):
        self.check("lightning", by_lightning)

    def check_saved(self, module, train, load):
        """The last step lies between two outer steps."""
        folder = self.prepare(module)

        def script(rank, size):
            model = Recording()
            own, _ = work(rank, size, train, folder, model)
            with common_model(model):
                return own, values(model)

        own, common = zip(*launched(3, script, "diloco:period=5").results)
        state = load(folder)
        names = [name for name, _ in Recording().named_parameters()]
        self.assertEqual(torch.cat([state[name].flatten() for name in names]).tolist(), common[0])
        assert_close(common[0], torch.tensor(own).mean(0), 1e-6)
        self.assertNotEqual(own[0], common[0])

    def test_trainer_saves_the_common_model(self):
        def load(folder):
            from safetensors.torch import load_file

            return load_file(f"{folder}/checkpoint-8/model.safetensors")

        self.check_saved("transformers.trainer", by_trainer, load)

    def test_lightning_saves_the_common_model(self):
        def load(folder):
            (path,) = Path(folder).glob("checkpoints/*step=8.ckpt")
            state = torch.load(path, weights_only=False)["state_dict"]
            return {name.partition(".")[2]: value for name, value in state.items()}

        self.check_saved("lightning", by_lightning, load)

    def test_trainer_resumes_diloco_from_rank_0(self):
        folder = self.prepare("transformers.trainer")
        whole, resumed = (
            launched(
                3,
                functools.partial(
                    work, train=functools.partial(by_trainer, resume=resume), folder=folder
                ),
                oracle.SPECS["diloco"],
            )
            for resume in (None, f"{folder}/checkpoint-3")
        )
        self.assertEqual(
            [found for found, _ in resumed.results], [found for found, _ in whole.results]
        )
        self.assertIn("only rank 0's state", resumed.output)
