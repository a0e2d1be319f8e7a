"""Host memory for torch's tensors: staging buffers, and DDP's buckets in shared memory."""

import array
import contextlib
import glob
import os
import shutil
import sys
import zlib
from typing import Any, Dict, List, Optional, Set, Tuple

import torch
from torch import Tensor
from torch.multiprocessing.reductions import StorageWeakRef

import chorale

_SMALLEST_SHARED = 32 << 10  # Sharing a bucket of fewer bytes saves no time.
_printed: Set[str] = set()


def print_once(line: str) -> None:
    if line not in _printed:
        _printed.add(line)
        sys.stderr.write(f"chorale: {line}\n")


def is_direct(tensor: Tensor) -> bool:
    """The library can use such a tensor where it is. All others are staged in host memory.

    A subclass may only wrap other tensors, and then has no memory at its data_ptr().
    """
    return (
        type(tensor) in (Tensor, torch.nn.Parameter)
        and tensor.device.type == "cpu"
        and tensor.is_contiguous()
        and not (tensor.is_conj() or tensor.is_neg())
    )


def size_of(tensors: List[Tensor]) -> int:
    return sum(tensor.numel() * tensor.element_size() for tensor in tensors)


class Host:
    """Tensors of one type as consecutive bytes in host memory. All copies block, so no CUDA stream needs an event."""

    def __init__(self, tensors: List[Tensor], staging: Optional[Tensor] = None) -> None:
        first = tensors[0]
        self.memory = first
        self._pairs: List[Tuple[Tensor, Tensor]] = []
        if len(tensors) > 1 or not is_direct(first):
            lengths = [tensor.numel() for tensor in tensors]
            if staging is None:
                staging = torch.empty(
                    sum(lengths), dtype=first.dtype, device="cpu", pin_memory=first.is_cuda
                )
            self.memory, parts = staging, staging.split(lengths)
            self._pairs = [
                (tensor.data, part.view(tensor.shape)) for tensor, part in zip(tensors, parts)
            ]
        self._as_parameter_ = self.memory.data_ptr()  # ctypes passes this address.

    @property
    def is_staged(self) -> bool:
        return bool(self._pairs)

    def load(self) -> "Host":
        for tensor, part in self._pairs:
            part.copy_(tensor)
        return self

    def store(self) -> None:
        for tensor, part in self._pairs:
            with (
                torch.inference_mode()
            ):  # The caller may be in this mode, which does not extend to other threads.
                tensor.copy_(part)


class Buckets:
    """Lasting host memory for DDP's buckets: shared memory for CPU buckets, and a staging buffer for others.

    Only buckets move to shared memory, because NumPy or C code may hold the address of any other tensor. The library
    gets its own mapping of a bucket, so torch may free the bucket at any time.
    """

    def __init__(self, group: chorale.Group, share: bool) -> None:
        self._group, self._share = group, share
        self._known: Dict[int, tuple] = {}

    def host(self, bucket: Tensor) -> Host:
        storage = (
            bucket.untyped_storage()
            if hasattr(bucket, "untyped_storage")
            else bucket.storage().untyped()
        )
        if storage.nbytes() != size_of([bucket]):
            return Host([bucket])
        if storage._cdata not in self._known:
            self._release_expired()
            mapping = self._move(storage) if is_direct(bucket) else None
            staging = None if is_direct(bucket) else Host([bucket]).memory
            self._known[storage._cdata] = (
                StorageWeakRef(storage),
                storage.data_ptr(),
                mapping,
                staging,
            )
        _, address, mapping, staging = self._known[storage._cdata]
        if address != storage.data_ptr():
            return Host([bucket])
        return Host(
            [bucket if mapping is None else torch.frombuffer(mapping, dtype=bucket.dtype)], staging
        )

    def _move(self, storage: Any) -> Optional[memoryview]:
        if not self._share or self._group.size == 1 or storage.nbytes() < _SMALLEST_SHARED:
            return None
        workers = int(os.environ.get("LOCAL_WORLD_SIZE", self._group.size))
        if shutil.disk_usage("/dev/shm").free < 2 * workers * storage.nbytes():
            print_once(
                "a bucket stays in slower, ordinary memory: /dev/shm is too small: enlarge it"
            )
            return None
        return self._group._map(*storage._share_fd_cpu_())

    def _release_expired(self) -> None:
        for key, (reference, _, mapping, _) in list(self._known.items()):
            if reference.expired():
                del self._known[key]
                if mapping is not None:
                    self._group.free(mapping)


def local_pids(group: chorale.Group) -> List[int]:
    host = zlib.crc32(f"{os.uname().nodename} {os.readlink('/proc/self/ns/pid')}".encode())
    pairs = group.allgather(
        array.array("q", [host, os.getpid()]), array.array("q", [0, 0] * group.size)
    )
    return [pid for other, pid in zip(pairs[::2], pairs[1::2]) if other == host]


def remove_leftovers(pids: List[int]) -> None:
    """A bucket's file has a name while torch creates it. A worker that is killed just then leaves the file behind."""
    for pid in pids:
        if not os.path.exists(f"/proc/{pid}/exe"):
            for path in glob.glob(f"/dev/shm/torch_{pid}_*"):
                with contextlib.suppress(OSError):
                    os.unlink(path)
