"""Host memory for torch's tensors: staging buffers, and DDP's buckets in shared memory."""

import array
import contextlib
import glob
import os
import shutil
import sys
import zlib
from typing import Any, Dict, List, NamedTuple, Optional, Set, Tuple

import torch
from torch import Tensor
from torch.multiprocessing.reductions import StorageWeakRef

import chorale

_SMALLEST_SHARED = 32 << 10  # Sharing a bucket of fewer bytes saves no time.
_SHM_MARGIN = 2  # /dev/shm must have room for so many times the buckets of all local workers.
_printed: Set[str] = set()


def print_once(line: str) -> None:
    if line not in _printed:
        _printed.add(line)
        sys.stderr.write(f"chorale: {line}\n")


def is_plain(tensor: Tensor) -> bool:
    """True if the tensor's elements lie one after the other at its data_ptr().

    A subclass may only wrap other tensors, and then has no memory there.
    """
    return (
        type(tensor) in (Tensor, torch.nn.Parameter)
        and tensor.is_contiguous()
        and not tensor.is_conj()
        and not tensor.is_neg()
    )


def is_direct(tensor: Tensor) -> bool:
    """True if the library's calls for host memory can use the tensor where it is."""
    return tensor.device.type == "cpu" and is_plain(tensor)


def size_of(tensors: List[Tensor]) -> int:
    """Return the bytes of all elements."""
    return sum(tensor.numel() * tensor.element_size() for tensor in tensors)


def storage_of(tensor: Tensor) -> Any:
    if hasattr(tensor, "untyped_storage"):
        return tensor.untyped_storage()
    return tensor.storage().untyped()  # torch 1.13


def _new_staging(like: Tensor, length: int) -> Tensor:
    return torch.empty(length, dtype=like.dtype, device="cpu", pin_memory=like.is_cuda)


def write_back(view: Tensor, values: Tensor) -> None:
    """Copy a call's result into the caller's tensor. Any thread may do this.

    The elements of an expanded tensor share their memory, so their results must be equal.
    """
    # The collective's caller may be in this mode, which does not extend to other threads.
    with torch.inference_mode():
        for dimension, stride in enumerate(view.stride()):
            if stride != 0 or view.size(dimension) < 2:
                continue
            first = values.narrow(dimension, 0, 1)
            are_equal = (values == first) | (values.isnan() & first.isnan())
            if not are_equal.all():
                raise chorale.Error(
                    "an expanded tensor cannot hold the call's different results: pass its clone()"
                )
            view = view.narrow(dimension, 0, 1)
            values = first
        view.copy_(values)


class Host:
    """Tensors of one type as consecutive bytes in host memory. ctypes accepts it as their address.

    `memory` is the tensor itself if the library can use it, and otherwise a staging buffer.
    All copies block, so no CUDA stream needs an event.
    """

    def __init__(
        self, tensors: List[Tensor], staging: Optional[Tensor] = None, in_place: bool = False
    ) -> None:
        """Pass `staging` to reuse a buffer. Otherwise tensors that need one get a new one.

        A tensor that is `in_place` needs none, because the call takes the memory of its GPU.
        """
        first = tensors[0]
        self.memory = first
        self._pairs: List[Tuple[Tensor, Tensor]] = []  # each tensor, and its part of the buffer
        if not in_place and (len(tensors) > 1 or not is_direct(first)):
            lengths = [tensor.numel() for tensor in tensors]
            if staging is None:
                staging = _new_staging(first, sum(lengths))
            self.memory = staging
            for tensor, part in zip(tensors, staging.split(lengths)):
                self._pairs.append((tensor.data, part.view(tensor.shape)))
        self._as_parameter_ = self.memory.data_ptr()

    @property
    def is_staged(self) -> bool:
        return bool(self._pairs)

    def load(self) -> "Host":
        """Copy the tensors into the staging buffer, if there is one."""
        for tensor, part in self._pairs:
            part.copy_(tensor)
        return self

    def store(self) -> None:
        """Copy the staging buffer, if there is one, into the tensors. Any thread may do this."""
        for tensor, part in self._pairs:
            write_back(tensor, part)


class _Bucket(NamedTuple):
    """The host memory of one of DDP's buckets.

    At most one of `mapping` and `staging` is set. With neither, the library uses it in place.
    """

    storage: StorageWeakRef
    address: int  # of the data; the entry is valid only while they stay there
    mapping: Optional[memoryview]  # the library's own view of the bucket in shared memory
    staging: Optional[Tensor]


class Buckets:
    """Keeps host memory for DDP's buckets: shared memory on the CPU, and else a staging buffer.

    Only buckets move to shared memory, because NumPy or C code may hold the address of any other
    tensor. The library gets its own mapping of a bucket, so torch may free the bucket at any time.
    """

    def __init__(self, group: chorale.Group, share: bool) -> None:
        self._group = group
        self._share = share
        # The key is storage._cdata, the address of torch's C++ object. No other storage can get
        # that address while the entry exists, because its StorageWeakRef keeps it allocated.
        self._known: Dict[int, _Bucket] = {}

    def host(self, bucket: Tensor) -> Host:
        storage = storage_of(bucket)
        if storage.nbytes() != size_of([bucket]):  # The tensor is only a part of its storage.
            return Host([bucket])
        known = self._known.get(storage._cdata)
        if known is None:
            known = self._add(bucket, storage)
        if known.address != storage.data_ptr():  # The storage has been resized.
            return Host([bucket])
        if known.mapping is not None:
            return Host([torch.frombuffer(known.mapping, dtype=bucket.dtype)])
        if known.staging is not None:
            return Host([bucket], known.staging)
        return Host([bucket])

    def _add(self, bucket: Tensor, storage: Any) -> _Bucket:
        self._release_expired()
        mapping = None
        staging = None
        if is_direct(bucket):
            mapping = self._move_to_shared_memory(storage)
        else:
            staging = _new_staging(bucket, bucket.numel())
        address = storage.data_ptr()  # Read this last: the move to shared memory changes it.
        known = _Bucket(StorageWeakRef(storage), address, mapping, staging)
        self._known[storage._cdata] = known
        return known

    def _move_to_shared_memory(self, storage: Any) -> Optional[memoryview]:
        """Return the library's mapping, or None if the storage stays where it is."""
        saves_time = self._group.size > 1 and storage.nbytes() >= _SMALLEST_SHARED
        if not self._share or not saves_time:
            return None
        local_workers = int(os.environ.get("LOCAL_WORLD_SIZE", self._group.size))
        if shutil.disk_usage("/dev/shm").free < _SHM_MARGIN * local_workers * storage.nbytes():
            print_once(
                "a bucket stays in slower, ordinary memory: /dev/shm is too small: enlarge it"
            )
            return None
        # This private method copies the data to a file in /dev/shm, and points the storage there.
        descriptor, size = storage._share_fd_cpu_()
        return self._group._map(descriptor, size)

    def _release_expired(self) -> None:
        for key, known in list(self._known.items()):
            if known.storage.expired():
                del self._known[key]
                if known.mapping is not None:
                    self._group.free(known.mapping)


def local_pids(group: chorale.Group) -> List[int]:
    """Return the process ids of the workers that this process can see. This is collective."""
    pid_namespace = os.readlink("/proc/self/ns/pid")
    own_host = zlib.crc32(f"{os.uname().nodename} {pid_namespace}".encode())
    own_pair = array.array("q", [own_host, os.getpid()])
    pairs = group.allgather(own_pair, array.array("q", [0, 0] * group.size))
    return [pid for host, pid in zip(pairs[0::2], pairs[1::2]) if host == own_host]


def remove_leftovers(pids: List[int]) -> None:
    """Remove the files in /dev/shm of those workers that have died.

    A bucket's file has a name only while torch creates it. A kill in that moment leaves it behind.
    """
    for pid in pids:
        # /proc/PID remains until the parent reaps a dead process, but this link goes at once.
        if os.path.exists(f"/proc/{pid}/exe"):
            continue
        for path in glob.glob(f"/dev/shm/torch_{pid}_*"):
            with contextlib.suppress(OSError):
                os.unlink(path)
