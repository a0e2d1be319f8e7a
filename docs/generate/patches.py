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
patch lasts until the process ends. Some patches depend on private names, and if a new PyTorch
release lacks such a name, chorale prints one line that names it.
[_patches.py](../../python/chorale/_patches.py) applies all patches.

Each heading below states when its patches are applied. The two launchers are
[`chorale.launch`](commands/launch.md) and [`chorale.simulate`](commands/simulate.md), and `Method`
is [`chorale.torch.Method`](python/torch.md#choraletorchmethod).
"""


def _row(patch: _patches.Patch) -> list[str]:
    names = ["several" if name == "*" else markdown.code(name) for name in patch.names]
    owner = markdown.code(_patches.short_name(patch.owner))
    return [owner, ", ".join(names), markdown.inline(patch.purpose, DOCS)]


def pages() -> dict[str, str]:
    rows: dict[str, list[list[str]]] = {}
    for patch in _patches.PATCHES:
        rows.setdefault(patch.condition, []).append(_row(patch))
    body = markdown.paragraphs(INTRODUCTION)
    for condition, group in rows.items():
        body.append(f"## {condition}")
        body.append(markdown.table(["Class or module", "Attributes", "Purpose"], group))
    page = markdown.page("What chorale patches in PyTorch", "python/chorale/_patches.py", body)
    return {"torch-patches.md": page}
