"""The page that lists what chorale patches in PyTorch."""

from __future__ import annotations

from chorale import _patches

from . import markdown

DOCS = "../"

INTRODUCTION = """
This page lists every function and attribute of PyTorch that chorale replaces (monkey-patches) in
order to [run an unchanged training script](../pytorch.md). Consult it if you suspect a conflict
with another library that patches PyTorch, or after you upgrade PyTorch.

chorale uses PyTorch's public hooks where they exist, and patches PyTorch only where they do not. A
patch lasts until the process ends. Some patches replace private attributes of PyTorch. If your
PyTorch release lacks such an attribute, chorale prints a line that says which one is missing.
[_patches.py](../../python/chorale/_patches.py) applies all patches.

Each heading below states when its patches are applied, and each item names the patched attributes
and the purpose of the patch. The two launchers are
[`chorale.launch`](commands/launch.md) and [`chorale.simulate`](commands/simulate.md), and `Method`
is [`chorale.torch.Method`](python/torch.md#choraletorchmethod).

`torch.distributed.checkpoint` assumes that all replicas of the model are equal, and may save each
tensor from a different replica. Under a method such as gossip the replicas differ, so the patches
marked "store one replica" make it save all tensors from the same replica.
"""


def _item(patch: _patches.Patch) -> str:
    owner = markdown.code(_patches.short_name(patch.owner))
    names = "Several attributes" if "*" in patch.names else markdown.codes(patch.names)
    return f"{names} of {owner}: to {markdown.inline(patch.purpose, DOCS)}."


def pages() -> dict[str, str]:
    items: dict[str, list[str]] = {}
    for patch in _patches.PATCHES:
        items.setdefault(patch.condition, []).append(_item(patch))
    body = markdown.paragraphs(INTRODUCTION)
    for condition, group in items.items():
        body += [f"## {condition}", markdown.bullets(group)]
    page = markdown.page("What chorale patches in PyTorch", "python/chorale/_patches.py", body)
    return {"torch-patches.md": page}
