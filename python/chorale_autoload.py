"""Registers the backend "chorale" when a program imports torch, so that the program needs no import of chorale.

chorale.pth imports this module whenever Python starts. It therefore imports nothing until torch does.
torch's own entry points for backends cannot replace it, because torch 1.13 has none.
"""
import sys


class _Finder:
    def find_spec(self, name, path=None, target=None):
        if name != "torch.distributed":
            return None
        from importlib.machinery import SourceFileLoader
        from importlib.util import find_spec

        class Loader(SourceFileLoader):
            def exec_module(self, module):
                super().exec_module(module)
                _register()

        sys.meta_path.remove(self)
        spec = find_spec(name)
        if spec is not None and type(spec.loader) is SourceFileLoader:
            spec.loader = Loader(name, spec.origin)
        return spec


def _register():
    try:
        from chorale._autoload import register
        register()
    except Exception as error:  # Programs that never use chorale must still be able to import torch.
        print(f"chorale: cannot register with torch: {error!r}: run python3 -m chorale", file=sys.stderr)


sys.meta_path.insert(0, _Finder())
