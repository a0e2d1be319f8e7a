"""A Training (_training), which takes one optimizer from its first step to its last, and its parts.

_update         calls the script's optimizer for the engine
_average_model  computes and evaluates the average of the workers' models
_announce       tells the user what runs
_summary        tells the user what has run
_trainings      the rules between the trainings of one session, with _pace
"""
