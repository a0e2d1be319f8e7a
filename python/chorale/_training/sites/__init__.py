"""Runs a method between sites, each of which is a torchrun job of its own (--sites).

The script's DDP and its collectives stay as they are, so all ranks of a site hold one model. After
each round of steps, rank 0 passes that model to libchorale, which talks to the other sites, and
broadcasts the result in the script's process group.

_takeover  gives each optimizer a Training with an _engine, as in any other launched script
_site      counts the script's steps, and decides what each of them does
_model     copies the tensors of the model
_fixed     compares the tensors that are not exchanged
_envoy     rank 0's contact with the other sites
_sigterm   lets a waiting site return to its script, so that the script can save
_rates     compares the site's learning rate with the job's, and corrects it (_schedulers)
"""
