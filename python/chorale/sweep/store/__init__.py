"""Keeps the files of a results folder: runs.csv (rows.py), and the notes on how it was made."""
