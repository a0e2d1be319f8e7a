"""Sends tensors between workers.

_buckets    DDP's hook in synchronous training
_feedback   the error feedback of that hook, and of the backend's (_backend_buckets)
_reducer    what those two hooks share
_peers      the connections of any other training, which consist of the next three
_slices     the parts in which the ranks of one replica send its vectors
_carrier    exchanges by the script's backend of torch, such as NCCL
_roll_call  finds a worker that has left its loop while the others wait in that backend
_means      averages the workers' models for a read, and counts that
_snapshots  averages the workers' models whenever one of them asks
_usage      finds the parameters that have a gradient on no worker
_batches    runs one of the library's schedules on that backend
_rounding   rounds its messages to 16 bits, and counts the values that this loses
"""
