"""`chorale sweep`: runs each algorithm at each worker count in each mode. See docs/sweep.md.

main.py takes a command through these stages:

  options.py, resolve.py       read the options of setting_table.py, and fill in their defaults
  plan.py                      lists the cells (cells.py) from entries.py and modes.py
  describe.py, commands.py     give each cell its key and its commands
  run_length.py                fits the steps of a real cell to its method
  work.py                      finds the cells whose keys have no row in runs.csv
  runner.py                    runs them with simulation.py or real_runs.py; login.py submits them
  outputs.py                   draws and ranks the rows with chorale.results

releases.py translates the defaults and keys of earlier releases.
"""
