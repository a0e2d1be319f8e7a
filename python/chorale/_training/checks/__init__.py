"""Finds what a script does that is right under DDP, but that a method would silently spoil.

Five rules judge a run by what has happened, whatever its script looks like. _rules runs those of
one training, and context/_findings.py stops a run that breaks one:

_coverage  Every parameter that learns is under the method, and no DDP model averages outside it.
_undoing   An update starts from the weights that an exchange has written (with _trial).
_rates     The workers apply the same learning rates.
_sameness  A model that is announced as common is the same on all workers.
_idle      A parameter without a gradient stays as it is.

_agreement measures whether the workers' weights differ, where they must and where they must not.
_last_facts compares their buffers and their counts of backward passes, for the summary alone.

The other modules also act on the script's tensors:

_buffers   keeps the buffers of synchronous workers equal
_copies    lets an optimizer's master weights follow the exchanges
"""
