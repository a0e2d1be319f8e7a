"""What all parts of a session share. A Context (_context) holds one object of each of these:

    _settings        the user's choices, from a launcher or the environment
    _record          the recorder, which only a simulated worker listens to
    _groups          libchorale's groups, and this worker's rank
    _process_groups  the groups of torch that chorale needs beside the script's
    _background      the threads and streams that run exchanges beside the script
    _readings        the numbers that are on their way from a GPU to the host
    _findings        the rules that the run has broken
    _claims          the DDP models that a method has taken over
    _collectives     the rules for the script's own collectives
    _tally           the counts for the run's summary
    _board           the numbers that workers leave for each other without a collective
    _waits           the thread that reports a long wait

_command has the options of both launchers. _console, _host and _ranks have no state.
_command, _settings and _record do not import torch.
"""
