"""`chorale sweep`: runs each algorithm at each worker count in each mode. See docs/sweep.md.

A cell is one algorithm at one worker count in one mode. main.py takes a command through these
packages, each of which imports only from those before it:

  machines/      starts workers on the nodes of a cluster
  command_line/  reads the options
  grid/          chooses the cells, and gives each its key and its commands
  store/         keeps the rows of runs.csv, and finds the cells that lack one
  run/           simulates or runs the missing cells
  jobs/          submits them to Slurm instead
  report/        draws and ranks the rows, or prints a dry run
"""
