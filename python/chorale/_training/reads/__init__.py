"""Gives a script's saves and evaluations the common model, while the workers' models differ.

_watch      hears of the script's passes, and tells the Reads of each training
_reads      swaps the common values in, and the own ones back
_rule       decides which model a pass gets
_layers     relates the script's modules to a training's parameters
_common     computes the common value of a tensor
_followers  finds the moving averages that follow the model
_origin     stops a read of weights that have no common value
"""
