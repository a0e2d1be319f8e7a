"""Prints the notes of chorale.simulate, and writes its files."""

import sys
from pathlib import Path
from typing import List, Union

from .._common import outputs


def note(text: str) -> None:
    print(f"chorale.simulate: {text}", file=sys.stderr, flush=True)


class Files:
    """Writes files whole or not at all. An earlier command's results are renamed, not replaced."""

    def __init__(self) -> None:
        self.written: List[Path] = []

    def write(self, path: Path, content: Union[str, bytes]) -> None:
        if isinstance(content, str):
            content = content.encode(errors="surrogateescape")
        try:
            self._write(path, content)
        except OSError as error:
            raise OSError(
                f"cannot write {path}: {error.strerror}: free some space, or choose another path"
            ) from None
        if path not in self.written:
            self.written.append(path)

    def _write(self, path: Path, data: bytes) -> None:
        is_device_or_pipe = path.exists() and not path.is_file()
        if is_device_or_pipe:
            path.write_bytes(data)
        elif path in self.written:
            outputs.replace(path.resolve(), data)
        else:
            outputs.write_measured(path.resolve(), data)
