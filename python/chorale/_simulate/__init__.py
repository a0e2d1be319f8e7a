"""Runs a PyTorch script on simulated workers, for chorale.simulate.

The workers are forked processes that really train, and that record their steps and collectives.
The simulator then turns one record into the times on each platform.

In the launcher:
    _options, _units  the checked options of the command
    _tasks            the trainings that the options ask for
    _comparison       runs those trainings, and measures the pass
    _queue            decides how many run at once, and prints their progress
    _processes        the worker processes of one training
    _failures         chooses the cause among the workers' exceptions
    _memory           the free memory, and the workers' need
    _run, _times      the events of one training, and its times on a platform
    _report           the table, the CSV file and the figure
    _profile          the file of --profile-out
    _output           notes and files

In each worker:
    _worker           runs the script
    _watch            the patches of torch that only a simulated worker needs

Only _comparison, _worker and _watch import torch.
"""
