"""Trains a character-level GPT on Debian's licence texts: alone, under torchrun or on simulated workers."""
import argparse
import math
from pathlib import Path

import torch
from torch import nn

import chorale.torch  # new

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--steps", type=int, default=300, help="steps per worker (default 300)")
parser.add_argument("--optimizer", choices=["adamw", "sgd"], default="adamw", help="(default adamw)")
args = parser.parse_args()
BATCH, CONTEXT, WIDTH, LAYERS, LETTERS = 4, 16, 64, 2, 128
names = "GPL-3", "GFDL-1.3", "LGPL-2.1", "MPL-2.0", "Apache-2.0"
words = b" ".join(Path("/usr/share/common-licenses", name).read_bytes() for name in names).lower().split()
text = torch.frombuffer(bytearray(b" ".join(words)), dtype=torch.uint8) % LETTERS
train, test = text[:-8192].unfold(0, CONTEXT + 1, 1), text[-8192:].unfold(0, CONTEXT + 1, 4 * CONTEXT)


class GPT(nn.Module):
    def __init__(self):
        super().__init__()
        self.letter, self.position = nn.Embedding(LETTERS, WIDTH), nn.Parameter(torch.randn(CONTEXT, 1, WIDTH))
        self.blocks = nn.ModuleList(nn.TransformerEncoderLayer(WIDTH, 2, 2 * WIDTH, dropout=0.05, norm_first=True)
                                    for _ in range(LAYERS))
        self.head = nn.Sequential(nn.LayerNorm(WIDTH), nn.Linear(WIDTH, LETTERS))

    def forward(self, rows):
        """Return the loss of predicting each row's next letters."""
        letters, future = rows.T.long(), torch.full((CONTEXT, CONTEXT), -math.inf).triu(1)
        x = self.letter(letters[:-1]) + self.position
        for block in self.blocks:
            x = block(x, future)
        return nn.functional.cross_entropy(self.head(x).flatten(0, 1), letters[1:].flatten())


def test_loss():
    return model.eval()(test).item()


torch.manual_seed(1)
model = GPT()
optimizer = (torch.optim.AdamW(model.parameters(), lr=0.005, betas=(0.9, 0.99)) if args.optimizer == "adamw" else
             torch.optim.SGD(model.parameters(), lr=0.1, momentum=0.9))
optimizer = chorale.torch.Method(model, optimizer, clip=1.0, evaluate=test_loss, every=10, steps=args.steps)  # new
schedule = torch.optim.lr_scheduler.LambdaLR(
    optimizer, lambda step: min(1, (step + 1) / 20) * (0.55 + 0.45 * math.cos(math.pi * step / args.steps)))
for step in range(args.steps):
    loss = model.train()(train[torch.randint(len(train), (BATCH,))])
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    schedule.step()
print(f"test loss {test_loss():.9g}")
