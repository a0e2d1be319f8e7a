"""Generates small training scripts, runs them under chorale, and judges their results.

habits.py        the habits, their frequencies, and the combinations that make no sense
cases.py         draws a case from a seed: habits, route, method, wire format and workers
script.template  the code of every habit
script.py        composes a case's script and its command lines
processes.py     runs these commands in forks, and detects a hang
oracle.py        runs the same script in plain torch, with stand-ins for DDP and chorale
equations.py     the oracle's training methods
lockstep.py      the oracle's workers, which are threads that take turns
faults.py        compares results with the oracle's, and checks the invariants
summaries.py     compares chorale's summary of a run with the oracle's counts
messages.py      decides whether a message of chorale is true, and whether it names a cause
judge.py         gives the verdict, and shrinks a case

To add a habit, list it in habits.py and write its code in script.template.
"""
