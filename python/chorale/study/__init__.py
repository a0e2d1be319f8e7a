"""`chorale study`: compares training methods at equal time. See docs/study.md.

__main__.py              the command
grid/                    reads the options, and chooses the cells
subjects/                trains once with chorale's trainer or a user's script, and keeps the run
run/                     plans, tunes (tuning.py) and trains the cells, and stores their rows
verdicts.py, report.py   rank the rows, and put the ranking into words
"""
